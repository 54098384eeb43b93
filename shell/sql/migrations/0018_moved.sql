-- Moves messages for undo and restore without writing their rows; see docs/formats/postgres.md.
--
-- A row of `moved` gives rows of `ref` new keys, and replaces their other columns except the content and `volatile`.
-- Such a row of `ref` is *lent*: it is no longer the message that its own key names. Any other row is an *own* row.
-- A key never names a message while the row of that key is lent.

-- A group of messages of one level. Their keys are in one page of 1,024 sequence numbers, and so are those of their rows.
CREATE TABLE packhorse.moved (
    queue bigint,
    page bigint,
    row_queue bigint NOT NULL,
    row_page bigint NOT NULL,
    id uuid DEFAULT gen_random_uuid(),
    node integer,
    level smallint NOT NULL,
    -- The messages that are still in the group, and their rows.
    present int8multirange NOT NULL,
    row_present int8multirange NOT NULL,
    -- One element for each message that the group had at first. These never change, so TOAST stores them once.
    sequences bigint[] NOT NULL,
    row_sequences bigint[] NOT NULL,
    heads bytea[] NOT NULL,
    deliveries bigint[] NOT NULL,
    attempts bigint[] NOT NULL,
    overlays jsonb[] NOT NULL,
    PRIMARY KEY (node, queue, page, id)
) WITH (toast_tuple_target = 512,
    autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false,
    toast.autovacuum_vacuum_scale_factor = 0.01, toast.autovacuum_vacuum_cost_delay = 0, toast.vacuum_truncate = false);
-- `+ 0` leaves the planner one index for each statement.
CREATE INDEX moved_row ON packhorse.moved ((node + 0), row_queue, row_page);

-- Running brokers may have another role than this migration.
DO $$
DECLARE
    _role text;
BEGIN
    FOR _role IN SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = 'packhorse.ref'::regclass AND privilege_type = 'INSERT'
    LOOP
        EXECUTE 'GRANT ALL ON packhorse.moved TO ' || _role;
    END LOOP;
END $$;

CREATE TYPE packhorse.moved_message AS (
    sequence bigint, row_queue bigint, row_sequence bigint, level smallint, head bytea, deliveries bigint,
    attempts bigint, overlay jsonb);

-- A message without its content, which is in the row of `ref` at `place`.
CREATE TYPE packhorse.message AS (
    sequence bigint, place tid, length bigint, body bigint, volatile boolean, level smallint, head bytea,
    deliveries bigint, attempts bigint, overlay jsonb, held boolean, state "char", blame bigint, marked_ms bigint,
    route bytea, origin_offset bigint);

-- Finding messages. The functions in SQL are inlined, and rely on the planner settings of their callers.

-- Returns the range from `p_first` to `p_last`. No message has the highest number, which a range cannot include.
CREATE FUNCTION packhorse.closed_range(p_first bigint, p_last bigint) RETURNS int8range LANGUAGE sql IMMUTABLE AS $$
    SELECT int8range(p_first, greatest(p_first, least(p_last, 9223372036854775806) + 1))
$$;

-- Returns false if the messages of a queue from `p_first` on are exactly its rows.
CREATE FUNCTION packhorse.has_moved(p_node integer, p_queue bigint, p_first bigint) RETURNS boolean
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    RETURN EXISTS (SELECT FROM packhorse.moved WHERE node = p_node AND queue = p_queue AND page >= p_first >> 10)
        OR EXISTS (
            SELECT FROM packhorse.moved WHERE node + 0 = p_node AND row_queue = p_queue AND row_page >= p_first >> 10);
END $$;

-- Returns the own rows among the keys, with their place.
CREATE FUNCTION packhorse.own_rows(p_node integer, p_queue bigint, keys int8multirange)
RETURNS SETOF packhorse.message LANGUAGE sql STABLE AS $$
    SELECT own.*
    FROM unnest(keys - coalesce((
            SELECT range_agg(row_present) FROM packhorse.moved
            WHERE node + 0 = p_node AND row_queue = p_queue AND row_page BETWEEN lower(keys) >> 10 AND (upper(keys) - 1) >> 10
        ), '{}')) span,
        LATERAL (
            SELECT sequence, ctid, length, body, volatile, level, head, deliveries, attempts, overlay, held, state, blame,
                marked_ms, route, origin_offset
            FROM packhorse.ref
            WHERE node = p_node AND queue = p_queue AND sequence >= lower(span) AND sequence < upper(span) OFFSET 0) own
$$;

-- Returns the moved messages among the keys, of one level unless that is NULL.
CREATE FUNCTION packhorse.moved_messages(p_node integer, p_queue bigint, p_level smallint, keys int8multirange)
RETURNS SETOF packhorse.moved_message LANGUAGE sql STABLE AS $$
    SELECT m.sequence, g.row_queue, m.row_sequence, g.level, m.head, m.deliveries, m.attempts, m.overlay
    FROM (
            SELECT *, present * keys AS wanted FROM packhorse.moved
            WHERE node = p_node AND queue = p_queue AND page BETWEEN lower(keys) >> 10 AND (upper(keys) - 1) >> 10
                AND coalesce(level = p_level, true) AND present && keys OFFSET 0) g,
        LATERAL (
            SELECT unnest(g.sequences), unnest(g.row_sequences), unnest(g.heads), unnest(g.deliveries),
                unnest(g.attempts), unnest(g.overlays)) m (sequence, row_sequence, head, deliveries, attempts, overlay)
    WHERE m.sequence <@ g.wanted
$$;

-- Returns the first messages of a closed range in order, of one level unless that is NULL.
CREATE FUNCTION packhorse.messages(
    p_node integer, p_queue bigint, p_level smallint DEFAULT NULL, p_first bigint DEFAULT 0,
    p_last bigint DEFAULT 9223372036854775807, p_count bigint DEFAULT 9223372036854775807)
RETURNS SETOF packhorse.message
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    next_row bigint;
    next_page bigint;
    keys int8multirange;
    returned bigint;
BEGIN
    WHILE p_count > 0 LOOP
        IF p_level <> 4 THEN
            SELECT sequence INTO next_row FROM packhorse.ref
            WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last AND level <> 4 AND level = p_level
            ORDER BY sequence LIMIT 1;
        ELSE
            SELECT sequence INTO next_row FROM packhorse.ref
            WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last ORDER BY sequence LIMIT 1;
        END IF;
        SELECT page INTO next_page FROM packhorse.moved
        WHERE node = p_node AND queue = p_queue AND page BETWEEN p_first >> 10 AND p_last >> 10
            AND coalesce(level = p_level, true)
        ORDER BY page LIMIT 1;
        EXIT WHEN next_row IS NULL AND next_page IS NULL;

        p_first := greatest(p_first, least(next_row, next_page << 10));
        keys := int8multirange(packhorse.closed_range(p_first, least(p_last, p_first | 1023)));
        RETURN QUERY
            SELECT * FROM packhorse.own_rows(p_node, p_queue, keys) WHERE coalesce(level = p_level, true)
            UNION ALL
            SELECT m.sequence, r.ctid, r.length, r.body, r.volatile, m.level, m.head, m.deliveries, m.attempts, m.overlay,
                false, 'C'::"char", NULL, NULL, NULL, NULL
            FROM (SELECT * FROM packhorse.moved_messages(p_node, p_queue, p_level, keys) ORDER BY sequence LIMIT p_count) m,
                LATERAL (
                    SELECT ctid, length, body, volatile FROM packhorse.ref
                    WHERE node = p_node AND queue = m.row_queue AND sequence = m.row_sequence OFFSET 0) r
            ORDER BY sequence LIMIT p_count;
        GET DIAGNOSTICS returned = ROW_COUNT;

        EXIT WHEN (p_first | 1023) >= p_last;
        p_count := p_count - returned;
        p_first := (p_first | 1023) + 1;
    END LOOP;
END $$;

-- Changing messages.

-- Takes the moved messages among the keys out of their groups, and returns them. Their rows are then no longer lent, so
-- the caller must lend them again, rewrite them or delete them. Taking whole groups needs no space.
CREATE FUNCTION packhorse.take_moved(p_node integer, p_queue bigint, keys int8multirange)
RETURNS SETOF packhorse.moved_message LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    first_page bigint := lower(keys) >> 10;
    last_page bigint := (upper(keys) - 1) >> 10;
BEGIN
    RETURN QUERY SELECT * FROM packhorse.moved_messages(p_node, p_queue, NULL, keys);
    IF NOT FOUND THEN
        RETURN;
    END IF;

    DELETE FROM packhorse.moved
    WHERE node = p_node AND queue = p_queue AND page BETWEEN first_page AND last_page AND present <@ keys;
    UPDATE packhorse.moved SET present = present - keys, row_present = row_present - (
        SELECT range_agg(int8range(row_sequence, row_sequence + 1))
        FROM (SELECT unnest(sequences), unnest(row_sequences)) m (sequence, row_sequence) WHERE sequence <@ keys)
    WHERE node = p_node AND queue = p_queue AND page BETWEEN first_page AND last_page AND present && keys;
END $$;

-- Writes the moved messages among the keys into their rows, which become own rows.
CREATE FUNCTION packhorse.rewrite_moved(p_node integer, p_queue bigint, keys int8multirange) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    m packhorse.moved_message;
BEGIN
    FOR m IN SELECT * FROM packhorse.take_moved(p_node, p_queue, keys) LOOP
        UPDATE packhorse.ref SET queue = p_queue, sequence = m.sequence, level = m.level, head = m.head,
            deliveries = m.deliveries, attempts = m.attempts, overlay = m.overlay,
            held = false, state = 'C', blame = NULL, marked_ms = NULL, route = NULL, origin_offset = NULL
        WHERE node = p_node AND queue = m.row_queue AND sequence = m.row_sequence;
    END LOOP;
END $$;

-- Rewrites rows until the messages with these keys are exactly the rows with these keys.
CREATE FUNCTION packhorse.rewrite_keys(p_node integer, p_queue bigint, keys int8multirange) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    borrower record;
BEGIN
    FOR borrower IN
        SELECT queue, range_agg(int8range(sequence, sequence + 1)) AS sequences
        FROM (
                SELECT * FROM packhorse.moved
                WHERE node + 0 = p_node AND row_queue = p_queue
                    AND row_page BETWEEN lower(keys) >> 10 AND (upper(keys) - 1) >> 10 AND row_present && keys OFFSET 0) g,
            LATERAL (SELECT unnest(g.sequences), unnest(g.row_sequences)) m (sequence, row_sequence)
        WHERE row_sequence <@ keys AND sequence <@ present GROUP BY queue
    LOOP
        PERFORM packhorse.rewrite_moved(p_node, borrower.queue, borrower.sequences);
    END LOOP;
    PERFORM packhorse.rewrite_moved(p_node, p_queue, keys);
END $$;

-- Deletes the messages with these keys, and returns the bodies that they referred to.
CREATE FUNCTION packhorse.delete_keys(p_node integer, p_queue bigint, keys int8multirange) RETURNS bigint[]
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    places tid[] := ARRAY(SELECT place FROM packhorse.own_rows(p_node, p_queue, keys));
    bodies bigint[];
BEGIN
    places := places || ARRAY(
        SELECT r.ctid FROM packhorse.take_moved(p_node, p_queue, keys) m, LATERAL (
            SELECT ctid FROM packhorse.ref
            WHERE node = p_node AND queue = m.row_queue AND sequence = m.row_sequence OFFSET 0) r);

    WITH deleted AS (DELETE FROM packhorse.ref WHERE ctid = ANY (places) RETURNING body)
    SELECT array_agg(body) INTO bodies FROM deleted WHERE body IS NOT NULL;
    RETURN bodies;
END $$;

-- Moves the messages that `changes` name from one queue to another. A change is as in `packhorse.change_refs`, of the
-- kind `retain` or `relocate`. Only messages among `keys` move.
CREATE FUNCTION packhorse.move_keys(p_node integer, p_queue bigint, p_to_queue bigint, keys int8multirange, changes jsonb)
RETURNS void LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    -- Unlike an inner join, a full one is never a nested loop.
    WITH pairs AS MATERIALIZED (
        SELECT m.row_queue, m.row_sequence, coalesce(c.to_sequence, sequence) AS to_sequence,
            coalesce(c.level, 4) AS level, coalesce(c.head, packhorse.retained_head(m.head, m.level, c.left_ms)) AS head,
            c.deliveries, coalesce(c.attempts, 0) AS attempts, c.overlay
        FROM (
            SELECT sequence, row_queue, row_sequence, level, head FROM packhorse.take_moved(p_node, p_queue, keys)
            UNION ALL
            SELECT sequence, p_queue, sequence, level, head FROM packhorse.own_rows(p_node, p_queue, keys)
        ) m FULL JOIN (
            SELECT generate_series(first, last) AS sequence, * FROM jsonb_to_recordset(changes) AS (
                first bigint, last bigint, to_sequence bigint, level smallint, head bytea, left_ms bigint,
                deliveries bigint, attempts bigint, overlay jsonb)
        ) c USING (sequence))
    INSERT INTO packhorse.moved (node, queue, page, row_queue, row_page, level, present, row_present,
        sequences, row_sequences, heads, deliveries, attempts, overlays)
    SELECT p_node, p_to_queue, to_sequence >> 10, row_queue, row_sequence >> 10, level,
        range_agg(int8range(to_sequence, to_sequence + 1)), range_agg(int8range(row_sequence, row_sequence + 1)),
        array_agg(to_sequence), array_agg(row_sequence), array_agg(head), array_agg(deliveries), array_agg(attempts),
        array_agg(overlay)
    FROM pairs WHERE row_queue IS NOT NULL
    GROUP BY to_sequence >> 10, row_queue, row_sequence >> 10, level;
END $$;

-- The steps of a block. Their arguments list closed ranges of messages.

CREATE FUNCTION packhorse.keys_by_queue(spans jsonb) RETURNS TABLE (queue bigint, keys int8multirange)
LANGUAGE sql STABLE AS $$
    SELECT queue, range_agg(packhorse.closed_range(first, last))
    FROM jsonb_to_recordset(spans) AS (queue bigint, first bigint, last bigint) GROUP BY queue
$$;

-- Prepares keys for the statements that know only rows.
CREATE FUNCTION packhorse.rewrite_spans(p_node integer, spans jsonb) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.rewrite_keys(p_node, queue, keys) FROM packhorse.keys_by_queue(spans);
END $$;

-- Returns the bodies that may have lost their last reference.
CREATE FUNCTION packhorse.delete_spans(p_node integer, spans jsonb) RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(SELECT unnest(packhorse.delete_keys(p_node, queue, keys)) FROM packhorse.keys_by_queue(spans));
END $$;

-- Applies changes of the kinds `retain` and `relocate`, which all have different keys.
CREATE FUNCTION packhorse.move_spans(p_node integer, changes jsonb) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    g record;
    occupied int8multirange;
    staying int8multirange;
BEGIN
    FOR g IN
        SELECT c.kind, c.queue, c.to_queue, jsonb_agg(change) AS changes,
            range_agg(packhorse.closed_range(c.first, c.last)) AS keys,
            range_agg(packhorse.closed_range(coalesce(c.to_sequence, c.first), coalesce(c.to_sequence, c.last))) AS to_keys
        FROM jsonb_array_elements(changes) change, jsonb_to_record(change) AS c (
            kind text, queue bigint, first bigint, last bigint, to_queue bigint, to_sequence bigint)
        GROUP BY c.kind, c.queue, c.to_queue
    LOOP
        PERFORM packhorse.rewrite_keys(p_node, g.to_queue, g.to_keys);
        SELECT coalesce(range_agg(int8range(sequence, sequence + 1)), '{}') INTO occupied
        FROM packhorse.own_rows(p_node, g.to_queue, g.to_keys);

        IF g.kind = 'relocate' AND NOT isempty(occupied) THEN
            RAISE 'queue % already has the messages %', g.to_queue, occupied;
        END IF;

        -- The original of a message that is kept for undo is never used again, unless a branch or a lane has it.
        SELECT coalesce(range_agg(int8range(sequence, sequence + 1)), '{}') INTO staying
        FROM packhorse.own_rows(p_node, g.queue, g.keys) WHERE g.kind = 'retain' AND (held OR state <> 'C');
        PERFORM packhorse.move_keys(p_node, g.queue, g.to_queue, g.keys - occupied - staying, g.changes);
        CONTINUE WHEN isempty(staying);

        PERFORM packhorse.change_refs(p_node, jsonb_agg(change || jsonb_build_object('first', lower(part), 'last', upper(part) - 1)))
        FROM jsonb_array_elements(g.changes) change,
            unnest(staying * int8multirange(packhorse.closed_range((change -> 'first')::bigint, (change -> 'last')::bigint))) part;
    END LOOP;
END $$;

-- Adds the steps `rewrites`, `moves` and `moved_deletes` to each round.
CREATE OR REPLACE FUNCTION packhorse.apply(
    p_node integer, p_holder uuid, p_block bigint, p_broker_ms bigint, rounds integer, more jsonb,
    add_round integer[], add_queue bigint[], add_sequence bigint[], add_head bytea[], add_level smallint[],
    add_volatile boolean[], add_length bigint[], add_body bigint[], add_crc integer[], add_bytes bytea[],
    delete_round integer[], delete_queue bigint[], delete_first bigint[], delete_last bigint[],
    piece_body bigint[], piece_start bigint[], piece_crc integer[], piece_bytes bytea[]) RETURNS void
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_bitmapscan = off AS $$
DECLARE
    released bigint[];
BEGIN
    PERFORM packhorse.fence(p_node, p_holder, p_block, p_broker_ms);
    IF array_position(piece_start, NULL) IS NOT NULL THEN
        INSERT INTO packhorse.body (node, id, crc, bytes)
        SELECT p_node, id, crc, bytes FROM (
            SELECT unnest(piece_body), unnest(piece_start), unnest(piece_crc), unnest(piece_bytes)
        ) p (id, start, crc, bytes) WHERE start IS NULL;
    END IF;
    IF 0 <= ANY (piece_start) THEN
        INSERT INTO packhorse.chunk (node, body, start, crc, bytes)
        SELECT p_node, p.* FROM (
            SELECT unnest(piece_body), unnest(piece_start), unnest(piece_crc), unnest(piece_bytes)
        ) p (id, start, crc, bytes) WHERE start IS NOT NULL;
    END IF;
    IF more ? 'work' THEN
        INSERT INTO packhorse.work SELECT * FROM jsonb_populate_recordset(NULL::packhorse.work, more -> 'work');
    END IF;
    FOR round IN 0 .. rounds - 1 LOOP
        IF more -> 'rewrites' -> round <> '[]' THEN
            PERFORM packhorse.rewrite_spans(p_node, more -> 'rewrites' -> round);
        END IF;
        IF round = ANY (add_round) THEN
            INSERT INTO packhorse.ref (node, queue, sequence, head, level, volatile, length, body, crc, bytes)
            SELECT p_node, queue, sequence, head, level, volatile, length, body, crc, bytes FROM (
                SELECT unnest(add_round), unnest(add_queue), unnest(add_sequence), unnest(add_head), unnest(add_level),
                    unnest(add_volatile), unnest(add_length), unnest(add_body), unnest(add_crc), unnest(add_bytes)
            ) a (r, queue, sequence, head, level, volatile, length, body, crc, bytes) WHERE r = round;
        END IF;
        IF more -> 'changes' -> round <> '[]' THEN
            PERFORM packhorse.change_refs(p_node, more -> 'changes' -> round);
        END IF;
        IF more -> 'moves' -> round <> '[]' THEN
            PERFORM packhorse.move_spans(p_node, more -> 'moves' -> round);
        END IF;
        IF more -> 'moved_deletes' -> round <> '[]' THEN
            released := released || packhorse.delete_spans(p_node, more -> 'moved_deletes' -> round);
        END IF;
        IF round = ANY (delete_round) THEN
            WITH deleted AS (
                DELETE FROM packhorse.ref WHERE ctid = ANY (ARRAY(
                    SELECT m.ctid
                    FROM unnest(delete_round, delete_queue, delete_first, delete_last) d (r, queue, first, last),
                    LATERAL (
                        SELECT ctid FROM packhorse.ref
                        WHERE node = p_node AND queue = d.queue AND sequence BETWEEN d.first AND d.last OFFSET 0) m
                    WHERE d.r = round))
                RETURNING body)
            SELECT released || array_agg(body) INTO released FROM deleted WHERE body IS NOT NULL;
        END IF;
    END LOOP;
    IF more <> '{}' THEN
        released := released || packhorse.finish_block(p_node, p_block, more);
    END IF;
    IF released IS NOT NULL THEN
        PERFORM packhorse.release_bodies(p_node, released);
    END IF;
END $$;

-- Adds the case of a queue with moved messages or lent rows.
CREATE OR REPLACE FUNCTION packhorse.sweep(p_node integer) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    g record;
    budget bigint := 8 << 20;
    slice CONSTANT integer := 32;
    first bigint;
    count bigint;
    size bigint;
    bodies bigint[];
BEGIN
    FOR g IN SELECT ctid, kind, id, start FROM packhorse.garbage WHERE node = p_node LIMIT 256 LOOP
        LOOP
            first := g.start;
            IF g.kind = 'queue' AND packhorse.has_moved(p_node, g.id, g.start) THEN
                SELECT count(*), sum(length), max(sequence) + 1 INTO count, size, g.start FROM (
                    SELECT sequence, length, row_number() OVER () AS number, sum(length + 2048) OVER (ORDER BY sequence) AS cost
                    FROM packhorse.messages(p_node, g.id, p_first => g.start, p_count => 1024)) m
                WHERE number <= slice OR cost <= budget;
                IF count > 0 THEN
                    bodies := packhorse.delete_keys(p_node, g.id, int8multirange(int8range(first, g.start)));
                    PERFORM packhorse.release_bodies(p_node, bodies) WHERE bodies IS NOT NULL;
                END IF;
            ELSIF g.kind = 'queue' THEN
                WITH deleted AS (
                    DELETE FROM packhorse.ref WHERE ctid = ANY (ARRAY(
                        SELECT ctid FROM packhorse.ref WHERE node = p_node AND queue = g.id AND sequence >= g.start
                        ORDER BY sequence LIMIT slice))
                    RETURNING sequence, octet_length(bytes) AS length, body)
                SELECT count(*), sum(length), max(sequence) + 1, array_agg(body) FILTER (WHERE body IS NOT NULL)
                INTO count, size, g.start, bodies FROM deleted;
                PERFORM packhorse.release_bodies(p_node, bodies) WHERE bodies IS NOT NULL;
            ELSE
                WITH deleted AS (
                    DELETE FROM packhorse.chunk WHERE ctid = ANY (ARRAY(
                        SELECT ctid FROM packhorse.chunk WHERE node = p_node AND body = g.id AND start >= g.start
                        ORDER BY start LIMIT slice))
                    RETURNING start, octet_length(bytes) AS length)
                SELECT count(*), sum(length), max(start) + 1 INTO count, size, g.start FROM deleted;
            END IF;
            budget := budget - count * 2048 - coalesce(size, 0);
            EXIT WHEN count < slice OR budget <= 0;
        END LOOP;
        IF count < slice THEN
            DELETE FROM packhorse.garbage WHERE ctid = g.ctid;
        ELSE
            UPDATE packhorse.garbage SET start = g.start WHERE ctid = g.ctid;
        END IF;
        EXIT WHEN budget <= 0;
    END LOOP;
END $$;

-- Deletes about 1,024 of the first messages of a closed range, and the contents that only they refer to. It inserts and
-- updates nothing, so it needs no space in a table.
CREATE FUNCTION packhorse.evict(p_node integer, p_holder uuid, p_block bigint, p_queue bigint, p_first bigint, p_last bigint)
RETURNS TABLE (last bigint, messages bigint, bytes bigint, newest_ms bigint)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    bodies bigint[];
BEGIN
    -- The lock proves that the following snapshots have the node's last block.
    PERFORM FROM packhorse.tip WHERE node = p_node AND holder = p_holder AND block = p_block FOR UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;

    SELECT max(sequence) INTO last FROM packhorse.messages(p_node, p_queue, NULL, p_first, p_last, 1024);
    IF last IS NULL THEN
        RETURN;
    ELSIF EXISTS (SELECT FROM packhorse.moved WHERE node = p_node AND queue = p_queue AND page = last >> 10) THEN
        last := last | 1023;
    END IF;

    SELECT count(*), sum(length), max(('x' || encode(substr(head, 1, 8), 'hex'))::bit(64)::bigint)
    INTO messages, bytes, newest_ms FROM packhorse.messages(p_node, p_queue, NULL, p_first, last);
    bodies := packhorse.delete_keys(p_node, p_queue, int8multirange(packhorse.closed_range(p_first, last)));

    WITH deleted AS (
        DELETE FROM packhorse.body WHERE node = p_node AND id = ANY (ARRAY(
            SELECT candidate FROM unnest(bodies) candidate
            WHERE NOT EXISTS (SELECT FROM packhorse.ref WHERE body = candidate AND node + 0 = p_node OFFSET 0)
                AND NOT EXISTS (SELECT FROM packhorse.work WHERE body = candidate AND node + 0 = p_node OFFSET 0)))
        RETURNING id)
    SELECT array_agg(id) INTO bodies FROM deleted WHERE id >= 0;
    DELETE FROM packhorse.chunk WHERE node = p_node AND body = ANY (bodies);
    DELETE FROM packhorse.page WHERE node = p_node AND queue = p_queue AND first <= last;
    RETURN NEXT;
END $$;

-- Reading. Queues without moved messages and lent rows are read as before.

-- Returns where the contents are that `packhorse.load` needs, and perhaps one more.
CREATE FUNCTION packhorse.loadable(
    p_node integer, p_queue bigint, p_level smallint, p_from bigint, p_count bigint, p_bytes bigint)
RETURNS TABLE (sequence bigint, place tid) LANGUAGE plpgsql STABLE AS $$
DECLARE
    m packhorse.message;
BEGIN
    LOOP
        FOR m IN SELECT * FROM packhorse.messages(p_node, p_queue, p_level, p_from, p_count => least(p_count, 512)) LOOP
            p_from := m.sequence + 1;
            CONTINUE WHEN m.body >= 0 OR m.held AND p_level IS NOT NULL;

            sequence := m.sequence;
            place := m.place;
            RETURN NEXT;

            p_count := p_count - 1;
            p_bytes := p_bytes - m.length;
            IF p_count = 0 OR p_bytes < 0 THEN
                RETURN;
            END IF;
        END LOOP;
        EXIT WHEN NOT FOUND;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION packhorse.load(
    p_node integer, p_queue bigint, p_level smallint, p_from bigint, p_count bigint, p_bytes bigint, p_txn bytea)
RETURNS TABLE (key bigint, checksum integer, content bytea)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    messages refcursor;
    size bigint;
    shared bigint;
BEGIN
    IF p_txn IS NOT NULL THEN
        OPEN messages NO SCROLL FOR SELECT index, NULL::integer, NULL::bytea, length, body FROM packhorse.work
        WHERE node = p_node AND txn = p_txn AND queue = p_queue AND index >= p_from AND body < 0
        ORDER BY index;
    ELSIF packhorse.has_moved(p_node, p_queue, p_from) THEN
        OPEN messages NO SCROLL FOR SELECT m.sequence, r.crc, r.bytes, r.length, r.body
        FROM packhorse.loadable(p_node, p_queue, p_level, p_from, p_count, p_bytes) m,
            LATERAL (SELECT * FROM packhorse.ref WHERE ctid = m.place OFFSET 0) r;
    ELSIF p_level <> 4 THEN
        OPEN messages NO SCROLL FOR SELECT sequence, crc, bytes, length, body FROM packhorse.ref
        WHERE node = p_node AND queue = p_queue AND sequence >= p_from AND coalesce(body < 0, true)
            AND level <> 4 AND level = p_level AND NOT held
        ORDER BY sequence;
    ELSE
        OPEN messages NO SCROLL FOR SELECT sequence, crc, bytes, length, body FROM packhorse.ref
        WHERE node = p_node AND queue = p_queue AND sequence >= p_from AND coalesce(body < 0, true)
            AND (p_level IS NULL OR level = 4 AND NOT held)
        ORDER BY sequence;
    END IF;
    FOR i IN 1 .. least(p_count, 1 << 30) LOOP
        FETCH messages INTO key, checksum, content, size, shared;
        p_bytes := p_bytes - size;
        EXIT WHEN NOT FOUND OR p_bytes < 0 AND i > 1;
        IF shared IS NOT NULL THEN
            SELECT crc, bytes INTO checksum, content FROM packhorse.body WHERE id = shared AND node = p_node;
        END IF;
        RETURN NEXT;
    END LOOP;
    CLOSE messages;
END $$;

-- Returns the columns that are at their defaults for most messages as JSON, or NULL if they all are.
CREATE FUNCTION packhorse.details(
    body bigint, volatile boolean, deliveries bigint, attempts bigint, "overlay" jsonb, held boolean, state "char",
    blame bigint, marked_ms bigint, route bytea, origin_offset bigint)
RETURNS text LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN volatile OR held OR state = 'S' OR deliveries > 0 OR attempts > 0 OR body >= 0
        OR num_nonnulls(blame, route, overlay) > 0
    THEN json_build_object('volatile', volatile, 'held', held, 'moving', state = 'S', 'deliveries', deliveries,
        'attempts', attempts, 'body', body, 'blame', blame, 'marked_ms', marked_ms, 'route', route,
        'origin_offset', origin_offset, 'overlay', overlay)::text END
$$;

CREATE OR REPLACE FUNCTION packhorse.scan_range(
    p_node integer, p_queue bigint, p_level smallint, p_first bigint, p_last bigint, p_count bigint)
RETURNS TABLE (queue bigint, sequence bigint, head bytea, length bigint, details text)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_sort = off SET bytea_output = hex AS $$
#variable_conflict use_column
BEGIN
    IF packhorse.has_moved(p_node, p_queue, p_first) THEN
        RETURN QUERY SELECT p_queue, sequence, head, length,
            packhorse.details(body, volatile, deliveries, attempts, overlay, held, state, blame, marked_ms, route, origin_offset)
        FROM packhorse.messages(p_node, p_queue, p_level, p_first, p_last, p_count);
    ELSIF p_level <> 4 THEN
        RETURN QUERY SELECT queue, sequence, head, length,
            packhorse.details(body, volatile, deliveries, attempts, overlay, held, state, blame, marked_ms, route, origin_offset)
        FROM packhorse.ref
        WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last AND level <> 4 AND level = p_level
        ORDER BY sequence LIMIT p_count;
    ELSE
        RETURN QUERY SELECT queue, sequence, head, length,
            packhorse.details(body, volatile, deliveries, attempts, overlay, held, state, blame, marked_ms, route, origin_offset)
        FROM packhorse.ref
        WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last AND (p_level IS NULL OR level = 4)
        ORDER BY sequence LIMIT p_count;
    END IF;
END $$;

CREATE OR REPLACE FUNCTION packhorse.scan(p_node integer, p_queue bigint, p_sequence bigint, p_count bigint)
RETURNS TABLE (queue bigint, sequence bigint, head bytea, length bigint, details text)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan
SET enable_sort = off SET bytea_output = hex AS $$
#variable_conflict use_column
DECLARE
    -- The next queue with moved messages or lent rows.
    special bigint;
    returned bigint;
BEGIN
    WHILE p_count > 0 AND p_queue IS NOT NULL LOOP
        special := least(
            (SELECT queue FROM packhorse.moved WHERE node = p_node AND queue >= p_queue ORDER BY 1 LIMIT 1),
            (SELECT row_queue FROM packhorse.moved WHERE node + 0 = p_node AND row_queue >= p_queue ORDER BY 1 LIMIT 1));

        IF special = p_queue THEN
            RETURN QUERY SELECT * FROM packhorse.scan_range(p_node, p_queue, NULL, p_sequence, 9223372036854775807, p_count);
            p_queue := p_queue + 1;
        ELSE
            RETURN QUERY SELECT queue, sequence, head, length,
                packhorse.details(body, volatile, deliveries, attempts, overlay, held, state, blame, marked_ms, route, origin_offset)
            FROM packhorse.ref
            WHERE (node, queue, sequence) >= (p_node, p_queue, p_sequence) AND node <= p_node
                AND (node, queue) < (p_node, coalesce(special, 9223372036854775807))
            ORDER BY node, queue, sequence LIMIT p_count;
            p_queue := special;
        END IF;

        GET DIAGNOSTICS returned = ROW_COUNT;
        p_count := p_count - returned;
        p_sequence := 0;
    END LOOP;
END $$;

CREATE OR REPLACE FUNCTION packhorse.has_messages(_node int4) RETURNS bool LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM packhorse.queue WHERE node = _node AND (id >> 62 = 1 OR (id >> 57) & 3 = 0)
        AND EXISTS (SELECT FROM packhorse.messages(_node, id, p_count => 1)))
$$;

-- Also clears `moved`.
CREATE OR REPLACE FUNCTION packhorse.replace_removed(_node int4, _seen timestamptz) RETURNS bool LANGUAGE plpgsql AS $$
DECLARE
    _table text;
BEGIN
    PERFORM packhorse.commit_durably();
    UPDATE packhorse.node SET holder = NULL, expires = clock_timestamp() WHERE id = _node AND expires = _seen;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE packhorse.tip SET holder = NULL WHERE node = _node;
    IF NOT packhorse.is_removed_and_empty(_node) THEN
        RETURN false;
    END IF;
    UPDATE packhorse.node SET broker = gen_random_uuid(), draining = false, migration = NULL WHERE id = _node;
    FOREACH _table IN ARRAY ARRAY['ref', 'body', 'chunk', 'garbage', 'queue', 'mark', 'work', 'completed', 'session',
        'producer', 'duplicate', 'lane', 'definition', 'page', 'paged_run', 'moved']
    LOOP
        EXECUTE format('DELETE FROM packhorse.%I WHERE node = $1', _table) USING _node;
    END LOOP;
    RETURN true;
END $$;

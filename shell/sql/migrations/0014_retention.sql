-- Retained messages are rows of `ref` in companion queues; see docs/formats/retention.md.

-- Returns the head of a retained copy, as `Retain::stored_head` in core/store does.
CREATE FUNCTION packhorse.retained_head(head bytea, level smallint, left_ms bigint) RETURNS bytea
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    waited bigint := left_ms - ('x' || encode(substr(head, 1, 8), 'hex'))::bit(64)::bigint;
    priority integer := get_byte(head, 16);
    flags integer := (get_byte(head, 17) & ~96) | 8;
BEGIN
    IF level <> 4 THEN
        priority := least(priority + 10, 255);
        flags := flags & ~4;
    END IF;
    IF waited < 0 THEN
        waited := -waited;
        flags := flags | 32;
    END IF;
    IF waited > 4294967295 THEN
        waited := least(waited / 1000, 4294967295);
        flags := flags | 64;
    END IF;
    RETURN int8send(left_ms) || substr(int8send(waited), 5)
        || substr(set_byte(set_byte(head, 16, priority), 17, flags), 13);
END $$;

-- Adds the case `retain`.
CREATE OR REPLACE FUNCTION packhorse.change_refs(p_node integer, changes jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    c record;
BEGIN
    FOR c IN SELECT * FROM jsonb_to_recordset(changes) AS (
        kind text, queue bigint, first bigint, last bigint, deliveries bigint, attempts bigint, overlay jsonb,
        blame bigint, marked_ms bigint, state "char", route bytea, origin_offset bigint,
        to_queue bigint, to_sequence bigint, head bytea, level smallint, versions bigint[][], left_ms bigint)
    LOOP
        CASE c.kind
            WHEN 'commit' THEN
                FOR i IN 1 .. array_length(c.versions, 1) LOOP
                    INSERT INTO packhorse.ref (node, queue, sequence, head, level, length, body)
                    SELECT node, queue, c.first + index, head, level, length, body FROM packhorse.work
                    WHERE node = p_node AND version BETWEEN c.versions[i][1] AND c.versions[i][2] AND mark = 'add';
                END LOOP;
            WHEN 'hold' THEN
                UPDATE packhorse.ref SET held = true, blame = NULL, marked_ms = NULL
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last;
            WHEN 'redeliver' THEN
                UPDATE packhorse.ref SET deliveries = c.deliveries, attempts = c.attempts,
                    overlay = coalesce(c.overlay, overlay), held = false, blame = NULL, marked_ms = NULL
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last;
            WHEN 'relocate' THEN
                UPDATE packhorse.ref SET queue = c.to_queue, sequence = c.to_sequence, head = c.head, level = c.level,
                    deliveries = c.deliveries, attempts = c.attempts, overlay = c.overlay,
                    state = 'C', blame = NULL, marked_ms = NULL, route = NULL, origin_offset = NULL
                WHERE node = p_node AND queue = c.queue AND sequence = c.first;
            WHEN 'retain' THEN
                INSERT INTO packhorse.ref (node, queue, sequence, head, level, deliveries, overlay, length, body, crc, bytes, volatile)
                SELECT node, c.to_queue, sequence, packhorse.retained_head(head, level, c.left_ms), 4, c.deliveries, c.overlay,
                    length, body, crc, bytes, volatile
                FROM packhorse.ref
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last
                ON CONFLICT DO NOTHING;
            WHEN 'state' THEN
                UPDATE packhorse.ref SET state = c.state
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last;
            WHEN 'origin' THEN
                UPDATE packhorse.ref SET route = c.route, origin_offset = c.origin_offset
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last;
            WHEN 'exact_mark' THEN
                UPDATE packhorse.ref SET marked_ms = c.marked_ms
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last AND blame IS NOT NULL;
            WHEN 'restart' THEN
                UPDATE packhorse.ref SET deliveries = c.deliveries, blame = c.blame, marked_ms = NULL
                WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last;
        END CASE;
    END LOOP;
END $$;

-- Returns whether a node has messages other than retained ones, whose queues have bit 57 or 58 in their id.
CREATE FUNCTION packhorse.has_messages(_node int4) RETURNS bool LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM packhorse.queue WHERE node = _node AND (id >> 62 = 1 OR (id >> 57) & 3 = 0)
        AND EXISTS (SELECT FROM packhorse.ref WHERE ref.node = _node AND ref.queue = queue.id OFFSET 0))
$$;

CREATE OR REPLACE FUNCTION packhorse.is_removed_and_empty(_node int4) RETURNS bool LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM packhorse.definition WHERE (node, kind, key) = (_node, 29, 'removed'))
        AND NOT EXISTS (SELECT FROM packhorse.prepared WHERE node = _node)
        AND NOT packhorse.has_messages(_node)
$$;

-- The log that orders all changes to the cluster's catalog. Only brokers interpret its bytes.

CREATE TABLE packhorse.catalog_entry (
    number int8 PRIMARY KEY,
    -- Tells this entry from one that a failover has lost, and that had the same number.
    id uuid NOT NULL DEFAULT gen_random_uuid(),
    -- An empty proposal changes nothing.
    proposal bytea NOT NULL
) WITH (autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);

-- The catalog after the entry `number`, which stays in the log. Without this row, there is no log yet.
CREATE TABLE packhorse.catalog_snapshot (
    singleton bool PRIMARY KEY DEFAULT true CHECK (singleton),
    number int8 NOT NULL,
    state bytea NOT NULL
) WITH (vacuum_truncate = false, toast.vacuum_truncate = false);

-- What nodes poll about each other: membership (kind 20), facts (29) and the position of the catalog (61).
CREATE INDEX definition_of_node ON packhorse.definition (node, kind, key) WHERE kind IN (20, 29, 61);

-- The log is founded when the last run from before this migration has ended.
ALTER TABLE packhorse.run ADD COLUMN follows_log bool NOT NULL DEFAULT false;
ALTER TABLE packhorse.run ALTER COLUMN follows_log SET DEFAULT true;

-- Begins a change to the log. The lock lasts until the commit, so entries become visible in order. The holder is checked
-- under the lock, so no entry of a replaced holder can follow one of its successor.
CREATE FUNCTION packhorse.lock_catalog(_node int4, _holder uuid, _confirmed int8) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.commit_durably(), pg_advisory_xact_lock('packhorse.catalog_entry'::regclass::int8);
    PERFORM packhorse.holds(_node, _holder, _confirmed);
END $$;

-- Appends _proposal unless it is null, and returns the caller's last entry and those after it. If the log lacks that
-- entry, it appends and returns nothing.
CREATE FUNCTION packhorse.advance_catalog(
    _node int4, _holder uuid, _confirmed int8, _number int8, _id uuid, _proposal bytea, _limit int8
) RETURNS SETOF packhorse.catalog_entry
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
    IF _proposal IS NOT NULL THEN
        PERFORM packhorse.lock_catalog(_node, _holder, _confirmed);
        INSERT INTO packhorse.catalog_entry (number, proposal)
        SELECT (SELECT max(number) + 1 FROM packhorse.catalog_entry WHERE number >= _number), _proposal
        FROM packhorse.catalog_entry WHERE number = _number AND id = _id;
    END IF;
    RETURN QUERY SELECT * FROM packhorse.catalog_entry
        WHERE number >= _number AND EXISTS (SELECT FROM packhorse.catalog_entry WHERE number = _number AND id = _id)
        ORDER BY number LIMIT _limit;
END $$;

-- Starts the log from _state, and returns whether it did. Only a database's sole node may replace an existing log.
CREATE FUNCTION packhorse.found_catalog(_node int4, _holder uuid, _confirmed int8, _state bytea, _replaces bool)
RETURNS bool LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.lock_catalog(_node, _holder, _confirmed);
    IF _replaces AND EXISTS (SELECT FROM packhorse.node WHERE id <> _node AND state = 'active')
        OR NOT _replaces AND EXISTS (SELECT FROM packhorse.catalog_snapshot) THEN
        RETURN false;
    END IF;
    DELETE FROM packhorse.catalog_entry;
    DELETE FROM packhorse.catalog_snapshot;
    INSERT INTO packhorse.catalog_entry (number, proposal) VALUES (1, '');
    INSERT INTO packhorse.catalog_snapshot (number, state) VALUES (1, _state);
    RETURN true;
END $$;

-- Stores the catalog after an entry, and deletes all but _kept of the entries before it.
CREATE FUNCTION packhorse.compact_catalog(_number int8, _id uuid, _state bytea, _kept int8) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    UPDATE packhorse.catalog_snapshot SET number = _number, state = _state
    WHERE number < _number AND EXISTS (SELECT FROM packhorse.catalog_entry WHERE number = _number AND id = _id);
    IF FOUND THEN
        DELETE FROM packhorse.catalog_entry WHERE number < _number - _kept;
    END IF;
END $$;

-- The log leaves with the last node. It would otherwise undo what a returning node has defined in its other store.
CREATE OR REPLACE FUNCTION packhorse.record_migration(
    p_node integer, p_holder uuid, p_block bigint, p_state text, p_broker uuid, p_migration uuid) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.fence(p_node, p_holder, p_block), packhorse.lock_catalog(p_node, p_holder, p_block);
    UPDATE packhorse.node SET state = p_state, broker = p_broker, migration = p_migration WHERE id = p_node;
    UPDATE packhorse.meta SET outbox_node = (SELECT min(id) FROM packhorse.node WHERE state = 'active')
    WHERE NOT EXISTS (SELECT FROM packhorse.node WHERE id = outbox_node AND state = 'active');
    IF NOT EXISTS (SELECT FROM packhorse.node WHERE state = 'active' AND NOT EXISTS (
        SELECT FROM packhorse.definition AS fact WHERE (fact.node, kind, key) = (node.id, 29, 'removed'))) THEN
        DELETE FROM packhorse.catalog_entry;
        DELETE FROM packhorse.catalog_snapshot;
    END IF;
END $$;

-- Returns whether a node was removed from the cluster, and has neither messages nor branches.
CREATE FUNCTION packhorse.is_removed_and_empty(_node int4) RETURNS bool LANGUAGE sql STABLE AS $$
    SELECT EXISTS (SELECT FROM packhorse.definition WHERE (node, kind, key) = (_node, 29, 'removed'))
        AND NOT EXISTS (SELECT FROM packhorse.prepared WHERE node = _node)
        AND NOT EXISTS (SELECT FROM packhorse.ref JOIN packhorse.queue ON (queue.node, queue.id) = (ref.node, ref.queue)
            WHERE ref.node = _node)
$$;

-- Turns such a node into a new one of the same name, unless its lease was renewed or claimed since it expired at _seen.
-- The node keeps its blocks and runs, because standbys would take their loss for a rewind.
CREATE FUNCTION packhorse.replace_removed(_node int4, _seen timestamptz) RETURNS bool LANGUAGE plpgsql AS $$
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
        'producer', 'duplicate', 'lane', 'definition', 'page', 'paged_run']
    LOOP
        EXECUTE format('DELETE FROM packhorse.%I WHERE node = $1', _table) USING _node;
    END LOOP;
    RETURN true;
END $$;

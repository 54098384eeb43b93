-- Ends the use of an advisory lock for the catalog's log.

-- Waits for the calls that take only that lock. Another application may hold it forever, so the wait is limited. The log's
-- primary key still keeps two calls from appending under one number.
DO $$ BEGIN
    SET LOCAL lock_timeout = '2s';
    PERFORM pg_advisory_xact_lock('packhorse.catalog_entry'::regclass::int8);
    SET LOCAL lock_timeout = 0;
EXCEPTION WHEN lock_not_available THEN
    NULL;
END $$;

CREATE OR REPLACE FUNCTION packhorse.lock_catalog(_node int4, _holder uuid, _confirmed int8) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.commit_durably();
    LOCK packhorse.catalog_lock IN EXCLUSIVE MODE;
    PERFORM packhorse.holds(_node, _holder, _confirmed);
END $$;

-- Views that exist only to be locked. The keys of advisory locks are shared with all applications in the database, and a
-- lock on a table would conflict with its maintenance.
CREATE VIEW packhorse.catalog_lock AS SELECT;
CREATE VIEW packhorse.users_lock AS SELECT;

-- Running brokers may have another role than this migration.
DO $$
DECLARE
    _role text;
BEGIN
    FOR _role IN SELECT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner)))
        WHERE oid = 'packhorse.catalog_entry'::regclass AND privilege_type = 'INSERT'
    LOOP
        EXECUTE 'GRANT ALL ON packhorse.catalog_lock, packhorse.users_lock TO ' || _role;
    END LOOP;
END $$;

-- Takes both locks until the next migration, because calls of the previous version may still be running.
CREATE OR REPLACE FUNCTION packhorse.lock_catalog(_node int4, _holder uuid, _confirmed int8) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM packhorse.commit_durably(), pg_advisory_xact_lock('packhorse.catalog_entry'::regclass::int8);
    LOCK packhorse.catalog_lock IN EXCLUSIVE MODE;
    PERFORM packhorse.holds(_node, _holder, _confirmed);
END $$;

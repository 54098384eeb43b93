-- What a holder checks after each commit with synchronous replication. As a function, it is planned once per session.
--
-- A replica's position is visible to members of pg_read_all_stats, and to everybody if the replica has a slot.
CREATE FUNCTION packhorse.replica_state(
    p_node integer, p_block bigint,
    OUT is_configured boolean, OUT reload_age float8, OUT has_block boolean, OUT flushed bigint, OUT positions bigint[])
LANGUAGE plpgsql SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET jit = off AS $$
BEGIN
    is_configured := current_setting('synchronous_standby_names') <> '';
    reload_age := date_part('epoch', clock_timestamp() - pg_conf_load_time());
    flushed := CASE WHEN NOT pg_is_in_recovery() THEN pg_current_wal_flush_lsn() - '0/0' END;
    SELECT flushed IS NOT NULL AND EXISTS (SELECT FROM packhorse.tip WHERE node = p_node AND block = p_block),
        ARRAY(SELECT flush_lsn - '0/0' FROM pg_stat_get_wal_senders())
    INTO has_block, positions;
    IF array_position(positions, NULL) IS NOT NULL THEN
        positions := ARRAY(
            SELECT coalesce(sender.flush_lsn, slot.confirmed_flush_lsn, slot.restart_lsn) - '0/0'
            FROM pg_stat_get_wal_senders() sender LEFT JOIN pg_get_replication_slots() slot ON active_pid = pid);
    END IF;
END $$;

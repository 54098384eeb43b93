-- Summaries of waiting messages, so that a start need not read each one; see docs/formats/postgres.md.

-- Derived from `ref`, and valid only if the node's latest run is in `paged_run`.
CREATE TABLE packhorse.page (
    queue bigint,
    first bigint,
    node integer,
    summary jsonb NOT NULL,
    PRIMARY KEY (node, queue, first)
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);

-- The latest run that kept `page` up to date, and the sequence numbers per page.
CREATE TABLE packhorse.paged_run (
    node integer PRIMARY KEY,
    run bigint NOT NULL,
    span bigint NOT NULL
);

-- Runs in the same statement as `packhorse.apply`.
CREATE FUNCTION packhorse.update_pages(p_node integer, changes jsonb) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    key jsonb;
BEGIN
    IF (changes -> 'clear')::boolean THEN
        DELETE FROM packhorse.page WHERE node = p_node;
    END IF;
    IF changes ->> 'span' IS NOT NULL THEN
        INSERT INTO packhorse.paged_run
        SELECT p_node, max(run), (changes -> 'span')::bigint FROM packhorse.run WHERE node = p_node
        ON CONFLICT (node) DO UPDATE SET run = excluded.run, span = excluded.span;
    END IF;
    INSERT INTO packhorse.page (node, queue, first, summary)
    SELECT p_node, (p -> 'key' -> 0)::bigint, (p -> 'key' -> 1)::bigint, p FROM jsonb_array_elements(changes -> 'added') p;
    FOR key IN SELECT jsonb_array_elements(changes -> 'dropped') LOOP
        DELETE FROM packhorse.page WHERE node = p_node AND queue = (key -> 0)::bigint AND first = (key -> 1)::bigint;
    END LOOP;
END $$;

-- As `packhorse.scan`, for a closed range of one queue, and for one level unless that is NULL.
CREATE FUNCTION packhorse.scan_range(
    p_node integer, p_queue bigint, p_level smallint, p_first bigint, p_last bigint, p_count bigint)
RETURNS TABLE (queue bigint, sequence bigint, head bytea, length bigint, details text)
LANGUAGE sql STABLE SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off
SET bytea_output = hex AS $$
    SELECT queue, sequence, head, length,
        CASE WHEN volatile OR held OR state = 'S' OR deliveries > 0 OR attempts > 0 OR body >= 0
            OR num_nonnulls(blame, route, overlay) > 0
        THEN json_build_object('volatile', volatile, 'held', held, 'moving', state = 'S', 'deliveries', deliveries,
            'attempts', attempts, 'body', body, 'blame', blame, 'marked_ms', marked_ms, 'route', route,
            'origin_offset', origin_offset, 'overlay', overlay)::text END
    FROM (
        (SELECT * FROM packhorse.ref WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last
            AND p_level <> 4 AND level <> 4 AND level = p_level ORDER BY sequence LIMIT p_count)
        UNION ALL
        (SELECT * FROM packhorse.ref WHERE node = p_node AND queue = p_queue AND sequence BETWEEN p_first AND p_last
            AND coalesce(p_level = 4, true) AND (p_level IS NULL OR level = 4) ORDER BY sequence LIMIT p_count)
    ) found
$$;

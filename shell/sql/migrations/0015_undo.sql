-- Moves the rows that are kept for undo. Unlike a copy, an update does not write TOASTed content again.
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
                -- The original of a message that is kept for undo is never read again, unless a branch or a lane has it.
                IF (c.to_queue >> 57) & 3 = 2 THEN
                    UPDATE packhorse.ref SET queue = c.to_queue, head = packhorse.retained_head(head, level, c.left_ms),
                        level = 4, deliveries = c.deliveries, attempts = 0, overlay = c.overlay,
                        blame = NULL, marked_ms = NULL, route = NULL, origin_offset = NULL
                    WHERE node = p_node AND queue = c.queue AND sequence BETWEEN c.first AND c.last
                        AND NOT held AND state = 'C' AND NOT EXISTS (
                            SELECT FROM packhorse.ref AS kept
                            WHERE kept.node = p_node AND kept.queue = c.to_queue AND kept.sequence = ref.sequence OFFSET 0);
                END IF;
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

-- Messages that applications send within their own transactions; see docs/guides/outbox.md.

CREATE TABLE packhorse.outbox (
    id bigint GENERATED ALWAYS AS IDENTITY,
    address text COLLATE "C" NOT NULL,
    uuid uuid NOT NULL DEFAULT gen_random_uuid(),
    created timestamptz NOT NULL DEFAULT clock_timestamp(),
    is_text boolean NOT NULL,
    size integer NOT NULL,
    -- Why the broker refused the row. Setting it to NULL sends the row again.
    error text,
    properties jsonb NOT NULL,
    body bytea NOT NULL,
    PRIMARY KEY (id)
) WITH (autovacuum_vacuum_scale_factor = 0.01, autovacuum_vacuum_cost_delay = 0, vacuum_truncate = false);
CREATE INDEX outbox_waiting ON packhorse.outbox (address, id) WHERE error IS NULL;
CREATE INDEX outbox_refused ON packhorse.outbox (created) WHERE error IS NOT NULL;

CREATE FUNCTION packhorse.add_to_outbox(p_address text, p_body bytea, p_is_text boolean, p_properties jsonb) RETURNS uuid
LANGUAGE plpgsql AS $$
DECLARE
    fields jsonb := coalesce(nullif(p_properties, 'null'), '{}');
    bytes bigint := octet_length(p_body)::bigint + coalesce(octet_length(convert_to(nullif(fields, '{}')::text, 'UTF8')), 0);
    name_bytes integer := octet_length(convert_to(regexp_replace(p_address, '^(queue|topic)://', ''), 'UTF8'));
    problem text;
    result uuid;
BEGIN
    problem := CASE
        WHEN p_address IS NULL THEN 'the address must not be NULL'
        WHEN name_bytes NOT BETWEEN 1 AND 255 THEN format('the address must have 1 to 255 bytes, got %s', name_bytes)
        WHEN p_address ~ E'[\\x01-\\x1f\\x7f]' THEN 'the address must not contain control characters'
        WHEN p_body IS NULL THEN 'the body must not be NULL'
        WHEN jsonb_typeof(fields) <> 'object' THEN format('properties must be a JSON object, got %s', jsonb_typeof(fields))
        WHEN bytes > 1048576 THEN format('the body and properties have %s bytes; the limit is 1048576 (1 MiB)', bytes)
    END;
    IF problem IS NULL AND fields <> '{}' THEN
        SELECT format('property %s must be a string, number, boolean or null, got %s', to_json(key), jsonb_typeof(value))
        INTO problem FROM jsonb_each(fields) WHERE jsonb_typeof(value) IN ('object', 'array');
    END IF;
    IF problem IS NOT NULL THEN
        RAISE invalid_parameter_value USING MESSAGE = 'packhorse.send: ' || problem;
    END IF;
    INSERT INTO packhorse.outbox (address, is_text, size, properties, body)
    VALUES (p_address, p_is_text, bytes, fields, p_body) RETURNING uuid INTO result;
    RETURN result;
END $$;

CREATE FUNCTION packhorse.send(address text, body text, properties jsonb DEFAULT '{}') RETURNS uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN packhorse.add_to_outbox(address, convert_to(body, 'UTF8'), true, properties);
END $$;

CREATE FUNCTION packhorse.send(address text, body bytea, properties jsonb DEFAULT '{}') RETURNS uuid
LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN packhorse.add_to_outbox(address, body, false, properties);
END $$;

REVOKE ALL ON FUNCTION packhorse.send(text, text, jsonb), packhorse.send(text, bytea, jsonb) FROM PUBLIC;

-- Returns the next addresses that have rows waiting, at one index lookup each. NULL means that another node reads them.
CREATE FUNCTION packhorse.outbox_addresses(p_node integer, p_after text, p_count integer) RETURNS text[]
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    addresses text[] := '{}';
BEGIN
    IF NOT EXISTS (SELECT FROM packhorse.meta WHERE outbox_node = p_node) THEN
        RETURN NULL;
    END IF;
    FOR i IN 1 .. p_count LOOP
        SELECT address INTO p_after FROM packhorse.outbox WHERE error IS NULL AND address > p_after
        ORDER BY address LIMIT 1;
        EXIT WHEN NOT FOUND;
        addresses := addresses || p_after;
    END LOOP;
    RETURN addresses;
END $$;

-- Returns about 1 MiB of an address's oldest rows. There is no cursor, because a lower id can commit later.
CREATE FUNCTION packhorse.read_outbox(p_node integer, p_address text, p_count bigint)
RETURNS TABLE (id bigint, uuid uuid, created_ms bigint, properties text, is_text boolean, body bytea)
LANGUAGE sql STABLE SET enable_seqscan = off SET enable_sort = off SET jit = off AS $$
    SELECT id, uuid, (extract(epoch FROM created) * 1000)::bigint, properties::text, is_text, body
    FROM (
        -- BETWEEN keeps `address` in the sort key, and so the planner off the primary key.
        SELECT *, sum(size) OVER (ORDER BY address, id ROWS UNBOUNDED PRECEDING) - size AS bytes_before
        FROM packhorse.outbox WHERE error IS NULL AND address BETWEEN p_address AND p_address
        ORDER BY address, id LIMIT p_count) oldest
    WHERE bytes_before < 1048576 AND p_node = (SELECT outbox_node FROM packhorse.meta)
$$;

-- Part of a block: deletes the rows whose messages it enqueues, and records errors.
CREATE FUNCTION packhorse.settle_outbox(changes jsonb) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    deleted bigint;
    c record;
BEGIN
    DELETE FROM packhorse.outbox WHERE id = ANY (ARRAY(
        SELECT (SELECT id FROM packhorse.outbox WHERE id = (taken -> 0)::bigint AND uuid = (taken ->> 1)::uuid)
        FROM jsonb_array_elements(changes -> 'taken') taken));
    GET DIAGNOSTICS deleted = ROW_COUNT;
    IF deleted <> jsonb_array_length(changes -> 'taken') THEN
        RAISE 'a row of packhorse.outbox was removed while this node was enqueuing it' USING ERRCODE = 'PH001';
    END IF;
    FOR c IN SELECT * FROM jsonb_to_recordset(changes -> 'refused') AS (address text, id bigint, error text) LOOP
        IF c.id IS NULL THEN
            UPDATE packhorse.outbox SET error = c.error WHERE address = c.address AND error IS NULL;
        ELSE
            UPDATE packhorse.outbox SET error = c.error WHERE id = c.id;
        END IF;
    END LOOP;
END $$;

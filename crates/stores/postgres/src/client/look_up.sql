-- The body of the function look_up, for keys ($1), the bytes of values ($2) and those of a whole write set ($3). The loop spares the statement its two sorts.
DECLARE
    -- A short record costs less than the search for it.
    repeated_bytes_max CONSTANT integer := 256;
    one record;
    entries bigint[];
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        c2 := extract(epoch FROM pg_postmaster_start_time()) * 1000000;
    END IF;
    FOR one IN
        SELECT entry, record, write_set, value, expires FROM (SELECT unnest($1)) AS wanted (name)
        -- Such subqueries allow only nested loops, which keep the order of the keys.
        LEFT JOIN LATERAL (
            SELECT attempt, value, expires FROM aft.versions WHERE key = name ORDER BY "timestamp" DESC, attempt DESC LIMIT 1
        ) AS latest ON true
        LEFT JOIN LATERAL (
            SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(attempt, '.', 1) COLLATE "C" OFFSET 0
        ) AS outcome ON true
    LOOP
        c1 := one.entry;
        -- The macro sent_record of sql.rs explains these bytes.
        c0 := CASE WHEN length(one.write_set) > $3
            THEN '\x00'::bytea || int4send(length(one.write_set)) || int8send(coalesce(one.expires, -1))
                || CASE WHEN c1 = ANY (entries) THEN '' ELSE one.record END
            WHEN c1 = ANY (entries) THEN NULL ELSE one.record || one.write_set END;
        IF length(one.write_set) > repeated_bytes_max AND (c1 = ANY (entries)) IS NOT TRUE THEN
            entries := array_append(entries, c1);
        END IF;
        $2 := $2 - coalesce(length(one.value), 0);
        c3 := CASE WHEN $2 >= 0 THEN one.value END;
        RETURN NEXT;
    END LOOP;
END;

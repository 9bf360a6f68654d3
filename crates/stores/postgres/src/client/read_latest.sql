-- The body of the function read_latest, for keys ($1) and a number of bytes ($2). The loop spares the statement its two sorts.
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
        SELECT entry, record, write_set, value FROM (SELECT unnest($1)) AS wanted (name)
        -- Such subqueries allow only nested loops, which keep the order of the keys.
        LEFT JOIN LATERAL (
            SELECT attempt, value FROM aft.versions WHERE key = name ORDER BY "timestamp" DESC, attempt DESC LIMIT 1
        ) AS latest ON true
        LEFT JOIN LATERAL (
            SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(attempt, '.', 1) COLLATE "C" OFFSET 0
        ) AS outcome ON true
    LOOP
        c1 := one.entry;
        c0 := CASE WHEN c1 = ANY (entries) THEN NULL ELSE one.record || one.write_set END;
        IF length(c0) > repeated_bytes_max THEN
            entries := array_append(entries, c1);
        END IF;
        $2 := $2 - coalesce(length(one.value), 0);
        c3 := CASE WHEN $2 >= 0 THEN one.value END;
        RETURN NEXT;
    END LOOP;
END;

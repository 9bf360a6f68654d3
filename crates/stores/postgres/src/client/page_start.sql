-- The beginning of the function look_up_page. Most keys have few versions, and the next row of an index costs far less than a search.
-- So this reads the range in order for a while, and changes the parameters to what is left: the start of the range ($1), and the
-- numbers of keys to list ($3), of keys to read ($4) and of bytes ($5). A whole write set has at most $6 bytes.
DECLARE
    keys_max CONSTANT integer := least($3, $4 + 1);
    one record;
    entries bigint[];
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        c2 := extract(epoch FROM pg_postmaster_start_time()) * 1000000;
    END IF;
    FOR one IN
        SELECT key, next_key, value, expires, entry, record, write_set
        FROM (
            SELECT key, attempt, value, expires, lead(key) OVER (ORDER BY key, "timestamp", attempt) AS next_key FROM aft.versions
            WHERE key >= $1 AND key < $2 ORDER BY key, "timestamp", attempt LIMIT 3 * keys_max
        ) AS stored
        LEFT JOIN LATERAL (
            SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(attempt, '.', 1) COLLATE "C" OFFSET 0
        ) AS outcome ON true
        -- The index has long keys in another place.
        WHERE next_key IS DISTINCT FROM key AND (
            SELECT true FROM aft.versions WHERE long_key IS NOT NULL
                AND substring(long_key FOR 1000) BETWEEN substring($1 FOR 1000) AND substring($2 FOR 1000)
            ORDER BY substring(long_key FOR 1000) LIMIT 1
        ) IS NULL
        ORDER BY key LIMIT keys_max
    LOOP
        c1 := CASE WHEN $4 > 0 THEN one.entry END;
        -- The macro sent_record of sql.rs explains these bytes.
        c0 := CASE WHEN c1 IS NULL THEN NULL WHEN length(one.write_set) > $6
            THEN '\x00'::bytea || int4send(length(one.write_set)) || int8send(coalesce(one.expires, -1))
                || CASE WHEN c1 = ANY (entries) THEN '' ELSE one.record END
            WHEN c1 = ANY (entries) THEN NULL ELSE one.record || one.write_set END;
        entries := array_append(entries, c1);
        $5 := $5 - length(one.value);
        c3 := CASE WHEN $4 > 0 AND $5 >= 0 THEN one.value END;
        c4 := one.key;
        RETURN NEXT;
        $3 := $3 - 1;
        $4 := $4 - 1;
        IF $3 = 0 OR one.next_key IS NULL THEN
            RETURN;
        END IF;
    END LOOP;
    $1 := coalesce(c4 || '\x00'::bytea, $1);
END;

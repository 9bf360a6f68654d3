-- Groups of commits. An amendment adds them when no call of the function decide of version 0.2.0 runs any more.

-- Whether another transaction holds the advisory lock of this name. One expression takes and frees the lock, so no cancellation
-- comes in between.
CREATE OR REPLACE FUNCTION aft.is_locked(name text) RETURNS boolean LANGUAGE sql AS $$
    SELECT CASE WHEN pg_try_advisory_lock(aft.lock_key(name)) THEN NOT pg_advisory_unlock(aft.lock_key(name)) ELSE true END
$$;

-- Decides several commits in one database transaction, so that they share the statements and the write to the disk. No two
-- commits have the same id, and none relies on a range. A commit relies on a key that an earlier one writes only if it has read
-- that version; then `follows` has the place of the earlier commit. It writes a key on which an earlier one relies only above that one.
--
-- Returns an answer for each commit: NULL if this call decided, an answer of find_refusal, or 3 if the caller must ask the
-- function decide. Returns NULL and does nothing if other commits keep the store busy.
--
-- Each written key and each read key has the place of its commit, from 1, in written_by or read_by. A read version that must_exist
-- and has not arrived makes the answer 3. So does a later version of a written key, if are_latest is true for the commit.
--
-- Each log entry needs a transaction number of its own, so the entries get those of subtransactions. A snapshot does not list
-- these numbers as running. A reader of the log would pass them, if a commit with a greater number became visible first. So a group
-- holds the lock of the store alone, and all other commits hold this lock until they are visible.
CREATE OR REPLACE FUNCTION aft.decide_together(
    new_ids text[], ids_made_at bigint[], new_records bytea[],
    timestamps bigint[], new_write_sets bytea[], new_writers bigint[], new_attempts text[], key_counts integer[], follows integer[],
    written_by integer[], new_keys bytea[], new_values bytea[], new_expiries bigint[], new_long_keys bytea[],
    read_by integer[], read_keys bytea[], read_timestamps bigint[], read_attempts text[], must_exist boolean[], are_latest boolean[]
) RETURNS bytea[] LANGUAGE plpgsql SET lock_timeout = '10ms'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    day CONSTANT bigint := 86400000000000;
    now_at CONSTANT bigint := extract(epoch FROM clock_timestamp()) * 1000000000;
    answers bytea[];
    early integer[];
    recorded_at bigint;
    next_number bigint;
    ignored text;
BEGIN
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RETURN NULL;
    END IF;
    -- The users' own commits would have to wait for the group's write to the disk.
    IF aft.is_locked('notifying/1') THEN
        RETURN NULL;
    END IF;
    BEGIN
        ignored := aft.lock_store(true);
    EXCEPTION WHEN lock_not_available THEN
        RETURN NULL;
    END;
    PERFORM set_config('lock_timeout', '2s', true);

    IF true = ANY (must_exist) THEN
        early := ARRAY(
            SELECT place
            FROM unnest(read_by, read_keys, read_timestamps, read_attempts, must_exist) AS read (place, key, at, attempt, must)
            WHERE must AND (
                SELECT true FROM aft.versions AS found WHERE found.key = read.key
                    AND (found."timestamp", found.attempt) >= (read.at, read.attempt COLLATE "C")
                LIMIT 1
            ) IS NULL
        );
    END IF;
    IF true = ANY (are_latest) THEN
        early := early || ARRAY(
            SELECT place FROM unnest(written_by, new_keys) AS written (place, key)
            WHERE are_latest[place] AND (SELECT true FROM aft.versions WHERE key = written.key AND "timestamp" >= timestamps[place] LIMIT 1)
        );
    END IF;
    -- One statement sees both a forgotten outcome and the time that refuses its commit.
    SELECT ARRAY(
        SELECT CASE
            WHEN new.at < late_before OR NOT has_guards AND new.place = ANY (read_by)
                OR new.at <= (SELECT floor FROM aft.range_floors ORDER BY floor DESC LIMIT 1)
                OR (SELECT true FROM aft.outcomes WHERE id = new.id COLLATE "C")
                OR new.place = ANY (early)
            THEN '\x03'::bytea
            WHEN has_guards THEN coalesce((
                SELECT '\x01'::bytea || int8send(max((
                    SELECT floor FROM aft.floors WHERE key = written.key AND floor >= new.at ORDER BY floor DESC LIMIT 1
                )))
                FROM unnest(written_by, new_keys) AS written (place, key) WHERE written.place = new.place
            ), (
                SELECT '\x02'::bytea || string_agg(int4send(length(read.key)) || read.key, '' ORDER BY read.key)
                FROM unnest(read_by, read_keys, read_timestamps, read_attempts) AS read (place, key, "timestamp", attempt)
                WHERE read.place = new.place AND (
                    SELECT true FROM aft.versions AS later WHERE later.key = read.key
                        AND (later."timestamp", later.attempt) > (read."timestamp", read.attempt COLLATE "C")
                    LIMIT 1
                )
            ))
        END
        FROM unnest(new_ids, timestamps) WITH ORDINALITY AS new (id, at, place) ORDER BY new.place
    ) INTO answers FROM aft.store;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;

    FOR place IN 1 .. cardinality(new_ids) LOOP
        IF answers[follows[place]] IS NOT NULL THEN
            answers[place] := '\x03';
        END IF;
        CONTINUE WHEN answers[place] IS NOT NULL;
        next_number := coalesce(next_number, pg_current_xact_id()::text::bigint);
        recorded_at := least(timestamps[place], now_at + day / 24);
        -- The handler makes the block a subtransaction. Its number, of which xmin has 32 bits, serves the next commit.
        BEGIN
            INSERT INTO aft.outcomes (settled, entry, writer, versions, id, record, write_set)
            SELECT
                greatest(recorded_at, CASE WHEN ids_made_at[place] <= recorded_at + day THEN ids_made_at[place] END),
                CASE WHEN key_counts[place] > 0 THEN log_base + next_number END,
                new_writers[place], key_counts[place], new_ids[place], new_records[place],
                CASE WHEN key_counts[place] > 0 THEN new_write_sets[place] END
            FROM aft.store
            RETURNING next_number + ((xmin::text::bigint - next_number) & 4294967295) INTO STRICT next_number;
        EXCEPTION WHEN unique_violation THEN
            RAISE;
        END;
    END LOOP;
    INSERT INTO aft.versions (key, "timestamp", attempt, value, expires, long_key)
    SELECT key, timestamps[place], new_attempts[place], value, expires, long_key
    FROM unnest(written_by, new_keys, new_values, new_expiries, new_long_keys) AS written (place, key, value, expires, long_key)
    WHERE answers[place] IS NULL;
    IF cardinality(read_keys) > 0 THEN
        PERFORM aft.raise_floors(array_agg(key), array_agg(floor)) FROM (
            SELECT key, max(timestamps[place]) AS floor FROM unnest(read_by, read_keys) AS read (place, key)
            WHERE answers[place] IS NULL AND (
                aft.read_needs_floor(key) OR aft.update_needs_floor(key) AND (place, key) IN (SELECT unnest(written_by), unnest(new_keys))
            )
            GROUP BY key
        ) AS raised HAVING count(*) > 0;
    END IF;
    RETURN answers;
END
$$;

-- The same as versions before 0.7.0 know it.
CREATE OR REPLACE FUNCTION aft.decide_group(
    new_ids text[], ids_made_at bigint[], new_records bytea[],
    timestamps bigint[], new_write_sets bytea[], new_writers bigint[], new_attempts text[], key_counts integer[], follows integer[],
    written_by integer[], new_keys bytea[], new_values bytea[], new_expiries bigint[], new_long_keys bytea[],
    read_by integer[], read_keys bytea[], read_timestamps bigint[], read_attempts text[], must_exist boolean[]
) RETURNS bytea[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN aft.decide_together($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, NULL);
END
$$;
GRANT EXECUTE ON FUNCTION aft.is_locked, aft.decide_together, aft.decide_group TO PUBLIC;

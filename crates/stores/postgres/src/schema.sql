-- The store's tables and functions in the schema "aft", format 2. groups.sql follows this file.
--
-- No index is on a column that an update changes, except when a commit leaves the log. So most updates are cheap (HOT).

-- One row: what concerns the whole store.
CREATE TABLE aft.store (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    -- Number of the format of these tables and functions.
    format integer NOT NULL,
    -- Added to the number of a database transaction to get the number of its log entry.
    log_base bigint NOT NULL DEFAULT 0,
    -- Commits with an older timestamp are refused, because the outcomes of their ids may be forgotten.
    late_before bigint NOT NULL DEFAULT 0,
    -- Whether commits compare their keys with the floors. Set before the first guarded commit.
    has_guards boolean NOT NULL DEFAULT false
);
INSERT INTO aft.store (format) VALUES (2);

-- The outcome of each transaction id. All times are in nanoseconds since 1970.
CREATE TABLE aft.outcomes (
    -- The time from which the age of the outcome counts.
    settled bigint NOT NULL,
    -- Number of the entry in the commit log. NULL: the outcome is not in the log.
    entry bigint,
    -- The process that committed. For messages from SQL, the result of the function emit_lag.
    writer bigint,
    -- How many versions of the commit are stored.
    versions integer NOT NULL,
    id text COLLATE "C" PRIMARY KEY,
    -- A TransactionRecord of proto/aft.proto without the write set, and the same message with only the write set.
    -- Both together, one behind the other, are the whole message. NULL: all versions of the commit are deleted.
    record bytea NOT NULL,
    write_set bytea
) WITH (fillfactor = 90);
CREATE UNIQUE INDEX outcomes_log ON aft.outcomes (entry) WHERE entry IS NOT NULL;
CREATE INDEX outcomes_old ON aft.outcomes (settled) WHERE entry IS NULL;

-- The committed values.
CREATE TABLE aft.versions (
    -- The user's key in UTF-8. A key of more than 1000 bytes is named by the byte FF and its SHA-256.
    key bytea,
    "timestamp" bigint,
    -- The attempt id. The part before the dot is the transaction id.
    attempt text COLLATE "C",
    value bytea NOT NULL,
    -- The time at which the value ends. 0: the commit deleted the key. NULL: the value stays.
    expires bigint,
    -- The whole key, if a hash names it.
    long_key bytea,
    PRIMARY KEY (key, "timestamp", attempt)
);

-- UPGRADE: an upgrade of an older store runs everything from here on.

-- Both indexes are empty in a store without such versions.
CREATE INDEX versions_ending ON aft.versions (attempt, expires) WHERE expires IS NOT NULL;
CREATE INDEX versions_long ON aft.versions (substring(long_key FOR 1000)) WHERE long_key IS NOT NULL;

-- The keys that guarded commits rely on. No commit may write such a key at or below the greatest floor of the key.
CREATE TABLE aft.floors (
    key bytea,
    floor bigint,
    PRIMARY KEY (key, floor)
);
-- The same for ranges of keys, from range_start to before range_end.
CREATE TABLE aft.range_floors (
    range_start bytea NOT NULL,
    range_end bytea NOT NULL,
    floor bigint NOT NULL
);

-- Makes all later commits compare their keys with the floors.
CREATE FUNCTION aft.enable_guards() RETURNS void LANGUAGE plpgsql SET lock_timeout = '2s' AS $$
BEGIN
    UPDATE aft.store SET has_guards = true WHERE NOT has_guards;
    IF FOUND THEN
        -- This waits for the end of all commits that may have seen the old value. Later commits wait for this transaction.
        LOCK TABLE aft.outcomes IN SHARE ROW EXCLUSIVE MODE;
    END IF;
END
$$;

-- LISTING: an amendment also replaces the next function, whose older form is slower and has the same results.

-- Returns the first keys of a range in order: the name of each key in the table versions, and the whole key.
CREATE OR REPLACE FUNCTION aft.list_keys(range_start bytea, range_end bytea, count_max integer)
RETURNS TABLE (name bytea, whole_key bytea) LANGUAGE plpgsql STABLE AS $$
DECLARE
    rows_max CONSTANT integer := least(count_max, 1000);
    short_keys bytea[];
    has_more boolean;
    has_long boolean;
BEGIN
    -- Most keys have one version, and the next row of an index costs far less than a search.
    SELECT coalesce(array_agg(DISTINCT key ORDER BY key), '{}'), count(*) = rows_max, (
        SELECT true FROM aft.versions WHERE long_key IS NOT NULL
            AND substring(long_key FOR 1000) BETWEEN substring(range_start FOR 1000) AND substring(range_end FOR 1000)
        ORDER BY substring(long_key FOR 1000) LIMIT 1
    )
    INTO short_keys, has_more, has_long
    FROM (SELECT key FROM aft.versions WHERE key >= range_start AND key < range_end ORDER BY key LIMIT rows_max) AS first;

    IF has_more AND cardinality(short_keys) < count_max THEN
        -- Each step goes to the next key in the index, however many versions a key has.
        short_keys := short_keys || ARRAY(
            WITH RECURSIVE short (key, place) AS (
                SELECT short_keys[cardinality(short_keys)], cardinality(short_keys)
                UNION ALL
                SELECT following.key, short.place + 1 FROM short, LATERAL (
                    SELECT one.key FROM aft.versions AS one
                    WHERE one.key > short.key AND one.key < range_end ORDER BY one.key LIMIT 1
                ) AS following
                WHERE short.place < count_max
            )
            SELECT key FROM short ORDER BY place OFFSET 1
        );
    END IF;

    IF has_long IS NULL THEN
        FOREACH name IN ARRAY short_keys LOOP
            whole_key := name;
            RETURN NEXT;
        END LOOP;
        RETURN;
    END IF;
    RETURN QUERY
    SELECT short.key, short.key FROM unnest(short_keys) AS short (key)
    UNION ALL (
        SELECT DISTINCT ON (substring(one.long_key FOR 1000), one.long_key) one.key, one.long_key FROM aft.versions AS one
        WHERE one.long_key IS NOT NULL AND one.long_key >= range_start AND one.long_key < range_end
            AND substring(one.long_key FOR 1000) BETWEEN substring(range_start FOR 1000) AND substring(range_end FOR 1000)
        ORDER BY substring(one.long_key FOR 1000), one.long_key LIMIT count_max
    )
    ORDER BY 2 LIMIT count_max;
END
$$;

-- AMENDMENT: a store that version 0.2.0 has made gets everything from here on. That version works with these changes.

-- A publication refuses deletions from a table whose rows it cannot name. The bounds are too long for a primary key.
ALTER TABLE aft.range_floors REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS range_floors_recent ON aft.range_floors (floor);

-- Raises the floor of each key to the timestamp at the same place.
--
-- The new floor replaces the nearest lower ones, and a sweep deletes any others. If another commit is replacing a floor at this
-- moment, the floor is left to it, so that commits that rely on the same key do not wait for each other.
CREATE OR REPLACE FUNCTION aft.raise_floors(read_keys bytea[], new_floors bigint[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- Commits that run at the same time leave floors behind that are about this close to each other.
    nearby CONSTANT bigint := 20000000;
BEGIN
    WITH raised AS MATERIALIZED (
        SELECT read.key, read.floor, (SELECT floor FROM aft.floors WHERE key = read.key ORDER BY floor DESC LIMIT 1) AS top
        FROM unnest(read_keys, new_floors) AS read (key, floor)
    ), replaced AS (
        DELETE FROM aft.floors WHERE ctid = ANY (ARRAY(
            SELECT lower.ctid FROM raised, LATERAL (
                SELECT ctid FROM aft.floors WHERE key = raised.key AND floor BETWEEN raised.top - nearby AND raised.top
                FOR UPDATE SKIP LOCKED
            ) AS lower
            WHERE raised.top < raised.floor
        ))
    )
    INSERT INTO aft.floors (key, floor) SELECT key, floor FROM raised WHERE top IS NULL OR top < floor
    ORDER BY key ON CONFLICT DO NOTHING;
END
$$;
-- The function has the privileges of its caller. Users of the store have no grant for it.
GRANT EXECUTE ON FUNCTION aft.raise_floors TO PUBLIC;

-- COMMITS: an amendment also replaces all further functions. Their older forms are slower.
--
-- Starting a statement costs more than its few rows do. So these functions assign the result of a call in place of PERFORM, and
-- call unnest in the list of a SELECT, where it stores no rows.

-- The key of an advisory lock. Other programs lock the numbers of their rows, which do not reach a digest of 64 bits.
CREATE OR REPLACE FUNCTION aft.lock_key(name text) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT hashtextextended(name COLLATE "C", 'aft.store'::regclass::oid::bigint)
$$;

-- Takes the lock of the store until the end of the transaction. Each commit holds this lock, as a rule together with others.
--
-- Sidecars before 0.7.0 wait for commits by an older lock, whose small key another program may use, too.
CREATE OR REPLACE FUNCTION aft.lock_store(is_alone boolean) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    older_key CONSTANT bigint := 'aft.store'::regclass::oid::bigint;
    has_older boolean;
    ignored text;
BEGIN
    IF is_alone THEN
        ignored := pg_advisory_xact_lock(aft.lock_key('store'));
        has_older := pg_try_advisory_xact_lock(older_key);
    ELSE
        ignored := pg_advisory_xact_lock_shared(aft.lock_key('store'));
        has_older := pg_try_advisory_xact_lock_shared(older_key);
    END IF;
    IF has_older THEN
        RETURN;
    ELSIF to_regproc('aft.older_commits_have_ended') IS NULL THEN
        -- The holder may be a commit in a function that the amendment has just replaced.
        ignored := CASE WHEN is_alone THEN pg_advisory_xact_lock(older_key) ELSE pg_advisory_xact_lock_shared(older_key) END;
    ELSE
        -- The holder is another program, or an older sidecar that moves the horizon. Only that sidecar updates this table next.
        LOCK TABLE aft.store IN SHARE MODE;
    END IF;
END
$$;

-- Whether a key gets a floor from a commit that relies on the key: if the commit only reads it, and if it also writes it. The
-- functions of these names in the module `queue` of the crate aft-storage give the reasons. \056 is a dot.
CREATE OR REPLACE FUNCTION aft.read_needs_floor(key bytea) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT NOT (
        substring(key FOR 12) = '_aft\056groups/'::bytea AND substring(key FROM 13 FOR 7) <> '.locks/'::bytea
        OR substring(key FOR 18) = '_aft\056acknowledged/'::bytea
        OR substring(key FOR 14) = '_aft\056messages/'::bytea AND position('.delayed'::bytea IN key) = 0
    )
$$;
CREATE OR REPLACE FUNCTION aft.update_needs_floor(key bytea) RETURNS boolean LANGUAGE sql IMMUTABLE AS $$
    SELECT NOT (
        key LIKE '\\_aft\056groups/.state/%' AND key LIKE ANY ('{%/%/%/%/c/%,%/%/%/%/k/%,%/%/%/%/m/%}')
        OR key LIKE '\\_aft\056acknowledged/%' AND key NOT LIKE '%.deliveries'
    )
$$;

-- Checks whether a commit may take effect now, and raises the floors of what the commit relies on. Returns NULL, or why the
-- commit must not take effect:
--
-- - 1, and the greatest floor of the written keys: the commit is not above this floor.
-- - 2, and some keys with their sizes: they have newer versions than those that the transaction has read.
-- - 2 alone, only if is_exact: the store lacks a version that the transaction has read, and has no newer one.
--
-- Each of read_keys has the timestamp and the attempt of the version that the transaction has read: -1 and '' if it has
-- found none. In the ranges, no other key may have a value.
--
-- While another program keeps a transaction open, all replaced floors stay in the indexes. So each statement reads an index from
-- the greatest floor down, and stops early. Planning costs more than running, so each statement is planned once in a session.
-- The caller's settings and the subqueries keep that plan from reading all rows of a table that is still small.
CREATE OR REPLACE FUNCTION aft.find_refusal(
    committed_at bigint, new_keys bytea[], new_long_keys bytea[],
    read_keys bytea[], read_timestamps bigint[], read_attempts text[], range_starts bytea[], range_ends bytea[], is_exact boolean
) RETURNS bytea LANGUAGE plpgsql AS $$
DECLARE
    one_second CONSTANT bigint := 1000000000;
    is_large CONSTANT boolean := cardinality(new_keys || read_keys) > 256;
    is_changed boolean;
    latest_at bigint;
    latest_attempt text COLLATE "C";
    read_key bytea;
    floored_keys bytea[];
    ignored text;
    greatest_floor bigint;
    newer_keys bytea[];
BEGIN
    -- The locks last until the end of the transaction. Commits that write a key exclude each other, and those that rely on
    -- the key. So each of the statements below sees all commits that matter.
    IF cardinality(range_starts) > 0 OR is_large THEN
        -- The server has room for a few thousand locks only, so one lock stands for all keys.
        ignored := aft.lock_store(true);
    ELSE
        -- The caller holds the shared lock of the store. All commits lock their keys in the same order.
        PERFORM CASE WHEN key = ANY (new_keys) THEN pg_advisory_xact_lock(key_lock) ELSE pg_advisory_xact_lock_shared(key_lock) END
        FROM (
            SELECT key, aft.lock_key(encode(key, 'hex')) FROM (SELECT unnest(new_keys || read_keys)) AS keys (key)
            ORDER BY 2 OFFSET 0
        ) AS locks (key, key_lock);
    END IF;

    -- Most guards hold, and one statement shows that for all.
    IF cardinality(read_keys) > 0 THEN
        SELECT true INTO is_changed FROM (SELECT unnest(read_keys), unnest(read_timestamps), unnest(read_attempts)) AS read (key, at, attempt)
        WHERE NOT coalesce((
            SELECT "timestamp" = read.at AND attempt = read.attempt COLLATE "C" FROM aft.versions WHERE key = read.key
            ORDER BY "timestamp" DESC, attempt DESC LIMIT 1
        ), read.attempt = '');
    END IF;
    IF is_changed THEN
        FOR place IN 1 .. cardinality(read_keys) LOOP
            SELECT "timestamp", attempt INTO latest_at, latest_attempt FROM aft.versions WHERE key = read_keys[place]
            ORDER BY "timestamp" DESC, attempt DESC LIMIT 1;
            CONTINUE WHEN coalesce(latest_at, -1) = read_timestamps[place] AND coalesce(latest_attempt, '') = read_attempts[place];
            IF (latest_at, latest_attempt) > (read_timestamps[place], read_attempts[place] COLLATE "C") THEN
                newer_keys := array_append(newer_keys, read_keys[place]);
            ELSIF is_exact THEN
                RETURN '\x02';
            END IF;
        END LOOP;
    END IF;

    -- Few commits meet a floor, and a look for any one is cheaper than a look for the greatest one.
    SELECT floor INTO greatest_floor FROM aft.floors WHERE key = ANY (new_keys) AND floor >= committed_at
    UNION ALL (SELECT floor FROM aft.range_floors WHERE floor >= committed_at ORDER BY floor DESC);
    IF FOUND THEN
        SELECT max((SELECT floor FROM aft.floors WHERE key = written.key AND floor >= committed_at ORDER BY floor DESC LIMIT 1))
        INTO greatest_floor FROM unnest(new_keys) AS written (key);
        -- If many ranges were listed after the commit has drawn its timestamp, they count for all keys.
        WITH recent AS (SELECT * FROM aft.range_floors WHERE floor >= committed_at ORDER BY floor DESC LIMIT 257)
        SELECT greatest(greatest_floor, max(floor)) INTO greatest_floor FROM recent
        WHERE (SELECT count(*) FROM recent) > 256 AND cardinality(new_keys) > 0 OR EXISTS (
            SELECT FROM unnest(new_keys, new_long_keys) AS written (key, long_key)
            WHERE coalesce(long_key, key) >= range_start AND coalesce(long_key, key) < range_end
        );
    END IF;
    IF greatest_floor IS NOT NULL THEN
        RETURN '\x01'::bytea || int8send(greatest_floor);
    END IF;

    IF cardinality(range_starts) > 0 THEN
        newer_keys := newer_keys || ARRAY(
            SELECT listed.name
            FROM unnest(range_starts, range_ends) AS ranges (range_start, range_end),
                aft.list_keys(ranges.range_start, ranges.range_end, 2147483647) AS listed,
                LATERAL (
                    SELECT expires, "timestamp" FROM aft.versions WHERE key = listed.name
                    ORDER BY "timestamp" DESC, attempt DESC LIMIT 1
                ) AS latest
            -- A key that was deleted later may have had a value at the place of this commit.
            WHERE (latest.expires IS NULL OR latest.expires > committed_at OR latest."timestamp" >= committed_at)
                AND listed.name NOT IN (SELECT unnest(read_keys))
        );
    END IF;
    IF cardinality(newer_keys) > 0 THEN
        RETURN (
            SELECT '\x02'::bytea || string_agg(int4send(length(key)) || key, '' ORDER BY key)
            FROM (SELECT DISTINCT unnest(newer_keys) ORDER BY 1 LIMIT 100) AS newer (key)
        );
    END IF;

    FOREACH read_key IN ARRAY coalesce(read_keys, '{}') LOOP
        -- The first test spares the keys of users the second one.
        IF read_key LIKE '\\_aft\056%' THEN
            CONTINUE WHEN NOT (aft.read_needs_floor(read_key) OR aft.update_needs_floor(read_key) AND read_key = ANY (new_keys));
        END IF;
        floored_keys := array_append(floored_keys, read_key);
    END LOOP;
    IF NOT is_large AND floored_keys <@ new_keys THEN
        -- The commit is above all floors of these keys. The function collect deletes the lower ones, many at a time.
        INSERT INTO aft.floors (key, floor) SELECT unnest(floored_keys), committed_at ON CONFLICT DO NOTHING;
    ELSIF floored_keys IS NOT NULL THEN
        ignored := aft.raise_floors(floored_keys, array_fill(committed_at, ARRAY[cardinality(floored_keys)]));
    END IF;
    FOR place IN 1 .. coalesce(cardinality(range_starts), 0) LOOP
        -- A sweep deletes the older floors of the range.
        DELETE FROM aft.range_floors
        WHERE floor >= committed_at - one_second AND floor < committed_at
            AND range_start = range_starts[place] AND range_end = range_ends[place];
        INSERT INTO aft.range_floors (range_start, range_end, floor)
        SELECT range_starts[place], range_ends[place], committed_at
        WHERE NOT EXISTS (
            SELECT FROM aft.range_floors
            WHERE floor >= committed_at AND range_start = range_starts[place] AND range_end = range_ends[place]
        );
    END LOOP;
    RETURN NULL;
END
$$;

-- Decides the outcome of a transaction id, unless it has one. Returns NULL if this call decided, or else the outcome.
--
-- If a commit must not take effect because of guards, the answer says why. The first byte tells such an answer from an
-- outcome: 0 if the caller must call enable_guards first, or the answers of find_refusal.
--
-- For ABORTED, committed_at and all arguments behind it are NULL. new_expiries and new_long_keys are NULL if they would
-- contain nothing else. The arguments from read_keys to is_exact are those of find_refusal, and NULL for a commit without guards.
-- With is_latest, the versions of the written keys count as floors.
CREATE OR REPLACE FUNCTION aft.decide_single(
    new_id text, id_made_at bigint, new_record bytea,
    committed_at bigint, new_write_set bytea, new_writer bigint, new_attempt text,
    new_keys bytea[], new_values bytea[], new_expiries bigint[], new_long_keys bytea[],
    read_keys bytea[], read_timestamps bigint[], read_attempts text[], range_starts bytea[], range_ends bytea[], is_exact boolean,
    is_latest boolean
) RETURNS bytea LANGUAGE plpgsql SET lock_timeout = '2s'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
DECLARE
    day CONSTANT bigint := 86400000000000;
    now_at CONSTANT bigint := (date_part('epoch', clock_timestamp()) * 1000000000)::bigint;
    -- A node whose clock is far ahead must not keep its outcomes for years.
    recorded_at CONSTANT bigint := least(coalesce(committed_at, now_at), now_at + day / 24);
    key_count CONSTANT integer := coalesce(cardinality(new_keys), 0);
    found_outcome bytea;
    is_late boolean;
    must_check boolean;
    later_at bigint;
    ignored text;
    refusal bytea;
BEGIN
    -- The steps below need a new snapshot for each statement.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'the transaction isolation is not "read committed"; run ALTER ROLE % SET default_transaction_isolation = ''read committed''', current_user
            USING ERRCODE = 'feature_not_supported';
    END IF;
    -- An acknowledged outcome must be on the disks of the server and of its synchronous standbys, even if the default is faster.
    IF current_setting('synchronous_commit') <> 'remote_apply' THEN
        ignored := set_config('synchronous_commit', 'on', true);
    END IF;
    -- A warning is the only sign of a canceled wait for the standbys.
    ignored := set_config('client_min_messages', 'warning', true);

    -- The lock comes before the transaction has a number; see decide_together. It is the one that find_refusal needs.
    IF key_count + coalesce(cardinality(read_keys), 0) > 256 OR cardinality(range_starts) > 0 THEN
        SELECT has_guards INTO must_check FROM aft.store;
    END IF;
    ignored := aft.lock_store(must_check IS TRUE);

    -- If another transaction is inserting the same id, this waits for its end.
    INSERT INTO aft.outcomes (settled, entry, writer, versions, id, record, write_set)
    SELECT
        greatest(recorded_at, CASE WHEN id_made_at <= recorded_at + day THEN id_made_at END),
        CASE WHEN key_count > 0 THEN log_base + pg_current_xact_id()::text::bigint END,
        new_writer, key_count, new_id, new_record, CASE WHEN key_count > 0 THEN new_write_set END
    FROM aft.store
    ON CONFLICT (id) DO NOTHING;
    IF NOT FOUND THEN
        -- The lock is a write. So the reply waits until the earlier outcome is durable and replicated, too.
        SELECT record || coalesce(write_set, '') INTO found_outcome FROM aft.outcomes WHERE id = new_id FOR KEY SHARE;
        IF FOUND THEN
            RETURN found_outcome;
        ELSIF NOT EXISTS (SELECT FROM aft.store) THEN
            RAISE EXCEPTION 'the table aft.store was emptied; start a sidecar as its owner';
        END IF;
        RAISE EXCEPTION 'the outcome was forgotten during this call' USING ERRCODE = 'serialization_failure';
    END IF;

    -- This comes after the insertion: if an outcome of this id was forgotten before it, this statement sees the time.
    -- It also sees the call of enable_guards that the insertion has waited for.
    -- A late_before in the future is from a sweep with a wrong clock. It would refuse every commit.
    IF is_latest THEN
        -- The insertion has also waited for earlier copies of this call, so none of them can commit after a refusal.
        SELECT committed_at < late_before AND late_before <= now_at, has_guards,
            (SELECT "timestamp" FROM aft.versions WHERE key = ANY (new_keys) AND "timestamp" >= committed_at LIMIT 1)
        INTO is_late, must_check, later_at FROM aft.store;
    ELSE
        SELECT committed_at < late_before AND late_before <= now_at, has_guards INTO is_late, must_check FROM aft.store;
    END IF;
    IF is_late THEN
        RAISE EXCEPTION 'the outcome of the id may be forgotten' USING ERRCODE = 'LATE1';
    END IF;
    IF later_at IS NOT NULL THEN
        refusal := '\x01'::bytea || int8send(greatest(
            (SELECT max("timestamp") FROM aft.versions WHERE key = ANY (new_keys) AND "timestamp" >= later_at),
            (SELECT max(floor) FROM aft.floors WHERE key = ANY (new_keys) AND floor > later_at)
        ));
    ELSIF must_check AND committed_at IS NOT NULL THEN
        refusal := aft.find_refusal(
            committed_at, new_keys, new_long_keys, read_keys, read_timestamps, read_attempts, range_starts, range_ends, is_exact
        );
    ELSIF read_keys IS NOT NULL THEN
        refusal := '\x00';
    END IF;
    IF refusal IS NOT NULL THEN
        -- An exception would undo the insertion as well, but the server's log would have an error for each conflict.
        DELETE FROM aft.outcomes WHERE id = new_id;
        PERFORM set_config('synchronous_commit', 'off', true);
        RETURN refusal;
    END IF;
    INSERT INTO aft.versions (key, "timestamp", attempt, value, expires, long_key)
    SELECT unnest(new_keys), committed_at, new_attempt, unnest(new_values), unnest(new_expiries), unnest(new_long_keys);
    RETURN NULL;
END
$$;

-- The same as versions 0.5.0 and 0.6.0 know it.
CREATE OR REPLACE FUNCTION aft.decide_outcome(
    new_id text, id_made_at bigint, new_record bytea,
    committed_at bigint, new_write_set bytea, new_writer bigint, new_attempt text,
    new_keys bytea[], new_values bytea[], new_expiries bigint[], new_long_keys bytea[],
    read_keys bytea[], read_timestamps bigint[], read_attempts text[], range_starts bytea[], range_ends bytea[], is_exact boolean
) RETURNS bytea LANGUAGE plpgsql AS $$
BEGIN
    RETURN aft.decide_single($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, false);
END
$$;
GRANT EXECUTE ON FUNCTION aft.lock_key, aft.lock_store, aft.read_needs_floor, aft.update_needs_floor, aft.find_refusal, aft.decide_single,
    aft.decide_outcome TO PUBLIC;

-- The functions find_refusal and decide_single as versions before 0.5.0 know them.
CREATE OR REPLACE FUNCTION aft.check_guards(
    committed_at bigint, new_keys bytea[], new_long_keys bytea[],
    read_keys bytea[], read_timestamps bigint[], read_attempts text[], range_starts bytea[], range_ends bytea[]
) RETURNS bytea LANGUAGE plpgsql
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off AS $$
BEGIN
    RETURN aft.find_refusal($1, $2, $3, $4, $5, $6, $7, $8, false);
END
$$;
CREATE OR REPLACE FUNCTION aft.decide(
    new_id text, id_made_at bigint, new_record bytea,
    committed_at bigint, new_write_set bytea, new_writer bigint, new_attempt text,
    new_keys bytea[], new_values bytea[], new_expiries bigint[], new_long_keys bytea[],
    read_keys bytea[], read_timestamps bigint[], read_attempts text[], range_starts bytea[], range_ends bytea[]
) RETURNS bytea LANGUAGE plpgsql AS $$
BEGIN
    RETURN aft.decide_single($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, false, false);
END
$$;

-- Deletes versions that a newer version supersedes, and the write sets and log entries of commits without any other
-- version. Returns the numbers of both.
CREATE OR REPLACE FUNCTION aft.collect(
    old_keys bytea[], old_timestamps bigint[], old_attempts text[], OUT versions_deleted bigint, OUT records_deleted bigint
) LANGUAGE plpgsql SET lock_timeout = '2s' SET enable_seqscan = off SET jit = off AS $$
BEGIN
    -- A lost deletion is repeated by a sweep, so the reply need not wait for the disk.
    PERFORM set_config('synchronous_commit', 'off', true);
    -- All processes lock the commits in the same order, so they do not block each other.
    PERFORM FROM aft.outcomes
    WHERE id IN (SELECT split_part(attempt, '.', 1) COLLATE "C" FROM unnest(old_attempts) AS old (attempt))
    ORDER BY id FOR NO KEY UPDATE;
    WITH deleted AS (
        DELETE FROM aft.versions AS one
        USING unnest(old_keys, old_timestamps, old_attempts) AS old (key, "timestamp", attempt)
        WHERE one.key = old.key AND one."timestamp" = old."timestamp" AND one.attempt = old.attempt COLLATE "C"
            -- The server may have lost the newer version that the caller knows.
            AND EXISTS (
                SELECT FROM aft.versions AS newer
                WHERE newer.key = one.key AND (newer."timestamp", newer.attempt) > (one."timestamp", one.attempt)
            )
        RETURNING one.attempt
    ), changed AS (
        UPDATE aft.outcomes SET
            versions = versions - less.count,
            entry = CASE WHEN versions > less.count THEN entry END,
            write_set = CASE WHEN versions > less.count THEN write_set END
        FROM (SELECT split_part(attempt, '.', 1) COLLATE "C" AS id, count(*)::integer FROM deleted GROUP BY 1) AS less
        WHERE outcomes.id = less.id
        RETURNING outcomes.versions
    )
    SELECT (SELECT count(*) FROM deleted), (SELECT count(*) FROM changed WHERE versions = 0)
    INTO versions_deleted, records_deleted;
    -- The floor that an update has set leaves with its version, unless it is still the greatest one of the key.
    DELETE FROM aft.floors WHERE ctid = ANY (ARRAY(
        SELECT own.ctid FROM unnest(old_keys, old_timestamps) AS old (key, "timestamp"), LATERAL (
            SELECT ctid FROM aft.floors WHERE key = old.key AND floor = old."timestamp"
                AND floor < (SELECT floor FROM aft.floors WHERE key = old.key ORDER BY floor DESC LIMIT 1)
            FOR UPDATE SKIP LOCKED
        ) AS own
    ));
END
$$;

-- Forgets some outcomes that settled before a time, except those of commits with versions. Returns their number.
CREATE OR REPLACE FUNCTION aft.forget(settled_before bigint, new_late_before bigint, count_max integer) RETURNS bigint
LANGUAGE plpgsql SET lock_timeout = '2s' AS $$
DECLARE
    now_at CONSTANT bigint := extract(epoch FROM clock_timestamp()) * 1000000000;
    forgotten CONSTANT text[] := ARRAY(
        SELECT id FROM aft.outcomes WHERE entry IS NULL AND settled < settled_before
        ORDER BY settled LIMIT count_max FOR UPDATE SKIP LOCKED
    );
BEGIN
    PERFORM set_config('synchronous_commit', 'off', true);
    IF cardinality(forgotten) > 0 THEN
        UPDATE aft.store SET late_before = new_late_before
        WHERE late_before < new_late_before OR late_before > now_at;
        DELETE FROM aft.outcomes WHERE id = ANY (forgotten);
    END IF;
    RETURN cardinality(forgotten);
END
$$;

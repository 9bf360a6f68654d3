-- The ready lists: for each group of a topic, the messages that it has not handled. The module `ready` of the crate
-- aft-storage defines them. They are only an index: a list that is missing is built anew from the table versions.
--
-- A commit only notes its keys in ready_changes, so commits wait neither for each other nor for a pick. All else is the work
-- of the function pick, of which one call runs at a time for each list.
--
-- The trigger and the function have the privileges of their owner, so users of the store need no further grant.
-- In the names of keys, \056 is a dot.

CREATE TABLE IF NOT EXISTS aft.ready_lists (
    -- The digest of topic and group.
    list text COLLATE "C" PRIMARY KEY,
    topic bytea NOT NULL,
    group_name bytea NOT NULL,
    is_shared boolean NOT NULL,
    -- About the latest time of a pick. All times are in milliseconds since 1970.
    used_ms bigint NOT NULL,
    -- The stored messages from this key on are not in the list yet. NULL: all are.
    unfilled bytea,
    -- The list lacks changes. Commits note no keys for a list that has had no pick for a week.
    is_stale boolean NOT NULL DEFAULT false
);
CREATE INDEX IF NOT EXISTS ready_lists_used ON aft.ready_lists (used_ms);
CREATE INDEX IF NOT EXISTS ready_lists_topic ON aft.ready_lists USING hash (topic);

CREATE TABLE IF NOT EXISTS aft.ready_changes (
    list text COLLATE "C" NOT NULL,
    -- Not unique: logical replication copies rows but no sequence, and a duplicate must not fail a commit on the copy.
    number bigint GENERATED ALWAYS AS IDENTITY,
    -- 1: a message or its acknowledgement. 2: its history. 3: a hold.
    kind smallint NOT NULL,
    name bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX IF NOT EXISTS ready_changes_order ON aft.ready_changes (list, number);
ALTER TABLE aft.ready_changes REPLICA IDENTITY FULL;

CREATE TABLE IF NOT EXISTS aft.ready (
    list text COLLATE "C",
    id bytea,
    -- free, behind, delayed, reserved, held, paused or handled.
    state text COLLATE "C" NOT NULL,
    -- When the state ends. 0 for free and behind.
    at_ms bigint NOT NULL,
    -- Only while a message with a key is due and unhandled, in a shared group.
    lane text COLLATE "C",
    PRIMARY KEY (list, id)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX IF NOT EXISTS ready_states ON aft.ready (state, list, at_ms, id);
CREATE INDEX IF NOT EXISTS ready_lanes ON aft.ready (lane, list, id) WHERE lane IS NOT NULL;

-- pg_dump reads all tables of the schema. A user who could dump the store before these tables came still can.
DO $$
DECLARE
    reader text;
BEGIN
    FOR reader IN
        SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END FROM pg_class, aclexplode(relacl)
        WHERE oid = 'aft.versions'::regclass AND privilege_type = 'SELECT'
    LOOP
        EXECUTE 'GRANT SELECT ON aft.ready_lists, aft.ready_changes, aft.ready, aft.ready_changes_number_seq TO ' || reader;
    END LOOP;
END $$;

-- The functions that commit have made the settings for the plans.
CREATE OR REPLACE FUNCTION aft.note_ready_change() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    week_ms CONSTANT bigint := 604800000;
    parts CONSTANT text[] := string_to_array(encode(coalesce(NEW.long_key, NEW.key), 'escape'), '/');
    folder CONSTANT text := substr(parts[1], 6);
    change_kind smallint := 1;
    change_topic text := parts[2];
    change_group text;
    change_name text := parts[3];
    one record;
BEGIN
    IF left(parts[1], 5) <> E'_aft\056' THEN
        RETURN NULL;
    ELSIF folder = 'acknowledged' AND cardinality(parts) = 4 THEN
        change_group := split_part(parts[4], '.', 1);
        change_kind := CASE WHEN change_group = parts[4] THEN 1 ELSE 2 END;
    ELSIF folder = 'groups' AND parts[2] = '.state' AND (parts[5] = 'k' OR parts[5] = 'm' AND NEW.expires IS DISTINCT FROM 0) THEN
        change_kind := 3;
        change_topic := parts[3];
        change_group := parts[4];
        change_name := parts[5] || '/' || parts[6];
    ELSIF folder <> 'messages' OR cardinality(parts) <> 3 THEN
        RETURN NULL;
    END IF;
    FOR one IN
        SELECT list, used_ms FROM aft.ready_lists
        WHERE topic = decode(split_part(change_topic, '.', 1), 'escape') AND NOT is_stale AND change_name IS NOT NULL
            AND (change_group IS NULL OR group_name = decode(change_group, 'escape'))
    LOOP
        INSERT INTO aft.ready_changes (list, kind, name) VALUES (one.list, change_kind, decode(change_name, 'escape'));
        IF one.used_ms < date_part('epoch', now()) * 1000 - week_ms THEN
            UPDATE aft.ready_lists SET is_stale = true
            WHERE list = (SELECT list FROM aft.ready_lists WHERE list = one.list FOR UPDATE SKIP LOCKED);
        END IF;
    END LOOP;
    RETURN NULL;
END
$$;

-- Creates the trigger, and returns whether it exists now. It costs each commit time, so a store without consumers has none.
-- A restore of a dump without ready lists also takes the trigger away, and leaves the lists alone.
CREATE OR REPLACE FUNCTION aft.ready_attach() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    -- Consumers that begin at once take turns.
    PERFORM pg_advisory_xact_lock('aft.store'::regclass::oid::integer, -2);
    IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'aft.versions'::regclass AND tgname = 'ready_change') THEN
        -- The next statement would wait for a VACUUM, and all commits would stand in line behind it.
        LOCK TABLE aft.versions IN SHARE UPDATE EXCLUSIVE MODE NOWAIT;
        CREATE TRIGGER ready_change AFTER INSERT ON aft.versions FOR EACH ROW
        WHEN (NEW.key >= '_aft\056a'::bytea AND NEW.key < '_aft\056n'::bytea OR NEW.long_key IS NOT NULL)
        EXECUTE FUNCTION aft.note_ready_change();
        UPDATE aft.ready_lists SET is_stale = true, used_ms = 0;
    END IF;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END
$$;

-- The planner puts the next three functions in the place of their calls.

-- The text behind a tag in the id of a message.
CREATE OR REPLACE FUNCTION aft.ready_tag(message bytea, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN message LIKE '%~%' THEN substring(encode(message, 'escape') FROM '~' || name || '([^~]*)(?:~[^~]*)*~[^~]{8}$') END
$$;

-- The name of a key in the table versions.
CREATE OR REPLACE FUNCTION aft.ready_name(whole_key bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(whole_key) > 1000 THEN '\xff'::bytea || sha256(whole_key) ELSE whole_key END
$$;

-- Whether the latest version of a key has a value. No row if the key has no version.
CREATE OR REPLACE FUNCTION aft.ready_latest(whole_key bytea, now_ms bigint) RETURNS TABLE (has_value boolean) LANGUAGE sql STABLE AS $$
    SELECT expires IS NULL OR expires > now_ms * 1000000 FROM aft.versions WHERE key = aft.ready_name(whole_key)
    ORDER BY "timestamp" DESC, attempt DESC LIMIT 1
$$;

CREATE OR REPLACE FUNCTION aft.ready_first(its_list text, its_lane text) RETURNS bytea LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (SELECT id FROM aft.ready WHERE lane = its_lane AND list = its_list ORDER BY lane, list, id LIMIT 1);
END
$$;

-- Lines a message up again if it is in one of these states. Only the first message of a lane is free.
CREATE OR REPLACE FUNCTION aft.ready_wake(its_list text, message bytea, states text[]) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    UPDATE aft.ready
    SET state = CASE WHEN lane IS NULL OR aft.ready_first(list, lane) = id THEN 'free' ELSE 'behind' END, at_ms = 0
    WHERE list = its_list AND id = message AND array_position(states, state) IS NOT NULL;
END
$$;

-- Adds a due message. It may be older than the first one of its lane, if its transaction was slow.
CREATE OR REPLACE FUNCTION aft.ready_join(its aft.ready_lists, message bytea) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    its_lane CONSTANT text := CASE WHEN its.is_shared THEN aft.ready_tag(message, 'k') END;
    first_id CONSTANT bytea := CASE WHEN its_lane IS NOT NULL THEN aft.ready_first(its.list, its_lane) END;
BEGIN
    INSERT INTO aft.ready (list, id, state, at_ms, lane)
    VALUES (its.list, message, CASE WHEN first_id < message THEN 'behind' ELSE 'free' END, 0, its_lane)
    ON CONFLICT (list, id) DO UPDATE SET state = excluded.state, at_ms = 0, lane = excluded.lane;
    IF first_id > message THEN
        PERFORM aft.ready_wake(its.list, first_id, '{free}');
    END IF;
END
$$;

-- Makes the entries of different messages fit their keys. The keys count, and not the order of their changes.
CREATE OR REPLACE FUNCTION aft.ready_examine_all(its aft.ready_lists, messages bytea[], now_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    handled_for_ms CONSTANT bigint := 10000;
    one record;
    -- The new messages without a tag. They depend on no other one, so one statement adds them.
    plain bytea[];
BEGIN
    FOR one IN
        SELECT message, entry.state, entry.lane,
            (SELECT has_value FROM aft.ready_latest('_aft\056messages/' || path, now_ms)) AS is_stored,
            (SELECT has_value FROM aft.ready_latest('_aft\056acknowledged/' || path || '/' || its.group_name, now_ms)) AS is_handled
        FROM (
            SELECT message, its.topic || CASE WHEN aft.ready_tag(message, 'd') IS NULL THEN '/'::bytea ELSE '.delayed/' END || message
            FROM (SELECT unnest(messages)) AS given (message) OFFSET 0
        ) AS named (message, path)
        LEFT JOIN LATERAL (SELECT state, lane FROM aft.ready WHERE list = its.list AND id = message OFFSET 0) AS entry ON true
    LOOP
        IF one.is_stored IS NOT TRUE THEN
            CONTINUE WHEN one.state IS NULL;
            DELETE FROM aft.ready WHERE list = its.list AND id = one.message;
        ELSIF one.state <> 'handled' THEN
            CONTINUE WHEN one.is_handled IS NOT TRUE;
            UPDATE aft.ready SET state = 'handled', at_ms = now_ms + handled_for_ms, lane = NULL
            WHERE list = its.list AND id = one.message;
        ELSIF one.is_handled OR aft.ready_tag(one.message, 'o') <> its.list THEN
            CONTINUE;
        ELSIF one.state IS NULL AND one.message NOT LIKE '%~%' THEN
            plain := array_append(plain, one.message);
        ELSIF aft.ready_tag(one.message, 'd') IS NOT NULL THEN
            INSERT INTO aft.ready (list, id, state, at_ms)
            VALUES (its.list, one.message, 'delayed', coalesce(substring(encode(one.message, 'escape') FROM '^[0-9]{14}')::bigint, 0) + 1)
            ON CONFLICT (list, id) DO UPDATE SET state = excluded.state, at_ms = excluded.at_ms;
        ELSE
            PERFORM aft.ready_join(its, one.message);
        END IF;
        IF one.lane IS NOT NULL THEN
            PERFORM aft.ready_wake(its.list, aft.ready_first(its.list, one.lane), '{behind}');
        END IF;
    END LOOP;
    IF plain IS NOT NULL THEN
        INSERT INTO aft.ready (list, id, state, at_ms) SELECT its.list, unnest(plain), 'free', 0 ON CONFLICT DO NOTHING;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION aft.ready_examine_hold(its aft.ready_lists, name bytea, now_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
    is_lane CONSTANT boolean := substring(name FOR 2) = 'k/'::bytea;
    rest CONSTANT bytea := substring(name FROM 3);
    message CONSTANT bytea := CASE WHEN is_lane THEN aft.ready_first(its.list, encode(rest, 'escape')) ELSE rest END;
    hold CONSTANT bytea := '_aft\056groups/.state/' || its.topic || '/' || its.group_name || '/' || name;
BEGIN
    IF has_value FROM aft.ready_latest(hold, now_ms) THEN
        UPDATE aft.ready SET state = 'held' WHERE list = its.list AND id = message AND (state || '') = 'reserved';
    ELSIF is_lane THEN
        PERFORM aft.ready_wake(its.list, message, '{reserved,held}');
    END IF;
END
$$;

-- Does a bounded part of the work that brings a list up to date. Returns whether none is left.
CREATE OR REPLACE FUNCTION aft.ready_catch_up(its aft.ready_lists, now_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    steps integer;
    keys bytea[];
    messages bytea[];
    histories bytea[];
    holds bytea[];
    changed bytea;
    ignored text;
BEGIN
    IF its.unfilled IS NOT NULL THEN
        -- An escaped topic has no dot, so this range has its two folders and nothing else.
        SELECT array_agg(whole_key), array_agg(decode(split_part(encode(whole_key, 'escape'), '/', 3), 'escape'))
        INTO keys, messages FROM aft.list_keys(its.unfilled, '_aft\056messages/' || its.topic || '0', steps_max);
        ignored := aft.ready_examine_all(its, messages, now_ms);
        UPDATE aft.ready_lists SET unfilled = keys[steps_max] || '\x00'::bytea WHERE list = its.list;
        IF cardinality(keys) = steps_max THEN
            RETURN false;
        END IF;
    END IF;
    -- The changes come after the listing, so they have each message that has committed behind its position.
    WITH taken AS (
        DELETE FROM aft.ready_changes
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM aft.ready_changes WHERE list = its.list ORDER BY number LIMIT steps_max))
        RETURNING kind, name
    )
    SELECT count(*), array_agg(DISTINCT name) FILTER (WHERE kind = 1), array_agg(name) FILTER (WHERE kind = 2),
        array_agg(name) FILTER (WHERE kind = 3)
    INTO steps, messages, histories, holds FROM taken;
    IF messages IS NOT NULL THEN
        ignored := aft.ready_examine_all(its, messages, now_ms);
    END IF;
    FOREACH changed IN ARRAY coalesce(histories, '{}') LOOP
        ignored := aft.ready_wake(its.list, changed, '{reserved,held,paused}');
    END LOOP;
    FOREACH changed IN ARRAY coalesce(holds, '{}') LOOP
        ignored := aft.ready_examine_hold(its, changed, now_ms);
    END LOOP;
    RETURN steps < steps_max;
END
$$;

-- Ends a bounded number of delays, reservations, holds and pauses. Returns whether none is left that is due.
CREATE OR REPLACE FUNCTION aft.ready_end_waits(its aft.ready_lists, now_ms bigint) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    steps integer := 0;
    one record;
BEGIN
    FOR one IN
        SELECT due.* FROM unnest('{delayed,reserved,held,paused}'::text[]) AS waiting (state), LATERAL (
            SELECT id, state FROM aft.ready WHERE state = waiting.state AND list = its.list AND at_ms <= now_ms
            ORDER BY at_ms, id LIMIT steps_max
        ) AS due
    LOOP
        steps := steps + 1;
        -- A delayed message enters its lane only now, so it blocks no other before.
        IF one.state = 'delayed' THEN
            PERFORM aft.ready_join(its, one.id);
        ELSE
            PERFORM aft.ready_wake(its.list, one.id, ARRAY[one.state]);
        END IF;
    END LOOP;
    RETURN steps < steps_max;
END
$$;

-- Obeys a verdict on a picked message. Only "gone" counts if the entry has changed since its pick.
CREATE OR REPLACE FUNCTION aft.ready_obey(
    its aft.ready_lists, message bytea, ticket bigint, finding text, until_ms bigint, now_ms bigint
) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    is_unchanged CONSTANT boolean := (
        SELECT state IN ('reserved', 'held') AND at_ms = ticket OR state = 'free' AND NOT its.is_shared
        FROM aft.ready WHERE list = its.list AND id = message
    );
BEGIN
    IF finding = 'gone' THEN
        PERFORM aft.ready_examine_all(its, ARRAY[message], now_ms);
    END IF;
    IF is_unchanged AND finding IN ('gone', 'free') THEN
        PERFORM aft.ready_wake(its.list, message, '{reserved,held}');
    ELSIF is_unchanged THEN
        UPDATE aft.ready SET state = finding, at_ms = until_ms WHERE list = its.list AND id = message;
    END IF;
END
$$;

-- Deletes a list, and some that have had no pick for a week. Each new list calls this, so quiet topics leave as others come.
CREATE OR REPLACE FUNCTION aft.ready_drop(its_list text, now_ms bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    week_ms CONSTANT bigint := 604800000;
    gone text;
BEGIN
    FOR gone IN
        SELECT its_list UNION ALL (SELECT list FROM aft.ready_lists WHERE used_ms < now_ms - week_ms ORDER BY used_ms LIMIT 16)
    LOOP
        CONTINUE WHEN NOT pg_try_advisory_xact_lock('aft.ready'::regclass::oid::integer, hashtext(gone));
        DELETE FROM aft.ready_lists WHERE list = gone;
        DELETE FROM aft.ready_changes WHERE list = gone;
        DELETE FROM aft.ready WHERE list = gone;
    END LOOP;
END
$$;

-- Serves a request to a list. The purpose is take, inspect or drop. The four arrays from judged on are the verdicts.
-- is_behind is NULL if no list can be made at present.
CREATE OR REPLACE FUNCTION aft.pick(
    its_list text, its_topic bytea, its_group bytea, purpose text, as_shared boolean, now_ms bigint,
    count_max integer, reserved_until_ms bigint, judged bytea[], tickets bigint[], findings text[], ends_ms bigint[], lanes text[],
    OUT is_behind boolean, OUT ids bytea[], OUT has_more boolean, OUT has_paused boolean, OUT has_reserved boolean,
    OUT has_successor boolean, OUT next_ms bigint, OUT handled bytea[], OUT oldest bytea
) LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_sort = off SET jit = off AS $$
DECLARE
    use_step_ms CONSTANT bigint := 30000;
    back_max_ms CONSTANT bigint := 60000;
    caller CONSTANT name := CASE current_setting('role') WHEN 'none' THEN session_user ELSE current_setting('role') END;
    its aft.ready_lists;
    first_end_ms bigint;
    is_any_paused boolean;
    is_any_reserved boolean;
    ignored text;
BEGIN
    IF NOT has_table_privilege(caller, 'aft.versions'::regclass::oid, 'INSERT') THEN
        RAISE EXCEPTION 'only a user who may write the store may use its ready lists' USING ERRCODE = 'insufficient_privilege';
    END IF;
    -- A crash loses the end of all writes. The list then fits the commits that are left, so the reply need not wait for the disk.
    ignored := set_config('synchronous_commit', 'off', true);
    is_behind := purpose <> 'drop';
    -- Commits wait for the new trigger, and a new list would wait for them. So this call ends here.
    IF is_behind AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'aft.versions'::regclass AND tgname = 'ready_change') THEN
        is_behind := CASE WHEN purpose = 'inspect' THEN true WHEN aft.ready_attach() THEN true END;
        RETURN;
    END IF;
    ignored := pg_advisory_xact_lock('aft.ready'::regclass::oid::integer, hashtext(its_list));
    SELECT * INTO its FROM aft.ready_lists WHERE list = its_list AND NOT is_stale;
    IF purpose = 'drop' THEN
        PERFORM aft.ready_drop(its_list, now_ms);
        RETURN;
    -- Times from a clock that was ahead would hide messages.
    ELSIF purpose = 'take' AND (its.is_shared = as_shared AND its.used_ms <= now_ms + back_max_ms) IS NOT TRUE THEN
        PERFORM aft.ready_drop(its_list, now_ms);
        INSERT INTO aft.ready_lists (list, topic, group_name, is_shared, used_ms, unfilled)
        VALUES (its_list, its_topic, its_group, as_shared, now_ms, '_aft\056messages/'::bytea || its_topic || '.'::bytea);
        -- This waits for the commits whose trigger has not seen the list. Later commits wait for this transaction, so it ends here.
        PERFORM pg_advisory_xact_lock('aft.store'::regclass::oid::bigint);
        RETURN;
    END IF;
    IF its.list IS NULL OR NOT aft.ready_catch_up(its, now_ms) THEN
        RETURN;
    END IF;
    FOR place IN 1 .. cardinality(judged) LOOP
        PERFORM aft.ready_obey(its, judged[place], tickets[place], findings[place], ends_ms[place], now_ms);
    END LOOP;
    -- The second pass comes after waits have ended, which is rare.
    FOR pass IN 1 .. 2 LOOP
        SELECT min(first.at_ms), bool_or(waiting.state = 'paused'), bool_or(waiting.state = 'reserved')
        INTO first_end_ms, is_any_paused, is_any_reserved
        FROM (SELECT unnest('{delayed,reserved,held,paused}'::text[])) AS waiting (state), LATERAL (
            SELECT at_ms FROM aft.ready WHERE state = waiting.state AND list = its_list ORDER BY at_ms, id LIMIT 1
        ) AS first;
        EXIT WHEN (first_end_ms <= now_ms) IS NOT TRUE;
        IF NOT aft.ready_end_waits(its, now_ms) THEN
            RETURN;
        END IF;
    END LOOP;
    is_behind := false;
    IF purpose = 'inspect' THEN
        oldest := (
            SELECT id FROM (
                (SELECT id FROM aft.ready WHERE state = 'free' AND list = its_list ORDER BY at_ms, id LIMIT 1)
                UNION ALL SELECT id FROM aft.ready WHERE state IN ('reserved', 'held', 'paused') AND list = its_list
                UNION ALL (SELECT id FROM aft.ready WHERE state = 'behind' AND list = its_list ORDER BY at_ms, id LIMIT 1)
            ) AS unhandled ORDER BY id LIMIT 1
        );
        RETURN;
    END IF;

    IF now_ms > its.used_ms + use_step_ms THEN
        UPDATE aft.ready_lists SET used_ms = now_ms WHERE list = its_list;
    END IF;
    SELECT
        ARRAY(SELECT id FROM aft.ready WHERE state = 'free' AND list = its_list ORDER BY at_ms, id LIMIT count_max + 1),
        ARRAY(SELECT id FROM aft.ready WHERE state = 'handled' AND list = its_list AND at_ms <= now_ms ORDER BY at_ms, id LIMIT 256),
        first_end_ms, is_any_paused, is_any_reserved
    INTO ids, handled, next_ms, has_paused, has_reserved;
    IF cardinality(lanes) > 0 THEN
        has_successor := EXISTS (
            SELECT FROM unnest(lanes) AS held (name)
            WHERE (SELECT true FROM aft.ready WHERE lane = held.name AND list = its_list ORDER BY lane, list, id OFFSET 1 LIMIT 1)
        );
    END IF;
    has_more := cardinality(ids) > count_max;
    ids := ids[1:count_max];
    FOR place IN 1 .. cardinality(handled) LOOP
        DELETE FROM aft.ready WHERE list = its_list AND id = handled[place];
    END LOOP;
    FOR place IN 1 .. CASE WHEN as_shared THEN cardinality(ids) ELSE 0 END LOOP
        UPDATE aft.ready SET state = 'reserved', at_ms = reserved_until_ms WHERE list = its_list AND id = ids[place];
    END LOOP;
END
$$;

-- What version 0.5.0 calls in place of the procedure of pick.sql. Returns a row for each key, with the columns of the function
-- read_latest. The last row has the answer of the pick.
CREATE OR REPLACE FUNCTION aft.pick_and_read(
    its_list text, its_topic bytea, its_group bytea, purpose text, as_shared boolean, now_ms bigint,
    count_max integer, reserved_until_ms bigint, judged bytea[], tickets bigint[], findings text[], ends_ms bigint[], lanes text[],
    names bytea[], messages_max integer, bytes_max bigint
) RETURNS TABLE (
    found_record bytea, found_entry bigint, found_on bigint, found_value bytea,
    is_behind boolean, ids bytea[], has_more boolean, has_paused boolean, has_reserved boolean,
    has_successor boolean, next_ms bigint, handled bytea[], oldest bytea
) LANGUAGE plpgsql AS $$
DECLARE
    picked record := aft.pick($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13);
BEGIN
    names := names || aft.ready_names(its_topic, its_group, picked.ids[1:messages_max]);
    IF cardinality(names) > 0 THEN
        FOR found_record, found_entry, found_on, found_value IN SELECT * FROM aft.read_latest(names, bytes_max) LOOP
            RETURN NEXT;
        END LOOP;
    END IF;
    RETURN QUERY SELECT NULL::bytea, NULL::bigint, NULL::bigint, NULL::bytea, picked.is_behind, picked.ids, picked.has_more,
        picked.has_paused, picked.has_reserved, picked.has_successor, picked.next_ms, picked.handled, picked.oldest;
END
$$;

GRANT EXECUTE ON FUNCTION aft.note_ready_change, aft.ready_tag, aft.ready_name, aft.ready_latest, aft.ready_first, aft.ready_wake,
    aft.ready_join, aft.ready_examine_all, aft.ready_examine_hold, aft.ready_catch_up, aft.ready_end_waits, aft.ready_obey,
    aft.ready_attach, aft.ready_drop, aft.pick, aft.pick_and_read TO PUBLIC;

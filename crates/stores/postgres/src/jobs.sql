-- Jobs from SQL: the routines with which a program's own transaction sends messages and marks work as done.
--
-- The function emit only notes a message, and takes no lock. During the caller's COMMIT, a deferred trigger turns all notes into
-- one ordinary commit of the store. So a caller holds the store's lock only while the server writes the commit to its disk, and shares
-- the lock and that write with other commits.
--
-- A serializable caller must not read what other callers write, or the server would abort one of them. So these functions find
-- their own rows by address (ctid), and read nothing else that callers write.

-- The messages of running transactions. No row outlives its transaction, so neither table needs the write-ahead log.
CREATE UNLOGGED TABLE IF NOT EXISTS aft.emitted (
    -- The transaction's message before this one. A setting that ends with the transaction names the last one.
    previous tid,
    -- The number of messages up to this one, and the bytes of their keys and payloads.
    number integer NOT NULL,
    bytes bigint NOT NULL,
    -- The time of the call, in nanoseconds since 1970. Greater than that of the message before.
    emitted_at bigint NOT NULL,
    -- The escaped topic, and the whole key of the message.
    topic text COLLATE "C" NOT NULL,
    key bytea NOT NULL,
    payload bytea NOT NULL
);

-- Each row queues one call of the deferred trigger. A transaction has one row at a time.
CREATE UNLOGGED TABLE IF NOT EXISTS aft.emit_rounds (
    first_message tid NOT NULL,
    -- How often the trigger has run during COMMIT.
    round integer NOT NULL
);

-- The texts for which the function once has returned true.
CREATE TABLE IF NOT EXISTS aft.marks (
    digest bytea PRIMARY KEY,
    -- When the mark was made, or when one of its messages was last found in the store.
    kept_since timestamptz NOT NULL,
    -- The result of id_stems. NULL if the text has no id.
    stems text[] COLLATE "C"
);

-- The state of the function forget_marks. A crash empties the table, and the next walk begins anew.
CREATE UNLOGGED TABLE IF NOT EXISTS aft.mark_walk (
    only_row boolean PRIMARY KEY DEFAULT true CHECK (only_row),
    -- The running walk through the stored messages goes on at this key. NULL: none runs.
    next_key bytea,
    -- When the last walk began, and the one before it.
    began timestamptz,
    began_before timestamptz,
    -- The marks that are kept since before this time have no message left.
    expired_before timestamptz
);

-- A number that is not negative, as protobuf encodes it.
CREATE OR REPLACE FUNCTION aft.emit_varint(number bigint) RETURNS bytea LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    digits bytea := '';
BEGIN
    WHILE number > 127 LOOP
        digits := digits || substr(int8send(number & 127 | 128), 8);
        number := number >> 7;
    END LOOP;
    RETURN digits || substr(int8send(number), 8);
END
$$;

-- A field of a protobuf message that has a length.
CREATE OR REPLACE FUNCTION aft.emit_field(number integer, content bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT aft.emit_varint(number << 3 | 2) || aft.emit_varint(length(content)) || content
$$;

-- The server's clock, in nanoseconds since 1970.
CREATE OR REPLACE FUNCTION aft.emit_time() RETURNS bigint LANGUAGE sql AS $$
    SELECT (date_part('epoch', clock_timestamp()) * 1000000)::bigint * 1000
$$;

-- The name of the setting that has the address of the transaction's last message. A rollback to a savepoint restores it.
CREATE OR REPLACE FUNCTION aft.emit_setting() RETURNS text LANGUAGE sql STABLE AS $$
    SELECT 'aft_emit.last_' || 'aft.emitted'::regclass::oid::text
$$;

-- Checks the name of a topic, and escapes it as keys have it.
CREATE OR REPLACE FUNCTION aft.emit_topic(topic text) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
    bytes CONSTANT bytea := convert_to(topic, 'UTF8');
BEGIN
    IF (length(bytes) BETWEEN 1 AND 2048) IS NOT TRUE THEN
        RAISE EXCEPTION 'the topic must not be empty or NULL, and has at most 2048 bytes' USING ERRCODE = 'invalid_parameter_value';
    ELSIF topic COLLATE "C" !~ '[^0-9A-Za-z_:-]' THEN
        RETURN topic;
    END IF;
    RETURN (
        SELECT string_agg(
            CASE WHEN encode(byte, 'escape') ~ '^[0-9A-Za-z_:-]$' THEN encode(byte, 'escape') ELSE '=' || upper(encode(byte, 'hex')) END,
            '' ORDER BY place
        )
        FROM generate_series(1, length(bytes)) AS place, substr(bytes, place, 1) AS byte
    );
END
$$;

-- Checks the key and the delay of a message, and makes its id. The module `ids` of the door's queue defines the form.
CREATE OR REPLACE FUNCTION aft.emit_id(emitted_at bigint, key text, delay interval) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    key_bytes CONSTANT bytea := coalesce(convert_to(key, 'UTF8'), '');
    delay_s CONSTANT double precision := coalesce(date_part('epoch', delay), 0);
    -- The first and the last 12 digits are random, whatever seed the session has.
    random CONSTANT text := encode(uuid_send(gen_random_uuid()), 'hex');
    id text := lpad(emitted_at::text, 20, '0');
BEGIN
    IF length(key_bytes) > 128 THEN
        RAISE EXCEPTION 'the key of a message has at most 128 bytes, and not %', length(key_bytes) USING ERRCODE = 'invalid_parameter_value';
    ELSIF delay_s NOT BETWEEN 0 AND 366 * 86400 THEN
        RAISE EXCEPTION 'the delay must be from 0 to 366 days, and not %', delay USING ERRCODE = 'invalid_parameter_value';
    END IF;
    IF delay_s > 0 THEN
        id := lpad((emitted_at + (delay_s * 1000000)::bigint * 1000)::text, 20, '0') || '-' || id || '~d';
    ELSE
        id := id || '-' || lpad((('x' || right(random, 12))::bit(48)::bigint % 1000000)::text, 6, '0');
    END IF;
    IF key_bytes <> '' THEN
        id := id || '~k' || translate(encode(key_bytes, 'base64'), '+/=' || chr(10), '-_');
    END IF;
    -- A variable takes the collation of the arguments, and not each collation can search a text.
    RETURN id || CASE WHEN strpos(id COLLATE "C", '~') > 0 THEN '~' ELSE '-' END || left(random, 8);
END
$$;

-- Fails if a new round would not queue the trigger, so that no commit would send the messages.
CREATE OR REPLACE FUNCTION aft.emit_check_trigger() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM FROM pg_trigger WHERE tgrelid = 'aft.emit_rounds'::regclass AND tgname = 'commit_messages'
        AND (tgenabled = 'A' OR tgenabled = 'O' AND current_setting('session_replication_role') <> 'replica');
    IF NOT FOUND THEN
        RAISE EXCEPTION 'no message can be sent, because the trigger commit_messages is disabled or missing'
            USING ERRCODE = 'object_not_in_prerequisite_state',
                HINT = 'As the owner, run ALTER TABLE aft.emit_rounds ENABLE ALWAYS TRIGGER commit_messages.';
    END IF;
END
$$;

-- Sends a message if the caller's transaction commits, and returns its id.
--
-- One function takes all types of payloads, so that a GRANT needs only its name. A literal or a parameter without a type is a text.
CREATE OR REPLACE FUNCTION aft.emit(topic text, payload anycompatible, key text DEFAULT NULL, delay interval DEFAULT NULL)
RETURNS text LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_tidscan = on SET jit = off AS $$
DECLARE
    payload_bytes_max CONSTANT integer := 64 << 20;
    commit_bytes_max CONSTANT integer := 256 << 20;
    messages_max CONSTANT integer := 65536;
    -- The NULL replaces a domain by its base type.
    payload_type CONSTANT regtype := pg_typeof(coalesce(payload, NULL));
    message aft.emitted;
    message_id text COLLATE "C";
    is_first_write CONSTANT boolean := pg_current_xact_id_if_assigned() IS NULL;
    address tid;
    command bigint;
    ignored text;
BEGIN
    IF payload_type = 'bytea'::regtype THEN
        message.payload := payload;
    -- The cast of any other type could be a function of the caller, and would run with the privileges of the owner.
    ELSIF payload_type = ANY ('{text,varchar,bpchar,json,jsonb,int2,int4,int8,numeric,uuid}'::regtype[]) THEN
        message.payload := convert_to(payload::text, 'UTF8');
        -- Some drivers spell bytes in hexadecimal digits, and give them no type. The server cannot tell that from a user's text.
        IF payload_type = 'text'::regtype AND payload::text COLLATE "C" ^@ E'\\x'
            AND payload::text COLLATE "C" ~ $r$^\\x(?:[0-9a-fA-F]{2})*\Z$r$
        THEN
            RAISE EXCEPTION 'the payload is a string that looks like bytes in hexadecimal digits, so the message was not sent: cast it to bytea, or to varchar if you mean the string'
                USING ERRCODE = 'datatype_mismatch';
        END IF;
    ELSE
        RAISE EXCEPTION 'the payload has the type %: cast it to bytea, text or jsonb', payload_type USING ERRCODE = 'datatype_mismatch';
    END IF;
    IF message.payload IS NULL THEN
        RAISE EXCEPTION 'the payload must not be NULL' USING ERRCODE = 'invalid_parameter_value';
    ELSIF length(message.payload) > payload_bytes_max THEN
        RAISE EXCEPTION 'the payload has % bytes; at most % are allowed', length(message.payload), payload_bytes_max
            USING ERRCODE = 'program_limit_exceeded';
    END IF;

    SELECT ctid, number, bytes, emitted_at INTO message.previous, message.number, message.bytes, message.emitted_at
    FROM aft.emitted WHERE ctid = nullif(current_setting(aft.emit_setting(), true), '')::tid;
    message.emitted_at := greatest(aft.emit_time(), message.emitted_at + 1);
    message.topic := aft.emit_topic(topic);
    message_id := aft.emit_id(message.emitted_at, key, delay);
    message.key := convert_to(
        '_aft' || '.messages/' || message.topic || CASE WHEN strpos(message_id, '~d~') > 0 THEN '.delayed/' ELSE '/' END || message_id, 'UTF8'
    );
    message.number := coalesce(message.number, 0) + 1;
    message.bytes := coalesce(message.bytes, 0) + length(message.key) + length(message.payload);
    IF message.number > messages_max OR message.bytes > commit_bytes_max THEN
        RAISE EXCEPTION 'a transaction sends at most % messages, with at most % bytes in all', messages_max, commit_bytes_max
            USING ERRCODE = 'program_limit_exceeded';
    END IF;

    INSERT INTO aft.emitted VALUES (message.*) RETURNING ctid, cmin::text::bigint INTO address, command;
    ignored := aft.check_repetition('emit', convert_to(message.topic, 'UTF8'), message.payload, command, is_first_write);
    ignored := set_config(aft.emit_setting(), address::text, true);
    IF message.previous IS NULL THEN
        INSERT INTO aft.emit_rounds VALUES (address, 0);
        ignored := aft.emit_check_trigger();
    END IF;
    RETURN message_id;
END
$$;

-- How many numbers of transactions the server has given since that of the caller.
--
-- The log entry has the caller's number, because readers of the log watch only such numbers. But that number is as old as the first
-- write, and a message must follow all that have committed before it. So its rank in a ready list is the log entry plus this lag.
CREATE OR REPLACE FUNCTION aft.emit_lag(last_round tid) RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    lag bigint;
BEGIN
    DELETE FROM aft.emit_rounds WHERE ctid = last_round
    RETURNING (xmax::text::bigint - pg_current_xact_id()::text::bigint) & 4294967295 INTO STRICT lag;
    RETURN lag;
-- The handler makes the block a subtransaction, which gets a new number.
EXCEPTION WHEN no_data_found THEN
    RAISE;
END
$$;

-- Does for a restored dump what the start of a sidecar does, since a message may come first.
CREATE OR REPLACE FUNCTION aft.emit_adopt_copy() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    lag_max CONSTANT bigint := 2147483648;
    base bigint;
    is_as_restored boolean;
    last_entry bigint;
BEGIN
    SELECT log_base, ctid = '(0,1)' INTO base, is_as_restored FROM aft.store;
    IF NOT FOUND THEN
        INSERT INTO aft.store (format) SELECT 2 WHERE NOT EXISTS (SELECT FROM aft.outcomes) ON CONFLICT DO NOTHING;
    -- A dump from another server may have greater numbers. A sidecar raises the base before it changes this row in any other way.
    -- So a serializable caller, which must not read the end of the log, does that only until then.
    ELSIF is_as_restored OR current_setting('transaction_isolation') <> 'serializable' THEN
        SELECT entry INTO last_entry FROM aft.outcomes WHERE entry >= base + pg_snapshot_xmax(pg_current_snapshot())::text::bigint
        ORDER BY entry DESC LIMIT 1;
    END IF;
    IF last_entry IS NOT NULL THEN
        PERFORM aft.lock_store(true);
        LOCK TABLE aft.outcomes IN ROW EXCLUSIVE MODE;
        UPDATE aft.store SET log_base = last_entry + lag_max WHERE log_base = base;
    END IF;
END
$$;

-- Turns the transaction's messages into one commit of the store, as decide_single writes it. Its keys are new, so they have no floors.
CREATE OR REPLACE FUNCTION aft.emit_commit(first_message tid, last_round tid) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    committed_at CONSTANT bigint := aft.emit_time();
    -- The trigger of the ready lists knows this beginning.
    new_id CONSTANT text := 'sql-' || committed_at || '-' || left(gen_random_uuid()::text, 8);
    -- The nonce is that of a first attempt.
    new_attempt CONSTANT text := new_id || '.00000000af7a77e5';
    messages tid[];
    new_write_set bytea;
    topics text[];
    new_entry bigint;
    is_late boolean;
    lag bigint;
    ignored text;
BEGIN
    WITH RECURSIVE chain AS (
        SELECT ctid AS address, previous, number, topic, key FROM aft.emitted
        WHERE ctid = nullif(current_setting(aft.emit_setting(), true), '')::tid
        UNION ALL
        SELECT earlier.* FROM chain, LATERAL (
            SELECT ctid, previous, number, topic, key FROM aft.emitted WHERE ctid = chain.previous OFFSET 0
        ) AS earlier
    )
    -- The fields writeSet and fresh of a TransactionRecord.
    SELECT array_agg(address ORDER BY number), array_agg(DISTINCT topic),
        string_agg(aft.emit_field(5, key), '' ORDER BY number) || aft.emit_field(16, string_agg(aft.emit_varint(number - 1), '' ORDER BY number))
    INTO messages, topics, new_write_set FROM chain HAVING count(*) > 0;
    IF messages[1] IS DISTINCT FROM first_message THEN
        RAISE EXCEPTION 'RESET ALL has discarded the messages of this transaction' USING ERRCODE = 'invalid_transaction_state';
    END IF;
    ignored := set_config(aft.emit_setting(), '', true);
    -- Readers of the log rely on a commit being on the disk before it is visible.
    IF current_setting('synchronous_commit') <> 'remote_apply' THEN
        ignored := set_config('synchronous_commit', 'on', true);
    END IF;
    WITH sent AS (DELETE FROM aft.emitted WHERE ctid = ANY (messages) RETURNING key, payload)
    INSERT INTO aft.versions (key, "timestamp", attempt, value, long_key)
    SELECT aft.ready_name(key), committed_at, new_attempt, payload, CASE WHEN aft.ready_name(key) <> key THEN key END FROM sent;

    ignored := aft.emit_adopt_copy();
    -- Work that needs the store alone waits from here on, so no work for each message follows.
    ignored := aft.lock_store(false);
    -- A sidecar that raises the base locks the table first, too.
    LOCK TABLE aft.outcomes IN ROW EXCLUSIVE MODE;
    SELECT log_base + pg_current_xact_id()::text::bigint, committed_at < late_before AND late_before <= aft.emit_time()
    INTO new_entry, is_late FROM aft.store;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'the table aft.store has lost its row; restore that row, or empty all tables of the store'
            USING ERRCODE = 'object_not_in_prerequisite_state';
    ELSIF is_late THEN
        RAISE EXCEPTION 'the messages have waited too long for the lock of the store; run the transaction again'
            USING ERRCODE = 'serialization_failure';
    END IF;
    lag := aft.emit_lag(last_round);
    -- The record has the fields id, timestamp, status (COMMITTED) and replicaId.
    INSERT INTO aft.outcomes (settled, entry, writer, versions, id, record, write_set)
    VALUES (
        committed_at, new_entry, lag, cardinality(messages), new_id,
        aft.emit_field(1, convert_to(new_attempt, 'UTF8')) || decode('10', 'hex') || aft.emit_varint(committed_at) || decode('1801', 'hex')
            || aft.emit_field(4, 'sql'),
        new_write_set
    );
    -- The server refuses to prepare a transaction with a notification. A prepared one would keep the store's lock.
    ignored := aft.emit_notify(topics, current_query() ~* 'prepare.+transaction');
END
$$;

-- Queues the trigger again; see emit_yields_to_cursors. A caller sees only its own messages, so any user may call this.
CREATE OR REPLACE FUNCTION aft.emit_resume(first_message tid) RETURNS void LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET enable_seqscan = off SET enable_tidscan = on AS $$
BEGIN
    INSERT INTO aft.emit_rounds SELECT ctid, 0 FROM aft.emitted WHERE ctid = first_message;
END
$$;

-- Returns whether the messages must wait for the caller's cursors WITH HOLD.
--
-- COMMIT runs the deferred triggers, computes the remaining rows of all such cursors, and then runs the triggers that are new. So
-- a cursor of the store queues the trigger again.
CREATE OR REPLACE FUNCTION aft.emit_yields_to_cursors(first_message tid) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    own_name CONSTANT text := aft.emit_setting() || '_' || pg_current_xact_id()::text;
    names CONSTANT text[] := ARRAY(SELECT name FROM pg_cursors WHERE is_holdable);
BEGIN
    IF own_name = ANY (names) THEN
        EXECUTE format('CLOSE %I', own_name);
    ELSIF cardinality(names) > 0 THEN
        EXECUTE format('DECLARE %I NO SCROLL CURSOR WITH HOLD FOR SELECT aft.emit_resume(%L)', own_name, first_message);
        RETURN true;
    END IF;
    RETURN false;
END
$$;

-- Queues itself again until it is the last deferred trigger of a COMMIT, and then commits the messages.
--
-- SET CONSTRAINTS ALL IMMEDIATE runs this trigger early, and other deferred triggers may wait for locks or send messages. In neither
-- case may the transaction have the store's lock.
CREATE OR REPLACE FUNCTION aft.emit_round() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 SET standard_conforming_strings = on
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off SET enable_tidscan = on SET jit = off AS $$
DECLARE
    -- The triggers of two stores would wait for each other without end.
    rounds_max CONSTANT integer := 100;
    queued_by CONSTANT bigint := NEW.cmin::text::bigint;
    next_round tid;
    is_last boolean;
    ignored text;
BEGIN
    IF TG_RELID <> 'aft.emit_rounds'::regclass THEN
        RAISE EXCEPTION 'this trigger serves only the table of the store' USING ERRCODE = 'insufficient_privilege';
    END IF;
    DELETE FROM aft.emit_rounds WHERE ctid = NEW.ctid;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    -- The caller may have changed this setting since its first message.
    IF current_setting('session_replication_role') = 'replica' THEN
        ignored := aft.emit_check_trigger();
    END IF;
    -- While the trigger is immediate, the INSERT below calls it at once. So only a COMMIT gets beyond round 0 at depth 1.
    IF pg_trigger_depth() > 1 THEN
        SET CONSTRAINTS aft.commit_messages DEFERRED;
        INSERT INTO aft.emit_rounds VALUES (NEW.first_message, 0);
        RETURN NULL;
    END IF;
    -- Only a write queues a trigger, and each write takes a number of a command. This function has made two since it was queued.
    INSERT INTO aft.emit_rounds VALUES (NEW.first_message, NEW.round + 1)
    RETURNING ctid, cmin::text::bigint = queued_by + 2 INTO next_round, is_last;
    IF NEW.round = 0 OR NOT is_last AND NEW.round < rounds_max THEN
        RETURN NULL;
    ELSIF current_query() ~* '^[[:space:]]*prepare[[:space:]]+transaction' THEN
        RAISE EXCEPTION 'a transaction that has sent a message cannot be prepared' USING ERRCODE = 'feature_not_supported';
    END IF;
    IF aft.emit_yields_to_cursors(NEW.first_message) THEN
        DELETE FROM aft.emit_rounds WHERE ctid = next_round;
    ELSE
        ignored := aft.emit_commit(NEW.first_message, next_round);
    END IF;
    RETURN NULL;
END
$$;

-- The beginnings of the messages' ids in a text. They have a time in nanoseconds, and are the same in the id of a dead letter.
CREATE OR REPLACE FUNCTION aft.id_stems(content text) RETURNS text[] LANGUAGE plpgsql IMMUTABLE AS $$
BEGIN
    RETURN (SELECT array_agg(groups[1]) FROM regexp_matches(content COLLATE "C", '[0-9]{20}-[0-9]{6}(?:[0-9]{14})?', 'g') AS groups);
END
$$;

-- Returns true in exactly one transaction that commits. Waits while another running transaction has got true for this text.
CREATE OR REPLACE FUNCTION aft.once(id text) RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    is_first_write CONSTANT boolean := pg_current_xact_id_if_assigned() IS NULL;
    bytes CONSTANT bytea := convert_to(id, 'UTF8');
    command bigint;
    ignored text;
BEGIN
    IF (octet_length(id) BETWEEN 1 AND 32768) IS NOT TRUE THEN
        RAISE EXCEPTION 'the id must not be empty or NULL, and has at most 32768 bytes' USING ERRCODE = 'invalid_parameter_value';
    END IF;
    BEGIN
        INSERT INTO aft.marks VALUES (sha256(bytes), clock_timestamp(), aft.id_stems(id)) RETURNING cmin::text::bigint INTO command;
    -- Above read committed, ON CONFLICT would abort the caller if the mark is newer than its snapshot.
    EXCEPTION WHEN unique_violation THEN
        command := NULL;
    END;
    ignored := aft.check_repetition('once', bytes, '', command, is_first_write);
    RETURN command IS NOT NULL;
END
$$;

-- Does a bounded part of the work that deletes old marks. Returns whether more is left.
--
-- No index finds a message by its id. So a walk through all stored messages renews their marks, and the other old marks go.
CREATE OR REPLACE FUNCTION aft.forget_marks() RETURNS boolean LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' SET enable_seqscan = off SET jit = off AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    lifetime CONSTANT interval := '168 hours';
    walk_pause CONSTANT interval := '1 hour';
    first_key CONSTANT bytea := convert_to('_aft' || '.messages/', 'UTF8');
    end_key CONSTANT bytea := convert_to('_aft' || '.messages0', 'UTF8');
    walk aft.mark_walk;
    keys bytea[];
    stored text[] COLLATE "C";
    deleted integer;
BEGIN
    PERFORM aft.ready_check_caller();
    IF NOT EXISTS (SELECT FROM aft.marks WHERE kept_since < now() - lifetime)
        OR NOT pg_try_advisory_xact_lock(aft.lock_key('marks'))
    THEN
        RETURN false;
    END IF;
    -- A crash loses the state together with the renewals, so the reply need not wait for the disk.
    PERFORM set_config('synchronous_commit', 'off', true);
    -- A state from a clock that was ahead would count new marks as examined.
    SELECT * INTO walk FROM aft.mark_walk WHERE began <= clock_timestamp();

    DELETE FROM aft.marks
    WHERE digest = ANY (ARRAY(SELECT digest FROM aft.marks WHERE kept_since < walk.expired_before ORDER BY kept_since LIMIT steps_max));
    GET DIAGNOSTICS deleted = ROW_COUNT;
    IF deleted = steps_max OR walk.next_key IS NULL AND walk.began > now() - walk_pause THEN
        RETURN deleted = steps_max;
    END IF;

    IF walk.next_key IS NULL THEN
        walk.next_key := first_key;
        walk.began_before := walk.began;
        walk.began := now();
    END IF;
    SELECT array_agg(whole_key), aft.id_stems(string_agg(split_part(encode(whole_key, 'escape'), '/', 3), ' '))
    INTO keys, stored FROM aft.list_keys(walk.next_key, end_key, steps_max);
    UPDATE aft.marks SET kept_since = now()
    WHERE digest = ANY (ARRAY(
        SELECT digest FROM (SELECT * FROM aft.marks WHERE stems && stored OFFSET 0) AS named WHERE kept_since < now() - lifetime
    ));
    IF keys[steps_max] IS NULL THEN
        -- A walk of several steps can miss a message that moves between two topics. So two such walks must agree.
        walk.expired_before := CASE WHEN walk.next_key = first_key THEN walk.began ELSE walk.began_before END - lifetime;
    END IF;
    DELETE FROM aft.mark_walk;
    INSERT INTO aft.mark_walk VALUES (true, keys[steps_max] || decode('00', 'hex'), walk.began, walk.began_before, walk.expired_before);
    RETURN true;
END
$$;

-- The statements in this block would wait for running callers, even if their objects exist. So they run only once.
DO $$
DECLARE
    one record;
BEGIN
    IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = 'aft.emit_rounds'::regclass) THEN
        RETURN;
    END IF;
    CREATE INDEX IF NOT EXISTS marks_old ON aft.marks (kept_since);
    CREATE INDEX IF NOT EXISTS marks_stems ON aft.marks USING gin (stems) WHERE stems IS NOT NULL;
    CREATE CONSTRAINT TRIGGER commit_messages AFTER INSERT ON aft.emit_rounds DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION aft.emit_round();
    ALTER TABLE aft.emit_rounds ENABLE ALWAYS TRIGGER commit_messages;

    REVOKE EXECUTE ON FUNCTION aft.emit, aft.once FROM PUBLIC;
    -- Sidecars before 0.6.0 start only if they may execute each function of the schema. And pg_dump reads each table.
    FOR one IN
        SELECT DISTINCT privilege_type, CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END AS name
        FROM pg_class, aclexplode(relacl) WHERE oid = 'aft.versions'::regclass
    LOOP
        IF one.privilege_type = 'INSERT' THEN
            EXECUTE 'GRANT EXECUTE ON FUNCTION aft.emit, aft.once TO ' || one.name;
        ELSIF one.privilege_type = 'SELECT' THEN
            EXECUTE 'GRANT SELECT ON aft.emitted, aft.emit_rounds, aft.marks, aft.mark_walk TO ' || one.name;
        END IF;
    END LOOP;
END $$;

-- These functions have the privileges of their caller, or check how they are called.
GRANT EXECUTE ON FUNCTION aft.emit_varint, aft.emit_field, aft.emit_time, aft.emit_setting, aft.emit_topic, aft.emit_id,
    aft.emit_check_trigger, aft.emit_lag, aft.emit_adopt_copy, aft.emit_commit, aft.emit_resume, aft.emit_yields_to_cursors, aft.emit_round,
    aft.id_stems, aft.forget_marks TO PUBLIC;

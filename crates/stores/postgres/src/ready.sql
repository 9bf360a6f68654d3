-- The ready lists: for each group of a topic, the messages that it has not handled. The module `ready` of the crate
-- aft-storage defines them. This file has their tables, and what commits do. ready_entries.sql and pick.sql follow it.
--
-- The lists are only an index: a list that is missing is built anew from the table versions. So their tables write no log. A crash
-- or a failover empties all of them together, and this file replaces those of version 0.5.0.
--
-- A commit only notes its keys in ready_changes, so commits wait neither for each other nor for a pick. All else is the work
-- of the function pick, of which one call runs at a time for each list.
--
-- The trigger and that function have the privileges of their owner, so users of the store need no further grant.
-- In the names of keys, \056 is a dot.

-- Other programs may use the schema, so only the functions that work on the older tables go with them.
DO $$
DECLARE
    routine regprocedure;
BEGIN
    FOR routine IN
        SELECT oid FROM pg_proc
        WHERE pronamespace = (SELECT relnamespace FROM pg_class WHERE oid = 'aft.store'::regclass) AND proname LIKE 'ready%' AND (
            proname IN ('ready_latest', 'ready_first', 'ready_wake')
            OR (proargtypes::oid[] || prorettype) && ARRAY[to_regtype('aft.ready_lists'), to_regtype('aft.ready_marks'), to_regtype('aft.ready')]::oid[]
        )
    LOOP
        EXECUTE 'DROP FUNCTION ' || routine;
    END LOOP;
END $$;
-- Commits and picks also lock ready_lists first.
DROP TABLE IF EXISTS aft.ready_lists, aft.ready_marks, aft.ready_changes, aft.ready;

CREATE UNLOGGED TABLE aft.ready_lists (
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
    -- The default is for a pick of version 0.5.0 that has waited for this file.
    is_stale boolean NOT NULL DEFAULT true
);
CREATE INDEX ready_lists_used ON aft.ready_lists (used_ms);
CREATE INDEX ready_lists_topic ON aft.ready_lists USING hash (topic);

CREATE UNLOGGED TABLE aft.ready_changes (
    -- The database transaction that has noted the change.
    writer xid8 NOT NULL DEFAULT pg_current_xact_id(),
    -- 1: a message or its acknowledgement. 2: its history. 3: a hold.
    kind smallint NOT NULL,
    -- A list, or the inbox of a topic.
    list text COLLATE "C" NOT NULL,
    name bytea NOT NULL,
    -- Only in an inbox. Without a group, the change concerns all lists of the topic.
    topic bytea,
    group_name bytea
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX ready_changes_order ON aft.ready_changes (list, writer);

CREATE UNLOGGED TABLE aft.ready (
    -- When the state ends. Of a free message: its place, or its rank if the group is not shared. 0 for behind.
    at_ms bigint NOT NULL,
    -- The number that the message's commit has drawn, as a rule its log entry. A delayed message gets its rank when it becomes due.
    rank bigint NOT NULL,
    -- The place of a message that has come again. It outlasts a reservation.
    again_ms bigint,
    -- The generation of the list while the message is due and unhandled, or else 0.
    generation bigint NOT NULL,
    -- Whether the lane has no earlier message.
    is_first boolean NOT NULL DEFAULT true,
    list text COLLATE "C" NOT NULL,
    id bytea NOT NULL,
    -- free, behind, delayed, reserved, held, paused or handled.
    state text COLLATE "C" NOT NULL,
    -- Only while a message with a key is due and unhandled, in a shared group.
    lane text COLLATE "C",
    -- The order of the entries in one state: int8send(at_ms) || id. The server would plan a generated column for each statement.
    turn bytea
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
-- The lock of a list keeps its ids unique. A unique index would examine all old versions of a row at each update.
CREATE INDEX ready_ids ON aft.ready (list, id);
CREATE INDEX ready_states ON aft.ready (state, list, generation, turn) WHERE state <> 'behind';
CREATE INDEX ready_due ON aft.ready (list, generation, id) WHERE generation > 0;
CREATE INDEX ready_lanes ON aft.ready (lane, list, generation, is_first, rank, id) WHERE lane IS NOT NULL;

-- While another program keeps a snapshot open, all deleted and replaced rows stay in the indexes. One row for each list keeps
-- a pick away from them:
--
-- - A search for changes, or for the first entries of a state, begins at a low-water mark.
-- - A search in a lane or by id has no such mark. So the due entries move to a new generation now and then, and leave the old rows behind.
CREATE UNLOGGED TABLE aft.ready_marks (
    list text COLLATE "C" NOT NULL,
    -- Grows with each update, so the present row is the last one in the index.
    version xid8 NOT NULL,
    -- Only transactions from this one on, and those that were open before it, can have changes that the list has not taken in.
    changes_from xid8 NOT NULL,
    changes_open xid8[] NOT NULL,
    -- Some changes of those transactions are taken in already, so each search would pass their deleted rows.
    has_leftovers boolean NOT NULL DEFAULT false,
    -- The start of the server that has given those numbers. A dump may bring the row to another server.
    server_start timestamptz NOT NULL,
    -- For each state, at the index that ready_slot gives: no entry has an earlier turn. NULL: no entry has the state.
    turns bytea[] NOT NULL,
    generation bigint NOT NULL,
    -- The number of entries in the generation, and how often entries have changed since it began.
    due_count bigint NOT NULL,
    moves bigint NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 10000);
CREATE INDEX ready_marks_order ON aft.ready_marks (list, version);

-- pg_dump reads all tables of the schema. A user who could dump the store before these tables came still can.
DO $$
DECLARE
    reader text;
BEGIN
    FOR reader IN
        SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END FROM pg_class, aclexplode(relacl)
        WHERE oid = 'aft.versions'::regclass AND privilege_type = 'SELECT'
    LOOP
        EXECUTE 'GRANT SELECT ON aft.ready_lists, aft.ready_marks, aft.ready_changes, aft.ready TO ' || reader;
    END LOOP;
END $$;

-- LIST FUNCTIONS: a store of version 0.6.0 keeps its lists, and gets everything from here on.

-- A pick reads its marks before it calls a function that changes entries. So no older form of those runs after this transaction.
DO $$
BEGIN
    LOCK TABLE aft.ready_marks;
    ALTER TABLE aft.ready ALTER turn DROP EXPRESSION IF EXISTS;
END $$;

-- The inbox of a topic has the changes of commits that cannot tell which lists exist. No digest begins with a slash.
CREATE OR REPLACE FUNCTION aft.ready_inbox(its_topic bytea) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT '/' || encode(sha256(its_topic), 'hex')
$$;

-- The functions that commit have made the settings for the plans.
CREATE OR REPLACE FUNCTION aft.note_ready_change() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    week_ms CONSTANT bigint := 604800000;
    parts CONSTANT text[] := string_to_array(encode(coalesce(NEW.long_key, NEW.key), 'escape'), '/');
    folder CONSTANT text := substr(parts[1], 6);
    change_kind smallint := 1;
    change_folder text := parts[2];
    change_topic bytea;
    change_group text;
    change_name text := parts[3];
    one record;
BEGIN
    IF left(parts[1], 5) <> E'_aft\056' THEN
        RETURN NULL;
    ELSIF folder = 'acknowledged' AND cardinality(parts) = 4 THEN
        change_group := split_part(parts[4], '.', 1);
        change_kind := CASE WHEN change_group = parts[4] THEN 1 ELSE 2 END;
    ELSIF folder = 'groups' AND parts[2] = '.state' AND cardinality(parts) > 5
        AND (parts[5] = 'k' OR parts[5] = 'm' AND NEW.expires IS DISTINCT FROM 0)
    THEN
        change_kind := 3;
        change_folder := parts[3];
        change_group := parts[4];
        change_name := parts[5] || '/' || parts[6];
    ELSIF folder <> 'messages' OR cardinality(parts) <> 3 THEN
        RETURN NULL;
    END IF;
    change_topic := decode(split_part(change_folder, '.', 1), 'escape');
    -- The snapshot of a user's transaction may lack a new list, and a read could make that transaction fail. Besides, the
    -- function emit_commit writes before it has the store's lock, so no new list waits for it.
    IF NEW.attempt LIKE 'sql-%' OR current_setting('transaction_isolation') <> 'read committed' THEN
        INSERT INTO aft.ready_changes (list, kind, name, topic, group_name)
        VALUES (aft.ready_inbox(change_topic), change_kind, decode(change_name, 'escape'), change_topic, decode(change_group, 'escape'));
        RETURN NULL;
    ELSIF change_group IS NOT NULL THEN
        INSERT INTO aft.ready_changes (list, kind, name) SELECT list, change_kind, decode(change_name, 'escape') FROM aft.ready_lists
        WHERE topic = change_topic AND group_name = decode(change_group, 'escape') AND NOT is_stale;
        RETURN NULL;
    END IF;
    -- Only messages reach a list that nobody uses.
    FOR one IN SELECT list, used_ms FROM aft.ready_lists WHERE topic = change_topic AND NOT is_stale LOOP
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
DECLARE
    enabled "char";
BEGIN
    -- Consumers that begin at once take turns.
    PERFORM pg_advisory_xact_lock(aft.lock_key('attaching'));
    SELECT tgenabled INTO enabled FROM pg_trigger WHERE tgrelid = 'aft.versions'::regclass AND tgname = 'ready_change';
    IF enabled = 'A' THEN
        RETURN true;
    END IF;
    -- The next statements would wait for a VACUUM, and all commits would stand in line behind them.
    LOCK TABLE aft.versions IN SHARE UPDATE EXCLUSIVE MODE NOWAIT;
    IF enabled IS NULL THEN
        CREATE TRIGGER ready_change AFTER INSERT ON aft.versions FOR EACH ROW
        WHEN (NEW.key >= '_aft\056a'::bytea AND NEW.key < '_aft\056n'::bytea OR NEW.long_key IS NOT NULL)
        EXECUTE FUNCTION aft.note_ready_change();
    END IF;
    -- Also for the rows that logical replication brings.
    ALTER TABLE aft.versions ENABLE ALWAYS TRIGGER ready_change;
    UPDATE aft.ready_lists SET is_stale = true, used_ms = 0;
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END
$$;

-- Guards the functions that have the privileges of their owner.
CREATE OR REPLACE FUNCTION aft.ready_check_caller() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    caller CONSTANT name := CASE current_setting('role') WHEN 'none' THEN session_user ELSE current_setting('role') END;
BEGIN
    IF NOT has_table_privilege(caller, 'aft.versions'::regclass::oid, 'INSERT') THEN
        RAISE EXCEPTION 'only a user who may write the store may use its ready lists' USING ERRCODE = 'insufficient_privilege';
    END IF;
END
$$;

-- A part of each sweep: empties the inboxes that no pick will empty. A list that comes later finds their messages in the table versions.
CREATE OR REPLACE FUNCTION aft.ready_sweep() RETURNS void LANGUAGE plpgsql SECURITY DEFINER
SET search_path = pg_catalog, pg_temp SET lock_timeout = '2s' AS $$
DECLARE
    week_ms CONSTANT bigint := 604800000;
    changes_max CONSTANT integer := 100000;
BEGIN
    PERFORM aft.ready_check_caller();
    UPDATE aft.ready_lists SET is_stale = true WHERE list = ANY (ARRAY(
        SELECT list FROM aft.ready_lists WHERE used_ms < (date_part('epoch', now()) * 1000)::bigint - week_ms AND NOT is_stale
        FOR UPDATE SKIP LOCKED
    ));
    DELETE FROM aft.ready_changes WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM aft.ready_changes AS change
        WHERE list LIKE '/%' AND NOT EXISTS (SELECT FROM aft.ready_lists WHERE topic = change.topic AND NOT is_stale)
        LIMIT changes_max FOR UPDATE SKIP LOCKED
    ));
END
$$;

GRANT EXECUTE ON FUNCTION aft.ready_inbox, aft.note_ready_change, aft.ready_attach, aft.ready_check_caller, aft.ready_sweep TO PUBLIC;

-- The requests to a ready list, and the look-up that comes with a pick. In the names of keys, \056 is a dot.

-- The first changes that wait in a list or an inbox. The planner puts this function in the place of its calls.
CREATE OR REPLACE FUNCTION aft.ready_waiting(marks aft.ready_marks, box text, count_max integer) RETURNS TABLE (row_id tid)
LANGUAGE sql STABLE AS $$
    -- One search for each open transaction, and one for all later ones. With `writer = ANY`, the plan may search the index only by
    -- the list, and pass all its deleted rows.
    SELECT change.ctid FROM (SELECT unnest(marks.changes_open || marks.changes_from)) AS searches (first), LATERAL (
        SELECT ctid FROM aft.ready_changes
        WHERE list = box AND writer BETWEEN first AND CASE WHEN first < marks.changes_from THEN first ELSE '9223372036854775807' END
        ORDER BY writer
    ) AS change
    LIMIT count_max
$$;

-- The marks of a list. NULL if it has none.
CREATE OR REPLACE FUNCTION aft.ready_marks_of(its_list text) RETURNS aft.ready_marks LANGUAGE plpgsql STABLE AS $$
DECLARE
    marks aft.ready_marks;
BEGIN
    SELECT * INTO marks FROM aft.ready_marks WHERE list = its_list ORDER BY version DESC LIMIT 1;
    IF marks.server_start <> pg_postmaster_start_time() THEN
        marks.changes_from := '0';
        marks.changes_open := '{}';
        marks.server_start := pg_postmaster_start_time();
    END IF;
    RETURN marks;
END
$$;

-- Passes a bounded number of changes from the inbox of a topic to all its lists. Returns whether none is left.
CREATE OR REPLACE FUNCTION aft.ready_distribute(its aft.ready_lists, marks aft.ready_marks) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    inbox CONSTANT text := aft.ready_inbox(its.topic);
    steps integer;
BEGIN
    PERFORM FROM aft.ready_waiting(marks, inbox, 1);
    IF NOT FOUND THEN
        RETURN true;
    END IF;
    -- The pick of another list may be doing the same. This one must see the result.
    PERFORM pg_advisory_xact_lock('aft.ready_changes'::regclass::oid::integer, hashtext(inbox));
    WITH taken AS (
        DELETE FROM aft.ready_changes WHERE ctid = ANY (ARRAY(SELECT row_id FROM aft.ready_waiting(marks, inbox, steps_max)))
        RETURNING kind, name, group_name
    ), noted AS (
        INSERT INTO aft.ready_changes (list, kind, name) SELECT list, kind, name FROM taken, aft.ready_lists AS one
        WHERE one.topic = its.topic AND NOT is_stale AND (taken.group_name IS NULL OR taken.group_name = one.group_name)
    )
    SELECT count(*) INTO steps FROM taken;
    RETURN steps < steps_max;
END
$$;

-- Does a bounded part of the work that brings a list up to date, and says whether none is left.
CREATE OR REPLACE FUNCTION aft.ready_catch_up(its aft.ready_lists, INOUT marks aft.ready_marks, now_ms bigint, OUT is_done boolean)
LANGUAGE plpgsql AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    -- The statements below see all transactions that had ended at this time.
    began CONSTANT pg_snapshot := pg_current_snapshot();
    steps integer;
    last_writer xid8;
    has_late boolean;
    keys bytea[];
    messages bytea[];
    histories bytea[];
    holds bytea[];
    changed bytea;
BEGIN
    is_done := false;
    IF its.unfilled IS NOT NULL THEN
        -- An escaped topic has no dot, so this range has its two folders and nothing else.
        keys := ARRAY(SELECT whole_key FROM aft.list_keys(its.unfilled, '_aft\056messages/' || its.topic || '0', steps_max));
        messages := ARRAY(SELECT DISTINCT decode(split_part(encode(unnest(keys), 'escape'), '/', 3), 'escape'));
        marks := aft.ready_examine_all(its, marks, messages, now_ms);
        UPDATE aft.ready_lists SET unfilled = keys[steps_max] || '\x00'::bytea WHERE list = its.list;
        IF cardinality(keys) = steps_max THEN
            RETURN;
        END IF;
    END IF;
    -- The changes come after the listing, so they have each message that has committed behind its position.
    IF NOT aft.ready_distribute(its, marks) THEN
        RETURN;
    END IF;
    WITH taken AS (
        DELETE FROM aft.ready_changes WHERE ctid = ANY (ARRAY(SELECT row_id FROM aft.ready_waiting(marks, its.list, steps_max)))
        RETURNING writer, kind, name
    )
    SELECT count(*), max(writer::text::bigint)::text::xid8, bool_or(NOT pg_visible_in_snapshot(writer, began)),
        array_agg(DISTINCT name) FILTER (WHERE kind = 1), array_agg(name) FILTER (WHERE kind = 2), array_agg(name) FILTER (WHERE kind = 3)
    INTO steps, last_writer, has_late, messages, histories, holds FROM taken;
    is_done := steps < steps_max;
    -- A pick without changes leaves the mark alone, and so writes nothing. So does one that has not got as far as the mark.
    IF (steps > 0 OR marks.has_leftovers) AND (is_done OR last_writer >= marks.changes_from) THEN
        marks.changes_from := least(pg_snapshot_xmax(began), CASE WHEN NOT is_done THEN last_writer END);
        marks.changes_open := '{}';
        IF pg_snapshot_xmin(began) < marks.changes_from THEN
            marks.changes_open := ARRAY(SELECT running FROM pg_snapshot_xip(began) AS running WHERE running < marks.changes_from);
        END IF;
    END IF;
    marks.has_leftovers := NOT is_done OR coalesce(has_late, false);
    IF messages IS NOT NULL THEN
        marks := aft.ready_examine_all(its, marks, messages, now_ms);
    END IF;
    FOREACH changed IN ARRAY coalesce(holds, '{}') LOOP
        marks := aft.ready_examine_hold(its, marks, changed, now_ms);
    END LOOP;
    FOREACH changed IN ARRAY coalesce(histories, '{}') LOOP
        marks := aft.ready_wake(its, marks, changed, '{free,reserved,held,paused}', now_ms);
    END LOOP;
END
$$;

-- Takes the first free messages, and reserves them in a shared group.
CREATE OR REPLACE FUNCTION aft.ready_take(
    its aft.ready_lists, INOUT marks aft.ready_marks, count_max integer, reserved_until_ms bigint, OUT ids bytea[], OUT has_more boolean
) LANGUAGE plpgsql AS $$
DECLARE
    slot CONSTANT integer := aft.ready_slot('free');
    row_ids tid[];
    turns bytea[];
BEGIN
    IF marks.turns[slot] IS NOT NULL THEN
        SELECT array_agg(row_id), array_agg(id), array_agg(turn) INTO row_ids, ids, turns FROM aft.ready_in_state(marks, 'free', count_max + 1);
    END IF;
    has_more := coalesce(cardinality(ids) > count_max, false);
    ids := coalesce(ids[1:count_max], '{}');
    marks.turns[slot] := turns[1];
    IF its.is_shared AND cardinality(ids) > 0 THEN
        UPDATE aft.ready SET state = 'reserved', at_ms = reserved_until_ms, turn = int8send(reserved_until_ms) || id
        WHERE ctid = ANY (row_ids[1:count_max]);
        marks.turns[slot] := turns[count_max + 1];
        marks := aft.ready_moved(marks, 'reserved', int8send(reserved_until_ms));
    END IF;
END
$$;

-- Deletes some entries of messages that were handled a while ago, and names them.
CREATE OR REPLACE FUNCTION aft.ready_take_handled(INOUT marks aft.ready_marks, now_ms bigint, OUT ids bytea[]) LANGUAGE plpgsql AS $$
DECLARE
    count_max CONSTANT integer := 256;
    slot CONSTANT integer := aft.ready_slot('handled');
    first record;
BEGIN
    ids := '{}';
    WHILE marks.turns[slot] < int8send(now_ms + 1) LOOP
        SELECT * INTO first FROM aft.ready_in_state(marks, 'handled', 1);
        marks.turns[slot] := first.turn;
        EXIT WHEN NOT FOUND OR first.at_ms > now_ms OR cardinality(ids) = count_max;
        DELETE FROM aft.ready WHERE ctid = first.row_id;
        ids := array_append(ids, first.id);
    END LOOP;
END
$$;

-- Only reads, and sees one snapshot. next_ms says whether changes wait.
CREATE OR REPLACE FUNCTION aft.ready_inspect(its_list text, OUT is_behind boolean, OUT next_ms bigint, OUT oldest bytea)
LANGUAGE plpgsql STABLE AS $$
DECLARE
    its aft.ready_lists;
    marks aft.ready_marks;
BEGIN
    SELECT * INTO its FROM aft.ready_lists WHERE list = its_list AND NOT is_stale AND unfilled IS NULL;
    marks := aft.ready_marks_of(its.list);
    is_behind := marks.list IS NULL;
    IF is_behind THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM aft.ready_waiting(marks, its_list, 1)) OR EXISTS (SELECT FROM aft.ready_waiting(marks, aft.ready_inbox(its.topic), 1)) THEN
        next_ms := its.used_ms;
    END IF;
    oldest := least(
        (SELECT id FROM aft.ready_in_state(marks, 'delayed', 1)),
        (SELECT id FROM aft.ready WHERE list = its_list AND generation > 0 AND generation >= marks.generation ORDER BY generation, id LIMIT 1)
    );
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
        DELETE FROM aft.ready_marks WHERE list = gone;
        DELETE FROM aft.ready_changes WHERE list = gone;
        DELETE FROM aft.ready WHERE list = gone;
    END LOOP;
END
$$;

-- Makes an empty list in the place of any other one. The following picks fill it.
CREATE OR REPLACE FUNCTION aft.ready_create(its_list text, its_topic bytea, its_group bytea, as_shared boolean, now_ms bigint) RETURNS void
LANGUAGE plpgsql AS $$
BEGIN
    PERFORM aft.ready_drop(its_list, now_ms);
    INSERT INTO aft.ready_lists (list, topic, group_name, is_shared, used_ms, unfilled, is_stale)
    VALUES (its_list, its_topic, its_group, as_shared, now_ms, '_aft\056messages/'::bytea || its_topic || '.'::bytea, false);
    INSERT INTO aft.ready_marks (list, version, changes_from, changes_open, server_start, turns, generation, due_count, moves)
    VALUES (its_list, pg_current_xact_id(), '0', '{}', pg_postmaster_start_time(), '{NULL,NULL,NULL,NULL,NULL,NULL}', 1, 0, 0);
    -- This waits for the commits whose trigger has not seen the list. Later commits wait for this transaction, so it must end soon.
    PERFORM aft.lock_store(true);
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
    sender_poll_ms CONSTANT bigint := 20;
    has_senders boolean;
    its aft.ready_lists;
    stored aft.ready_marks;
    marks aft.ready_marks;
    step record;
    first_end bytea;
    its_lane text;
    ignored text := aft.ready_check_caller();
BEGIN
    -- A crash empties the lists, so the reply need not wait for the disk.
    ignored := set_config('synchronous_commit', 'off', true);
    is_behind := purpose <> 'drop';
    -- Commits wait for the new trigger, and a new list would wait for them. So this call ends here.
    PERFORM FROM pg_trigger WHERE tgrelid = 'aft.versions'::regclass AND tgname = 'ready_change' AND tgenabled = 'A';
    IF is_behind AND NOT FOUND THEN
        is_behind := CASE WHEN purpose = 'inspect' THEN true WHEN aft.ready_attach() THEN true END;
        RETURN;
    ELSIF purpose = 'inspect' THEN
        SELECT * INTO is_behind, next_ms, oldest FROM aft.ready_inspect(its_list);
        RETURN;
    END IF;
    ignored := pg_advisory_xact_lock('aft.ready'::regclass::oid::integer, hashtext(its_list));
    SELECT * INTO its FROM aft.ready_lists WHERE list = its_list AND NOT is_stale;
    stored := aft.ready_marks_of(its.list);
    IF purpose = 'drop' THEN
        PERFORM aft.ready_drop(its_list, now_ms);
        RETURN;
    -- Times from a clock that was ahead would hide messages.
    ELSIF stored.list IS NULL OR its.is_shared <> as_shared OR its.used_ms > now_ms + back_max_ms THEN
        PERFORM aft.ready_create(its_list, its_topic, its_group, as_shared, now_ms);
        RETURN;
    END IF;

    -- A running commit from SQL may send no hint; see emit_notify. This test comes first, so the list takes in each one that it misses.
    has_senders := aft.is_locked('sending/' || encode(its_topic, 'escape'));
    step := aft.ready_catch_up(its, stored, now_ms);
    marks := step.marks;
    IF step.is_done THEN
        IF cardinality(judged) > 0 THEN
            marks := aft.ready_obey(its, marks, judged, tickets, findings, ends_ms, now_ms);
        END IF;
        marks := aft.ready_end_waits(its, marks, now_ms);
        first_end := least(
            marks.turns[aft.ready_slot('delayed')], marks.turns[aft.ready_slot('reserved')],
            marks.turns[aft.ready_slot('held')], marks.turns[aft.ready_slot('paused')]
        );
        is_behind := coalesce(first_end < int8send(now_ms + 1), false);
    END IF;
    IF NOT is_behind THEN
        IF now_ms > its.used_ms + use_step_ms THEN
            UPDATE aft.ready_lists SET used_ms = now_ms WHERE list = its_list;
        END IF;
        -- A turn begins with its time.
        next_ms := ('x' || encode(substring(first_end FOR 8), 'hex'))::bit(64)::bigint;
        IF has_senders THEN
            next_ms := least(next_ms, now_ms + sender_poll_ms);
        END IF;
        has_paused := marks.turns[aft.ready_slot('paused')] IS NOT NULL;
        has_reserved := marks.turns[aft.ready_slot('reserved')] IS NOT NULL;
        FOREACH its_lane IN ARRAY coalesce(lanes, '{}') LOOP
            has_successor := aft.ready_second(aft.ready_first(marks, its_lane)) IS NOT NULL;
            EXIT WHEN has_successor;
        END LOOP;
        DECLARE
            free record := aft.ready_take(its, marks, count_max, reserved_until_ms);
            old record;
        BEGIN
            ids := free.ids;
            has_more := free.has_more;
            marks := free.marks;
            handled := '{}';
            -- Few picks find such entries, and the call costs more than this test.
            IF marks.turns[aft.ready_slot('handled')] < int8send(now_ms + 1) THEN
                old := aft.ready_take_handled(marks, now_ms);
                handled := old.ids;
                marks := old.marks;
            END IF;
            marks := aft.ready_renew(marks);
        END;
    END IF;
    IF marks IS DISTINCT FROM stored THEN
        UPDATE aft.ready_marks SET
            version = pg_current_xact_id(), changes_from = marks.changes_from, changes_open = marks.changes_open, server_start = marks.server_start,
            has_leftovers = marks.has_leftovers, turns = marks.turns, generation = marks.generation,
            due_count = marks.due_count, moves = marks.moves
        WHERE list = its_list AND version = stored.version;
    END IF;
END
$$;

-- The names of the keys that `Pick::keys_to_read` has for these messages.
CREATE OR REPLACE FUNCTION aft.ready_names(its_topic bytea, its_group bytea, messages bytea[]) RETURNS bytea[]
LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    slash CONSTANT bytea := '/';
    names bytea[];
    message bytea;
    path bytea;
    whole_key bytea;
BEGIN
    FOREACH message IN ARRAY coalesce(messages, '{}') LOOP
        path := its_topic || CASE WHEN aft.ready_tag(message, 'd') IS NULL THEN slash ELSE '.delayed/' END || message;
        FOREACH whole_key IN ARRAY ARRAY[
            '_aft\056groups/.state/' || its_topic || slash || its_group
                || coalesce('/k/' || decode(aft.ready_tag(message, 'k'), 'escape'), '/m/' || message),
            '_aft\056acknowledged/' || path || slash || its_group,
            '_aft\056acknowledged/' || path || slash || its_group || '.deliveries',
            '_aft\056messages/' || path
        ] LOOP
            names := array_append(names, aft.ready_name(whole_key));
        END LOOP;
    END LOOP;
    RETURN names;
END
$$;

-- Calls the function pick, commits, and then looks keys up. So the lock of the list is free while the client takes the answer.
-- The last four results have the columns of the function look_up, which has the privileges of the caller.
CREATE OR REPLACE PROCEDURE aft.pick_and_look_up(
    its_list text, its_topic bytea, its_group bytea, purpose text, as_shared boolean, now_ms bigint,
    count_max integer, reserved_until_ms bigint, judged bytea[], tickets bigint[], findings text[], ends_ms bigint[], lanes text[],
    names bytea[], messages_max integer, bytes_max bigint, whole_bytes_max integer,
    INOUT is_behind boolean, INOUT ids bytea[], INOUT has_more boolean, INOUT has_paused boolean, INOUT has_reserved boolean,
    INOUT has_successor boolean, INOUT next_ms bigint, INOUT handled bytea[], INOUT oldest bytea,
    INOUT found_records bytea[], INOUT found_entries bigint[], INOUT found_on bigint, INOUT found_values bytea[]
) LANGUAGE plpgsql AS $$
BEGIN
    -- A procedure that commits cannot run in a transaction of the client, so it chooses the isolation itself.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        COMMIT;
        SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    END IF;
    SELECT * INTO is_behind, ids, has_more, has_paused, has_reserved, has_successor, next_ms, handled, oldest
    FROM aft.pick($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13);
    COMMIT AND CHAIN;
    names := names || aft.ready_names(its_topic, its_group, ids[1:messages_max]);
    IF cardinality(names) > 0 THEN
        SELECT array_agg(c0), array_agg(c1), max(c2), array_agg(c3) INTO found_records, found_entries, found_on, found_values
        FROM aft.look_up(names, bytes_max, whole_bytes_max);
    END IF;
END
$$;

GRANT EXECUTE ON ROUTINE aft.ready_waiting, aft.ready_marks_of, aft.ready_distribute, aft.ready_catch_up, aft.ready_take, aft.ready_take_handled,
    aft.ready_inspect, aft.ready_drop, aft.ready_create, aft.pick, aft.ready_names, aft.pick_and_look_up TO PUBLIC;

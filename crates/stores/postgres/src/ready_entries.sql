-- How the entries of a ready list change. The function pick holds the lock of the list, and has made the settings for the plans.
--
-- Each function that changes entries takes the list's row of ready_marks, and returns it with the changes. Each ORDER BY fits one
-- index only, so a plan that was made for small tables stays good. In the names of keys, \056 is a dot.

-- The planner puts the next seven functions in the place of their calls.

-- The text behind a tag in the id of a message.
CREATE OR REPLACE FUNCTION aft.ready_tag(message bytea, name text) RETURNS text LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN message LIKE '%~%' THEN substring(encode(message, 'escape') FROM '~' || name || '([^~]*)(?:~[^~]*)*~[^~]{8}$') END
$$;

-- The time in the id of a message.
CREATE OR REPLACE FUNCTION aft.ready_time(message bytea) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(message) >= 14 AND btrim(substring(message FOR 14), '0123456789') = ''
        THEN encode(substring(message FOR 14), 'escape')::bigint ELSE 0 END
$$;

-- The name of a key in the table versions.
CREATE OR REPLACE FUNCTION aft.ready_name(whole_key bytea) RETURNS bytea LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE WHEN length(whole_key) > 1000 THEN '\xff'::bytea || sha256(whole_key) ELSE whole_key END
$$;

-- The attempt that has written the latest version of a key, if that version has a value. No row if the key has no version.
CREATE OR REPLACE FUNCTION aft.ready_writer(whole_key bytea, now_ms bigint) RETURNS TABLE (attempt text) LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN expires IS NULL OR expires > now_ms * 1000000 THEN one.attempt END
    FROM aft.versions AS one WHERE key = aft.ready_name(whole_key) ORDER BY "timestamp" DESC, one.attempt DESC LIMIT 1
$$;

-- The rank of the messages that an attempt has written. The function emit_lag explains those from SQL.
CREATE OR REPLACE FUNCTION aft.ready_rank(attempt text) RETURNS TABLE (rank bigint) LANGUAGE sql STABLE AS $$
    SELECT CASE WHEN id ^@ 'sql-' AND writer >> 31 = 0 THEN entry + writer ELSE entry END
    FROM aft.outcomes WHERE id = split_part(attempt, '.', 1) COLLATE "C"
$$;

-- The index of a state in the column turns of ready_marks.
CREATE OR REPLACE FUNCTION aft.ready_slot(state text) RETURNS integer LANGUAGE sql IMMUTABLE AS $$
    SELECT CASE state WHEN 'free' THEN 1 WHEN 'delayed' THEN 2 WHEN 'reserved' THEN 3 WHEN 'held' THEN 4 WHEN 'paused' THEN 5 WHEN 'handled' THEN 6 END
$$;

-- The first entries in a state.
CREATE OR REPLACE FUNCTION aft.ready_in_state(marks aft.ready_marks, wanted text, count_max integer)
RETURNS TABLE (row_id tid, id bytea, at_ms bigint, turn bytea) LANGUAGE sql STABLE AS $$
    SELECT ctid, id, at_ms, turn FROM aft.ready
    WHERE state = wanted AND state <> 'behind' AND list = marks.list AND turn >= marks.turns[aft.ready_slot(wanted)]
        AND generation = CASE WHEN wanted IN ('delayed', 'handled') THEN 0 ELSE marks.generation END
    ORDER BY turn LIMIT count_max
$$;

-- Notes that an entry has entered a state.
CREATE OR REPLACE FUNCTION aft.ready_moved(INOUT marks aft.ready_marks, state text, turn bytea) LANGUAGE plpgsql IMMUTABLE AS $$
DECLARE
    slot CONSTANT integer := aft.ready_slot(state);
BEGIN
    IF slot IS NOT NULL THEN
        marks.turns[slot] := least(marks.turns[slot], turn);
    END IF;
    marks.moves := marks.moves + 1;
END
$$;

-- The first message of a lane. The earlier first ones have lower ranks, so the search begins at the other end.
CREATE OR REPLACE FUNCTION aft.ready_first(marks aft.ready_marks, its_lane text) RETURNS aft.ready LANGUAGE plpgsql STABLE AS $$
DECLARE
    first aft.ready;
BEGIN
    SELECT * INTO first FROM aft.ready WHERE lane = its_lane AND list = marks.list AND generation = marks.generation AND is_first
    ORDER BY rank DESC, id DESC LIMIT 1;
    RETURN first;
END
$$;

-- The message that follows the first one of a lane.
CREATE OR REPLACE FUNCTION aft.ready_second(first aft.ready) RETURNS bytea LANGUAGE plpgsql STABLE AS $$
BEGIN
    RETURN (
        SELECT id FROM aft.ready
        WHERE lane = first.lane AND list = first.list AND generation = first.generation AND NOT is_first AND (rank, id) > (first.rank, first.id)
        ORDER BY rank, id LIMIT 1
    );
END
$$;

-- Lines a message up again if it is in one of these states. Only the first message of a lane is free.
-- Without place_ms, the message keeps its place. The first one is the time in its id.
CREATE OR REPLACE FUNCTION aft.ready_wake(its aft.ready_lists, INOUT marks aft.ready_marks, message bytea, states text[], place_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
    sent_ms CONSTANT bigint := aft.ready_time(message);
    woken record;
BEGIN
    UPDATE aft.ready SET
        state = CASE WHEN is_first THEN 'free' ELSE 'behind' END,
        at_ms = CASE WHEN NOT is_first THEN 0 WHEN its.is_shared THEN coalesce(place_ms, again_ms, sent_ms) ELSE rank END,
        turn = int8send(CASE WHEN NOT is_first THEN 0 WHEN its.is_shared THEN coalesce(place_ms, again_ms, sent_ms) ELSE rank END) || id,
        again_ms = coalesce(place_ms, again_ms)
    WHERE list = its.list AND id = message AND array_position(states, state) IS NOT NULL
    RETURNING state, turn INTO woken;
    IF FOUND THEN
        marks := aft.ready_moved(marks, woken.state, woken.turn);
    END IF;
END
$$;

-- Adds a due message that has no entry. It comes before the first one of its lane if its commit was slow, or if the list had lost it.
CREATE OR REPLACE FUNCTION aft.ready_join(its aft.ready_lists, INOUT marks aft.ready_marks, message bytea, its_rank bigint)
LANGUAGE plpgsql AS $$
DECLARE
    its_lane CONSTANT text := CASE WHEN its.is_shared THEN aft.ready_tag(message, 'k') END;
    first CONSTANT aft.ready := CASE WHEN its_lane IS NOT NULL THEN aft.ready_first(marks, its_lane) END;
    leads CONSTANT boolean := first.id IS NULL OR (its_rank, message) < (first.rank, first.id);
    its_state CONSTANT text := CASE WHEN leads THEN 'free' ELSE 'behind' END;
    place CONSTANT bigint := CASE WHEN NOT leads THEN 0 WHEN its.is_shared THEN aft.ready_time(message) ELSE its_rank END;
    its_turn CONSTANT bytea := int8send(place) || message;
BEGIN
    IF leads AND first.id IS NOT NULL THEN
        UPDATE aft.ready SET is_first = false WHERE list = its.list AND id = first.id;
        marks := aft.ready_wake(its, marks, first.id, '{free}', NULL);
    END IF;
    INSERT INTO aft.ready (list, id, rank, generation, lane, is_first, state, at_ms, turn)
    VALUES (its.list, message, its_rank, marks.generation, its_lane, leads, its_state, place, its_turn);
    marks := aft.ready_moved(marks, its_state, its_turn);
    marks.due_count := marks.due_count + 1;
END
$$;

-- Makes the message that follows this one the first of its lane.
CREATE OR REPLACE FUNCTION aft.ready_move_up(its aft.ready_lists, INOUT marks aft.ready_marks, gone aft.ready) LANGUAGE plpgsql AS $$
DECLARE
    second CONSTANT bytea := aft.ready_second(gone);
BEGIN
    IF second IS NOT NULL THEN
        UPDATE aft.ready SET is_first = true WHERE list = its.list AND id = second;
        marks := aft.ready_wake(its, marks, second, '{behind}', NULL);
    END IF;
END
$$;

-- Gives a lane a first message again, if the list has lost that entry.
CREATE OR REPLACE FUNCTION aft.ready_repair_lane(its aft.ready_lists, INOUT marks aft.ready_marks, its_lane text) LANGUAGE plpgsql AS $$
DECLARE
    first aft.ready := aft.ready_first(marks, its_lane);
BEGIN
    IF first.id IS NULL THEN
        SELECT its.list, marks.generation, its_lane, -1, ''::bytea INTO first.list, first.generation, first.lane, first.rank, first.id;
        marks := aft.ready_move_up(its, marks, first);
    END IF;
END
$$;

-- Deletes the entry of a message, and lets the next message of its lane move up.
CREATE OR REPLACE FUNCTION aft.ready_leave(its aft.ready_lists, INOUT marks aft.ready_marks, message bytea) LANGUAGE plpgsql AS $$
DECLARE
    gone aft.ready;
BEGIN
    DELETE FROM aft.ready WHERE list = its.list AND id = message RETURNING * INTO gone;
    IF gone.generation > 0 THEN
        marks.due_count := marks.due_count - 1;
    END IF;
    IF gone.lane IS NOT NULL AND gone.is_first THEN
        marks := aft.ready_move_up(its, marks, gone);
    END IF;
END
$$;

-- Adds the entry of a message that is delayed or handled.
CREATE OR REPLACE FUNCTION aft.ready_set_aside(INOUT marks aft.ready_marks, message bytea, its_state text, until_ms bigint)
LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO aft.ready (list, id, rank, generation, state, at_ms, turn)
    VALUES (marks.list, message, 0, 0, its_state, until_ms, int8send(until_ms) || message);
    marks := aft.ready_moved(marks, its_state, int8send(until_ms) || message);
END
$$;

-- Makes the entries of different messages fit their keys. The keys count, and not the order of their changes.
CREATE OR REPLACE FUNCTION aft.ready_examine_all(its aft.ready_lists, INOUT marks aft.ready_marks, messages bytea[], now_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
    handled_for_ms CONSTANT bigint := 10000;
    one record;
    -- The new messages without a tag. They depend on no other one, so one statement adds them.
    plain bytea[];
    plain_ranks bigint[];
    plain_places bigint[];
    place bigint;
    first_turn bytea;
BEGIN
    FOR one IN
        SELECT message, listed.*, stored.attempt IS NOT NULL AS is_stored, acknowledged.attempt IS NOT NULL AS is_handled,
            CASE WHEN stored.attempt IS NOT NULL AND acknowledged.attempt IS NULL AND coalesce(state, 'handled') = 'handled' THEN coalesce(
                (SELECT rank FROM aft.ready_rank(stored.attempt)), 0
            ) END AS new_rank
        FROM (
            SELECT message, its.topic || CASE WHEN aft.ready_tag(message, 'd') IS NULL THEN '/'::bytea ELSE '.delayed/' END || message
            FROM (SELECT unnest(messages)) AS given (message) OFFSET 0
        ) AS named (message, path)
        LEFT JOIN LATERAL (SELECT ctid AS row_id, state FROM aft.ready WHERE list = its.list AND id = message LIMIT 1) AS listed ON true
        LEFT JOIN aft.ready_writer('_aft\056messages/' || path, now_ms) AS stored ON true
        LEFT JOIN aft.ready_writer('_aft\056acknowledged/' || path || '/' || its.group_name, now_ms) AS acknowledged ON true
    LOOP
        IF one.state IS NOT NULL THEN
            -- Such an entry fits its keys already.
            CONTINUE WHEN one.is_stored AND one.is_handled = (one.state = 'handled');
            -- A message without a tag is due, and in no lane. So no other entry depends on this one.
            IF one.is_stored AND one.is_handled AND one.message NOT LIKE '%~%' THEN
                place := now_ms + handled_for_ms;
                UPDATE aft.ready SET state = 'handled', generation = 0, at_ms = place, turn = int8send(place) || id WHERE ctid = one.row_id;
                marks := aft.ready_moved(marks, 'handled', int8send(place));
                marks.due_count := marks.due_count - 1;
                CONTINUE;
            END IF;
            marks := aft.ready_leave(its, marks, one.message);
            IF one.is_stored AND one.is_handled THEN
                marks := aft.ready_set_aside(marks, one.message, 'handled', now_ms + handled_for_ms);
            END IF;
        END IF;
        CONTINUE WHEN one.new_rank IS NULL;
        IF one.message NOT LIKE '%~%' THEN
            plain := array_append(plain, one.message);
            plain_ranks := array_append(plain_ranks, one.new_rank);
            place := CASE WHEN its.is_shared THEN aft.ready_time(one.message) ELSE one.new_rank END;
            plain_places := array_append(plain_places, place);
            first_turn := least(first_turn, int8send(place) || one.message);
        ELSIF aft.ready_tag(one.message, 'o') <> its.list THEN
            CONTINUE;
        ELSIF aft.ready_tag(one.message, 'd') IS NOT NULL THEN
            marks := aft.ready_set_aside(marks, one.message, 'delayed', aft.ready_time(one.message) + 1);
        ELSE
            marks := aft.ready_join(its, marks, one.message, one.new_rank);
        END IF;
    END LOOP;
    IF plain IS NOT NULL THEN
        INSERT INTO aft.ready (list, id, rank, generation, state, at_ms, turn)
        SELECT its.list, id, rank, marks.generation, 'free', at_ms, int8send(at_ms) || id
        FROM (SELECT unnest(plain), unnest(plain_ranks), unnest(plain_places)) AS given (id, rank, at_ms);
        marks := aft.ready_moved(marks, 'free', first_turn);
        marks.moves := marks.moves + cardinality(plain);
        marks.due_count := marks.due_count + cardinality(plain);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION aft.ready_examine_hold(its aft.ready_lists, INOUT marks aft.ready_marks, name bytea, now_ms bigint)
LANGUAGE plpgsql AS $$
DECLARE
    is_lane CONSTANT boolean := substring(name FOR 2) = 'k/'::bytea;
    rest CONSTANT bytea := substring(name FROM 3);
    message CONSTANT bytea := CASE WHEN is_lane THEN (aft.ready_first(marks, encode(rest, 'escape'))).id ELSE rest END;
    hold CONSTANT bytea := '_aft\056groups/.state/' || its.topic || '/' || its.group_name || '/' || name;
    its_turn bytea;
BEGIN
    IF attempt IS NOT NULL FROM aft.ready_writer(hold, now_ms) THEN
        UPDATE aft.ready SET state = 'held' WHERE list = its.list AND id = message AND (state || '') = 'reserved' RETURNING turn INTO its_turn;
        IF FOUND THEN
            marks := aft.ready_moved(marks, 'held', its_turn);
        END IF;
    ELSIF is_lane THEN
        marks := aft.ready_wake(its, marks, message, '{reserved,held}', NULL);
    END IF;
END
$$;

-- The rank of a delayed message that becomes due: the greatest one among the due messages with the next smaller ids.
CREATE OR REPLACE FUNCTION aft.ready_rank_before(marks aft.ready_marks, message bytea) RETURNS bigint LANGUAGE plpgsql STABLE AS $$
DECLARE
    neighbours CONSTANT integer := 32;
BEGIN
    RETURN (
        SELECT coalesce(max(rank), 0) FROM (
            SELECT rank FROM aft.ready
            WHERE list = marks.list AND generation > 0 AND generation >= marks.generation AND (generation, id) < (marks.generation, message)
            ORDER BY generation DESC, id DESC LIMIT neighbours
        ) AS earlier
    );
END
$$;

-- Ends a bounded number of delays, reservations, holds and pauses. The marks of these states are exact afterwards.
CREATE OR REPLACE FUNCTION aft.ready_end_waits(its aft.ready_lists, INOUT marks aft.ready_marks, now_ms bigint) LANGUAGE plpgsql AS $$
DECLARE
    steps_max CONSTANT integer := 1000;
    waiting text;
    its_generation bigint;
    slot integer;
    first record;
BEGIN
    FOREACH waiting IN ARRAY '{delayed,reserved,held,paused}'::text[] LOOP
        slot := aft.ready_slot(waiting);
        CONTINUE WHEN marks.turns[slot] IS NULL;
        its_generation := CASE waiting WHEN 'delayed' THEN 0 ELSE marks.generation END;
        FOR step IN 0 .. steps_max LOOP
            -- With a state that is no constant, ready_in_state would take longer to start.
            SELECT ctid AS row_id, id, at_ms, turn INTO first FROM aft.ready
            WHERE state = waiting AND state <> 'behind' AND list = its.list AND generation = its_generation AND turn >= marks.turns[slot]
            ORDER BY turn;
            marks.turns[slot] := first.turn;
            EXIT WHEN NOT FOUND OR first.at_ms > now_ms OR step = steps_max;
            IF waiting = 'delayed' THEN
                -- A delayed message enters its lane only now, so it blocks no other before.
                DELETE FROM aft.ready WHERE ctid = first.row_id;
                marks := aft.ready_join(its, marks, first.id, aft.ready_rank_before(marks, first.id));
            ELSE
                marks := aft.ready_wake(its, marks, first.id, ARRAY[waiting], CASE WHEN waiting <> 'reserved' THEN first.at_ms END);
            END IF;
        END LOOP;
    END LOOP;
END
$$;

-- Obeys the verdicts on picked messages. Only "gone" counts if the entry has changed since its pick.
CREATE OR REPLACE FUNCTION aft.ready_obey(
    its aft.ready_lists, INOUT marks aft.ready_marks, judged bytea[], tickets bigint[], findings text[], ends_ms bigint[], now_ms bigint
) LANGUAGE plpgsql AS $$
DECLARE
    gone CONSTANT bytea[] := ARRAY(SELECT DISTINCT id FROM unnest(judged, findings) AS verdict (id, finding) WHERE finding = 'gone');
    its_lane text;
    is_unchanged boolean;
BEGIN
    IF cardinality(gone) > 0 THEN
        marks := aft.ready_examine_all(its, marks, gone, now_ms);
        FOR its_lane IN SELECT DISTINCT aft.ready_tag(id, 'k') FROM unnest(gone) AS id WHERE its.is_shared AND id LIKE '%~k%' LOOP
            marks := aft.ready_repair_lane(its, marks, its_lane);
        END LOOP;
    END IF;
    FOR place IN 1 .. cardinality(judged) LOOP
        -- The verdicts that only compare the list with its keys come in hundreds.
        CONTINUE WHEN findings[place] = 'gone' AND tickets[place] = 0;
        SELECT state IN ('reserved', 'held') AND at_ms = tickets[place] OR state = 'free' AND NOT its.is_shared
        INTO is_unchanged FROM aft.ready WHERE list = its.list AND id = judged[place];
        IF is_unchanged AND findings[place] IN ('gone', 'free') THEN
            marks := aft.ready_wake(its, marks, judged[place], '{reserved,held}', NULL);
        ELSIF is_unchanged THEN
            UPDATE aft.ready SET state = findings[place], at_ms = ends_ms[place], turn = int8send(ends_ms[place]) || id
            WHERE list = its.list AND id = judged[place];
            marks := aft.ready_moved(marks, findings[place], int8send(ends_ms[place]) || judged[place]);
        END IF;
    END LOOP;
END
$$;

-- Moves the due entries to a new generation, if their number is small beside that of the old rows. So each message pays for a
-- fraction of one update. A long list keeps its generation, because a pick must end soon.
CREATE OR REPLACE FUNCTION aft.ready_renew(INOUT marks aft.ready_marks) LANGUAGE plpgsql AS $$
DECLARE
    moves_min CONSTANT integer := 256;
    moves_for_entry CONSTANT integer := 16;
    entries_max CONSTANT integer := 10000;
    moved bigint;
BEGIN
    IF marks.moves < moves_min + moves_for_entry * marks.due_count OR marks.due_count > entries_max THEN
        RETURN;
    END IF;
    UPDATE aft.ready SET generation = marks.generation + 1 WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM aft.ready WHERE list = marks.list AND generation > 0 AND generation >= marks.generation ORDER BY generation, id
    ));
    GET DIAGNOSTICS moved = ROW_COUNT;
    marks.generation := marks.generation + 1;
    marks.due_count := moved;
    marks.moves := 0;
END
$$;

GRANT EXECUTE ON FUNCTION aft.ready_tag, aft.ready_time, aft.ready_name, aft.ready_writer, aft.ready_rank, aft.ready_slot, aft.ready_in_state,
    aft.ready_moved, aft.ready_first, aft.ready_second, aft.ready_wake, aft.ready_join, aft.ready_move_up, aft.ready_repair_lane,
    aft.ready_leave, aft.ready_set_aside, aft.ready_examine_all, aft.ready_examine_hold, aft.ready_rank_before, aft.ready_end_waits,
    aft.ready_obey, aft.ready_renew TO PUBLIC;

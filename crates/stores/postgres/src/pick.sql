-- The look-up that comes with a pick. In the names of keys, \056 is a dot.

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

GRANT EXECUTE ON ROUTINE aft.ready_names, aft.pick_and_look_up TO PUBLIC;

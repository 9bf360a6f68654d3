-- Fails a statement in which a repeated call of once or emit would lose a write, or send a message twice.
--
-- At read committed, a statement that has waited for a row evaluates its conditions and values again. The server does not tell a
-- function about that, but the transaction's counters of pages and rows show it. Each call compares them with those of the call
-- before. Where a correct statement can have the same counts, nothing fails.
--
-- The client's text can be long, and the server copies all of it for each look. So a statement's first call looks at its first word,
-- and notes the result in a setting.

-- The kind of the statement that calls this routine:
--
-- 'change'  An UPDATE, DELETE or MERGE that makes the call itself.
-- 'query'   A SELECT, an INSERT, or an expression in a trigger. It evaluates a row again only if it has a locking clause.
-- 'other'   Anything else, such as WITH, EXECUTE, or a change that calls the routine through a function.
CREATE OR REPLACE FUNCTION aft.check_statement_kind(routine text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 2000;
    stack text;
    callers text;
    word text;
    is_direct boolean := true;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    callers := substring(left(stack, characters_max) FROM '[.]' || routine || $r$[(]text[^\n]*\n(.*)$r$);
    word := substring(callers FROM $r$^SQL statement "\s*(\w*)$r$);
    -- The statement that has fired a trigger says nothing about the trigger's calls.
    IF word IS NULL AND pg_trigger_depth() > 0 THEN
        RETURN 'query';
    ELSIF word IS NULL THEN
        word := substring(left(current_query(), characters_max) FROM $r$^\s*(\w*)$r$);
        is_direct := callers IS NULL;
    END IF;
    word := lower(word COLLATE "C");
    RETURN CASE
        WHEN word IN ('select', 'insert') THEN 'query'
        WHEN word IN ('update', 'delete', 'merge') AND is_direct THEN 'change'
        ELSE 'other'
    END;
END
$$;

-- The tables and indexes whose counters can show a repeated call in a statement of this kind.
CREATE OR REPLACE FUNCTION aft.check_watched_relations(kind text, is_first_write boolean) RETURNS oid[] LANGUAGE plpgsql AS $$
DECLARE
    -- A call above a locking clause is safe. But that clause reads as many pages when it skips rows or waits for one as a repetition
    -- does. So its tables count only if the call came before any row was locked.
    counts_locked CONSTANT boolean := is_first_write OR kind = 'change';
    counts_changed CONSTANT boolean := kind <> 'query';
BEGIN
    -- The view pg_locks is slow on a busy server, and the usual SELECT does not need it.
    IF NOT counts_locked AND NOT counts_changed THEN
        RETURN '{}';
    END IF;
    RETURN ARRAY(
        SELECT relation FROM pg_locks
        WHERE pid = pg_backend_pid() AND mode IN ('RowExclusiveLock', 'RowShareLock') AND (
            SELECT relkind IN ('r', 'i')
                AND coalesce(indrelid, oid) NOT IN ('aft.marks'::regclass, 'aft.emitted'::regclass, 'aft.emit_rounds'::regclass)
            FROM pg_class LEFT JOIN pg_index ON indexrelid = oid WHERE oid = relation
        )
        GROUP BY relation HAVING CASE WHEN bool_or(mode = 'RowShareLock') THEN counts_locked ELSE counts_changed END
    );
END
$$;

-- Compares a call with the statement's previous call of the same routine, and fails if the server has repeated that one after a wait.
-- Warns if once gets the same text for the first two rows of a change.
--
-- subject         The text of once, or the topic of emit.
-- payload         That of emit. Empty for once.
-- command         The number of the command with which the call has written its row. NULL if once is false, and has written none.
-- is_first_write  Whether the transaction had neither changed nor locked a row before the call.
CREATE OR REPLACE FUNCTION aft.check_repetition(routine text, subject bytea, payload bytea, command bigint, is_first_write boolean)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The server reads the row, follows it to its new version, and locks that one.
    recheck_pages_min CONSTANT integer := 3;
    -- Bounds the work of a call, also on a table with many partitions.
    relations_max CONSTANT integer := 100;
    -- The setting has the time of the statement. If the statement is watched, a space and the note on its last call follow.
    setting CONSTANT text := 'aft_call.last_' || routine;
    noted CONSTANT text := coalesce(current_setting(setting, true), '');
    statement CONSTANT text := (date_part('epoch', statement_timestamp()) * 1000000)::bigint;
    previous jsonb;
    kind text;
    relations oid[];
    digest text;
    counts record;
    is_repetition boolean := false;
    is_same_text boolean := false;
    ignored text;
BEGIN
    IF noted = statement THEN
        RETURN;
    ELSIF starts_with(noted, statement || ' ') THEN
        previous := substr(noted, length(statement) + 1);
        kind := previous ->> 'kind';
        relations := previous ->> 'relations';
    -- Each statement that can lock or change rows takes a number at its start. So none has begun if the call has got the first one.
    ELSIF command IS DISTINCT FROM 0 THEN
        kind := aft.check_statement_kind(routine);
        relations := aft.check_watched_relations(kind, is_first_write AND command IS NOT NULL);
    END IF;
    IF coalesce(cardinality(relations), 0) NOT BETWEEN 1 AND relations_max THEN
        ignored := set_config(setting, statement, true);
        RETURN;
    END IF;

    SELECT array_agg(pg_stat_get_xact_blocks_fetched(relation)) AS pages,
        max(pg_stat_get_xact_blocks_fetched(relation) - pages_before) AS new_pages,
        sum(pg_stat_get_xact_numscans(relation)) AS scans,
        sum(pg_stat_get_xact_tuples_returned(relation) + pg_stat_get_xact_tuples_fetched(relation)) AS reads,
        sum(
            pg_stat_get_xact_tuples_inserted(relation) + pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation)
        ) AS writes
    INTO counts FROM unnest(relations, (previous ->> 'pages')::bigint[]) AS watched (relation, pages_before);
    -- The payload may come from the row, which the other transaction has changed. But outside of a plain change, another payload
    -- more likely belongs to another call in the statement's text.
    digest := sha256(subject || CASE kind WHEN 'change' THEN '' ELSE sha256(payload) END);

    -- A new scan belongs to another row, or to the next statement of the same message from the client.
    IF previous ->> 'digest' = digest AND counts.scans = (previous ->> 'scans')::bigint THEN
        -- The statement has read pages, but has neither found another row nor changed one. Above read committed, it would have failed.
        is_repetition := counts.new_pages >= recheck_pages_min AND counts.reads = (previous ->> 'reads')::bigint
            AND counts.writes = (previous ->> 'writes')::bigint
            AND current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable');
        -- A text that is the same for all rows repeats at the second call. So does a duplicate in a column, which is no mistake.
        is_same_text := routine = 'once' AND kind = 'change' AND (previous ->> 'is_first')::boolean
            AND counts.writes > (previous ->> 'writes')::bigint;
    END IF;
    IF is_repetition OR is_same_text THEN
        -- This call comes from another place than the first one, such as a trigger.
        IF aft.check_statement_kind(routine) <> kind THEN
            ignored := set_config(setting, statement, true);
            RETURN;
        END IF;
    END IF;
    IF is_repetition THEN
        -- The name of the schema gets quotation marks when the store is created.
        RAISE EXCEPTION 'PostgreSQL has called % twice for a row, because another transaction has changed that row', routine
        USING ERRCODE = 'cardinality_violation', HINT = replace(CASE routine
            WHEN 'once' THEN 'Write (SELECT aft.once($1)). If the text comes from a column, or the locking query stands in WITH or in a subquery, '
                'write WITH fresh AS (SELECT * FROM batch WHERE aft.once(id)) in front.'
            ELSE 'Call aft.emit in RETURNING, or in a statement of its own. For one message, (SELECT aft.emit($1, $2)) is right, too, '
                'unless the locking query stands in WITH or in a subquery.'
        END, '"', '');
    ELSIF is_same_text THEN
        RAISE WARNING 'this statement has called once twice with the same text';
    END IF;
    ignored := set_config(setting, statement || ' ' || jsonb_build_object(
        'kind', kind, 'relations', relations::text, 'is_first', previous IS NULL,
        -- If once was false, its repetition loses nothing.
        'digest', CASE WHEN command IS NOT NULL THEN digest END,
        'pages', counts.pages::text, 'scans', counts.scans, 'reads', counts.reads, 'writes', counts.writes
    )::text, true);
END
$$;

GRANT EXECUTE ON FUNCTION aft.check_statement_kind, aft.check_watched_relations, aft.check_repetition TO PUBLIC;

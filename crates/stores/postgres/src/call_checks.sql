-- Finds calls of the functions emit and once that would silently do something else than their author means.
--
-- At read committed, a statement that has waited for a row evaluates its conditions and values again. The server does not tell a
-- function of that. So the statement's text gives a warning, and the server's counters give an error if they show the repetition.

-- Whether a subquery names a row of the statement around it. The server then evaluates it again, as it does a bare call.
CREATE OR REPLACE FUNCTION aft.check_is_correlated(subquery text, statement text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    bare_word CONSTANT text := $r$(?<![.:$])\m[^\W\d]\w*\M(?![.]|\s*(?:=>|:=))$r$;
    qualifier CONSTANT text := $r$(\w+)[.]\w+\M(?![.])$r$;
    -- What follows the name of a table without an alias, or the alias.
    after_source CONSTANT text := $r$\M\s*(?:[,);]|\Z|(?:where|set|using|on|join|left|right|full|inner|cross|natural|group|order|limit|for)\M)$r$;
    code CONSTANT text := lower(replace(subquery, '"', ''));
    around CONSTANT text := lower(replace(replace(statement, subquery, ' '), '"', ''));
    words CONSTANT text[] := ARRAY(SELECT parts[1] FROM regexp_matches(code, bare_word, 'g') AS parts);
    sources CONSTANT text := coalesce(substring(code FROM $r$\mfrom\M.*$r$), '');
    own_names CONSTANT text[] := regexp_split_to_array(sources, $r$\W+$r$);
BEGIN
    -- Any other qualifier is a variable, such as NEW.
    IF EXISTS (
        SELECT FROM regexp_matches(code, qualifier, 'g') AS parts
        WHERE sources !~ ($r$\m$r$ || parts[1] || after_source) AND around ~ ($r$\m$r$ || parts[1] || $r$\M(?![.]|\s+(?:in|record)\M)$r$)
    ) THEN
        RETURN true;
    ELSIF words <@ '{select}' THEN
        RETURN false;
    END IF;
    -- Only the catalog tells a column from a variable. A bare name means the subquery's own table, if that has such a column.
    RETURN EXISTS (
        SELECT FROM pg_locks JOIN pg_class ON oid = relation JOIN pg_attribute ON attrelid = relation
        WHERE pid = pg_backend_pid() AND lower(relname) = ANY (own_names || regexp_split_to_array(around, $r$\W+$r$))
            AND (lower(attname) = ANY (words) OR lower(relname) = ANY (words))
        GROUP BY attname HAVING NOT bool_or(lower(relname) = ANY (own_names))
    );
END
$$;

-- The query levels of some SQL, with semicolons in between. The character 1 stands for each match of `calls`.
CREATE OR REPLACE FUNCTION aft.check_levels(code text, calls text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    literal_or_comment CONSTANT text := $r$'[^']*'|--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/$r$;
    query_start CONSTANT text := $r$\s*(?:select|with|insert|update|delete)\M$r$;
    subquery CONSTANT text := '[(](' || query_start || '[^()]*)[)]';
    -- The planner can move a subquery's conditions into the statement around it, unless the subquery is one of WITH.
    subquery_with_call_in_condition CONSTANT text :=
        $r$(?:\m(?:exists|from|join|lateral|using)|,)\s*[(]\s*select\M[^()]*\m(?:from|where)\M[^()]*\u0001[^()]*[)]$r$
        || $r$|\m(?:in|any|some|all)\s*[(]\s*select\M[^()]*\u0001[^()]*[)]$r$;
    subquery_with_call CONSTANT text := $r$(?<!\m(?:as|materialized)\s*)[(]\s*select\M[^()]*\u0001[^()]*[)]$r$;
    levels text := '';
    -- A subquery in the arguments of a call, or behind them, can name the locked row, too.
    subquery_behind_call CONSTANT text := $r$([(]\s*select\M[^()]*\u0001[(]?[^()]*)[(]\s*select\M([^()]*)[)]$r$;
    correlated text;
    before text;
BEGIN
    code := regexp_replace(regexp_replace(code, literal_or_comment, ' ', 'g'), calls, chr(1) || '(', 'gi');
    -- Each pass takes the innermost parentheses away. A subquery becomes a level of its own.
    WHILE code IS DISTINCT FROM before LOOP
        before := code;
        code := regexp_replace(code, '[(](?!' || query_start || ')([^()]*)[)]', $r$ \1 $r$, 'gi');
        code := regexp_replace(code, subquery_behind_call, $r$\1 \2 $r$, 'gi');
        levels := levels || ';' || array_to_string(ARRAY(SELECT parts[1] FROM regexp_matches(code, subquery, 'gi') AS parts), ';');
        code := regexp_replace(code, subquery_with_call_in_condition, $r$\& $r$ || chr(1), 'gi');
        FOR correlated IN SELECT DISTINCT parts[1] FROM regexp_matches(code, subquery_with_call, 'gi') AS parts WHERE aft.check_is_correlated(parts[1], code) LOOP
            code := replace(code, correlated, correlated || chr(1));
        END LOOP;
        code := regexp_replace(code, subquery, ' ', 'gi');
    END LOOP;
    RETURN code || levels;
END
$$;

-- The names of the user's SQL functions that call a routine, with | in between. The planner inlines them, so no call stack has them.
CREATE OR REPLACE FUNCTION aft.check_wrappers(routine text, code text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    first_user_oid CONSTANT oid := 16384;
    called CONSTANT name[] := ARRAY(SELECT unnest(ARRAY[parts[1], lower(parts[1])]) FROM regexp_matches(code, $r$(\w+)"?\s*\($r$, 'g') AS parts);
    language_sql CONSTANT oid := (SELECT oid FROM pg_language WHERE lanname = 'sql');
BEGIN
    -- Most statements call no SQL function, and an index shows that.
    IF NOT EXISTS (SELECT FROM pg_proc WHERE proname = ANY (called) AND oid >= first_user_oid AND prolang = language_sql) THEN
        RETURN routine;
    END IF;
    RETURN (
        WITH RECURSIVE wrappers (word) AS (
            SELECT routine COLLATE "C" UNION
            SELECT proname::text FROM pg_proc, wrappers
            WHERE oid >= first_user_oid AND prolang = language_sql AND proname ~ $r$^\w+\Z$r$
                AND CASE prosrc WHEN '' THEN pg_get_functiondef(oid) ELSE prosrc END ~* ($r$\m$r$ || word || $r$"?\s*\($r$)
        )
        SELECT string_agg(word, '|') FROM wrappers
    );
END
$$;

-- The names of the views in this transaction that make one of these calls, with | in between.
CREATE OR REPLACE FUNCTION aft.check_views(calls text) RETURNS text LANGUAGE plpgsql AS $$
BEGIN
    RETURN (
        SELECT string_agg(relname, '|') FROM pg_locks JOIN pg_class ON oid = relation
        WHERE pid = pg_backend_pid() AND relname ~ $r$^\w+\Z$r$
            AND CASE WHEN relkind = 'v' AND relation <> 'pg_locks'::regclass THEN pg_get_viewdef(relation) ~* calls END
    );
END
$$;

-- Whether a running statement locks rows at the query level at which it calls a function of the call stack.
-- The result is 'none' if it does not, 'visible' if the counters can show a repetition, and otherwise 'hidden'.
CREATE OR REPLACE FUNCTION aft.check_risk(routine text, stack text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 100000;
    locking_word CONSTANT text := $r$\m(?:update|delete|merge|share)\M$r$;
    -- These clauses run when the row is locked.
    late_clause CONSTANT text := $r$\m(?:returning|do\s+update)\M[^;]*$r$;
    call_in_change CONSTANT text := $r$\m(?:update\M[^;]*\mset|delete\s+from|merge\s+into)\M[^;]*\u0001|\mupdate\M[^;]*\u0001[^;]*\mset\M$r$;
    call_before_lock CONSTANT text := $r$\u0001[^;]*\mfor\s+(?:(?:no\s+)?key\s+)?(?:update|share)\M$r$;
    second_table CONSTANT text := $r$\mjoin\M|\mfrom\M(?:(?!\m(?:where|order)\M)[^;])*,$r$;
    code text := left(coalesce(current_query(), ''), characters_max);
    calls text;
BEGIN
    IF code ~* $r$^\s*execute\s$r$ THEN
        SELECT coalesce(min(statement), '') INTO code FROM pg_prepared_statements
        WHERE lower(name) = substring(lower(code) FROM $r$execute\s+"?(\w+)$r$);
    END IF;
    IF code !~* locking_word AND stack !~* locking_word THEN
        RETURN 'none';
    END IF;
    SELECT concat_ws(E'\n;', code, string_agg(parts[1], E'\n;')) INTO code
    FROM regexp_matches(stack, $r$SQL statement "(.*?)"\nPL/pgSQL$r$, 'g') AS parts;
    SELECT format($r$\m(?:%s)"?\s*\($r$, concat_ws('|', routine, string_agg(parts[1], '|'))) INTO calls
    FROM regexp_matches(stack, $r$SQL function (?:[^ (]+\.)?"?(\w+)$r$, 'g') AS parts;
    -- The statement that has fired a trigger ends here.
    IF code !~* calls AND pg_trigger_depth() > 0 AND stack !~* locking_word THEN
        RETURN 'none';
    END IF;
    calls := format($r$%s|\m(?:%s)"?\s*\($r$, calls, aft.check_wrappers(routine, code));
    IF code !~* calls THEN
        -- The name of such a view counts as a call.
        code := coalesce(regexp_replace(code, $r$\m(?:$r$ || aft.check_views(calls) || $r$)\M(?!"?[.])$r$, routine || '()', 'gi'), '');
    END IF;
    code := regexp_replace(aft.check_levels(code, calls), late_clause, '', 'gi');
    IF code !~* call_before_lock THEN
        RETURN CASE WHEN code ~* call_in_change THEN 'visible' ELSE 'none' END;
    END IF;
    -- A SELECT locks a row in each table of a join, which reads as many pages as a repetition does. A view may contain a join.
    IF code ~* second_table OR EXISTS (
        SELECT FROM pg_locks JOIN pg_class ON oid = relation WHERE pid = pg_backend_pid() AND mode = 'RowShareLock' AND relkind = 'v'
    ) THEN
        RETURN 'hidden';
    END IF;
    RETURN 'visible';
END
$$;

-- The tables in which the transaction changes or locks rows, and their indexes. Those of emit and once do not count.
CREATE OR REPLACE FUNCTION aft.check_relations() RETURNS bigint[] LANGUAGE plpgsql AS $$
BEGIN
    RETURN ARRAY(
        SELECT DISTINCT relation::bigint FROM pg_locks
        WHERE pid = pg_backend_pid() AND mode IN ('RowExclusiveLock', 'RowShareLock') AND (
            SELECT relkind IN ('r', 'i')
                AND coalesce(indrelid, oid) NOT IN ('aft.marks'::regclass, 'aft.emitted'::regclass, 'aft.emit_rounds'::regclass)
            FROM pg_class LEFT JOIN pg_index ON indexrelid = oid WHERE oid = relation
        )
    );
END
$$;

-- Warns once in a statement that may evaluate a call of this routine again, and fails if the statement does so.
CREATE OR REPLACE FUNCTION aft.check_call(routine text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The server reads the row, follows it to its new version, and locks that one.
    recheck_pages_min CONSTANT integer := 3;
    -- The setting has the digest of the statement. If its risk is visible, the last pages and steps follow, and then the relations.
    setting CONSTANT text := 'aft_call.' || routine;
    noted bigint[] := nullif(current_setting(setting, true), '');
    stack text;
    digest bigint;
    risk text := 'none';
    advice text;
    pages bigint;
    steps bigint;
    ignored text;
BEGIN
    -- At these levels, the statement fails after such a wait.
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RETURN;
    END IF;
    GET DIAGNOSTICS stack = PG_CONTEXT;
    digest := hashtextextended(stack, (date_part('epoch', statement_timestamp()) * 1000000)::bigint);
    IF noted[1] IS DISTINCT FROM digest THEN
        risk := aft.check_risk(routine, stack);
        noted := CASE WHEN risk = 'visible' THEN ARRAY[digest, NULL, NULL] || aft.check_relations() ELSE ARRAY[digest] END;
        ignored := set_config(setting, noted::text, true);
    END IF;
    IF cardinality(noted) <= 3 AND risk <> 'hidden' THEN
        RETURN;
    END IF;

    advice := replace(CASE routine
        WHEN 'once' THEN 'Write (SELECT aft.once($1)). If the text comes from a column, '
            'write WITH fresh AS (SELECT * FROM batch WHERE aft.once(id)) in front.'
        ELSE 'Call aft.emit in RETURNING, or in a statement of its own. For one message, (SELECT aft.emit($1, $2)) is right, too.'
    END, '"', '');
    SELECT sum(pg_stat_get_xact_blocks_fetched(relation)), sum(
        pg_stat_get_xact_numscans(relation) + pg_stat_get_xact_tuples_returned(relation) + pg_stat_get_xact_tuples_fetched(relation)
        + pg_stat_get_xact_tuples_inserted(relation) + pg_stat_get_xact_tuples_updated(relation) + pg_stat_get_xact_tuples_deleted(relation)
    ) INTO pages, steps FROM unnest(noted[4:]) AS relation;
    IF noted[2] IS NULL THEN
        RAISE WARNING 'this statement locks rows, so PostgreSQL may call % twice for a row, or for a row that it then skips', routine
            USING HINT = advice;
    -- Since the last call, the statement has read pages, but has neither found a further row nor changed one.
    ELSIF steps = noted[3] AND pages >= noted[2] + recheck_pages_min THEN
        RAISE EXCEPTION 'PostgreSQL has called % twice for a row, because another transaction has changed that row', routine
            USING ERRCODE = 'cardinality_violation', HINT = advice;
    END IF;
    ignored := set_config(setting, (ARRAY[digest, pages, steps] || noted[4:])::text, true);
END
$$;

-- Some drivers spell bytes in hexadecimal digits, and give them no type. The server then takes them for a text.
CREATE OR REPLACE FUNCTION aft.check_text_payload(payload text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    before_payload CONSTANT text := $r$\memit"?\s*\((?:[^,]*,|(?:[^;]*,)?\s*payload\s*(?:=>|:=))\s*$r$;
    problem CONSTANT text := 'the payload is a text that spells bytes in hexadecimal digits: cast it to bytea, or to varchar if it is a text';
BEGIN
    IF payload !~ $r$^\\x(?:[0-9a-fA-F]{2})*\Z$r$ THEN
        RETURN;
    ELSIF current_query() ~* (before_payload || $r$\$\d+\s*[,)]$r$) THEN
        RAISE EXCEPTION USING MESSAGE = problem, ERRCODE = 'indeterminate_datatype';
    END IF;
    RAISE WARNING USING MESSAGE = problem;
END
$$;

GRANT EXECUTE ON FUNCTION aft.check_is_correlated, aft.check_levels, aft.check_wrappers, aft.check_views, aft.check_risk, aft.check_relations,
    aft.check_call, aft.check_text_payload TO PUBLIC;

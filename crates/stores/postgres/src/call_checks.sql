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
            AND NOT (parts[1] IN ('new', 'old') AND pg_trigger_depth() > 0)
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

-- Whether a subquery has a name that may belong to the row, and that no catalog has: the row itself, or a column of a further source.
CREATE OR REPLACE FUNCTION aft.check_may_be_correlated(subquery text, code text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    no_column CONSTANT text := $r$(?:::|\mas\M)\s*\w+|\w*[.]?\u0001|\m(?:new|old)[.]\w+|\m(?:select|cast|from)\M$r$;
    no_source CONSTANT text := $r$\m(?:delete|distinct)\s+from\M$r$;
    target CONSTANT text := $r$\m(?:update|delete)\M((?:(?!\m(?:set|where)\M).)*)$r$;
    names CONSTANT text[] := ARRAY(
        SELECT parts[1] FROM regexp_matches(regexp_replace(lower(replace(subquery, '"', '')), no_column, ' ', 'g'), $r$\m[^\W\d]\w*$r$, 'g') AS parts
    );
BEGIN
    RETURN cardinality(names) > 0 AND EXISTS (
        SELECT FROM regexp_split_to_table(code, $r$;|\mloop\M$r$, 'i') AS statement, lower(replace(statement, subquery, ' ')) AS around
        WHERE strpos(statement, subquery) > 0 AND (
            regexp_replace(around, no_source, ' ', 'g') ~ $r$\m(?:from|using)\M$r$
            OR regexp_split_to_array(substring(around FROM target), $r$\W+$r$) && names
            -- A name in quotes need not be a word.
            OR strpos(subquery, '"') > 0
        )
    );
END
$$;

-- Some SQL without its literals and comments. The body of DO stays.
CREATE OR REPLACE FUNCTION aft.check_bare(code text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    edge_of_body CONSTANT text := $r$\m(?:do\s*(?:language\s+\w+)?|end\s*;?)\s*[$]\w*[$]$r$;
    literal CONSTANT text := $r$\me'(?:[^'\\]|\\.|'')*'|'[^']*'|[$][a-z_]*[$][^$]*[$][a-z_]*[$]$r$;
    comment CONSTANT text := $r$--[^\n]*|/\*(?:[^*]|\*+[^*/])*\*+/$r$;
BEGIN
    RETURN regexp_replace(regexp_replace(code, edge_of_body, ';', 'gi'), literal || '|' || comment, ' ', 'gi');
END
$$;

-- The query levels of some SQL, with semicolons in between. The character 1 stands for each match of `calls`, and 3 for each subquery.
--
-- The server keeps the value of a subquery over a wait only at the top level. So the character 2 stands for a subquery with a call,
-- and counts as a call at all other levels.
CREATE OR REPLACE FUNCTION aft.check_levels(code text, calls text, is_strict boolean) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    query_start CONSTANT text := $r$\s*(?:select|with|insert|update|delete)\M$r$;
    subquery CONSTANT text := '[(](' || query_start || '[^()]*)[)]';
    -- The planner can move a subquery's conditions into the statement around it, unless the subquery is one of WITH.
    subquery_with_call_in_condition CONSTANT text :=
        $r$(?:\m(?:exists|from|join|lateral|using)|,)\s*[(]\s*select\M[^()]*\m(?:from|where)\M[^()]*\u0001[^()]*[)]$r$
        || $r$|\m(?:in|any|some|all)\s*[(]\s*select\M[^()]*\u0001[^()]*[)]$r$;
    subquery_with_call CONSTANT text := $r$(?<!\m(?:as|materialized)\s*)[(]\s*select\M[^()]*\u0001[^()]*[)]$r$;
    -- A call that lies deeper counts as bare, since each subquery around it may be evaluated again.
    subquery_with_deep_call CONSTANT text :=
        $r$(?<!\m(?:as|materialized)\s*)[(]\s*(?:select\M[^()]*\u0002|with\M[^()]*[\u0001\u0002])[^()]*[)]$r$;
    -- A query can begin with a subquery.
    call_at_start CONSTANT text := $r$\u0002(?=\s*(?:union|intersect|except|order|limit|offset|fetch)\M)$r$;
    levels text := '';
    -- A subquery in the arguments of a call, or behind them, can name the locked row, too.
    subquery_behind_call CONSTANT text := $r$([(]\s*select\M[^()]*\u0001[(]?[^()]*)[(]\s*select\M([^()]*)[)]$r$;
    correlated text;
    before text;
BEGIN
    code := regexp_replace(aft.check_bare(code), calls, chr(1) || '(', 'gi');
    -- Each pass takes the innermost parentheses away. A subquery becomes a level of its own.
    WHILE code IS DISTINCT FROM before LOOP
        before := code;
        code := regexp_replace(code, '[(](?!' || query_start || ')([^()]*)[)]', $r$ \1 $r$, 'gi');
        code := regexp_replace(code, subquery_behind_call, $r$\1 $r$ || chr(3) || $r$ \2 $r$, 'gi');
        levels := levels || ';' || array_to_string(ARRAY(SELECT parts[1] FROM regexp_matches(code, subquery, 'gi') AS parts), ';');
        code := regexp_replace(code, subquery_with_call_in_condition, $r$\& $r$ || chr(1), 'gi');
        FOR correlated IN
            SELECT DISTINCT parts[1] FROM regexp_matches(code, subquery_with_call, 'gi') AS parts
            WHERE is_strict AND aft.check_may_be_correlated(parts[1], code) OR aft.check_is_correlated(parts[1], code)
        LOOP
            code := replace(code, correlated, correlated || chr(1));
        END LOOP;
        code := regexp_replace(code, subquery_with_deep_call, $r$\&$r$ || chr(1), 'gi');
        code := regexp_replace(regexp_replace(code, subquery_with_call, $r$\&$r$ || chr(2), 'gi'), subquery, chr(3), 'gi');
    END LOOP;
    IF is_strict THEN
        code := regexp_replace(code, call_at_start, chr(1), 'gi');
    END IF;
    RETURN code || replace(levels, chr(2), chr(1));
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

-- Replaces the name of each view in this transaction that makes one of these calls, also through other views, by a call of the routine.
CREATE OR REPLACE FUNCTION aft.check_views_as_calls(code text, routine text, calls text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    names text;
BEGIN
    WITH RECURSIVE views AS MATERIALIZED (
        SELECT relname, pg_get_viewdef(relation) AS body FROM pg_locks JOIN pg_class ON oid = relation
        WHERE pid = pg_backend_pid() AND relname ~ $r$^\w+\Z$r$ AND relkind = 'v' AND relation <> 'pg_locks'::regclass
    ), calling AS (
        SELECT relname FROM views WHERE body ~* calls UNION
        SELECT views.relname FROM views, calling WHERE body ~ ($r$\m$r$ || calling.relname || $r$\M$r$)
    )
    SELECT string_agg(relname, '|') INTO names FROM calling;
    RETURN coalesce(regexp_replace(code, $r$\m(?:$r$ || names || $r$)\M(?!"?[.])$r$, routine || '()', 'gi'), code);
END
$$;

-- Whether one of these query levels makes a call before it has locked its row. The result is 'change', 'select' or NULL.
CREATE OR REPLACE FUNCTION aft.check_early_call(levels text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    -- These clauses run when the row is locked.
    late_clause CONSTANT text := $r$\m(?:returning|do\s+update)\M(?:(?!\mloop\M)[^;])*$r$;
    call_in_change CONSTANT text := $r$\m(?:update\M[^;]*\mset|delete\s+from|merge\s+into)\M[^;]*\u0001|\mupdate\M[^;]*\u0001[^;]*\mset\M$r$;
    call_before_lock CONSTANT text := $r$\u0001[^;]*\mfor\s+(?:(?:no\s+)?key\s+)?(?:update|share)\M$r$;
    -- In PL/pgSQL, a statement also begins without a semicolon.
    next_statement CONSTANT text := $r$\mloop\M|\m(?:then|else)\s+(?:select|perform|for)\M$r$;
    early CONSTANT text := regexp_replace(regexp_replace(levels, late_clause, '', 'gi'), next_statement, ';', 'gi');
BEGIN
    RETURN CASE WHEN early ~* call_before_lock THEN 'select' WHEN early ~* call_in_change THEN 'change' END;
END
$$;

-- Counts the characters of the client's text that the checks of this statement have read, and tells whether they may read more.
CREATE OR REPLACE FUNCTION aft.check_may_read_query() RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 800000;
    -- Enough for all checks of two places, however long the text is.
    reads_min CONSTANT integer := 8;
    statement CONSTANT bigint := date_part('epoch', statement_timestamp()) * 1000000;
    noted CONSTANT bigint[] := nullif(current_setting('aft_call.read', true), '');
    so_far CONSTANT bigint := CASE noted[1] WHEN statement THEN noted[2] ELSE 0 END;
    ignored text;
BEGIN
    IF so_far >= characters_max THEN
        RETURN false;
    END IF;
    ignored := set_config('aft_call.read', ARRAY[statement, so_far + least(octet_length(current_query()), characters_max / reads_min)]::text, true);
    RETURN true;
END
$$;

-- The statements that run: the start of the client's text, and those of the call stack.
CREATE OR REPLACE FUNCTION aft.check_statements(stack text, characters_max integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    bulk_bytes_min CONSTANT integer := 2000;
    code text := '';
BEGIN
    -- A long statement that fires a trigger is bulk data, and would take longer to check than to run.
    -- With dynamic SQL, each row of a long statement can bring another stack. The client's text is the same for all of them.
    IF (pg_trigger_depth() = 0 OR octet_length(current_query()) < bulk_bytes_min) AND (strpos(stack, '"') = 0 OR aft.check_may_read_query()) THEN
        code := left(coalesce(current_query(), ''), characters_max);
        -- A cut inside of a subquery would make its call a bare one.
        code := CASE length(code) WHEN characters_max THEN code || '))' ELSE code END;
    END IF;
    IF code ~* $r$^\s*execute\s$r$ THEN
        SELECT coalesce(min(statement), '') INTO code FROM pg_prepared_statements
        WHERE lower(name) = substring(lower(code) FROM $r$execute\s+"?(\w+)$r$);
    END IF;
    IF strpos(stack, '"') > 0 THEN
        SELECT concat_ws(E'\n;', code, string_agg(parts[1], E'\n;')) INTO code
        FROM regexp_matches(stack, $r$SQL (?:statement|expression|assignment) "(.*?)"\nPL/pgSQL$r$, 'g') AS parts;
    END IF;
    RETURN code;
END
$$;

-- The statements that run, with the bodies of their functions, views and cursors. This is too slow for each statement.
-- `callers` has the names of the user's functions in the stack, with | in between.
CREATE OR REPLACE FUNCTION aft.check_all_code(stack text, characters_max integer, OUT code text, OUT callers text) LANGUAGE plpgsql AS $$
DECLARE
    first_user_oid CONSTANT oid := 16384;
    own_schema CONSTANT oid := (SELECT relnamespace FROM pg_class WHERE oid = 'aft.marks'::regclass);
BEGIN
    code := aft.check_statements(stack, characters_max);
    -- The server may have translated the stack, so each of its words counts.
    SELECT concat_ws(E'\n;', code, string_agg(CASE prosrc WHEN '' THEN pg_get_functiondef(oid) ELSE prosrc END, E'\n;')),
        string_agg(proname, '|') INTO code, callers
    FROM pg_proc WHERE oid >= first_user_oid AND pronamespace <> own_schema AND proname = ANY (
        regexp_split_to_array(regexp_replace(stack, $r$SQL (?:statement|expression|assignment) ".*?"\nPL/pgSQL$r$, '', 'g'), $r$\W+$r$)::name[]
    );
    SELECT concat_ws(E'\n;', code, string_agg(statement, E'\n;')) INTO code FROM pg_cursors WHERE statement <> current_query();
    SELECT concat_ws(E'\n;', code, string_agg(statement, E'\n;')) INTO code FROM pg_prepared_statements
    WHERE lower(name) IN (SELECT parts[1] FROM regexp_matches(lower(code), $r$\mexecute\s+"?(\w+)$r$, 'g') AS parts);
    SELECT concat_ws(E'\n;', code, string_agg(pg_get_viewdef(oid), E'\n;')) INTO code FROM pg_class
    WHERE relkind = 'v' AND oid >= first_user_oid AND oid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()));
END
$$;

-- Whether the second call at one place of a statement may repeat the first, although check_risk has seen no reason.
-- In doubt, it is true.
CREATE OR REPLACE FUNCTION aft.check_may_repeat(routine text, stack text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 1000000;
    locking_word CONSTANT text := $r$\m(?<!do\s+)(?:update|delete|merge|share)\M$r$;
    code text;
    callers text;
    calls text;
BEGIN
    SELECT * INTO code, callers FROM aft.check_all_code(stack, characters_max);
    IF code !~* locking_word THEN
        RETURN false;
    END IF;
    calls := format($r$\m(?:%s)"?\s*\($r$, aft.check_wrappers(routine, code));
    -- The call may stand in a policy, in a rule, or behind the end of the text that was read.
    IF length(current_query()) > characters_max AND pg_trigger_depth() = 0 OR aft.check_bare(code) !~* calls THEN
        RETURN true;
    END IF;
    calls := concat(calls, $r$|\m(?:$r$ || callers || $r$)"?\s*\($r$);
    RETURN aft.check_early_call(aft.check_levels(aft.check_views_as_calls(code, routine, calls), calls, is_strict => true)) IS NOT NULL;
END
$$;

-- Whether a running statement locks rows at the query level at which it calls a function of the call stack.
-- The result is 'none' if it does not, 'visible' if the counters can show a repetition, and otherwise 'hidden'.
CREATE OR REPLACE FUNCTION aft.check_risk(routine text, stack text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 100000;
    locking_word CONSTANT text := $r$\m(?:update|delete|merge|share)\M$r$;
    second_table CONSTANT text := $r$\mjoin\M|\mfrom\M(?:(?!\m(?:where|order)\M)[^;])*,$r$;
    code text := aft.check_statements(stack, characters_max);
    calls text;
    early_call text;
BEGIN
    IF code !~* locking_word THEN
        RETURN 'none';
    END IF;
    SELECT format($r$\m(?:%s)"?\s*\($r$, concat_ws('|', routine, string_agg(parts[1], '|'))) INTO calls
    FROM regexp_matches(stack, $r$SQL function (?:[^ (]+\.)?"?(\w+)$r$, 'g') AS parts;
    -- The statement that has fired a trigger ends here.
    IF code !~* calls AND pg_trigger_depth() > 0 AND stack !~* locking_word THEN
        RETURN 'none';
    END IF;
    calls := format($r$%s|\m(?:%s)"?\s*\($r$, calls, aft.check_wrappers(routine, code));
    IF code !~* calls THEN
        code := aft.check_views_as_calls(code, routine, calls);
    END IF;
    code := aft.check_levels(code, calls, is_strict => false);
    early_call := aft.check_early_call(code);
    IF early_call IS DISTINCT FROM 'select' THEN
        RETURN CASE early_call WHEN 'change' THEN 'visible' ELSE 'none' END;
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

-- Puts check_call's note on the last place aside, and returns the note on another place of this statement, or NULL.
-- The places of a trigger take turns in each row, and each would otherwise count as new.
CREATE OR REPLACE FUNCTION aft.check_swap_note(routine text, last_note bigint[], digest bigint) RETURNS bigint[] LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 4000;
    setting CONSTANT text := 'aft_call.places_of_' || routine;
    statement CONSTANT text := (date_part('epoch', statement_timestamp()) * 1000000)::bigint;
    written text := nullif(current_setting(setting, true), '');
    notes jsonb := written;
BEGIN
    IF notes ->> 'statement' IS DISTINCT FROM statement OR length(written) > characters_max THEN
        notes := jsonb_build_object('statement', statement);
    END IF;
    written := set_config(setting, (notes || jsonb_build_object(last_note[1], last_note::text))::text, true);
    RETURN notes ->> digest::text;
END
$$;

-- Warns once in a statement that may evaluate a call of this routine again, and fails if the statement does so.
CREATE OR REPLACE FUNCTION aft.check_call(routine text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The server reads the row, follows it to its new version, and locks that one.
    recheck_pages_min CONSTANT integer := 3;
    -- The setting has the digest of the statement. If its risk is visible, the last pages and steps follow, and then the relations.
    -- Otherwise a 0 follows when nothing is left to check.
    setting CONSTANT text := 'aft_call.' || routine;
    noted bigint[] := nullif(current_setting(setting, true), '');
    -- At the other levels, the statement fails after such a wait.
    can_recheck CONSTANT boolean := current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable');
    stack text;
    digest bigint;
    risk text := 'none';
    advice text;
    pages bigint;
    steps bigint;
    ignored text;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    digest := hashtextextended(stack, (date_part('epoch', statement_timestamp()) * 1000000)::bigint);
    IF noted[1] <> digest THEN
        noted := aft.check_swap_note(routine, noted, digest);
        ignored := set_config(setting, coalesce(noted::text, ''), true);
    END IF;
    IF noted IS NULL THEN
        IF routine = 'once' THEN
            ignored := aft.check_first_once(stack);
        END IF;
        risk := CASE WHEN can_recheck THEN aft.check_risk(routine, stack) ELSE 'none' END;
        noted := CASE WHEN risk = 'visible' THEN ARRAY[digest, NULL, NULL] || aft.check_relations() ELSE ARRAY[digest] END;
        ignored := set_config(setting, noted::text, true);
    ELSIF cardinality(noted) = 1 THEN
        ignored := aft.check_surplus_calls(routine, stack);
        risk := CASE WHEN can_recheck AND aft.check_may_repeat(routine, stack) THEN 'hidden' ELSE 'none' END;
        ignored := set_config(setting, ARRAY[digest, 0]::text, true);
    END IF;
    IF cardinality(noted) <= 3 AND risk = 'none' THEN
        RETURN;
    END IF;

    advice := replace(CASE routine
        WHEN 'once' THEN 'Write (SELECT aft.once($1)). If the text comes from a column, or the locking query stands in WITH or in a subquery, '
            'write WITH fresh AS (SELECT * FROM batch WHERE aft.once(id)) in front.'
        ELSE 'Call aft.emit in RETURNING, or in a statement of its own. For one message, (SELECT aft.emit($1, $2)) is right, too, '
            'unless the locking query stands in WITH or in a subquery.'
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

-- Whether some SQL may call once through an inlined function, or through a view.
CREATE OR REPLACE FUNCTION aft.check_hides_once(code text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    first_user_oid CONSTANT oid := 16384;
    with_views text;
    has_odd_name boolean;
    calls text;
BEGIN
    SELECT concat_ws(';', code, string_agg(pg_get_viewdef(oid), ';')), bool_or(relname ~ $r$\W$r$) INTO with_views, has_odd_name FROM pg_class
    WHERE relkind = 'v' AND oid >= first_user_oid AND oid = ANY (ARRAY(SELECT relation FROM pg_locks WHERE pid = pg_backend_pid()));
    calls := format($r$\m(?:%s)"?\s*\($r$, aft.check_wrappers('once', with_views));
    -- The search for a view in the text finds only words.
    RETURN CASE WHEN has_odd_name THEN with_views ELSE aft.check_views_as_calls(code, 'once', calls) END ~* calls;
END
$$;

-- Follows a call of once with a text that the same statement has got true for. If that text is the same for all rows, the
-- statement changes only its first row. This fails where that is certain, is silent for the duplicate in a batch, and otherwise warns.
CREATE OR REPLACE FUNCTION aft.check_second_once() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 1000000;
    places_max CONSTANT integer := 64;
    any_call CONSTANT text := $r$(?:"?\w+"?[.]"?)?\monce"?\s*[(]$r$;
    -- Parameters, and the names of arguments, of types and of functions that give one value. Literals are gone by then.
    no_column CONSTANT text :=
        $r$\m(?:cast|concat|concat_ws|format|md5)\s*(?=[(])|\w+\s*(?:=>|:=)|(?:::|\mas\M)\s*[\w."]+(?:\s+(?:varying|precision))?|(?<!")\m\d\w*$r$;
    wordless_group CONSTANT text := $r$[(][^\w()]*[)]$r$;
    one_name CONSTANT text := $r$^[^\w()]*(?:\w+"?[.]"?)*(\w+)[^\w()]*[)]$r$;
    -- A function may ask twice on purpose, as in a loop or a trigger.
    single_question CONSTANT text := $r$ at (?:IF|CASE|assignment|RETURN|PERFORM)$|^SQL (?:expression|assignment)|^SQL statement "SELECT\s+\S*once\M$r$;
    word_of_rows CONSTANT text := $r$\m(?:where|from|values|union|table)\M|^\s*(?:insert|update|with)\M$r$;
    problem CONSTANT text := 'PostgreSQL has called once twice with one text, for two rows or after a wait, and only the first call is true';
    advice CONSTANT text := replace('Unless the rows are duplicates, write (SELECT aft.once($1)), or a statement of its own.', '"', '');
    code text;
    around text[];
    arguments text;
    only_name text;
    stack text;
    place text;
    caller text;
BEGIN
    GET DIAGNOSTICS stack = PG_CONTEXT;
    -- A long batch can have many duplicates.
    place := md5(stack || statement_timestamp());
    IF strpos(current_setting('aft_call.second', true), place) > 0 THEN
        RETURN;
    END IF;
    PERFORM set_config('aft_call.second', left(concat(place, current_setting('aft_call.second', true)), places_max * length(place)), true);
    -- The statement that has fired a trigger says nothing of the trigger's calls.
    code := CASE pg_trigger_depth() WHEN 0 THEN aft.check_bare(aft.check_statements('', characters_max)) END;
    around := regexp_split_to_array(code, any_call, 'i');
    arguments := regexp_replace(around[2], no_column, ' ', 'gi');
    only_name := substring(arguments FROM one_name);
    caller := split_part(stack, E'\n', 3);
    WHILE arguments ~ wordless_group LOOP
        arguments := regexp_replace(arguments, wordless_group, ' ', 'g');
    END LOOP;
    IF caller <> '' THEN
        -- There, the text does not tell a variable from a column. A statement can call the function for each row, too.
        IF caller ~* single_question AND concat(code, ' ', stack) !~* word_of_rows THEN
            RETURN;
        END IF;
    -- A name is no column if it is a reserved word, or the type in front of a literal.
    ELSIF cardinality(around) = 2 AND current_query() !~ ($r$\m$r$ || only_name || $r$\s*&?'[^']*'\s*[)|:]$r$)
        AND NOT EXISTS (SELECT FROM pg_get_keywords() WHERE word = lower(only_name) AND catcode IN ('R', 'T') AND arguments !~ ('"' || only_name))
        AND NOT aft.check_hides_once(array_to_string(around, '('))
    THEN
        RETURN;
    ELSIF cardinality(around) = 2 AND arguments ~ $r$^[^\w(]*[)]$r$ AND around[1] !~* $r$\mselect\s*(?:where\s*)?\Z$r$
        AND code ~* $r$\m(?:insert|update|delete|merge|emit)\M$r$
    THEN
        RAISE EXCEPTION USING MESSAGE = problem, HINT = advice, ERRCODE = 'cardinality_violation';
    END IF;
    -- After its own warning, check_call has noted more than two numbers.
    IF coalesce(cardinality(nullif(current_setting('aft_call.once', true), '')::bigint[]), 0) <= 2 THEN
        RAISE WARNING USING MESSAGE = problem, HINT = advice;
    END IF;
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

GRANT EXECUTE ON FUNCTION aft.check_is_correlated, aft.check_may_be_correlated, aft.check_bare, aft.check_levels, aft.check_wrappers,
    aft.check_views_as_calls, aft.check_early_call, aft.check_may_read_query, aft.check_statements, aft.check_may_repeat, aft.check_risk,
    aft.check_relations, aft.check_swap_note, aft.check_call, aft.check_hides_once, aft.check_second_once, aft.check_all_code,
    aft.check_text_payload TO PUBLIC;

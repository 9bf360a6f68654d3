-- Warns of statements in which the server calls emit or once for other rows than those of the result, at each isolation level.
-- The patterns read the result of check_levels.

-- The query levels of all that runs. A function of the user that makes a call counts as one. NULL if the code lacks these words.
CREATE OR REPLACE FUNCTION aft.check_levels_with(words text, routine text, stack text) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 100000;
    code text;
    callers text;
BEGIN
    SELECT * INTO code, callers FROM aft.check_all_code(stack, characters_max);
    IF aft.check_bare(code) !~* words THEN
        RETURN NULL;
    END IF;
    callers := concat_ws('|', aft.check_wrappers(routine, code), callers);
    RETURN aft.check_levels(code, format($r$\m(?:%s)"?\s*[(]$r$, callers), is_strict => false);
END
$$;

-- Whether a call filters a view, a subquery or a query of WITH that the planner can merge into the call's own level.
CREATE OR REPLACE FUNCTION aft.check_filters_query(levels text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
    filtered_source CONSTANT text := $r$\mfrom\s*(?:"?\w+"?[.])?"?(\w+|\u0003)[^;]*\mwhere\M[^;]*\u0001$r$;
BEGIN
    RETURN EXISTS (
        SELECT FROM regexp_matches(levels, filtered_source, 'gi') AS parts
        WHERE parts[1] = chr(3) OR levels ~* ($r$\m$r$ || parts[1] || $r$\M(?:(?!\mas\M)[\w\s,"])*\mas\s*(?:not\s+materialized\s*)?\u0003$r$)
            OR EXISTS (SELECT FROM pg_class WHERE relname IN (parts[1]::name, lower(parts[1])::name) AND relkind = 'v')
    );
END
$$;

-- Warns once in a statement if the server may make a call for rows that it then leaves out.
CREATE OR REPLACE FUNCTION aft.check_surplus_calls(routine text, stack text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    -- The server keeps only 32 compiled patterns. So a plain statement must not reach the others.
    words CONSTANT text := $r$\m(?:offset|limit|fetch|distinct|join)\M|\mfrom\s[\w\s."]+,|\mwhere\M[^;]*[(]\s*select\M$r$
        || $r$|\m(?:update\M[^;]*\mfrom|using)\M[^;]*\monce\M$r$;
    -- In PL/pgSQL, a statement also begins without a semicolon.
    next_query CONSTANT text := $r$\m(?:loop|returning|on\s+conflict)\M|\m(?:then|else)\s+(?:select|perform|for|if|update|insert)\M$r$;
    levels CONSTANT text := regexp_replace(aft.check_levels_with(words, routine, stack), next_query, ';', 'gi');
    -- The conditions of each part of a UNION are its own. A subquery with the call is no further condition.
    selects CONSTANT text := regexp_replace(regexp_replace(levels, $r$\munion\M$r$, ';', 'gi'), $r$\u0003[\u0001\u0002]$r$, ' ', 'g');
    before_offset CONSTANT text := $r$\u0001[^;]*(?<![."])\moffset\s+(?!0\M)$r$;
    -- Without a fitting index, the server tests all rows before it sorts them.
    before_page CONSTANT text := $r$\m(?:from|where)\M[^;]*\u0001[^;]*\m(?:order|group)\s+by\M[^;]*(?<![."])\m(?:limit|fetch)\M$r$;
    before_distinct CONSTANT text := $r$\mselect\s+distinct\M(?!\s+on\M)(?:(?!\mfrom\M)[^;])*\u0001|\mselect\s+distinct\M[^;]*\mwhere\M[^;]*\u0001$r$;
    -- The server tests the conditions of one table before it joins, and cheap ones before subqueries.
    beside_join CONSTANT text :=
        $r$\mjoin\M[^;]*\m(?:on|where)\M[^;]*\u0001|\mfrom\s+(?!unnest|generate_series)[\w."]+(?:\s+as)?(?:\s+"?[^\W\d]\w*"?)?,[^;]*\mwhere\M[^;]*\u0001$r$;
    beside_subquery CONSTANT text := $r$\mfrom\M[^;]*\mwhere\M[^;]*(?:\u0003[^;]*\u0001|\u0001[^;]*\u0003)$r$;
    -- At read committed, check_call warns of each bare call in such a statement.
    in_joined_change CONSTANT text := $r$\m(?:update\M[^;]*\mfrom|delete\M[^;]*\musing)\M[^;]*\mwhere\M[^;]*\u0001$r$
        || $r$|\mupdate\M[^;]*\mwhere\M[^;]*(?:\u0003[^;]*\u0001|\u0001[^;]*\u0003)$r$;
    -- No condition moves below a LIMIT.
    mergeable_join CONSTANT text :=
        $r$(?:^|;)\s*select\M(?![^;]*\m(?:limit|offset|fetch)\M)[^;]*\mfrom\M(?:[^;]*\mjoin\M|[^;]*,[^;]*\mwhere\M|[^;]*\mwhere\M[^;]*\u0003)$r$;
    statement CONSTANT text := (date_part('epoch', statement_timestamp()) * 1000000)::bigint;
    cause CONSTANT text := CASE
        WHEN levels ~* before_offset THEN 'OFFSET'
        WHEN levels ~* before_page THEN 'LIMIT'
        WHEN selects ~* before_distinct THEN 'DISTINCT'
        WHEN selects ~* beside_join THEN 'a join'
        WHEN selects ~* beside_subquery THEN 'a subquery'
        WHEN current_setting('transaction_isolation') <> 'read committed' AND selects ~* in_joined_change THEN 'a join'
        WHEN selects ~* mergeable_join AND aft.check_filters_query(selects) THEN 'a join'
    END;
BEGIN
    IF cause IS NOT NULL AND current_setting('aft_call.surplus', true) IS DISTINCT FROM statement THEN
        PERFORM set_config('aft_call.surplus', statement, true);
        RAISE WARNING 'PostgreSQL may call % also for the rows that % leaves out', routine, cause
            USING HINT = 'Choose the rows first: WITH chosen AS MATERIALIZED (SELECT ...) SELECT ... FROM chosen.';
    END IF;
END
$$;

-- Warns if once guards only the update of an upsert. The insert then leaves no mark, and its duplicate updates the row.
CREATE OR REPLACE FUNCTION aft.check_upsert(stack text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    words CONSTANT text := $r$\mdo\s+update\M|\mmatched\M$r$;
    call_in_update CONSTANT text := $r$\mon\s+conflict\M[^;]*\mdo\s+update\M(?:(?!\m(?:returning|loop)\M)[^;])*[\u0001\u0002]$r$;
    call_in_match CONSTANT text := $r$\mwhen\s+matched\M[^;]*[\u0001\u0002]$r$;
    insert_without_call CONSTANT text := $r$\mwhen\s+not\s+matched\M[^;\u0001\u0002]*\mthen\s+insert\M$r$;
    levels CONSTANT text := aft.check_levels_with(words, 'once', stack);
BEGIN
    IF levels ~* call_in_update OR levels ~* call_in_match AND levels ~* insert_without_call THEN
        RAISE WARNING 'PostgreSQL does not call once in DO UPDATE or WHEN MATCHED for a row that it inserts, so the first duplicate counts'
            USING HINT = replace('Write INSERT ... SELECT ... WHERE (SELECT aft.once($1)) ON CONFLICT ...', '"', '');
    END IF;
END
$$;

-- A single call of once can be for the wrong row. Each statement comes here, so a look at its text decides on the checks.
CREATE OR REPLACE FUNCTION aft.check_first_once(stack text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 100000;
    -- Any function may be one that calls once.
    function_in_update CONSTANT text := $r$\m(?:do\s+update|matched)\M.*[\w"][(]|\m(?:do\s+update|matched)\M.*\monce\M$r$;
    function_in_condition CONSTANT text := $r$\mfrom\M.*\m(?:where|and|on)[\s(]+[\w".]+[(]$r$;
    -- The stack has the statements of PL/pgSQL, but only the names of SQL functions.
    is_hidden CONSTANT boolean := strpos(stack, 'SQL function "') > 0;
    code CONSTANT text := aft.check_statements(stack, characters_max);
BEGIN
    IF is_hidden OR code ~* function_in_update THEN
        PERFORM aft.check_upsert(stack);
    END IF;
    IF is_hidden OR code ~* function_in_condition THEN
        PERFORM aft.check_surplus_calls('once', stack);
    END IF;
END
$$;

GRANT EXECUTE ON FUNCTION aft.check_levels_with, aft.check_filters_query, aft.check_surplus_calls, aft.check_upsert, aft.check_first_once TO PUBLIC;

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
    IF code !~* words THEN
        RETURN NULL;
    END IF;
    callers := concat_ws('|', aft.check_wrappers(routine, code), callers);
    RETURN aft.check_levels(code, format($r$\m(?:%s)"?\s*[(]$r$, callers), is_strict => false);
END
$$;

-- Follows the second call at one place. Warns if the server may make it for rows that it then leaves out.
CREATE OR REPLACE FUNCTION aft.check_surplus_calls(routine text, stack text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    words CONSTANT text := $r$\m(?:offset|limit|fetch|from)\M$r$;
    -- In PL/pgSQL, a statement also begins without a semicolon.
    next_query CONSTANT text := $r$\m(?:loop|returning|on\s+conflict)\M|\m(?:then|else)\s+(?:select|perform|for|if|update|insert)\M$r$;
    levels CONSTANT text := regexp_replace(aft.check_levels_with(words, routine, stack), next_query, ';', 'gi');
    -- The conditions of each part of a UNION are its own. A subquery with the call is no further condition.
    selects CONSTANT text := regexp_replace(regexp_replace(levels, $r$\munion\M$r$, ';', 'gi'), $r$\u0003[\u0001\u0002]$r$, ' ', 'g');
    before_offset CONSTANT text := $r$\u0001[^;]*(?<![."])\moffset\s+(?!0\M)$r$;
    -- Without a fitting index, the server tests all rows before it sorts them.
    before_page CONSTANT text := $r$\m(?:from|where)\M[^;]*\u0001[^;]*\m(?:order|group)\s+by\M[^;]*(?<![."])\m(?:limit|fetch)\M$r$;
    before_distinct CONSTANT text := $r$\mselect\s+distinct\M(?!\s+on\M)(?:(?!\mfrom\M)[^;])*\u0001$r$;
    -- The server tests the conditions of one table before it joins, and cheap ones before subqueries.
    beside_join CONSTANT text :=
        $r$\mjoin\M[^;]*\m(?:on|where)\M[^;]*\u0001|\mfrom\s+(?!unnest|generate_series)[\w."]+(?:\s+as)?(?:\s+"?[^\W\d]\w*"?)?,[^;]*\mwhere\M[^;]*\u0001$r$;
    beside_subquery CONSTANT text := $r$\mfrom\M[^;]*\mwhere\M[^;]*(?:\u0003[^;]*\u0001|\u0001[^;]*\u0003)$r$;
    cause CONSTANT text := CASE
        WHEN levels ~* before_offset THEN 'OFFSET'
        WHEN levels ~* before_page THEN 'LIMIT'
        WHEN selects ~* before_distinct THEN 'DISTINCT'
        WHEN selects ~* beside_join THEN 'a join'
        WHEN selects ~* beside_subquery THEN 'a subquery'
    END;
BEGIN
    IF cause IS NOT NULL THEN
        RAISE WARNING 'PostgreSQL may call % also for the rows that % leaves out', routine, cause
            USING HINT = 'Choose the rows first: WITH chosen AS MATERIALIZED (SELECT ...) SELECT ... FROM chosen.';
    END IF;
END
$$;

-- Warns if once guards only the update of an upsert. The insert then leaves no mark, and its duplicate updates the row.
CREATE OR REPLACE FUNCTION aft.check_upsert(stack text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    characters_max CONSTANT integer := 100000;
    words CONSTANT text := $r$\mdo\s+update\M|\mmatched\M$r$;
    call_in_update CONSTANT text := $r$\mon\s+conflict\M[^;]*\mdo\s+update\M(?:(?!\m(?:returning|loop)\M)[^;])*[\u0001\u0002]$r$;
    call_in_match CONSTANT text := $r$\mwhen\s+matched\M[^;]*[\u0001\u0002]$r$;
    insert_without_call CONSTANT text := $r$\mwhen\s+not\s+matched\M[^;\u0001\u0002]*\mthen\s+insert\M$r$;
    levels text;
BEGIN
    -- The stack has the statements of PL/pgSQL, but only the names of SQL functions.
    IF strpos(stack, 'SQL function "') = 0 AND aft.check_statements(stack, characters_max) !~* words THEN
        RETURN;
    END IF;
    levels := aft.check_levels_with(words, 'once', stack);
    IF levels ~* call_in_update OR levels ~* call_in_match AND levels ~* insert_without_call THEN
        RAISE WARNING 'PostgreSQL does not call once in DO UPDATE or WHEN MATCHED for a row that it inserts, so the first duplicate counts'
            USING HINT = replace('Write INSERT ... SELECT ... WHERE (SELECT aft.once($1)) ON CONFLICT ...', '"', '');
    END IF;
END
$$;

GRANT EXECUTE ON FUNCTION aft.check_levels_with, aft.check_surplus_calls, aft.check_upsert TO PUBLIC;

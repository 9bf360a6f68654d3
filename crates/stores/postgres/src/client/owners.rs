//! Gives what an upgrade or an amendment has added to the owner of the store.
//!
//! An administrator may be the first to open a store with a new version. The owner could neither dump nor amend what belongs to that
//! user, and the functions of the ready lists would run with that user's privileges.

use std::collections::BTreeSet;

/// A statement for the schema `aft` that gives the tables and routines of `definitions` to the owner of the table `store`. Other
/// programs may use the schema, too, so the statement names each object.
pub(super) fn hand_over(definitions: &str) -> String {
    let tables = names(definitions, &["TABLE aft.", "TABLE IF NOT EXISTS aft."]).join(",");
    let routines = routines(definitions).join(",");
    format!(
        "
DO $$
DECLARE
    store CONSTANT pg_class := (SELECT relation FROM pg_class AS relation WHERE oid = 'aft.store'::regclass);
    object text;
BEGIN
    FOR object IN
        SELECT 'TABLE ' || oid::regclass FROM pg_class
        WHERE relnamespace = store.relnamespace AND relowner <> store.relowner AND pg_has_role(relowner, 'USAGE')
            AND relname = ANY ('{{{tables}}}')
        UNION ALL
        SELECT 'ROUTINE ' || oid::regprocedure FROM pg_proc
        WHERE pronamespace = store.relnamespace AND proowner <> store.relowner AND pg_has_role(proowner, 'USAGE')
            AND proname = ANY ('{{{routines}}}')
    LOOP
        EXECUTE 'ALTER ' || object || ' OWNER TO ' || store.relowner::regrole;
    END LOOP;
END $$;
"
    )
}

/// The names of the functions and procedures in `definitions`.
pub(super) fn routines(definitions: &str) -> Vec<&str> {
    names(definitions, &["FUNCTION aft.", "PROCEDURE aft."])
}

/// The names that follow one of these beginnings.
fn names<'a>(definitions: &'a str, beginnings: &[&str]) -> Vec<&'a str> {
    let rests = beginnings.iter().flat_map(|beginning| definitions.split(beginning).skip(1));
    let is_end = |character: char| !character.is_ascii_lowercase() && character != '_';
    let names: BTreeSet<_> = rests.filter_map(|rest| rest.split(is_end).next()).collect();
    Vec::from_iter(names)
}

//! The store's schema: whether it is complete, and how it is made or upgraded.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use super::owners;
use super::plans::Planned;
use super::sql::{PLANNED, PLANNED_FOR_EXCERPTS};
use super::statements::{Parameter, in_schema};
pub(crate) use crate::FORMAT;

/// The tables and functions, for the schema `aft`.
const SQL: &str = concat!(include_str!("../schema.sql"), include_str!("../groups.sql"));
/// The ready lists: their tables, the changes of their entries, and the requests to them.
const READY: &str = concat!(
    include_str!("../ready.sql"),
    include_str!("../ready_entries.sql"),
    include_str!("../pick.sql")
);
/// The routines for the users' own SQL.
const JOBS: &str = concat!(
    include_str!("../hints.sql"),
    include_str!("../call_checks.sql"),
    include_str!("../jobs.sql")
);
/// The last step of [`Amendment::WideLock`]. It waits for the commits that still run in replaced functions, and know only the older
/// lock. From then on, the function `lock_store` does not wait for that lock.
const RETIRE_OLDER_LOCK: &str = "
SELECT pg_advisory_xact_lock('aft.store'::regclass::oid::bigint);
DROP FUNCTION IF EXISTS aft.emit_entry;
CREATE OR REPLACE FUNCTION aft.older_commits_have_ended() RETURNS void LANGUAGE sql AS '';
GRANT EXECUTE ON FUNCTION aft.older_commits_have_ended TO PUBLIC;
";
/// The function that this step leaves.
const MARK_OF_WIDE_LOCK: &str = "older_commits_have_ended";
/// Begins the part of [`READY`] that keeps the tables.
const LIST_FUNCTIONS: &str = "-- LIST FUNCTIONS:";
/// A store that has this function has [`Amendment::ReadyLists`].
const MARK_OF_READY_LISTS: &str = PLANNED[PLANNED.len() - 1].name;
/// A store that has this procedure, too, has [`Amendment::Excerpts`].
const MARK_OF_EXCERPTS: &str = "pick_and_look_up";
/// Changes the tables of the format before, for the schema `aft`.
const UPGRADE: &str = include_str!("../upgrade.sql");
/// Begins the part of [`SQL`] that an upgrade runs as well.
const ALSO_IN_UPGRADE: &str = "-- UPGRADE:";
/// Begins the part of [`SQL`] that amends a store of the same format.
const AMENDMENT: &str = "-- AMENDMENT:";
/// Begins the function in [`SQL`] that lists keys.
const LISTING: &str = "-- LISTING:";
/// Begins the functions in [`SQL`] that decide outcomes, or delete garbage.
const COMMITS: &str = "-- COMMITS:";
/// Begins the second step of the amendment.
const GROUPS: &str = "-- Groups of commits.";
/// Begins a transaction that changes the store beside running commits. They wait while the transaction waits for a lock.
const BESIDE_COMMITS: &str =
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1500ms';";
/// The privileges that the user needs on each table, and on the functions.
const PRIVILEGES: &[(&str, &str)] = &[
    ("store", "SELECT"),
    ("store", "UPDATE"),
    ("outcomes", "SELECT"),
    ("outcomes", "INSERT"),
    ("outcomes", "UPDATE"),
    ("outcomes", "DELETE"),
    ("versions", "SELECT"),
    ("versions", "INSERT"),
    ("versions", "DELETE"),
    ("floors", "SELECT"),
    ("floors", "INSERT"),
    ("floors", "UPDATE"),
    ("floors", "DELETE"),
    ("range_floors", "SELECT"),
    ("range_floors", "INSERT"),
    ("range_floors", "DELETE"),
];

/// What later versions have added to a store of this format. Each amendment includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Amendment {
    None,
    /// That of version 0.5.0: the ready lists, and the functions of the frequent statements.
    ReadyLists,
    /// That of version 0.6.0: the look-ups that omit large write sets, new ready lists, fewer floors, and the routines for jobs.
    Excerpts,
    /// That of version 0.7.0: a lock with a key of 64 bits, which commits from SQL share, and commits that check the latest versions.
    WideLock,
    /// That of version 0.9.0: `emit` and `once` check their calls by the server's counters. The functions with which version 0.7.0
    /// has checked them stay in such a store, because a call that runs during the amendment still needs them.
    ///
    /// The check of version 0.8.0 refuses a duplicate in a column. So a store with that check lacks this amendment, and gets it.
    /// So does a store of version 0.9.0, whose `emit` only warns of bytes that a driver has passed as a string.
    CountedCalls,
}

impl Amendment {
    pub const ALL: [Self; 5] =
        [Self::None, Self::ReadyLists, Self::Excerpts, Self::WideLock, Self::CountedCalls];
    pub const NEWEST: Self = Self::CountedCalls;

    /// The amendment before this one.
    pub fn before(self) -> Option<Self> {
        Self::ALL.into_iter().rfind(|other| *other < self)
    }
}

/// Which amendment a store has.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Amended {
    /// The format of the tables. 0 for a store without a number, or without the tables that an amendment needs.
    pub format: i32,
    pub amendment: Amendment,
    /// Whether this user may add the rest.
    pub may_amend: bool,
    /// Whether [`Amendment::WideLock`] lacks at most [`RETIRE_OLDER_LOCK`].
    has_wide_lock_functions: bool,
}

/// What exists, and what the user may do with it.
#[derive(Debug)]
pub(crate) struct Found {
    /// Number of the server's version, such as 150018.
    pub version: i32,
    pub has_schema: bool,
    pub has_tables: bool,
    /// The missing privileges, as in a `GRANT`.
    pub missing: Vec<String>,
}

/// Looks at the schema. This works without any privilege on it.
pub(crate) async fn look(client: &Client, schema: &str) -> Result<Found, Error> {
    let (tables, privileges): (Vec<&str>, Vec<&str>) = PRIVILEGES.iter().copied().unzip();
    let statement = "
        WITH named AS (
            SELECT relname, c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace WHERE nspname = $1
        )
        SELECT current_setting('server_version_num')::integer,
            EXISTS (SELECT FROM pg_namespace WHERE nspname = $1),
            EXISTS (SELECT FROM named WHERE relname = 'store'),
            ARRAY(
                SELECT 'USAGE ON SCHEMA ' || nspname FROM pg_namespace
                WHERE nspname = $1 AND NOT has_schema_privilege(oid, 'USAGE')
            ) || ARRAY(
                SELECT string_agg(privilege, ', ') || ' ON ' || $1 || '.' || relname
                FROM unnest($2, $3) AS needed (relation, privilege) JOIN named ON relname = relation
                WHERE NOT has_table_privilege(oid, privilege)
                GROUP BY relname ORDER BY relname
            ) || ARRAY(
                SELECT 'EXECUTE ON FUNCTION ' || $1 || '.' || proname FROM pg_proc AS p JOIN pg_namespace AS n ON n.oid = pronamespace
                WHERE nspname = $1 AND proname <> ALL ($4) AND NOT has_function_privilege(p.oid, 'EXECUTE')
                ORDER BY proname
            )";
    // The owner grants these to the programs that need them.
    let of_users = owners::routines(JOBS);
    let parameters: [Parameter<'_>; 4] = [
        (&schema, Type::TEXT),
        (&tables, Type::TEXT_ARRAY),
        (&privileges, Type::TEXT_ARRAY),
        (&of_users, Type::TEXT_ARRAY),
    ];
    let rows = client.query_typed(statement, &parameters).await?;
    let mut found = Found { version: 0, has_schema: false, has_tables: false, missing: Vec::new() };
    for row in rows {
        found = Found {
            version: row.try_get(0)?,
            has_schema: row.try_get(1)?,
            has_tables: row.try_get(2)?,
            missing: row.try_get(3)?,
        };
    }
    Ok(found)
}

/// The statements that make the schema. One message runs them in one database transaction.
pub(crate) fn sql(schema: &str, has_schema: bool) -> String {
    let first = if has_schema { String::new() } else { format!("CREATE SCHEMA \"{schema}\";\n") };
    first
        + &in_schema(SQL, schema)
        + &additions(schema, Amendment::None)
        + &in_schema(RETIRE_OLDER_LOCK, schema)
}

/// The statements that upgrade the schema from the format before. One message runs them in one database transaction.
pub(crate) fn upgrade_sql(schema: &str) -> String {
    let tables = in_schema(UPGRADE, schema) + "\n" + &sql_from(ALSO_IN_UPGRADE, schema);
    tables
        + &additions(schema, Amendment::None)
        + &in_schema(RETIRE_OLDER_LOCK, schema)
        + &hand_over(schema)
}

/// What a store lacks that has this amendment.
fn additions(schema: &str, found: Amendment) -> String {
    let first =
        if found < Amendment::ReadyLists { faster_functions(schema) } else { String::new() };
    let look_ups = definitions(&PLANNED_FOR_EXCERPTS);
    let lists = if found < Amendment::Excerpts { READY } else { part_from(LIST_FUNCTIONS, READY) };
    first
        + "\n"
        + &sql_from(COMMITS, schema)
        + &in_schema(&format!("\n{look_ups}{lists}{JOBS}"), schema)
}

fn definitions(statements: &[Planned]) -> String {
    statements.iter().map(Planned::definition).collect()
}

/// The statement that gives all tables and routines to the owner of the store.
fn hand_over(schema: &str) -> String {
    let all = [
        SQL,
        READY,
        JOBS,
        RETIRE_OLDER_LOCK,
        &definitions(&PLANNED),
        &definitions(&PLANNED_FOR_EXCERPTS),
    ];
    in_schema(&owners::hand_over(&all.concat()), schema)
}

/// What [`Amendment::ReadyLists`] has beside the lists and the commits, which the next amendment replaces.
fn faster_functions(schema: &str) -> String {
    let functions = definitions(&PLANNED);
    let from_listing = sql_from(LISTING, schema);
    let listing = from_listing.split_inclusive("\n$$;\n").next().unwrap_or_default();
    format!("\n{listing}") + &in_schema(&format!("\n{functions}"), schema)
}

async fn has_function(client: &Client, schema: &str, name: &str) -> Result<bool, Error> {
    let statement = "SELECT FROM pg_proc JOIN pg_namespace AS n ON n.oid = pronamespace WHERE nspname = $1 AND proname = $2";
    let rows = client.query_typed(statement, &[(&schema, Type::TEXT), (&name, Type::TEXT)]).await?;
    Ok(!rows.is_empty())
}

fn sql_from(mark: &str, schema: &str) -> String {
    in_schema(part_from(mark, SQL), schema)
}

fn part_from<'a>(mark: &str, text: &'a str) -> &'a str {
    text.find(mark).and_then(|place| text.get(place..)).unwrap_or_default()
}

/// Which format and amendment the store has. Fails for a store without tables.
pub(crate) async fn amended(client: &Client, schema: &str) -> Result<Amended, Error> {
    // The restore of an older dump replaces functions, and leaves the newer ones alone. So the last columns read the texts of functions.
    let statement = "
        SELECT pg_has_role(relowner, 'USAGE') AND pg_has_role(proowner, 'USAGE')
            AND has_schema_privilege(n.oid, 'CREATE'),
            ARRAY(SELECT proname::text FROM pg_proc WHERE pronamespace = n.oid AND proname IN ($2, $3, $4)),
            coalesce((SELECT format FROM aft.store), 0),
            NOT EXISTS (SELECT FROM pg_proc WHERE pronamespace = n.oid AND proname = 'emit_commit' AND prosrc LIKE '%emit_entry%'),
            EXISTS (SELECT FROM pg_proc WHERE pronamespace = n.oid AND proname = 'once' AND prosrc LIKE '%check_repetition%')
                AND EXISTS (SELECT FROM pg_proc WHERE pronamespace = n.oid AND proname = 'check_repetition' AND prosrc LIKE '%RAISE WARNING%')
                AND EXISTS (SELECT FROM pg_proc WHERE pronamespace = n.oid AND proname = 'emit' AND prosrc LIKE '%looks like bytes%')
        FROM pg_namespace AS n
        JOIN pg_class ON relnamespace = n.oid AND relname = 'range_floors'
        JOIN pg_proc ON pronamespace = n.oid AND proname = 'check_guards'
        WHERE nspname = $1";
    let parameters: [Parameter<'_>; 4] = [
        (&schema, Type::TEXT),
        (&MARK_OF_READY_LISTS, Type::TEXT),
        (&MARK_OF_EXCERPTS, Type::TEXT),
        (&MARK_OF_WIDE_LOCK, Type::TEXT),
    ];
    let rows = client.query_typed(&in_schema(statement, schema), &parameters).await?;
    let Some(row) = rows.first() else {
        return Ok(Amended {
            format: 0,
            amendment: Amendment::None,
            may_amend: false,
            has_wide_lock_functions: false,
        });
    };
    let marks: Vec<&str> = row.try_get(1)?;
    let has_lists = marks.contains(&MARK_OF_READY_LISTS);
    let has_excerpts = has_lists && marks.contains(&MARK_OF_EXCERPTS);
    let has_wide_lock_functions = has_excerpts && row.try_get::<_, bool>(3)?;
    let has_wide_lock = has_wide_lock_functions && marks.contains(&MARK_OF_WIDE_LOCK);
    let amendment = if has_wide_lock && row.try_get::<_, bool>(4)? {
        Amendment::CountedCalls
    } else if has_wide_lock {
        Amendment::WideLock
    } else if has_excerpts {
        Amendment::Excerpts
    } else if has_lists {
        Amendment::ReadyLists
    } else {
        Amendment::None
    };
    Ok(Amended {
        format: row.try_get(2)?,
        amendment,
        may_amend: row.try_get(0)?,
        has_wide_lock_functions,
    })
}

/// Amends the store. Its format stays the same, so all versions that know this format work beside each other.
pub(crate) async fn amend(client: &Client, schema: &str) -> Result<(), Error> {
    if !has_function(client, schema, "decide_group").await? {
        amend_commits(client, schema).await?;
    }
    // Many workers may start at once after an upgrade. They take turns, and all but the first find their work done.
    let turn =
        in_schema("SELECT pg_advisory_xact_lock('aft.store'::regclass::oid::integer, -2);", schema);
    client.batch_execute(&format!("{BESIDE_COMMITS} {turn}")).await?;
    let found = amended(client, schema).await?;
    if found.amendment == Amendment::NEWEST {
        return Ok(());
    }
    let owned = hand_over(schema);
    if found.has_wide_lock_functions {
        let jobs = in_schema(JOBS, schema);
        client.batch_execute(&format!("{BESIDE_COMMITS} {turn}\n{jobs}{owned}")).await?;
    } else {
        let unmark =
            in_schema(&format!("DROP FUNCTION IF EXISTS aft.{MARK_OF_WIDE_LOCK};"), schema);
        let statements = additions(schema, found.amendment);
        client
            .batch_execute(&format!("{BESIDE_COMMITS} {turn} {unmark}\n{statements}{owned}"))
            .await?;
    }
    if found.amendment >= Amendment::WideLock {
        return Ok(());
    }
    let retire = in_schema(RETIRE_OLDER_LOCK, schema);
    client.batch_execute(&format!("{BESIDE_COMMITS} {turn}{retire}{owned}")).await
}

/// The steps of the amendment that version 0.3.0 knows.
async fn amend_commits(client: &Client, schema: &str) -> Result<(), Error> {
    let (all, second) = (sql_from(AMENDMENT, schema), sql_from(GROUPS, schema));
    let first = all.strip_suffix(&second).unwrap_or(&all);
    let owned = hand_over(schema);
    client.batch_execute(&format!("{BESIDE_COMMITS}\n{first}{owned}")).await?;
    // The lock waits for the commits that still run in the replaced function.
    let barrier = in_schema("LOCK TABLE aft.outcomes IN SHARE ROW EXCLUSIVE MODE;", schema);
    client.batch_execute(&format!("{BESIDE_COMMITS} {barrier}\n{second}{owned}")).await
}

/// The format of the store's tables.
pub(crate) async fn format(client: &Client, schema: &str) -> Result<i32, Error> {
    let statement = in_schema("SELECT format FROM aft.store", schema);
    let rows = client.query_typed(&statement, &[]).await?;
    // A store without a number was emptied.
    rows.first().map_or(Ok(0), |row| row.try_get(0))
}

/// Gives the table `store` its row, if the store has no data. A copy of only the schema lacks that row.
pub(crate) async fn complete_copy(client: &Client, schema: &str) -> Result<(), Error> {
    // Tables of the format before lack the column `has_guards`, so they get no wrong number.
    let statement = format!(
        "INSERT INTO aft.store (format, has_guards) SELECT {FORMAT}, false WHERE NOT EXISTS (SELECT FROM aft.outcomes) ON CONFLICT DO NOTHING"
    );
    client.batch_execute(&in_schema(&statement, schema)).await
}

/// Makes sure that new log entries get greater numbers than all stored ones.
///
/// The number of an entry contains the number of a database transaction. Another server, to which the tables were copied
/// (`pg_dump`), may be at a smaller number. The base is a part of the log's history, so all readers start again.
pub(crate) async fn raise_log_base(client: &Client, schema: &str) -> Result<(), Error> {
    let last = "(SELECT max(entry) FROM aft.outcomes)";
    let is_low =
        format!("{last} >= log_base + pg_snapshot_xmax(pg_current_snapshot())::text::bigint");
    // A server that takes no writes refuses even an update of no row.
    let look = in_schema(&format!("SELECT FROM aft.store WHERE {is_low}"), schema);
    if client.query_typed(&look, &[]).await?.is_empty() {
        return Ok(());
    }
    // Readers would miss a commit that has its number from the old base, and ends later. The lock waits for such commits.
    // The rank of a message from SQL is up to 2^31 above its entry.
    let raise = format!(
        "{BESIDE_COMMITS} LOCK TABLE aft.outcomes IN SHARE ROW EXCLUSIVE MODE;
        UPDATE aft.store SET log_base = {last} + 2147483648 WHERE {is_low}"
    );
    client.batch_execute(&in_schema(&raise, schema)).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_in_the_schema_are_replaced() {
        let sql = sql("other", false);
        assert!(sql.starts_with("CREATE SCHEMA \"other\";\n"));
        assert!(sql.contains("FUNCTION \"other\".decide("));
        assert!(!sql.contains("aft."), "also in comments");
        let sql = upgrade_sql("other");
        assert!(sql.contains("ALTER TABLE \"other\".versions ADD COLUMN expires"));
        assert!(sql.contains("FUNCTION \"other\".decide("));
        assert!(!sql.contains("CREATE TABLE \"other\".versions"), "this table is there");
        let sql = additions("other", Amendment::None);
        assert!(sql.contains("FUNCTION \"other\".list_keys("));
        assert!(sql.contains("FUNCTION \"other\".decide_outcome("));
        assert!(!sql.contains("ALTER TABLE \"other\".range_floors"), "an earlier step has that");
    }
}

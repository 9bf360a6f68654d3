//! The SQL of each call, and how its parameters and rows are converted.
//!
//! Every statement is sent without a name and with the types of its parameters. So a call takes one round trip, and
//! leaves nothing behind in the session. Poolers may therefore serve each call by another session.

use bytes::{Buf, Bytes};
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, SimpleQueryMessage};

use aft_core::AttemptId;
use aft_storage::Usage;

use super::fault::{Fault, Remedy};
use crate::call::{
    Call, Decision, Failure, NewValue, Primary, Reply, Status, StoredGuards, StoredRecord,
};
use crate::log::{LogMark, LogRow};
use crate::names::StoredVersion;

/// The schema in all texts of this file and of `schema.sql`.
const SCHEMA: &str = "aft.";

/// An expression for the [`Primary`].
macro_rules! primary {
    () => {
        "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint"
    };
}
/// The same if the server has synchronous standbys, or else NULL.
macro_rules! primary_with_standbys {
    () => {
        concat!(
            "CASE WHEN current_setting('synchronous_standby_names') <> '' THEN ",
            primary!(),
            " END"
        )
    };
}
/// A condition that is always true. It makes the transaction wait for the disks of the server and of its synchronous standbys.
/// It also lets the warning about a canceled wait through, which is the only sign of one. Both settings override those of the
/// database, the role and the session, and end with the transaction.
macro_rules! waits_for_standbys {
    () => {
        "set_config('client_min_messages', 'warning', true) <> ''
        AND set_config(
            'synchronous_commit',
            CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END,
            true
        ) <> ''"
    };
}

/// The first statement of each session.
pub(super) const ABOUT_SERVER: &str = concat!(
    "SELECT ",
    primary!(),
    ", pg_is_in_recovery(), current_setting('transaction_read_only')::boolean,
        current_setting('transaction_isolation') = 'read committed'"
);
const DECIDE: &str = concat!(
    "SELECT aft.decide($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16) WHERE ",
    waits_for_standbys!()
);
/// The server waits for its standbys only if a transaction has written to the write-ahead log. The lock does that, and
/// blocks no update of the row. It changes no data, so it is also taken on a server that is set to take no writes.
const CONFIRM: &str = concat!(
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SELECT ",
    primary!(),
    " FROM aft.store WHERE ",
    waits_for_standbys!(),
    " FOR KEY SHARE"
);
const ENABLE_GUARDS: &str = "SELECT aft.enable_guards()";
const OUTCOME: &str = concat!(
    "SELECT record || coalesce(write_set, ''), entry, ",
    primary_with_standbys!(),
    " FROM aft.outcomes WHERE id = $1"
);
const VERSIONS: &str = "
    SELECT found.value
    FROM unnest($1, $2, $3) WITH ORDINALITY AS wanted (key, timestamp, attempt, place)
    LEFT JOIN aft.versions AS found ON found.key = wanted.key AND found.timestamp = wanted.timestamp
        AND found.attempt = wanted.attempt COLLATE \"C\"
    ORDER BY place";
const LATEST_VERSIONS: &str = concat!(
    "SELECT record || write_set, entry, ",
    primary_with_standbys!(),
    "
    FROM unnest($1) WITH ORDINALITY AS wanted (key, place)
    LEFT JOIN LATERAL (
        SELECT attempt FROM aft.versions WHERE key = wanted.key ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN aft.outcomes ON id = split_part(latest.attempt, '.', 1) COLLATE \"C\"
    ORDER BY place"
);
const KEYS: &str = "SELECT whole_key FROM aft.list_keys($1, $2, $3)";
/// The first six columns say what this statement sees. They are on each row, and on a row of their own if there are no
/// commits. A page ends after 1 MiB of write sets. The last column says whether commits follow that are not on the page.
const LOG: &str = concat!(
    "WITH now AS MATERIALIZED (SELECT ",
    primary!(),
    " + log_base AS history,
            log_base + pg_snapshot_xmax(snapshot)::text::bigint AS log_end,
            ARRAY(SELECT log_base + xip::text::bigint FROM pg_snapshot_xip(snapshot) AS xip) AS open,
            pg_is_in_recovery() AS is_standby,
            (SELECT max(entry) FROM aft.outcomes) AS last_entry, ",
    primary_with_standbys!(),
    " AS primary_with_standbys
        FROM (SELECT (SELECT log_base FROM aft.store), pg_current_snapshot() AS snapshot) AS store
    )
    SELECT now.*, page.*
    FROM now LEFT JOIN (
        SELECT entry, record || write_set AS record, false AS is_cut
        FROM aft.outcomes WHERE entry = ANY ($2) AND writer IS DISTINCT FROM $3
        UNION ALL
        SELECT entry, record || write_set, place < count OR count = $4
        FROM (
            SELECT *, count(*) OVER (), row_number() OVER part AS place, sum(length(write_set)) OVER part AS bytes
            FROM (
                SELECT entry, record, write_set FROM aft.outcomes
                WHERE entry >= $1 AND writer IS DISTINCT FROM $3 ORDER BY entry LIMIT $4
            ) AS next
            WINDOW part AS (ORDER BY entry)
        ) AS next
        WHERE bytes - length(write_set) < 1048576
    ) AS page ON true
    ORDER BY page.entry"
);
/// The last examined version is always in the answer. The next part begins with this version, because only then its
/// successor is known.
const SUPERSEDED: &str = "
    SELECT key, timestamp, attempt, coalesce(is_superseded, false), place
    FROM (
        SELECT
            key, timestamp, attempt, row_number() OVER part AS place, count(*) OVER () AS count,
            lead(key) OVER part = key AND lead(timestamp) OVER part < $4 AS is_superseded
        FROM (
            SELECT key, timestamp, attempt FROM aft.versions WHERE (key, timestamp, attempt) >= ($1, $2, $3)
            ORDER BY key, timestamp, attempt LIMIT $5
        ) AS versions
        WINDOW part AS (ORDER BY key, timestamp, attempt)
    ) AS examined
    WHERE is_superseded OR place = count
    ORDER BY place";
const COLLECT: &str = "SELECT * FROM aft.collect($1, $2, $3)";
const FORGET_KEYS: &str = "SELECT * FROM aft.forget_keys($1, $2, $3)";
const FORGET: &str = "SELECT aft.forget($1, $2, $3)";
const USAGE: &str = "
    SELECT keys, versions, outcomes, log_entries, remains, bytes
    FROM (
        SELECT count(*) AS versions, count(*) FILTER (WHERE is_last) AS keys
        FROM (SELECT lead(key) OVER (ORDER BY key) IS DISTINCT FROM key AS is_last FROM aft.versions) AS versions
    ) AS of_versions, (
        SELECT count(*) AS outcomes, count(entry) AS log_entries, count(*) - count(write_set) AS remains FROM aft.outcomes
    ) AS of_outcomes, (
        SELECT (pg_total_relation_size('aft.versions') + pg_total_relation_size('aft.outcomes'))::bigint AS bytes
    ) AS of_files";
const STATUS: &str = "
    SELECT (extract(epoch FROM clock_timestamp()) * 1000000000)::bigint, pg_is_in_recovery(),
        current_setting('transaction_read_only')::boolean, NOT current_setting('fsync')::boolean";

/// A parameter of a statement, with its type.
type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The statements for one schema.
#[derive(Debug)]
pub(crate) struct Statements {
    decide: String,
    confirm: String,
    enable_guards: String,
    outcome: String,
    versions: String,
    latest_versions: String,
    keys: String,
    log: String,
    superseded: String,
    collect: String,
    forget_keys: String,
    forget: String,
    usage: String,
}

/// Puts the name of a schema into a text that names the schema `aft`.
pub(crate) fn in_schema(text: &str, schema: &str) -> String {
    text.replace(SCHEMA, &format!("\"{schema}\"."))
}

impl Statements {
    pub fn new(schema: &str) -> Self {
        let text = |text| in_schema(text, schema);
        Self {
            decide: text(DECIDE),
            confirm: text(CONFIRM),
            enable_guards: text(ENABLE_GUARDS),
            outcome: text(OUTCOME),
            versions: text(VERSIONS),
            latest_versions: text(LATEST_VERSIONS),
            keys: text(KEYS),
            log: text(LOG),
            superseded: text(SUPERSEDED),
            collect: text(COLLECT),
            forget_keys: text(FORGET_KEYS),
            forget: text(FORGET),
            usage: text(USAGE),
        }
    }

    /// Runs a call. Reads the server's messages to their end, because the server commits after it has sent the rows.
    pub async fn run(&self, client: &Client, call: &Call) -> Result<Reply, Fault> {
        match call {
            Call::Decide(decision) => self.decide(client, decision).await,
            Call::EnableGuards => {
                client.query_typed(&self.enable_guards, &[]).await?;
                Ok(Reply::Done)
            }
            Call::Confirm => confirmed(&client.simple_query(&self.confirm).await?),
            Call::Outcome(id) => {
                let id = id.as_str();
                let rows = client.query_typed(&self.outcome, &[(&id, Type::TEXT)]).await?;
                if rows.is_empty() {
                    return Ok(Reply::Records { records: vec![None], primary: None });
                }
                records(&rows)
            }
            Call::Versions(wanted) => found(&version_query(client, &self.versions, wanted).await?),
            Call::LatestVersions(keys) => {
                let keys = slices(keys);
                let parameters: [Parameter<'_>; 1] = [(&keys, Type::BYTEA_ARRAY)];
                records(&client.query_typed(&self.latest_versions, &parameters).await?)
            }
            Call::Keys { range, keys_max } => {
                let parameters: [Parameter<'_>; 3] = [
                    (&&range.start[..], Type::BYTEA),
                    (&&range.end[..], Type::BYTEA),
                    (keys_max, Type::INT4),
                ];
                found(&client.query_typed(&self.keys, &parameters).await?)
            }
            Call::Log { after, except, commits_max } => {
                let parameters: [Parameter<'_>; 4] = [
                    (&after.end, Type::INT8),
                    (&after.open, Type::INT8_ARRAY),
                    (except, Type::INT8),
                    (commits_max, Type::INT8),
                ];
                log(&client.query_typed(&self.log, &parameters).await?)
            }
            Call::Superseded { from, before, versions_max } => {
                let (key, timestamp, attempt) = match from {
                    Some(from) => (&from.key[..], from.timestamp, from.attempt.as_str()),
                    None => (&[][..], i64::MIN, ""),
                };
                let parameters: [Parameter<'_>; 5] = [
                    (&key, Type::BYTEA),
                    (&timestamp, Type::INT8),
                    (&attempt, Type::TEXT),
                    (before, Type::INT8),
                    (versions_max, Type::INT8),
                ];
                superseded(&client.query_typed(&self.superseded, &parameters).await?, *versions_max)
            }
            Call::Collect(versions) => {
                let row = only(version_query(client, &self.collect, versions).await?)?;
                Ok(Reply::Deleted { versions: number(&row, 0)?, records: number(&row, 1)? })
            }
            Call::ForgetKeys { after, ended_before, commits_max } => {
                let after = after.as_ref().map_or("", AttemptId::as_str);
                let parameters: [Parameter<'_>; 3] =
                    [(&after, Type::TEXT), (ended_before, Type::INT8), (commits_max, Type::INT4)];
                ended(&only(client.query_typed(&self.forget_keys, &parameters).await?)?)
            }
            Call::Forget { settled_before, late_before, outcomes_max } => {
                let parameters: [Parameter<'_>; 3] = [
                    (settled_before, Type::INT8),
                    (late_before, Type::INT8),
                    (outcomes_max, Type::INT4),
                ];
                let row = only(client.query_typed(&self.forget, &parameters).await?)?;
                Ok(Reply::Forgotten(number(&row, 0)?))
            }
            Call::Usage => usage(&only(client.query_typed(&self.usage, &[]).await?)?),
            Call::Status => status(&only(client.query_typed(STATUS, &[]).await?)?),
        }
    }

    async fn decide(&self, client: &Client, decision: &Decision) -> Result<Reply, Fault> {
        let made = decision.id.created_ns().and_then(|made| i64::try_from(made).ok());
        let commit = decision.commit.as_ref();
        let values = commit.map(|commit| Columns::of(&commit.values));
        let guards = commit.and_then(|commit| commit.guards.as_ref()).map(GuardColumns::of);
        let parameters: [Parameter<'_>; 16] = [
            (&decision.id.as_str(), Type::TEXT),
            (&made, Type::INT8),
            (&&decision.record[..], Type::BYTEA),
            (&commit.map(|commit| commit.timestamp), Type::INT8),
            (&commit.map(|commit| &commit.write_set[..]), Type::BYTEA),
            (&commit.map(|commit| commit.writer), Type::INT8),
            (&commit.map(|commit| commit.attempt.as_str()), Type::TEXT),
            (&values.as_ref().map(|values| &values.keys), Type::BYTEA_ARRAY),
            (&values.as_ref().map(|values| &values.values), Type::BYTEA_ARRAY),
            (&values.as_ref().and_then(|values| values.expiries.as_ref()), Type::INT8_ARRAY),
            (&values.as_ref().and_then(|values| values.long_keys.as_ref()), Type::BYTEA_ARRAY),
            (&guards.as_ref().map(|guards| &guards.keys), Type::BYTEA_ARRAY),
            (&guards.as_ref().map(|guards| &guards.timestamps), Type::INT8_ARRAY),
            (&guards.as_ref().map(|guards| &guards.attempts), Type::TEXT_ARRAY),
            (&guards.as_ref().map(|guards| &guards.range_starts), Type::BYTEA_ARRAY),
            (&guards.as_ref().map(|guards| &guards.range_ends), Type::BYTEA_ARRAY),
        ];
        decided(&only(client.query_typed(&self.decide, &parameters).await?)?)
    }
}

/// The written values as one array for each column.
struct Columns<'a> {
    keys: Vec<&'a [u8]>,
    values: Vec<&'a [u8]>,
    /// `None` if no value ends.
    expiries: Option<Vec<Option<i64>>>,
    /// `None` if no key is long.
    long_keys: Option<Vec<Option<&'a [u8]>>>,
}

impl<'a> Columns<'a> {
    fn of(values: &'a [NewValue]) -> Self {
        let expires = values.iter().any(|written| written.expires.is_some());
        let is_long = values.iter().any(|written| written.long_key.is_some());
        let long_keys = || values.iter().map(|written| written.long_key.as_deref()).collect();
        Self {
            keys: values.iter().map(|written| &written.key[..]).collect(),
            values: values.iter().map(|written| &written.value[..]).collect(),
            expiries: expires.then(|| values.iter().map(|written| written.expires).collect()),
            long_keys: is_long.then(long_keys),
        }
    }
}

/// The guards of a commit as one array for each column.
struct GuardColumns<'a> {
    keys: Vec<&'a [u8]>,
    timestamps: Vec<i64>,
    attempts: Vec<&'a str>,
    range_starts: Vec<&'a [u8]>,
    range_ends: Vec<&'a [u8]>,
}

impl<'a> GuardColumns<'a> {
    fn of(guards: &'a StoredGuards) -> Self {
        let (keys, versions): (Vec<_>, Vec<_>) = (guards.reads.iter())
            .map(|(key, read)| {
                // No version comes before these values.
                let version =
                    read.as_ref().map_or((-1, ""), |(at, attempt)| (*at, attempt.as_str()));
                (&key[..], version)
            })
            .unzip();
        let (timestamps, attempts) = versions.into_iter().unzip();
        let (range_starts, range_ends) =
            guards.ranges.iter().map(|range| (&range.start[..], &range.end[..])).unzip();
        Self { keys, timestamps, attempts, range_starts, range_ends }
    }
}

/// The answer of the function `decide`. No `TransactionRecord` begins with one of the first three bytes.
fn decided(row: &Row) -> Result<Reply, Fault> {
    let Some(mut answer) = bytes(row, 0)? else { return Ok(Reply::Outcome(None)) };
    let short = |_| Fault::unexpected("a refusal ends too early");
    match answer.first() {
        Some(0) => Ok(Reply::NoGuards),
        Some(1) => answer.slice(1..).try_get_i64().map(Reply::Stale).map_err(short),
        Some(2) => {
            answer.advance(1);
            let mut keys = Vec::new();
            while !answer.is_empty() {
                let size = answer.try_get_u32().map_err(short)? as usize;
                keys.push(answer.split_to(size.min(answer.len())));
            }
            Ok(Reply::Overtaken(keys))
        }
        _ => Ok(Reply::Outcome(Some(answer))),
    }
}

fn ended(row: &Row) -> Result<Reply, Fault> {
    let last = row.try_get::<_, Option<&str>>(3)?.map(attempt).transpose()?;
    let (versions, records) = (number(row, 0)?, number(row, 1)?);
    Ok(Reply::Ended { versions, records, examined: number(row, 2)?, last })
}

fn attempt(text: &str) -> Result<AttemptId, Fault> {
    AttemptId::parse(text).map_err(|why| Fault::unexpected(&why.to_string()))
}

fn slices(of: &[Bytes]) -> Vec<&[u8]> {
    of.iter().map(|bytes| &bytes[..]).collect()
}

/// Runs a statement about versions, whose parameters are their keys, timestamps and attempts.
async fn version_query(
    client: &Client,
    statement: &str,
    versions: &[StoredVersion],
) -> Result<Vec<Row>, Fault> {
    let keys: Vec<&[u8]> = versions.iter().map(|version| &version.key[..]).collect();
    let timestamps: Vec<i64> = versions.iter().map(|version| version.timestamp).collect();
    let attempts: Vec<&str> = versions.iter().map(|version| version.attempt.as_str()).collect();
    let parameters: [Parameter<'_>; 3] = [
        (&keys, Type::BYTEA_ARRAY),
        (&timestamps, Type::INT8_ARRAY),
        (&attempts, Type::TEXT_ARRAY),
    ];
    Ok(client.query_typed(statement, &parameters).await?)
}

fn found(rows: &[Row]) -> Result<Reply, Fault> {
    rows.iter().map(|row| bytes(row, 0)).collect::<Result<_, _>>().map(Reply::Found)
}

fn confirmed(messages: &[SimpleQueryMessage]) -> Result<Reply, Fault> {
    let started = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.try_get(0).ok()??.parse().ok(),
        _ => None,
    });
    let started = started.ok_or_else(|| Fault::unexpected("the table \"store\" has no row"))?;
    Ok(Reply::Confirmed(Primary(started)))
}

fn records(rows: &[Row]) -> Result<Reply, Fault> {
    let (mut records, mut primary) = (Vec::with_capacity(rows.len()), None);
    for row in rows {
        let entry = row.try_get(1)?;
        records.push(bytes(row, 0)?.map(|record| StoredRecord { record, entry }));
        primary = row.try_get::<_, Option<i64>>(2)?.map(Primary);
    }
    Ok(Reply::Records { records, primary })
}

fn log(rows: &[Row]) -> Result<Reply, Fault> {
    let first = rows.first().ok_or_else(|| Fault::unexpected("the table \"store\" has no row"))?;
    if first.try_get(3)? {
        let why = "the PostgreSQL server is a standby, which may lack the latest commits";
        let failure = Failure::NotDone(why.to_owned());
        return Err(Fault { failure, remedy: Remedy::Reconnect });
    }
    let now = LogMark {
        history: first.try_get::<_, i64>(0)?.cast_unsigned(),
        end: first.try_get(1)?,
        open: first.try_get(2)?,
    };
    let (mut commits, mut is_cut) = (Vec::with_capacity(rows.len()), false);
    for row in rows {
        if let (Some(entry), Some(record)) = (row.try_get(6)?, bytes(row, 7)?) {
            commits.push(LogRow { entry, record });
            is_cut = row.try_get(8)?;
        }
    }
    let (last_entry, primary): (Option<i64>, Option<i64>) = (first.try_get(4)?, first.try_get(5)?);
    if last_entry.is_some_and(|last| last >= now.end) {
        return Err(Fault::copied_log());
    }
    Ok(Reply::Log { now, last_entry, primary: primary.map(Primary), rows: commits, is_cut })
}

fn superseded(rows: &[Row], versions_max: i64) -> Result<Reply, Fault> {
    let (mut versions, mut examined, mut next) = (Vec::new(), 0, None);
    for row in rows {
        let attempt = attempt(row.try_get(2)?)?;
        let version = StoredVersion {
            key: bytes(row, 0)?.unwrap_or_default(),
            timestamp: row.try_get(1)?,
            attempt,
        };
        if row.try_get(3)? {
            versions.push(version.clone());
        }
        examined = number(row, 4)?;
        next = Some(version);
    }
    let next = next.filter(|_| examined >= versions_max.cast_unsigned());
    Ok(Reply::Superseded { versions, examined, next })
}

fn usage(row: &Row) -> Result<Reply, Fault> {
    let (keys, versions) = (number(row, 0)?, number(row, 1)?);
    Ok(Reply::Usage(Usage {
        keys,
        versions,
        superseded: versions.saturating_sub(keys),
        uncommitted: 0,
        outcomes: number(row, 2)?,
        log_entries: number(row, 3)?,
        remains: number(row, 4)?,
        bytes: number(row, 5)?,
    }))
}

fn status(row: &Row) -> Result<Reply, Fault> {
    Ok(Reply::Status(Status {
        wall_ns: number(row, 0)?,
        is_standby: row.try_get(1)?,
        is_read_only: row.try_get(2)?,
        is_volatile: row.try_get(3)?,
    }))
}

fn only(rows: Vec<Row>) -> Result<Row, Fault> {
    rows.into_iter().next().ok_or_else(|| Fault::unexpected("no row"))
}

fn bytes(row: &Row, column: usize) -> Result<Option<Bytes>, Fault> {
    Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(Bytes::copy_from_slice))
}

/// A number that is never negative.
fn number(row: &Row, column: usize) -> Result<u64, Fault> {
    Ok(row.try_get::<_, i64>(column)?.max(0).cast_unsigned())
}

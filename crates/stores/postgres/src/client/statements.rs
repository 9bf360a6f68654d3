//! The SQL of each call, and how its parameters and rows are converted.
//!
//! Every statement is sent without a name and with the types of its parameters. So a call takes one round trip, and
//! leaves nothing behind in the session. Poolers may therefore serve each call by another session.

use std::collections::HashMap;

use bytes::Bytes;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, SimpleQueryMessage};

use aft_core::{AttemptId, TransactionId};
use aft_storage::Usage;

use super::collector::CollectorStatements;
use super::decisions::{decide, decide_group};
use super::fault::{Fault, Remedy};
use super::horizon::{HorizonStatements, id_is_above_horizon};
use crate::call::{Call, Failure, Primary, Reply, Status, StoredRecord};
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

/// The steps that delete what the commits in `part` have written and what has ended before `$2`, unless a key has an older version.
macro_rules! delete_ended {
    () => {
        "locked AS MATERIALIZED (
        SELECT attempt FROM part JOIN aft.outcomes ON id = split_part(attempt, '.', 1) COLLATE \"C\"
        WHERE first_end < $2 FOR NO KEY UPDATE OF outcomes SKIP LOCKED
    ), deleted AS (
        DELETE FROM aft.versions AS one
        WHERE one.attempt = ANY (ARRAY(SELECT attempt FROM locked)) AND one.expires < $2 AND one.timestamp < $2
            AND NOT EXISTS (
                SELECT FROM aft.versions AS older
                WHERE older.key = one.key AND (older.timestamp, older.attempt) < (one.timestamp, one.attempt)
            )
        RETURNING one.attempt
    ), changed AS (
        UPDATE aft.outcomes SET
            versions = versions - less.count,
            entry = CASE WHEN versions > less.count THEN entry END,
            write_set = CASE WHEN versions > less.count THEN write_set END
        FROM (SELECT split_part(attempt, '.', 1) COLLATE \"C\" AS id, count(*)::integer FROM deleted GROUP BY 1) AS less
        WHERE outcomes.id = less.id
        RETURNING outcomes.versions
    )"
    };
}
pub(super) use delete_ended;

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
/// For a commit that relies on versions: the server must have them. The function `decide`, which older sidecars share, looks only
/// for newer ones. A version with a value stays until a newer one has arrived.
const DECIDE_EXACT: &str = concat!(
    "SELECT CASE WHEN EXISTS (SELECT FROM aft.outcomes WHERE id = $1) OR NOT EXISTS (
        SELECT FROM unnest($12, $13, $14) AS read (key, timestamp, attempt)
        WHERE read.attempt <> '' AND (
            SELECT true FROM aft.versions AS found
            WHERE found.key = read.key AND (found.timestamp, found.attempt) >= (read.timestamp, read.attempt COLLATE \"C\")
            LIMIT 1
        ) IS NULL
    ) THEN aft.decide($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16) ELSE '\\x02' END WHERE ",
    waits_for_standbys!()
);
/// For ABORTED. The function `decide` refuses only late commits, but an id that is as old may have had a commit as its outcome.
const DECIDE_ABORTED: &str = concat!(
    "SELECT CASE WHEN NOT EXISTS (SELECT FROM aft.outcomes WHERE id = $1) AND EXISTS (
        SELECT FROM aft.store WHERE $2 < late_before AND late_before <= extract(epoch FROM clock_timestamp()) * 1000000000
            AND NOT ",
    id_is_above_horizon!(),
    ") THEN '\\x04' ELSE aft.decide($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16) END WHERE ",
    waits_for_standbys!()
);
const DECIDE_GROUP: &str = concat!(
    "SELECT aft.decide_group($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19) WHERE ",
    waits_for_standbys!()
);
/// The server waits for its standbys only if a transaction has written to the write-ahead log. The lock does that, and
/// blocks no update of the row. It changes no data, so it is also taken on a server that is set to take no writes.
/// A backend waits for absent standbys even after its client has ended. The advisory locks let at most three of them do so.
const CONFIRM: &str = concat!(
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL lock_timeout = '500ms';
    SELECT FROM pg_advisory_xact_lock('aft.store'::regclass::oid::integer, pg_backend_pid() % 3); SELECT ",
    primary!(),
    " FROM aft.store WHERE ",
    waits_for_standbys!(),
    " FOR KEY SHARE"
);
const ENABLE_GUARDS: &str = "SELECT aft.enable_guards()";
/// Returns only the outcomes that exist.
const OUTCOMES: &str = concat!(
    "SELECT record || coalesce(write_set, ''), entry, ",
    primary_with_standbys!(),
    ", id FROM aft.outcomes WHERE id = ANY ($1)"
);
const VERSIONS: &str = "
    SELECT value
    FROM (
        SELECT found.value, place, sum(coalesce(octet_length(found.value), 0)) OVER (ORDER BY place) AS bytes
        FROM unnest($1, $2, $3) WITH ORDINALITY AS wanted (key, timestamp, attempt, place)
        LEFT JOIN aft.versions AS found ON found.key = wanted.key AND found.timestamp = wanted.timestamp
            AND found.attempt = wanted.attempt COLLATE \"C\"
    ) AS measured
    WHERE bytes <= $4
    ORDER BY place";
/// Of the keys of one commit, only the first has the record.
const LATEST_VERSIONS: &str = concat!(
    "SELECT CASE WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record || write_set END, entry, ",
    primary_with_standbys!(),
    "
    FROM unnest($1) WITH ORDINALITY AS wanted (key, place)
    LEFT JOIN LATERAL (
        SELECT attempt FROM aft.versions WHERE key = wanted.key ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN aft.outcomes ON id = split_part(latest.attempt, '.', 1) COLLATE \"C\"
    ORDER BY place"
);
const READ_LATEST: &str = concat!(
    "SELECT CASE WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record || write_set END, entry, ",
    primary_with_standbys!(),
    ", CASE WHEN sum(octet_length(value)) OVER (ORDER BY place) <= $2 THEN value END
    FROM unnest($1) WITH ORDINALITY AS wanted (key, place)
    LEFT JOIN LATERAL (
        SELECT attempt, value FROM aft.versions WHERE key = wanted.key ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN aft.outcomes ON id = split_part(latest.attempt, '.', 1) COLLATE \"C\"
    ORDER BY place"
);
/// The last column is the time of [`COLLECT`]. A sweep deletes that time like any floor, when it is before `late_before`.
const OLDER_VERSIONS: &str = concat!(
    "SELECT CASE WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record || write_set END, entry, ",
    primary_with_standbys!(),
    ", greatest(
        (SELECT floor FROM aft.floors WHERE key = '' ORDER BY floor DESC LIMIT 1), (SELECT late_before FROM aft.store), 0
    )
    FROM unnest($1, $2) WITH ORDINALITY AS wanted (key, bound, place)
    LEFT JOIN LATERAL (
        SELECT attempt FROM aft.versions WHERE key = wanted.key AND timestamp < wanted.bound
        ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS older ON true
    LEFT JOIN aft.outcomes ON id = split_part(older.attempt, '.', 1) COLLATE \"C\"
    ORDER BY place"
);
const KEYS: &str = "SELECT whole_key FROM aft.list_keys($1, $2, $3)";
/// The mirror image of the function `list_keys`. It is no function, so that it needs no upgrade of the schema.
const LAST_KEYS: &str = "
    WITH RECURSIVE short (key, place) AS (
        (SELECT key, 1 FROM aft.versions WHERE key >= $1 AND key < $2 ORDER BY key DESC LIMIT 1)
        UNION ALL
        SELECT previous.key, short.place + 1 FROM short, LATERAL (
            SELECT one.key FROM aft.versions AS one WHERE one.key >= $1 AND one.key < short.key ORDER BY one.key DESC LIMIT 1
        ) AS previous
        WHERE short.place < $3
    ), long AS (
        SELECT DISTINCT ON (substring(long_key FOR 1000), long_key) long_key FROM aft.versions
        WHERE long_key IS NOT NULL AND long_key >= $1 AND long_key < $2
            AND substring(long_key FOR 1000) >= substring($1 FOR 1000)
            AND substring(long_key FOR 1000) <= substring($2 FOR 1000)
        ORDER BY substring(long_key FOR 1000) DESC, long_key DESC LIMIT $3
    )
    SELECT key FROM short UNION ALL SELECT long_key FROM long ORDER BY 1 DESC LIMIT $3";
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
/// Also stores the greatest timestamp of a version that has superseded a deleted one. That is the floor of the empty key, which no
/// commit can write. So the tables stay as older versions of aft know them.
const COLLECT: &str = "
    WITH raised AS (
        INSERT INTO aft.floors (key, floor) SELECT ''::bytea, $4
        WHERE NOT EXISTS (SELECT FROM aft.floors WHERE key = '' AND floor >= $4) ON CONFLICT DO NOTHING
    ), replaced AS (
        DELETE FROM aft.floors
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM aft.floors WHERE key = '' AND floor < $4 FOR UPDATE SKIP LOCKED))
    )
    SELECT * FROM aft.collect($1, $2, $3)";
/// The part also ends with the commit of its 2,000th version, and then counts as full. Commits that another process has locked are
/// left to the next sweep. A lost deletion is repeated by a sweep, so the reply need not wait for the disk.
const FORGET_KEYS: &str = concat!(
    "WITH cut AS MATERIALIZED (
        SELECT attempt FROM aft.versions WHERE expires IS NOT NULL AND attempt > $1 ORDER BY attempt OFFSET 2000 LIMIT 1
    ), part AS MATERIALIZED (
        SELECT attempt, min(expires) AS first_end FROM aft.versions
        WHERE expires IS NOT NULL AND attempt > $1 AND attempt <= coalesce((SELECT attempt FROM cut), '~')
        GROUP BY attempt ORDER BY attempt LIMIT $3
    ), ",
    delete_ended!(),
    "
    SELECT (SELECT count(*) FROM deleted), (SELECT count(*) FROM changed WHERE versions = 0),
        CASE WHEN EXISTS (SELECT FROM cut) THEN $3::bigint ELSE (SELECT count(*) FROM part) END,
        (SELECT max(attempt) FROM part)
    WHERE set_config('synchronous_commit', 'off', true) <> ''"
);
const FORGET: &str = "SELECT aft.forget($1, $2, $3)";
/// Returns where the next part begins, or no row. A `late_before` in the future is from a wrong clock.
const FORGET_FLOORS: &str = "
    WITH late AS (
        SELECT late_before FROM aft.store
        WHERE late_before <= extract(epoch FROM clock_timestamp()) * 1000000000
            AND set_config('synchronous_commit', 'off', true) <> ''
    ), part AS (
        SELECT ctid, key, floor FROM aft.floors WHERE (key, floor) > ($1, $2) ORDER BY key, floor LIMIT $3
    ), of_keys AS (
        DELETE FROM aft.floors WHERE ctid = ANY (ARRAY(SELECT ctid FROM part WHERE floor < (SELECT * FROM late)))
    ), of_ranges AS (
        DELETE FROM aft.range_floors
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM aft.range_floors WHERE floor < (SELECT * FROM late) LIMIT $3))
        RETURNING floor
    )
    SELECT * FROM (SELECT key, floor FROM part UNION ALL SELECT $1, $2) AS examined
    WHERE $3 IN ((SELECT count(*) FROM part), (SELECT count(*) FROM of_ranges))
    ORDER BY key DESC, floor DESC LIMIT 1";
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
const STATUS: &str = concat!(
    "SELECT (extract(epoch FROM clock_timestamp()) * 1000000000)::bigint, pg_is_in_recovery(),
        current_setting('transaction_read_only')::boolean, NOT current_setting('fsync')::boolean,
        coalesce((SELECT format FROM aft.store), 0)::bigint, coalesce((SELECT log_base FROM aft.store), 0) + ",
    primary!(),
    ", coalesce((
            SELECT (SELECT max(entry) FROM aft.outcomes) >= log_base + pg_snapshot_xmax(pg_current_snapshot())::text::bigint
            FROM aft.store
        ), false)"
);

/// A parameter of a statement, with its type.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The statements for one schema.
#[derive(Debug)]
pub(crate) struct Statements {
    decide: String,
    decide_exact: String,
    decide_aborted: String,
    decide_group: String,
    confirm: String,
    enable_guards: String,
    outcomes: String,
    versions: String,
    latest_versions: String,
    read_latest: String,
    older_versions: String,
    keys: String,
    last_keys: String,
    log: String,
    superseded: String,
    collect: String,
    forget_keys: String,
    forget: String,
    forget_floors: String,
    collector: CollectorStatements,
    horizon: HorizonStatements,
    usage: String,
    status: String,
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
            decide_exact: text(DECIDE_EXACT),
            decide_aborted: text(DECIDE_ABORTED),
            decide_group: text(DECIDE_GROUP),
            confirm: text(CONFIRM),
            enable_guards: text(ENABLE_GUARDS),
            outcomes: text(OUTCOMES),
            versions: text(VERSIONS),
            latest_versions: text(LATEST_VERSIONS),
            read_latest: text(READ_LATEST),
            older_versions: text(OLDER_VERSIONS),
            keys: text(KEYS),
            last_keys: text(LAST_KEYS),
            log: text(LOG),
            superseded: text(SUPERSEDED),
            collect: text(COLLECT),
            forget_keys: text(FORGET_KEYS),
            forget: text(FORGET),
            forget_floors: text(FORGET_FLOORS),
            collector: CollectorStatements::new(schema),
            horizon: HorizonStatements::new(schema),
            usage: text(USAGE),
            status: text(STATUS),
        }
    }

    /// Runs a call. Reads the server's messages to their end, because the server commits after it has sent the rows.
    pub async fn run(&self, client: &Client, call: &Call) -> Result<Reply, Fault> {
        match call {
            Call::Decide(decision) if decision.must_exist(&[]).any(|must| must) => {
                decide(client, &self.decide_exact, decision).await
            }
            Call::Decide(decision) if decision.commit.is_none() => {
                decide(client, &self.decide_aborted, decision).await
            }
            Call::Decide(decision) => decide(client, &self.decide, decision).await,
            Call::DecideGroup(group) => decide_group(client, &self.decide_group, group).await,
            Call::EnableGuards => {
                client.query_typed(&self.enable_guards, &[]).await?;
                Ok(Reply::Done)
            }
            Call::Confirm => confirmed(&client.simple_query(&self.confirm).await?),
            Call::Outcomes(ids) => {
                let ids: Vec<_> = ids.iter().map(TransactionId::as_str).collect();
                let rows = client.query_typed(&self.outcomes, &[(&ids, Type::TEXT_ARRAY)]).await?;
                outcomes(&ids, &rows)
            }
            Call::Versions(wanted, bytes_max) => {
                found(&version_query(client, &self.versions, wanted, bytes_max).await?)
            }
            Call::LatestVersions(keys) => {
                let keys = slices(keys);
                let parameters: [Parameter<'_>; 1] = [(&keys, Type::BYTEA_ARRAY)];
                let rows = client.query_typed(&self.latest_versions, &parameters).await?;
                let (records, primary) = records(&rows)?;
                Ok(Reply::Records { records, primary })
            }
            Call::ReadLatest(keys, bytes_max) => {
                latest(client, &self.read_latest, keys, bytes_max).await
            }
            Call::OlderVersions(wanted) => older(client, &self.older_versions, wanted).await,
            Call::Keys { range, keys_max, reverse } => {
                let parameters: [Parameter<'_>; 3] = [
                    (&&range.start[..], Type::BYTEA),
                    (&&range.end[..], Type::BYTEA),
                    (keys_max, Type::INT4),
                ];
                let statement = if *reverse { &self.last_keys } else { &self.keys };
                found(&client.query_typed(statement, &parameters).await?)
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
            Call::Collect(versions, up_to) => {
                let row = only(version_query(client, &self.collect, versions, up_to).await?)?;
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
            Call::ForgetFloors { after: (key, floor), floors_max } => {
                let parameters: [Parameter<'_>; 3] =
                    [(&&key[..], Type::BYTEA), (floor, Type::INT8), (floors_max, Type::INT8)];
                floors(&client.query_typed(&self.forget_floors, &parameters).await?)
            }
            Call::SupersededOf { keys, before, versions_max } => {
                self.collector.superseded_of(client, keys, before, versions_max).await
            }
            Call::ForgetKeysOf { attempts, ended_before } => {
                self.collector.forget_keys_of(client, attempts, ended_before).await
            }
            Call::CollectorState => self.collector.state(client).await,
            Call::ReplaceCollectorState { old, new } => {
                self.collector.replace_state(client, old, new).await
            }
            Call::Horizon => self.horizon.read(client).await,
            Call::ReplaceHorizon { old, new } => self.horizon.replace(client, old, new).await,
            Call::Usage => usage(&only(client.query_typed(&self.usage, &[]).await?)?),
            Call::Status => status(&only(client.query_typed(&self.status, &[]).await?)?),
        }
    }
}

fn ended(row: &Row) -> Result<Reply, Fault> {
    let last = row.try_get::<_, Option<&str>>(3)?.map(attempt).transpose()?;
    let (versions, records) = (number(row, 0)?, number(row, 1)?);
    Ok(Reply::Ended { versions, records, examined: number(row, 2)?, last })
}

fn floors(rows: &[Row]) -> Result<Reply, Fault> {
    let Some(row) = rows.first() else { return Ok(Reply::Floors(None)) };
    Ok(Reply::Floors(Some((bytes(row, 0)?.unwrap_or_default(), row.try_get(1)?))))
}

fn attempt(text: &str) -> Result<AttemptId, Fault> {
    AttemptId::parse(text).map_err(|why| Fault::unexpected(&why.to_string()))
}

pub(super) fn slices(of: &[Bytes]) -> Vec<&[u8]> {
    of.iter().map(|bytes| &bytes[..]).collect()
}

/// Runs a statement about versions, whose parameters are their keys, timestamps and attempts, and a number.
async fn version_query(
    client: &Client,
    statement: &str,
    versions: &[StoredVersion],
    number: &i64,
) -> Result<Vec<Row>, Fault> {
    let keys: Vec<&[u8]> = versions.iter().map(|version| &version.key[..]).collect();
    let timestamps: Vec<i64> = versions.iter().map(|version| version.timestamp).collect();
    let attempts: Vec<&str> = versions.iter().map(|version| version.attempt.as_str()).collect();
    let parameters: [Parameter<'_>; 4] = [
        (&keys, Type::BYTEA_ARRAY),
        (&timestamps, Type::INT8_ARRAY),
        (&attempts, Type::TEXT_ARRAY),
        (number, Type::INT8),
    ];
    Ok(client.query_typed(statement, &parameters).await?)
}

pub(super) fn found(rows: &[Row]) -> Result<Reply, Fault> {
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

async fn latest(
    client: &Client,
    statement: &str,
    keys: &[Bytes],
    bytes_max: &i64,
) -> Result<Reply, Fault> {
    let keys = slices(keys);
    let parameters: [Parameter<'_>; 2] = [(&keys, Type::BYTEA_ARRAY), (bytes_max, Type::INT8)];
    let rows = client.query_typed(statement, &parameters).await?;
    let values = rows.iter().map(|row| bytes(row, 3)).collect::<Result<_, _>>()?;
    let (records, primary) = records(&rows)?;
    Ok(Reply::Latest { records, primary, values })
}

async fn older(client: &Client, statement: &str, wanted: &[(Bytes, i64)]) -> Result<Reply, Fault> {
    let keys: Vec<&[u8]> = wanted.iter().map(|(key, _)| &key[..]).collect();
    let bounds: Vec<i64> = wanted.iter().map(|(_, bound)| *bound).collect();
    let parameters: [Parameter<'_>; 2] = [(&keys, Type::BYTEA_ARRAY), (&bounds, Type::INT8_ARRAY)];
    let rows = client.query_typed(statement, &parameters).await?;
    let collected_up_to = rows.first().map_or(Ok(0), |row| row.try_get(3))?;
    let (records, primary) = records(&rows)?;
    Ok(Reply::Older { records, primary, collected_up_to })
}

/// The record for each row. Rows with the same log entry share the record of the first one.
fn records(rows: &[Row]) -> Result<(Vec<Option<StoredRecord>>, Option<Primary>), Fault> {
    let (mut records, mut primary) = (Vec::with_capacity(rows.len()), None);
    let mut of_entry = HashMap::new();
    for row in rows {
        let entry: Option<i64> = row.try_get(1)?;
        of_entry.extend(bytes(row, 0)?.map(|record| (entry, record)));
        records.push(
            of_entry.get(&entry).map(|record| StoredRecord { record: record.clone(), entry }),
        );
        primary = row.try_get::<_, Option<i64>>(2)?.map(Primary);
    }
    Ok((records, primary))
}

/// The outcomes in the order of `ids`.
fn outcomes(ids: &[&str], rows: &[Row]) -> Result<Reply, Fault> {
    let (mut records, mut primary) = (vec![None; ids.len()], None);
    for row in rows {
        let (entry, id): (_, &str) = (row.try_get(1)?, row.try_get(3)?);
        let found = bytes(row, 0)?.map(|record| StoredRecord { record, entry });
        for (_, record) in ids.iter().zip(&mut records).filter(|(wanted, _)| **wanted == id) {
            record.clone_from(&found);
        }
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

/// The version that the first three columns name.
pub(super) fn stored_version(row: &Row) -> Result<StoredVersion, Fault> {
    let (key, attempt) = (bytes(row, 0)?.unwrap_or_default(), attempt(row.try_get(2)?)?);
    Ok(StoredVersion { key, timestamp: row.try_get(1)?, attempt })
}

fn superseded(rows: &[Row], versions_max: i64) -> Result<Reply, Fault> {
    let (mut versions, mut examined, mut next) = (Vec::new(), 0, None);
    for row in rows {
        let version = stored_version(row)?;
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
        format: number(row, 4)?,
        history: number(row, 5)?,
        is_log_copied: row.try_get(6)?,
    }))
}

pub(super) fn only(rows: Vec<Row>) -> Result<Row, Fault> {
    rows.into_iter().next().ok_or_else(|| Fault::unexpected("no row"))
}

pub(super) fn bytes(row: &Row, column: usize) -> Result<Option<Bytes>, Fault> {
    Ok(row.try_get::<_, Option<&[u8]>>(column)?.map(Bytes::copy_from_slice))
}

/// A number that is never negative.
pub(super) fn number(row: &Row, column: usize) -> Result<u64, Fault> {
    Ok(row.try_get::<_, i64>(column)?.max(0).cast_unsigned())
}

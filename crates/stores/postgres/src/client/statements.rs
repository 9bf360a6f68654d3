//! Runs the statement of each call, and converts its parameters and rows.
//!
//! A statement is sent with the types of its parameters, so a call takes one round trip. Behind a pooler, it leaves nothing in the
//! session, so another session may serve the next call. The frequent statements call [functions with their plans](super::plans).

use bytes::Bytes;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Row, SimpleQueryMessage};

use aft_core::{AttemptId, TransactionId};
use aft_storage::Usage;

use super::collector::CollectorStatements;
use super::decisions::{decide, decide_group};
use super::fault::{Fault, Remedy};
use super::horizon::HorizonStatements;
use super::identity::IdentityStatements;
use super::lookups::{latest, older, page, records, survey};
use super::prepared::Frequent;
use super::schema::Amendment;
use super::{ready, sql};
use crate::call::{Call, Decision, Failure, Primary, Reply, Status, StoredRecord};
use crate::log::{LogMark, LogRow};
use crate::names::StoredVersion;

/// The schema in all texts of this file and of `schema.sql`.
const SCHEMA: &str = "aft.";

/// A parameter of a statement, with its type.
pub(super) type Parameter<'a> = (&'a (dyn ToSql + Sync), Type);

/// The statements for one schema.
#[derive(Debug)]
pub(crate) struct Statements {
    amendment: Amendment,
    decide: String,
    /// For a commit with [`is_latest`](crate::call::NewCommit::is_latest), if the store's function cannot check that.
    look_and_decide: Option<String>,
    decide_aborted: String,
    decide_group: String,
    confirm: String,
    enable_guards: String,
    outcomes: String,
    versions: String,
    latest_versions: String,
    read_latest: String,
    older_versions: String,
    survey: String,
    keys: String,
    last_keys: String,
    page: String,
    last_page: String,
    log: String,
    superseded: String,
    collect: String,
    forget_keys: String,
    forget: String,
    forget_marks: String,
    forget_floors: String,
    collector: CollectorStatements,
    horizon: HorizonStatements,
    identity: IdentityStatements,
    pick: String,
    usage: String,
    status: String,
}

/// Puts the name of a schema into a text that names the schema `aft`.
pub(crate) fn in_schema(text: &str, schema: &str) -> String {
    text.replace(SCHEMA, &format!("\"{schema}\"."))
}

impl Statements {
    /// The statements for a store with this amendment.
    pub fn new(schema: &str, amendment: Amendment) -> Self {
        let text = |text| in_schema(text, schema);
        let is_amended = amendment >= Amendment::ReadyLists;
        let has_excerpts = amendment >= Amendment::Excerpts;
        let has_wide_lock = amendment >= Amendment::WideLock;
        let decide = text(match amendment {
            Amendment::None => sql::DECIDE_UNAMENDED,
            Amendment::ReadyLists | Amendment::Excerpts => sql::DECIDE_OUTCOME,
            Amendment::WideLock | Amendment::CountedCalls => sql::DECIDE,
        });
        let look_and_decide =
            format!("SELECT coalesce(({}), ({decide}))", text(sql::LATER_VERSION));
        Self {
            amendment,
            survey: sql::PLANNED_SURVEY.statement(schema, has_excerpts),
            decide,
            look_and_decide: (!has_wide_lock).then_some(look_and_decide),
            decide_aborted: text(sql::DECIDE_ABORTED),
            decide_group: text(if has_wide_lock {
                sql::DECIDE_TOGETHER
            } else {
                sql::DECIDE_GROUP
            }),
            confirm: text(sql::CONFIRM),
            enable_guards: text(sql::ENABLE_GUARDS),
            outcomes: sql::PLANNED_OUTCOMES.statement(schema, is_amended),
            versions: sql::PLANNED_VERSIONS.statement(schema, is_amended),
            latest_versions: sql::PLANNED_LATEST_VERSIONS.statement(schema, is_amended),
            read_latest: sql::PLANNED_READ_LATEST.statement(schema, has_excerpts),
            older_versions: text(sql::OLDER_VERSIONS),
            keys: sql::PLANNED_KEYS.statement(schema, is_amended),
            last_keys: text(sql::LAST_KEYS),
            page: sql::PLANNED_PAGE.statement(schema, has_excerpts),
            last_page: sql::PLANNED_LAST_PAGE.statement(schema, has_excerpts),
            log: sql::PLANNED_LOG.statement(schema, is_amended),
            superseded: text(sql::SUPERSEDED),
            collect: text(sql::COLLECT),
            forget_keys: text(sql::FORGET_KEYS),
            forget: text(sql::FORGET),
            forget_marks: text(sql::FORGET_MARKS),
            forget_floors: text(sql::FORGET_FLOORS),
            collector: CollectorStatements::new(schema),
            horizon: HorizonStatements::new(schema, has_wide_lock),
            identity: IdentityStatements::new(schema),
            pick: text(if has_excerpts { ready::PICK_AND_LOOK_UP } else { ready::PICK }),
            usage: text(sql::USAGE),
            status: sql::PLANNED_STATUS.statement(schema, is_amended),
        }
    }

    /// Runs a call. Reads the server's messages to their end, because the server commits after it has sent the rows.
    pub async fn run(&self, session: Frequent<'_>, call: &Call) -> Result<Reply, Fault> {
        // The server would keep a plan that it has made for small tables, so only calls of functions are prepared.
        let is_function = match call {
            Call::Decide(decision) => {
                decision.commit.is_some() && self.with_look(decision).is_none()
            }
            Call::Keys { reverse, .. } => !reverse,
            Call::ReadLatest(..) | Call::Page(_) | Call::Survey(_) => {
                self.amendment >= Amendment::Excerpts
            }
            Call::DecideGroup(_)
            | Call::Outcomes(_)
            | Call::Versions(..)
            | Call::LatestVersions(_)
            | Call::Log { .. }
            | Call::Pick(_)
            | Call::Status => true,
            _ => false,
        };
        let prepared = session.prepared.filter(|_| is_function && self.amendment > Amendment::None);
        self.send(Frequent { prepared, ..session }, call).await
    }

    /// The statement for a commit that needs a look at the latest versions first.
    fn with_look(&self, decision: &Decision) -> Option<&String> {
        self.look_and_decide.as_ref().filter(|_| decision.is_latest())
    }

    /// Whether the statement of a call commits by itself, and so cannot run in a transaction.
    pub fn commits_by_itself(&self, call: &Call) -> bool {
        matches!(call, Call::Pick(_)) && self.amendment >= Amendment::Excerpts
    }

    /// Reads an outcome that was too long for the answer of a decision. That takes no lock, so it follows the call's transaction.
    pub async fn complete(
        &self,
        client: &Client,
        call: &Call,
        reply: Reply,
    ) -> Result<Reply, Fault> {
        let Call::Decide(decision) = call else { return Ok(reply) };
        if !matches!(&reply, Reply::Outcome(Some(cut)) if cut.len() == sql::DECIDED_BYTES_MAX) {
            return Ok(reply);
        }
        let ids = [decision.id.as_str()];
        let rows = client.query_typed(&self.outcomes, &[(&&ids[..], Type::TEXT_ARRAY)]).await;
        // The id has an outcome, so no failure may count as a refusal.
        let record = rows.ok().and_then(|rows| bytes(rows.first()?, 0).ok()?);
        let record = record.ok_or_else(|| Fault::unexpected("an outcome cannot be read"))?;
        Ok(Reply::Outcome(Some(record)))
    }

    async fn send(&self, client: Frequent<'_>, call: &Call) -> Result<Reply, Fault> {
        match call {
            Call::Decide(decision) if decision.commit.is_some() => {
                decide(client, self.with_look(decision).unwrap_or(&self.decide), decision).await
            }
            Call::Decide(decision) => decide(client, &self.decide_aborted, decision).await,
            Call::DecideGroup(group)
                if group.iter().any(|commit| self.with_look(commit).is_some()) =>
            {
                Ok(Reply::Busy)
            }
            Call::DecideGroup(group) => decide_group(client, &self.decide_group, group).await,
            Call::EnableGuards => {
                client.query_typed(&self.enable_guards, &[]).await?;
                Ok(Reply::Done)
            }
            Call::Confirm => confirmed(&client.client.simple_query(&self.confirm).await?),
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
            Call::Survey(call) => survey(client, &self.survey, call).await,
            Call::Keys { range, keys_max, reverse } => {
                let parameters: [Parameter<'_>; 3] = [
                    (&&range.start[..], Type::BYTEA),
                    (&&range.end[..], Type::BYTEA),
                    (keys_max, Type::INT4),
                ];
                let statement = if *reverse { &self.last_keys } else { &self.keys };
                found(&client.query_typed(statement, &parameters).await?)
            }
            Call::Page(call) => {
                page(client, if call.reverse { &self.last_page } else { &self.page }, call).await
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
            Call::ForgetMarks if self.amendment < Amendment::Excerpts => Ok(Reply::Done),
            Call::ForgetMarks => {
                let row = only(client.query_typed(&self.forget_marks, &[]).await?)?;
                Ok(if row.try_get(0)? { Reply::Busy } else { Reply::Done })
            }
            Call::ForgetFloors { after: (key, floor), floors_max } => {
                let parameters: [Parameter<'_>; 3] =
                    [(&&key[..], Type::BYTEA), (floor, Type::INT8), (floors_max, Type::INT8)];
                floors(&client.query_typed(&self.forget_floors, &parameters).await?)
            }
            Call::SupersededOf { keys, before, versions_max } => {
                self.collector.superseded_of(client.client, keys, before, versions_max).await
            }
            Call::ForgetKeysOf { attempts, ended_before } => {
                self.collector.forget_keys_of(client.client, attempts, ended_before).await
            }
            Call::CollectorState => self.collector.state(client.client).await,
            Call::ReplaceCollectorState { old, new } => {
                self.collector.replace_state(client.client, old, new).await
            }
            Call::Horizon => self.horizon.read(client.client).await,
            Call::ReplaceHorizon { old, new } => {
                self.horizon.replace(client.client, old, new).await
            }
            Call::Identity => self.identity.read(client.client).await,
            Call::ReplaceIdentity(new) => self.identity.replace(client.client, *new).await,
            Call::Pick(_) if self.amendment == Amendment::None => Ok(Reply::NoLists),
            Call::Pick(pick) => {
                ready::pick(client, &self.pick, pick, self.commits_by_itself(call)).await
            }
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
    client: Frequent<'_>,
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

/// The outcomes in the order of `ids`.
fn outcomes(ids: &[&str], rows: &[Row]) -> Result<Reply, Fault> {
    let (mut records, mut primary) = (vec![None; ids.len()], None);
    for row in rows {
        let (entry, id): (_, &str) = (row.try_get(1)?, row.try_get(3)?);
        let found = bytes(row, 0)?.map(|record| StoredRecord { record, entry, omitted: None });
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
        has_followers: row.try_get(7)?,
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

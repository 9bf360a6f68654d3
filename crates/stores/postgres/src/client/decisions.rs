//! The parameters and the answers of the functions that decide outcomes.

use std::iter::repeat_n;
use std::sync::Arc;

use bytes::{Buf, Bytes};
use tokio_postgres::types::Type;

use super::fault::{Fault, Remedy};
use super::prepared::Frequent;
use super::statements::{Parameter, bytes, only};
use crate::call::{Decision, Failure, NewCommit, NewValue, Reply, StoredGuards};

/// The answer of the function `decide_group` for a commit about which only the function `decide` can tell.
const ASK_ALONE: &[u8] = &[3];

/// Calls the function `decide_single`, or an older form.
pub(super) async fn decide(
    client: Frequent<'_>,
    statement: &str,
    decision: &Decision,
) -> Result<Reply, Fault> {
    let made = made_at(decision);
    let commit = decision.commit.as_ref();
    let values = commit.map(|commit| Columns::of(commit.values.iter()));
    let guards = decision.guards().map(|guards| GuardColumns::of([guards].into_iter()));
    let parameters: [Parameter<'_>; 17] = [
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
        (&decision.is_latest(), Type::BOOL),
    ];
    decided(bytes(&only(client.query_typed(statement, &parameters).await?)?, 0)?)
}

/// Calls the function `decide_together`, or its older form.
pub(super) async fn decide_group(
    client: Frequent<'_>,
    statement: &str,
    group: &[Arc<Decision>],
) -> Result<Reply, Fault> {
    let commits: Option<Vec<&NewCommit>> = group.iter().map(|one| one.commit.as_ref()).collect();
    let commits = commits.ok_or_else(|| Fault::unexpected("a group has an abort"))?;
    let ids: Vec<_> = group.iter().map(|one| one.id.as_str()).collect();
    let made: Vec<_> = group.iter().map(|one| made_at(one)).collect();
    let records: Vec<_> = group.iter().map(|one| &one.record[..]).collect();
    let timestamps: Vec<_> = commits.iter().map(|commit| commit.timestamp).collect();
    let write_sets: Vec<_> = commits.iter().map(|commit| &commit.write_set[..]).collect();
    let writers: Vec<_> = commits.iter().map(|commit| commit.writer).collect();
    let attempts: Vec<_> = commits.iter().map(|commit| commit.attempt.as_str()).collect();
    let count = |commit: &&NewCommit| i32::try_from(commit.values.len()).unwrap_or(i32::MAX);
    let key_counts: Vec<_> = commits.iter().map(count).collect();
    let are_latest: Vec<_> = commits.iter().map(|commit| commit.is_latest).collect();
    let written_by = places(group, |one| one.values().len());
    let values = Columns::of(group.iter().flat_map(|one| one.values()));
    let read_by = places(group, |one| one.read_keys().count());
    let guards = GuardColumns::of(group.iter().filter_map(|one| one.guards()));
    let behind = || group.iter().enumerate().map(|(place, one)| (one, &group[..place]));
    let from_one = |place: usize| i32::try_from(place + 1).unwrap_or(i32::MAX);
    let follows: Vec<_> =
        behind().map(|(one, earlier)| one.follows(earlier).map(from_one)).collect();
    let must_exist: Vec<_> = behind().flat_map(|(one, earlier)| one.must_exist(earlier)).collect();
    let parameters: [Parameter<'_>; 20] = [
        (&ids, Type::TEXT_ARRAY),
        (&made, Type::INT8_ARRAY),
        (&records, Type::BYTEA_ARRAY),
        (&timestamps, Type::INT8_ARRAY),
        (&write_sets, Type::BYTEA_ARRAY),
        (&writers, Type::INT8_ARRAY),
        (&attempts, Type::TEXT_ARRAY),
        (&key_counts, Type::INT4_ARRAY),
        (&follows, Type::INT4_ARRAY),
        (&written_by, Type::INT4_ARRAY),
        (&values.keys, Type::BYTEA_ARRAY),
        (&values.values, Type::BYTEA_ARRAY),
        (&values.expiries, Type::INT8_ARRAY),
        (&values.long_keys, Type::BYTEA_ARRAY),
        (&read_by, Type::INT4_ARRAY),
        (&guards.keys, Type::BYTEA_ARRAY),
        (&guards.timestamps, Type::INT8_ARRAY),
        (&guards.attempts, Type::TEXT_ARRAY),
        (&must_exist, Type::BOOL_ARRAY),
        (&are_latest, Type::BOOL_ARRAY),
    ];
    let row = only(client.query_typed(statement, &parameters).await?)?;
    let Some(answers) = row.try_get::<_, Option<Vec<Option<&[u8]>>>>(0)? else {
        return Ok(Reply::Busy);
    };
    let replies = answers.into_iter().map(|answer| match answer {
        Some(ASK_ALONE) => Ok(None),
        answer => decided(answer.map(Bytes::copy_from_slice)).map(Some),
    });
    replies.collect::<Result<_, _>>().map(Reply::Group)
}

/// The place of each commit in its group, from 1, once for each of its keys.
fn places(group: &[Arc<Decision>], keys: fn(&Decision) -> usize) -> Vec<i32> {
    (1..).zip(group).flat_map(|(place, one)| repeat_n(place, keys(one))).collect()
}

/// The time at which the transaction id was made, if the id tells it.
fn made_at(decision: &Decision) -> Option<i64> {
    decision.id.created_ns().and_then(|made| i64::try_from(made).ok())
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
    fn of(values: impl Iterator<Item = &'a NewValue> + Clone) -> Self {
        let expires = values.clone().any(|written| written.expires.is_some());
        let is_long = values.clone().any(|written| written.long_key.is_some());
        let long_keys = || values.clone().map(|written| written.long_key.as_deref()).collect();
        Self {
            keys: values.clone().map(|written| &written.key[..]).collect(),
            values: values.clone().map(|written| &written.value[..]).collect(),
            expiries: expires.then(|| values.clone().map(|written| written.expires).collect()),
            long_keys: is_long.then(long_keys),
        }
    }
}

/// The guards of commits as one array for each column.
struct GuardColumns<'a> {
    keys: Vec<&'a [u8]>,
    timestamps: Vec<i64>,
    attempts: Vec<&'a str>,
    range_starts: Vec<&'a [u8]>,
    range_ends: Vec<&'a [u8]>,
}

impl<'a> GuardColumns<'a> {
    fn of(guards: impl Iterator<Item = &'a StoredGuards> + Clone) -> Self {
        let (keys, versions): (Vec<_>, Vec<_>) = (guards.clone().flat_map(|guards| &guards.reads))
            .map(|(key, read)| {
                // No version comes before these values.
                let version =
                    read.as_ref().map_or((-1, ""), |(at, attempt)| (*at, attempt.as_str()));
                (&key[..], version)
            })
            .unzip();
        let (timestamps, attempts) = versions.into_iter().unzip();
        let (range_starts, range_ends) = guards
            .flat_map(|guards| &guards.ranges)
            .map(|range| (&range.start[..], &range.end[..]))
            .unzip();
        Self { keys, timestamps, attempts, range_starts, range_ends }
    }
}

/// The answer of the function `decide`. No `TransactionRecord` begins with one of the first five bytes.
fn decided(answer: Option<Bytes>) -> Result<Reply, Fault> {
    let Some(mut answer) = answer else { return Ok(Reply::Outcome(None)) };
    let short = |_| Fault::unexpected("a refusal ends too early");
    match answer.first() {
        Some(0) => Ok(Reply::NoGuards),
        Some(1) => answer.slice(1..).try_get_i64().map(Reply::Stale).map_err(short),
        Some(2) => {
            answer.advance(1);
            let mut keys = Vec::new();
            // The answer may be cut within a key.
            while let Some(size) = answer.try_get_u32().ok().map(|size| size as usize)
                && size <= answer.len()
            {
                keys.push(answer.split_to(size));
            }
            Ok(Reply::Overtaken(keys))
        }
        Some(4) => Err(Fault { failure: Failure::Late, remedy: Remedy::Nothing }),
        _ => Ok(Reply::Outcome(Some(answer))),
    }
}

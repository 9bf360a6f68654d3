//! What has taken effect under an id, and what it has returned.
//!
//! The attempt that commits writes up to two records, under the name of its id:
//!
//! - The *result*: a byte for the format, a byte for the length of the fingerprint, the fingerprint, and the value. A missing
//!   record stands for a function that returned nothing. Clients of version 0.2.0 read and write this record themselves. They
//!   refuse an unknown first byte, and ignore the value after `-`. So newer formats begin with `-`, and the first byte of the
//!   value names them.
//! - The [`Identity`], which has what those clients would not understand. An id without one matches any operation.

use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use sha2::{Digest, Sha256};

use crate::attempt::Attempt;
use crate::config::RESULT_BYTES_MAX;
use crate::failure::mismatch;
use crate::plan::{End, Once, Plan, name_of};
use crate::records::Identity;
use crate::steps::{Step, Work};
use crate::task::Task;
use crate::{counter, remembered};
use aft_api::ErrorCode;
use aft_api::reserved::RESULTS;
use aft_api::v1::{self, Failure, ResultFormat, StepResult, StoredResult};
use aft_core::{Key, TransactionId, abbreviated};
use aft_node::{Lifetime, NewValue, ReadValue, SessionToken, ValueSource};

/// The bytes that name each format in a result.
const FORMATS: [(ResultFormat, &[u8]); 7] = [
    (ResultFormat::Json, b"j"),
    (ResultFormat::Bytes, b"b"),
    (ResultFormat::Pickle, b"p"),
    (ResultFormat::TaggedJson, b"-t"),
    (ResultFormat::NotStored, b"-?"),
    (ResultFormat::Pending, b"-!"),
    (ResultFormat::None, b"-"),
];

/// The digests of the steps of a request.
#[derive(Clone, Default)]
pub(crate) struct Digests {
    /// Release 0.3.0 stores and compares only this one.
    exact: Bytes,
    /// Empty if the steps name no lifetime.
    without_lifetimes: Bytes,
}

impl Identity {
    pub(crate) fn new(once: &Once) -> Self {
        let (digests, summary) = once.steps.clone().unwrap_or_default();
        let (operation, fingerprint) = (once.operation.clone(), once.fingerprint.clone());
        Self {
            operation,
            fingerprint,
            steps: digests.exact,
            steps_without_lifetimes: digests.without_lifetimes,
            summary,
            ..Self::default()
        }
    }

    pub(crate) fn of(read: &ReadValue) -> Option<Self> {
        let record = read.value.clone().filter(|record| record.len() <= 2 * RESULT_BYTES_MAX)?;
        Self::decode(record).ok()
    }

    pub(crate) fn value(&self, task: &Task, once: &Once) -> NewValue {
        lasting(task, once.remember, self.encode_to_vec())
    }

    /// The work in a few words. `None` if nothing is known of it.
    fn name(&self) -> Option<String> {
        match (self.operation.is_empty(), self.steps.is_empty()) {
            (false, _) => Some(format!("{:?}", abbreviated(&self.operation))),
            (true, false) => Some(self.summary.clone()),
            (true, true) => None,
        }
    }

    /// Whether both name the same steps. Lifetimes do not count: a retry often asks for the time that is left.
    pub(crate) fn has_steps_of(&self, other: &Self) -> bool {
        self.steps == other.steps || self.lasting_digest() == other.lasting_digest()
    }

    fn lasting_digest(&self) -> &Bytes {
        match self.steps_without_lifetimes.is_empty() {
            true => &self.steps,
            false => &self.steps_without_lifetimes,
        }
    }

    /// Refuses `asked` if it is known to be other work.
    fn compare(&self, asked: &Self) -> Result<(), Failure> {
        let both =
            |one: &[u8], other: &[u8]| (!one.is_empty() && !other.is_empty()).then(|| one == other);
        let same_operation = both(self.operation.as_bytes(), asked.operation.as_bytes());
        let same_steps = both(&self.steps, &asked.steps).map(|_| self.has_steps_of(asked));
        if let (Some(before), Some(now)) = (self.name(), asked.name()) {
            if same_operation.or(same_steps) != Some(true) && before != now {
                return Err(reused("operation", &format!("as {before}, and this is {now}")));
            }
            if same_steps.or(same_operation) != Some(true) {
                return Err(reused("steps", &format!("as {before} with other contents")));
            }
        }
        match both(&self.fingerprint, &asked.fingerprint) {
            Some(false) => Err(reused("fingerprint", "with another fingerprint")),
            _ => Ok(()),
        }
    }
}

fn reused(reason: &str, how: &str) -> Failure {
    Failure::new(ErrorCode::IdReused, reason, format!("the id has taken effect {how}"))
}

/// The digests of the steps of a request.
pub(crate) fn digest(steps: &[v1::Step]) -> Digests {
    let mut exact = Sha256::new();
    let mut without_lifetimes = Sha256::new();
    for step in steps {
        match &step.step {
            Some(v1::step::Step::Put(put)) => {
                for change in &put.changes {
                    // Values are hashed where they are.
                    let value = Bytes::copy_from_slice(&Sha256::digest(&change.value));
                    let change = v1::Change { value, ..change.clone() };
                    hash_change(&mut exact, &change);
                    let bare = v1::Change { ttl_ms: 0, expires_ms: 0, keep_ttl: false, ..change };
                    hash_change(&mut without_lifetimes, &bare);
                }
            }
            // The next holder of the lock may try the same work again.
            Some(v1::step::Step::Fence(fence)) => {
                let bare = v1::step::Step::Fence(v1::Fence { token: 0, ..fence.clone() });
                let encoded = v1::Step { step: Some(bare) }.encode_length_delimited_to_vec();
                exact.update(&encoded);
                without_lifetimes.update(&encoded);
            }
            Some(v1::step::Step::Add(add)) => {
                exact.update(step.encode_length_delimited_to_vec());
                let bare = v1::Add { ttl_ms: 0, expires_ms: 0, keep_ttl: false, ..add.clone() };
                let bare = v1::Step { step: Some(v1::step::Step::Add(bare)) };
                without_lifetimes.update(bare.encode_length_delimited_to_vec());
            }
            Some(v1::step::Step::Accumulate(add)) => {
                exact.update(step.encode_length_delimited_to_vec());
                let bare =
                    v1::Accumulate { ttl_ms: 0, expires_ms: 0, keep_ttl: false, ..add.clone() };
                let bare = v1::Step { step: Some(v1::step::Step::Accumulate(bare)) };
                without_lifetimes.update(bare.encode_length_delimited_to_vec());
            }
            _ => {
                let encoded = step.encode_length_delimited_to_vec();
                exact.update(&encoded);
                without_lifetimes.update(&encoded);
            }
        }
    }
    let exact = Bytes::copy_from_slice(&exact.finalize());
    let bare = Bytes::copy_from_slice(&without_lifetimes.finalize());
    Digests { without_lifetimes: if bare == exact { Bytes::new() } else { bare }, exact }
}

fn hash_change(hash: &mut Sha256, change: &v1::Change) {
    hash.update([0]);
    hash.update(change.encode_length_delimited_to_vec());
}

/// The store keeps outcomes for twice the retry window, and a replay needs the records for as long.
fn shortest_lifetime(task: &Task) -> Duration {
    task.shared.node.retry_window * 2
}

fn lifetime(task: &Task, remember: Duration) -> Duration {
    shortest_lifetime(task).max(remember).max(task.shared.config.result_lifetime)
}

/// A record that lasts as long as its id protects.
pub(crate) fn lasting(task: &Task, remember: Duration, record: Vec<u8>) -> NewValue {
    NewValue { value: record.into(), lifetime: Lifetime::For(lifetime(task, remember)) }
}

/// The key of a result as the caller names it.
fn result_name(name: &TransactionId) -> String {
    [RESULTS, name.as_str()].concat()
}

/// No name of an id has a dot.
pub(crate) fn identity_key(task: &Task, name: &TransactionId) -> Result<Key, Failure> {
    task.caller.stored_key(&format!("{RESULTS}{name}.once"))
}

fn encode_result(fingerprint: &[u8], result: &StoredResult) -> Vec<u8> {
    let code = FORMATS.iter().find(|(format, _)| *format == result.format());
    let (first, rest) = code.map_or(&b"-"[..], |(_, code)| code).split_at(1);
    let length = [u8::try_from(fingerprint.len()).unwrap_or(u8::MAX)];
    [first, &length, fingerprint, rest, &result.value].concat()
}

/// The fingerprint and the result in a record. A record that cannot be read has no value.
fn decode_result(record: &Bytes) -> (Bytes, StoredResult) {
    let decode = || {
        let (first, length) = (*record.first()?, usize::from(*record.get(1)?));
        let body = record.get(2 + length..)?;
        let is_it = |code: &[u8]| {
            code.first() == Some(&first)
                && body.starts_with(&code[1..])
                && (code != b"-" || body.is_empty())
        };
        let (format, code) = FORMATS.iter().find(|(_, code)| is_it(code))?;
        let value = record.slice(1 + length + code.len()..);
        Some((record.slice(2..2 + length), StoredResult { value, ..without_value(*format) }))
    };
    decode().unwrap_or_else(|| (Bytes::new(), without_value(ResultFormat::NotStored)))
}

fn without_value(format: ResultFormat) -> StoredResult {
    StoredResult { format: format.into(), ..StoredResult::default() }
}

/// Whether the result of a request is the sum of its only step. Released clients store an increment like that.
fn is_increment(plan: &Plan) -> bool {
    let has_no_result =
        matches!(&plan.end, End::Commit(commit) if commit.result.format() == ResultFormat::None);
    plan.is_whole() && has_no_result && matches!(plan.steps[..], [Step::Add { .. }])
}

/// Hands the writes of a request to its attempt, with the records that its end stores. Says so if an optional result was not
/// stored.
pub(crate) async fn write_with(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    work: &mut Work<'_>,
    results: &[StepResult],
) -> Result<Option<StoredResult>, Failure> {
    let once = &plan.once;
    let has_replays = !plan.is_whole()
        || once.chosen_id().is_some()
        || once.id.is_some() && plan.steps.iter().any(Step::writes);
    let mut result = match &plan.end {
        End::Commit(commit) if has_replays && !task.caller.is_read_only() => commit.result.clone(),
        End::HandOn(_) if once.names_work() && !task.caller.is_read_only() => {
            StoredResult::default()
        }
        // Another node may continue the attempt without a `hand_on`, and only the writes travel.
        End::None if may_move_unannounced(task, plan) => StoredResult::default(),
        _ => return work.flush(Vec::new()).await.map(|()| None),
    };
    let mut identity = Identity::new(once);
    if let (true, [sum]) = (is_increment(plan), results) {
        let value = Bytes::copy_from_slice(sum.total.as_bytes());
        result = StoredResult { value, ..without_value(ResultFormat::Json) };
    } else if plan.is_whole() && results.iter().any(|one| one.encoded_len() > 0) {
        identity.lacks_results =
            results.iter().map(Message::encoded_len).sum::<usize>() > RESULT_BYTES_MAX;
        identity.results = if identity.lacks_results { Vec::new() } else { results.to_vec() };
    }
    let remember = remembered::time_for(task, plan, attempt, &result).await;
    let records = |result: &StoredResult| records(task, plan, attempt, &identity, result, remember);
    let stored = match records(&result) {
        Ok(writes) => work.flush(writes).await,
        Err(failure) => Err(failure),
    };
    let is_refused = |failure: &Failure| {
        matches!(failure.error_code(), ErrorCode::TooLarge | ErrorCode::Forbidden)
    };
    match stored {
        Err(failure) if result.is_optional && is_refused(&failure) => {}
        stored => return stored.map(|()| None),
    }
    let not_stored = without_value(ResultFormat::NotStored);
    match work.flush(records(&not_stored)?).await {
        // The function's own writes have filled the transaction.
        Err(failure) if is_refused(&failure) && !once.names_work() => {
            work.flush(Vec::new()).await?
        }
        stored => stored?,
    }
    Ok(Some(not_stored))
}

/// Whether this request begins named work under a caller's id, in a cluster.
fn may_move_unannounced(task: &Task, plan: &Plan) -> bool {
    let is_named = plan.once.chosen_id().is_some() && plan.once.names_work();
    let may_move = task.shared.node.has_peers && plan.leaves_new_attempt();
    is_named && may_move && !task.caller.is_read_only()
}

fn records(
    task: &Task,
    plan: &Plan,
    attempt: &Attempt,
    identity: &Identity,
    result: &StoredResult,
    remember: Duration,
) -> Result<Vec<(Key, NewValue)>, Failure> {
    let (mut writes, name) = (Vec::new(), result_name(&attempt.name));
    if result.format() != ResultFormat::None || !identity.fingerprint.is_empty() {
        if !result.value.is_empty() && !is_increment(plan) {
            check_value(task, &name, result)?;
        }
        let record = encode_result(&identity.fingerprint, result);
        writes.push((task.caller.stored_key(&name)?, lasting(task, remember, record)));
    }
    // The commit of another node would replace the result, and lose the fingerprint in it.
    let is_handed_on = !matches!(plan.end, End::Commit(_));
    if identity.name().is_some()
        || !identity.results.is_empty()
        || identity.lacks_results
        || is_handed_on
    {
        writes.push((identity_key(task, &attempt.name)?, identity.value(task, &plan.once)));
    }
    writes.extend(remembered::record(task, &plan.once, attempt)?);
    Ok(writes)
}

/// Callers without an owner share their results, and loading one may run code. So a value needs the right to its key.
fn check_value(task: &Task, name: &str, result: &StoredResult) -> Result<(), Failure> {
    if result.value.len() > RESULT_BYTES_MAX {
        return Err(Failure::new(
            ErrorCode::TooLarge,
            "result_too_large",
            "the result is too large",
        ));
    }
    task.caller.may_write(name)
}

/// The answer to a request whose id has taken effect in the commit of `token`: the result, and the results of the steps.
/// `first_fingerprint` is that of the chain's first function, if the request is of a later one.
pub(crate) async fn replay(
    task: &Task,
    plan: &Plan,
    first_fingerprint: Bytes,
    name: &TransactionId,
    token: Option<&SessionToken>,
) -> Result<(StoredResult, Vec<StepResult>), Failure> {
    let (record, identity) = read_records(task, name, token).await?;
    let (fingerprint, mut result) = match &record {
        Some(ReadValue { value: Some(record), .. }) => decode_result(record),
        None if !may_have_expired(task, plan, token).await => Default::default(),
        _ => (Bytes::new(), without_value(ResultFormat::Gone)),
    };
    let is_known = identity.is_some();
    let mut identity = identity.unwrap_or_default();
    if !fingerprint.is_empty() {
        identity.fingerprint = fingerprint;
    }
    identity.compare(&Identity::new(&plan.once))?;
    identity.compare(&Identity { fingerprint: first_fingerprint, ..Identity::default() })?;
    if !is_known {
        compare_by_effect(task, plan, name, token, &result).await?;
    }
    let mut results =
        vec![StepResult::default(); if plan.is_whole() { plan.steps.len() } else { 0 }];
    if let (true, [sum], Some(_)) =
        (is_increment(plan), &mut results[..], counter::number(&result.value))
    {
        sum.total = String::from_utf8_lossy(&result.value).into_owned();
        return Ok((result, results));
    }
    let has_value = has_value(&result);
    if identity.results.len() == results.len() && identity.has_steps_of(&Identity::new(&plan.once))
    {
        results = identity.results;
    }
    let is_hidden = has_value && task.caller.may_read(&result_name(name)).is_err();
    if is_hidden || identity.lacks_results && !has_value {
        result = without_value(ResultFormat::NotStored);
    }
    Ok((result, results))
}

/// Whether a result is perhaps missing because it has expired, and not because its function returned nothing. The node that
/// stored the result has chosen its lifetime, and may have other settings than this one.
async fn may_have_expired(task: &Task, plan: &Plan, token: Option<&SessionToken>) -> bool {
    let Some(token) = token.filter(|token| token.at != SessionToken::NOTHING) else { return false };
    let (id, now_ns) = (token.attempt.transaction_id(), task.now().wall_ns);
    let age = Duration::from_nanos(now_ns.saturating_sub(token.at.0));
    match task.consult(move |_, node| node.end_of_records(&id)).await {
        Some(end) => end.0 <= now_ns || age > lifetime(task, plan.once.remember),
        // Nothing tells what a collected commit has written.
        None => age > shortest_lifetime(task),
    }
}

fn has_value(result: &StoredResult) -> bool {
    !matches!(result.format(), ResultFormat::None | ResultFormat::Gone)
}

/// Refuses a request that is the whole work, if the id has an effect that this request cannot have had. This tells other
/// work even without an identity.
async fn compare_by_effect(
    task: &Task,
    plan: &Plan,
    name: &TransactionId,
    token: Option<&SessionToken>,
    result: &StoredResult,
) -> Result<(), Failure> {
    if plan.once.steps.is_none() {
        return Ok(());
    }
    // A plain write leaves no value, and an increment leaves a number.
    let explains_value = match &plan.end {
        _ if is_increment(plan) => {
            counter::number(&result.value).is_some() || result.value.is_empty()
        }
        End::Commit(commit) => commit.result.format() != ResultFormat::None,
        _ => false,
    };
    if has_value(result) && !explains_value {
        return Err(reused("operation", "as a function that returned a value"));
    }
    let Some(key) = plan.steps.iter().flat_map(Step::written_keys).next() else { return Ok(()) };
    if has_not_written(task, name, token, key).await? {
        let key = abbreviated(key.as_str());
        return Err(reused("operation", &format!("as work that did not write {key:?}")));
    }
    Ok(())
}

/// Whether the commit of `token` has certainly not written a key.
async fn has_not_written(
    task: &Task,
    name: &TransactionId,
    token: Option<&SessionToken>,
    key: &Key,
) -> Result<bool, Failure> {
    let Some(token) = token.filter(|token| token.at != SessionToken::NOTHING) else {
        return Ok(true);
    };
    // A stored result keeps the record of its commit alive, and that record names all written keys.
    let result = task.caller.stored_key(&result_name(name))?;
    let (at, wanted) = (token.at, key.clone());
    if let Some(wrote) =
        task.consult(move |_, node| node.wrote_together(&result, at, &wanted)).await
    {
        return Ok(!wrote);
    }
    Ok(match task.get_one(None, key.clone()).await?.source {
        ValueSource::Committed(version) => version.timestamp < token.at,
        // A key that was deleted long ago has left the store.
        _ => task.shared.node.superseded_before(task.now().wall_ns) < token.at,
    })
}

/// The records that the commit of `token` or a later one wrote. Older ones belong to an earlier use of the id.
async fn read_records(
    task: &Task,
    name: &TransactionId,
    token: Option<&SessionToken>,
) -> Result<(Option<ReadValue>, Option<Identity>), Failure> {
    let Some(token) = token.filter(|token| token.at != SessionToken::NOTHING) else {
        return Ok((None, None));
    };
    let keys = vec![task.caller.stored_key(&result_name(name))?, identity_key(task, name)?];
    let mut reads = task.get(None, keys).await?.into_iter().map(|read| {
        matches!(&read.source, ValueSource::Committed(version) if version.timestamp >= token.at)
            .then_some(read)
    });
    let (record, identity) = (reads.next().flatten(), reads.next().flatten());
    Ok((
        record,
        identity.as_ref().and_then(Identity::of).filter(|identity| identity.failure.is_none()),
    ))
}

/// Stores the result of a function that has committed before it returned. Any other record stays as it is.
pub(crate) async fn store_late(
    task: &Task,
    once: &Once,
    result: &StoredResult,
) -> Result<(), Failure> {
    if task.caller.is_read_only() {
        return Ok(());
    }
    let name = result_name(&name_of(once.id.as_deref().ok_or_else(mismatch)?)?);
    let key = task.caller.stored_key(&name)?;
    let ReadValue { value: record, expires, .. } = task.get_one(None, key.clone()).await?;
    let pending = record.as_ref().map(decode_result);
    let Some((fingerprint, _)) = pending.filter(|(_, one)| one.format() == ResultFormat::Pending)
    else {
        return Ok(());
    };
    let stored = async {
        if !result.value.is_empty() {
            check_value(task, &name, result)?;
        }
        // The pending record has the lifetime that the work asked for.
        let value = encode_result(&fingerprint, result).into();
        task.put(None, vec![(key, NewValue { value, lifetime: Lifetime::Until(expires) })]).await
    };
    stored.await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_bytes_of_released_clients() {
        for (record, fingerprint, format, value) in [
            (&b"j\0{}"[..], "", ResultFormat::Json, "{}"),
            (b"b\x02fp", "fp", ResultFormat::Bytes, ""),
            (b"p\0t", "", ResultFormat::Pickle, "t"),
            (b"-\x02fpt[]", "fp", ResultFormat::TaggedJson, "[]"),
            (b"-\0?", "", ResultFormat::NotStored, ""),
            (b"-\x01!", "!", ResultFormat::None, ""),
        ] {
            let result = StoredResult { value: value.into(), ..without_value(format) };
            assert_eq!(encode_result(fingerprint.as_bytes(), &result), record);
            assert_eq!(decode_result(&Bytes::from_static(record)), (fingerprint.into(), result));
        }
    }

    #[test]
    fn a_damaged_record_has_no_value() {
        for record in [&b""[..], b"j", b"j\x09short", b"z\0", b"-\0z"] {
            let (_, result) = decode_result(&Bytes::from_static(record));
            assert_eq!(result, without_value(ResultFormat::NotStored));
        }
    }
}

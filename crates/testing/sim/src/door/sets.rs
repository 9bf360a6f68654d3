//! Clients that read a set and add members to it: blindly, as claims on contested members, and as updates.
//!
//! Each attempt adds a member of its own and puts a key of its own, so the judge can tell whether members and commits go together.

use std::collections::BTreeSet;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Once, Outcome, State, TransactRequest};
use bytes::Bytes;

use super::audit::Audit;
use super::line::Line;
use super::record::{Exchange, own_key};
use super::requests::{about, get, put, with_steps};

/// Few commits go to each set, so that many of them are the last one of their set.
const SETS: usize = 4;
const CLIENTS: usize = 4;
const ATTEMPTS_PER_CLIENT: usize = 10;
/// Longer than other nodes take to publish the commit of a dead one.
const PUBLISHED_WITHIN_MS: u64 = 30_000;

/// What the clients of sets have seen.
#[derive(Debug, Default)]
pub(crate) struct Sets {
    pub(crate) joins: Vec<Join>,
    /// The last reads of each set that could be read.
    pub(crate) ends: Vec<LastRead>,
}

/// An attempt that reads a set, and then commits members.
#[derive(Debug)]
pub(crate) struct Join {
    pub(crate) set: String,
    id: String,
    /// The members that the attempt has read.
    pub(crate) seen: BTreeSet<Bytes>,
    /// The contested member that the attempt has found missing, and adds.
    pub(crate) claim: Option<Bytes>,
    pub(crate) is_update: bool,
    /// `None` until the reply has come, or the client has given up.
    pub(crate) commit: Option<Exchange>,
    /// Whether the attempt's own key has a value in the end. `None` if that is not known.
    pub(crate) has_effect: Option<bool>,
}

/// A set after the faults have ended.
#[derive(Debug)]
pub(crate) struct LastRead {
    pub(crate) set: String,
    pub(crate) members: BTreeSet<Bytes>,
    /// The members in the plain key, as the store's own clients see them.
    pub(crate) published: BTreeSet<Bytes>,
}

/// The member that only the attempt with this number adds.
pub(crate) fn own_member(number: usize) -> Bytes {
    own_key(number).into()
}

fn set_key(number: usize) -> String {
    format!("set/{number}")
}

fn get_set(set: &str) -> Step {
    Step::Get(v1::Get { keys: vec![set.to_owned()], sets: true, ..v1::Get::default() })
}

fn members_in(exchange: &Exchange) -> Option<BTreeSet<Bytes>> {
    let payload = exchange.entries().next()?.value.clone();
    aft_storage::sets::members_in(payload.unwrap_or_default()).ok()
}

pub(super) fn set_out(line: &Line) {
    for _ in 0..CLIENTS {
        let line = line.clone();
        line.clone().spawn(async move {
            for attempt in 0..ATTEMPTS_PER_CLIENT {
                // The clients move from set to set at about the same time, so that they meet.
                join(&line, set_key(attempt * SETS / ATTEMPTS_PER_CLIENT)).await;
                line.pause(if line.chance(20) { 0..2_000 } else { 0..20 }).await;
            }
        });
    }
}

async fn join(line: &Line, set: String) {
    let site = line.any_site();
    let request = TransactRequest { begin: Some(Begin::default()), ..with_steps([get_set(&set)]) };
    let begun = line.ask(site, request).await;
    let (Some(running), Some(seen)) = (begun.success(), members_in(&begun)) else {
        return line.pause(0..2_000).await;
    };
    let mut contested = (0..).map(|number: usize| Bytes::from(format!("order/{number}")));
    let claim = contested.find(|member| !seen.contains(member)).filter(|_| line.chance(50));
    let is_update = line.chance(40);
    let number = line.record(|record| record.sets.joins.len());
    let merge = v1::Merge {
        key: set.clone(),
        members: vec![own_member(number)],
        claims: claim.iter().cloned().collect(),
        is_update,
        is_ordered: false,
    };
    let id = running.id.clone();
    let join = Join { set, id, seen, claim, is_update, commit: None, has_effect: None };
    line.record(|record| record.sets.joins.push(join));
    line.pause(0..30).await;
    let request = TransactRequest {
        attempt: running.attempt.clone(),
        end: Some(End::Commit(Commit::default())),
        ..with_steps([put(own_key(number), number), Step::Merge(merge)])
    };
    let commit = line.ask(site, request).await;
    line.record(|record| record.sets.joins[number].commit = Some(commit));
}

/// Finds out which attempts have taken effect, and then reads the sets.
pub(super) async fn finish(audit: Audit) {
    let line = &audit.line;
    for number in 0..line.record(|record| record.sets.joins.len()) {
        let has_effect = effect_of(&audit, number).await;
        line.record(|record| record.sets.joins[number].has_effect = has_effect);
    }
    line.pause(PUBLISHED_WITHIN_MS..PUBLISHED_WITHIN_MS + 1).await;
    for set in (0..SETS).map(set_key) {
        let whole = audit.insist(fresh(get_set(&set))).await;
        let plain = audit.insist(fresh(get([set.clone()]))).await;
        if let (Some(members), Some(published)) = (members_in(&whole), members_in(&plain)) {
            line.record(|record| record.sets.ends.push(LastRead { set, members, published }));
        }
    }
}

fn fresh(step: Step) -> TransactRequest {
    TransactRequest { fresh: true, ..with_steps([step]) }
}

async fn effect_of(audit: &Audit, number: usize) -> Option<bool> {
    let (id, state) = audit.line.record(|record| {
        let join = &record.sets.joins[number];
        (join.id.clone(), join.commit.as_ref().map(Exchange::state))
    });
    let mut is_settled = matches!(state, Some(State::Committed | State::Aborted));
    // The question would make the node publish the commit, which it must do by itself.
    let read = audit.insist(fresh(get([own_key(number)]))).await;
    if read.value_of(&own_key(number)).is_some() {
        return Some(true);
    }
    if !is_settled {
        let once = Once { id, ..Once::default() };
        is_settled = audit.insist(about(once, End::Outcome(Outcome::default()))).await.settles();
    }
    let read = audit.insist(fresh(get([own_key(number)]))).await;
    let has_value = read.entries().next()?.value.is_some();
    (has_value || is_settled).then_some(has_value)
}

//! Clients that add members to sets: blindly or after a get, in one function or in two, and some give up.
//!
//! Each attempt adds a member of its own and puts a key of its own, so the judge can tell whether members and commits go together.
//! It also puts its number under the set's *marker*, so that a read of the marker names the one right state of the set.

use std::collections::BTreeSet;

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Mark, Once, Outcome, Resume, Seal, State, TransactRequest};
use bytes::Bytes;

use super::audit::Audit;
use super::line::Line;
use super::record::{Exchange, number_in, own_key};
use super::requests::{about, get, put, with_steps};

/// Few commits go to each set, so that many of them are the last one of their set.
const SETS: usize = 3;
/// A few members of this size fill a head, so commits write and merge segments.
const PADDING_BYTES: usize = 900;
const CLIENTS: usize = 4;
const ATTEMPTS_PER_CLIENT: usize = 12;
/// Longer than other nodes take to publish the commit of a dead one.
const PUBLISHED_WITHIN_MS: u64 = 30_000;

/// What the clients of sets have seen.
#[derive(Debug, Default)]
pub(crate) struct Sets {
    pub(crate) has_levels: bool,
    pub(crate) joins: Vec<Join>,
    /// The last reads of each set that could be read.
    pub(crate) ends: Vec<LastRead>,
}

/// An attempt that adds members to a set.
#[derive(Debug, Default)]
pub(crate) struct Join {
    pub(crate) set: String,
    id: String,
    /// The marker, if the attempt has read it before the set: the number of an attempt, or nothing.
    pub(crate) marker: Option<Option<usize>>,
    /// The members that the attempt has read before its merge.
    pub(crate) seen: Option<BTreeSet<Bytes>>,
    /// Those that it has read after its merge.
    pub(crate) seen_after: Option<BTreeSet<Bytes>>,
    /// The contested member that the attempt adds as a new one.
    pub(crate) claim: Option<Bytes>,
    /// The members have travelled in a token.
    pub(crate) is_sealed: bool,
    pub(crate) gives_up: bool,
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
    format!("{}{}", own_key(number), ".".repeat(number % 4 * PADDING_BYTES)).into()
}

fn marker_key(set: &str) -> String {
    format!("marker/{set}")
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

pub(super) fn set_out(line: &Line, has_levels: bool) {
    line.record(|record| record.sets.has_levels = has_levels);
    for _ in 0..CLIENTS {
        let line = line.clone();
        line.clone().spawn(async move {
            for attempt in 0..ATTEMPTS_PER_CLIENT {
                // The clients move from set to set at about the same time, so that they meet.
                if Adder::run(&line, set_key(attempt * SETS / ATTEMPTS_PER_CLIENT)).await.is_none()
                {
                    line.pause(0..2_000).await;
                }
                line.pause(if line.chance(20) { 0..2_000 } else { 0..20 }).await;
            }
        });
    }
}

/// A running attempt. Its methods return `None` if a request has failed.
struct Adder<'a> {
    line: &'a Line,
    site: usize,
    attempt: String,
    number: usize,
    set: String,
}

impl<'a> Adder<'a> {
    async fn run(line: &'a Line, set: String) -> Option<()> {
        let mut adder = Self::begin(line, set).await?;
        if line.chance(60) {
            adder.read().await?;
        }
        let mut steps = adder.writes();
        if line.chance(60) {
            adder.ask(with_steps(steps.drain(..))).await?;
            if line.chance(50) {
                adder.hand_on().await?;
            }
            if line.chance(40) {
                let seen = members_in(&adder.ask(with_steps([get_set(&adder.set)])).await?);
                adder.note(|join| join.seen_after = seen);
            }
        }
        line.pause(0..30).await;
        let gives_up = line.chance(10);
        adder.note(|join| join.gives_up = gives_up);
        let end = if gives_up { End::Abort(Mark {}) } else { End::Commit(Commit::default()) };
        let request =
            TransactRequest { attempt: adder.attempt.clone(), end: Some(end), ..with_steps(steps) };
        let commit = line.ask(adder.site, request).await;
        adder.note(|join| join.commit = Some(commit));
        Some(())
    }

    async fn begin(line: &'a Line, set: String) -> Option<Self> {
        let site = line.any_site();
        let request =
            TransactRequest { begin: Some(Begin::default()), ..TransactRequest::default() };
        let begun = line.ask(site, request).await;
        let running = begun.success()?;
        let join = Join { set: set.clone(), id: running.id.clone(), ..Join::default() };
        let number = line.record(|record| record.sets.joins.len());
        line.record(|record| record.sets.joins.push(join));
        Some(Self { line, site, attempt: running.attempt.clone(), number, set })
    }

    fn note<T>(&self, change: impl FnOnce(&mut Join) -> T) -> T {
        self.line.record(|record| change(&mut record.sets.joins[self.number]))
    }

    async fn ask(&self, request: TransactRequest) -> Option<Exchange> {
        let request = TransactRequest { attempt: self.attempt.clone(), ..request };
        let exchange = self.line.ask(self.site, request).await;
        exchange.success().is_some().then_some(exchange)
    }

    /// Other attempts commit between the marker and the set.
    async fn read(&self) -> Option<()> {
        if self.line.chance(60) {
            let read = self.ask(with_steps([get([marker_key(&self.set)])])).await?;
            let marker = read.entries().next()?.value.as_deref().and_then(number_in);
            self.note(|join| join.marker = Some(marker));
            self.line.pause(0..200).await;
        }
        let seen = members_in(&self.ask(with_steps([get_set(&self.set)])).await?);
        self.note(|join| join.seen = seen);
        Some(())
    }

    fn writes(&self) -> Vec<Step> {
        let seen = self.note(|join| join.seen.clone()).unwrap_or_default();
        let claims = self.line.record(|record| record.sets.has_levels) && self.line.chance(30);
        let mut contested = (0..).map(|number: usize| Bytes::from(format!("order/{number}")));
        let claim = contested.find(|member| !seen.contains(member)).filter(|_| claims);
        let merge = v1::Merge {
            key: self.set.clone(),
            members: vec![own_member(self.number)],
            claims: claim.iter().cloned().collect(),
            ..v1::Merge::default()
        };
        self.note(|join| join.claim = claim);
        let puts = [own_key(self.number), marker_key(&self.set)].map(|key| put(key, self.number));
        puts.into_iter().chain([Step::Merge(merge)]).collect()
    }

    /// Goes on in a second function, on any node.
    async fn hand_on(&mut self) -> Option<()> {
        let end = Some(End::HandOn(Mark {}));
        let sealing =
            TransactRequest { end, seal: Some(Seal::default()), ..TransactRequest::default() };
        let token = self.ask(sealing).await?.success()?.next_token.clone();
        self.site = self.line.any_site();
        self.attempt.clear();
        let resume = Some(Resume { tokens: vec![token], ..Resume::default() });
        let resumed = self.ask(TransactRequest { resume, ..TransactRequest::default() }).await?;
        self.attempt.clone_from(&resumed.success()?.attempt);
        self.note(|join| join.is_sealed = true);
        Some(())
    }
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
    // An attempt without a commit request has no effect.
    let mut is_settled = matches!(state, None | Some(State::Committed | State::Aborted));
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

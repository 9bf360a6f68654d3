//! Clients that do works: each under an id of one of the kinds that the door knows, as one request or as several.
//!
//! A work is repeated after a lost reply, and also without a reason. It is delivered twice at once, and its id is used for other
//! work and in other scopes.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::ids::uuid7;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Begin, Commit, Once, Outcome, ResultFormat, State, TransactRequest};

use super::line::Line;
use super::record::{COUNTER, Change, Exchange, REGISTER, Try, Work, own_key, result_of};
use super::requests::{about, get, steps_of, with_steps};
use super::{attempts, readers};
use crate::world::EPOCH_NS;

/// A client gives a work up after this time. The shortest retry window is much longer, also if a node freezes.
const WORK_TIME_MAX: Duration = Duration::from_secs(12);
/// The most decimal places of the counter.
const PLACES_MAX: usize = 900;

/// What the writers of a run have in common.
#[derive(Debug, Clone, Copy)]
pub(super) struct Setting {
    /// Whether outcomes are forgotten so soon that a client can wait for it.
    pub(super) has_short_window: bool,
}

/// What one client knows between two works.
struct Writer {
    line: Line,
    setting: Setting,
    site: usize,
    /// The id that the last reply has handed out.
    next_id: Option<String>,
    /// The highest isolation level is above read-atomic, or is not known yet.
    may_guard: bool,
}

/// One delivery of a work to a client.
#[derive(Clone)]
pub(super) struct Delivery {
    pub(super) line: Line,
    pub(super) work: usize,
    pub(super) once: Once,
    pub(super) site: usize,
    change: Change,
    is_whole: bool,
    until: Duration,
}

/// Does this number of works, one after the other.
pub(super) async fn write(line: Line, setting: Setting, works: usize) {
    let site = line.any_site();
    let mut writer = Writer { line, setting, site, next_id: None, may_guard: true };
    for _ in 0..works {
        writer.line.pause(0..300).await;
        writer.work().await;
    }
}

impl Writer {
    async fn work(&mut self) {
        let line = self.line.clone();
        let change = self.draw_change().await;
        let is_whole = matches!(change, Change::Swap { .. }) || line.chance(60);
        let once = self.draw_once(is_whole);
        // An id that one node has handed out may go to another node first.
        if line.chance(25) {
            self.site = line.any_site();
        }
        let delivery = Delivery::new(&line, once, self.site, change, is_whole);
        if !delivery.once.is_generated && line.chance(25) {
            let scope = format!("other {}", delivery.once.scope);
            let once = Once { scope, ..delivery.once.clone() };
            let other = Delivery::new(&line, once, line.any_site(), change, is_whole);
            line.spawn(async move { drop(other.run(None).await) });
        }
        if is_whole && matches!(change, Change::Add { is_bare: true, .. }) {
            self.add_beside(change);
        }
        let first = is_whole.then(|| delivery.new_try());
        let has_id = !delivery.once.id.is_empty();
        if has_id && line.chance(25) {
            line.spawn(delivery.clone().again(first, 0..15));
        }
        self.next_id = delivery.clone().run(first).await;
        if matches!(change, Change::Add { .. }) {
            line.spawn(readers::read_current(line.clone()));
        }
        if has_id && line.chance(50) {
            line.spawn(delivery.clone().again(first, 0..1_500));
        }
        if has_id && delivery.once.is_generated && self.setting.has_short_window && line.chance(4) {
            line.spawn(delivery.again(first, 45_000..130_000));
        }
    }

    /// Sends further increments at once, so that they meet in the nodes and form chains.
    fn add_beside(&mut self, change: Change) {
        let (line, count) = (self.line.clone(), self.line.rng().usize(..5));
        for _ in 0..count {
            let site = if line.chance(25) { line.any_site() } else { self.site };
            let other = Delivery::new(&line, self.draw_once(true), site, change, true);
            let first = Some(other.new_try());
            if line.chance(25) {
                line.spawn(other.clone().again(first, 0..3));
            }
            line.spawn(async move { drop(other.run(first).await) });
        }
    }

    async fn draw_change(&mut self) -> Change {
        let dice = self.line.rng().u32(..100);
        let is_guarded = dice < 55 && (self.may_guard || dice.is_multiple_of(10));
        match dice {
            0..30 if is_guarded => Change::Add { place: 0, is_bare: dice < 10 },
            _ if is_guarded => Change::Swap { expected: self.read().await },
            _ if dice.is_multiple_of(4) => Change::Put,
            _ => Change::Emit,
        }
    }

    /// Reads the register and the counter on any node. Returns the version of the register.
    async fn read(&mut self) -> Option<u64> {
        let request = with_steps([get([REGISTER, COUNTER].map(str::to_owned))]);
        let request = TransactRequest { wants_limits: true, ..request };
        let exchange = self.line.ask(self.line.here_or_elsewhere(self.site), request).await;
        if let Some(limits) = exchange.response().and_then(|response| response.limits.as_ref()) {
            self.may_guard = limits.isolation_detail.is_empty();
        }
        self.line.record(|record| record.reads.extend(exchange.entries().cloned()));
        let register = exchange.entries().next().filter(|entry| entry.value.is_some());
        register.map(|entry| entry.timestamp_ns)
    }

    fn draw_once(&mut self, is_whole: bool) -> Once {
        let line = &self.line;
        if line.chance(50) {
            let id = match self.next_id.take() {
                Some(id) => id,
                None if !is_whole && line.chance(50) => String::new(),
                None => new_id(line),
            };
            return Once { id, is_generated: true, ..Once::default() };
        }
        let number = line.record(|record| record.works.len());
        let id = if line.chance(25) { new_id(line) } else { format!("event.{number}") };
        let scope = if line.chance(30) { "handler" } else { "" }.to_owned();
        // The door compares the steps of a whole work, so such a work needs no name.
        let (operation, fingerprint) = match is_whole && line.chance(50) {
            true => Default::default(),
            false => ("handle".to_owned(), format!("arguments {number}").into()),
        };
        Once { id, scope, operation, fingerprint, ..Once::default() }
    }
}

/// A UUID of version 7 from a right clock.
fn new_id(line: &Line) -> String {
    let mut random = [0; 10];
    line.rng().fill(&mut random);
    let passed_ms = u64::try_from(line.now().as_millis()).unwrap_or_default();
    uuid7(EPOCH_NS / 1_000_000 + passed_ms, random)
}

impl Delivery {
    fn new(line: &Line, once: Once, site: usize, change: Change, is_whole: bool) -> Self {
        let began = line.now();
        let work = line.record(|record| {
            let (once, questions) = (once.clone(), Vec::new());
            record.works.push(Work { once, began, questions, is_settled: false });
            record.works.len() - 1
        });
        let until = began + WORK_TIME_MAX;
        Self { line: line.clone(), work, once, site, change, is_whole, until }
    }

    /// Does the work once more after a pause, on any node. Some of these deliveries are other work under the same id.
    async fn again(mut self, mut same: Option<usize>, pause_ms: std::ops::Range<u64>) {
        let line = self.line.clone();
        line.pause(pause_ms).await;
        self.site = line.here_or_elsewhere(self.site);
        let may_differ = !self.once.is_generated && !matches!(self.change, Change::Swap { .. });
        if may_differ && line.chance(40) {
            same = None;
            let dice = line.rng().u32(..3);
            match dice {
                _ if self.once.operation.is_empty() => {}
                0 => self.once.operation.push_str(" otherwise"),
                1 if self.is_whole => {}
                _ => self.once.fingerprint = "other arguments".into(),
            }
        }
        self.run(same).await;
    }

    /// Tries until a reply ends the work. Returns the last id that was handed out.
    async fn run(mut self, whole: Option<usize>) -> Option<String> {
        let whole = whole.or_else(|| self.is_whole.then(|| self.new_try()));
        loop {
            let last = match whole {
                Some(number) => self.send_whole(number).await,
                None => attempts::attempt(&mut self).await,
            };
            let is_over = match last.code() {
                Some(ErrorCode::AlreadyCommitted | ErrorCode::OutcomeUnknown) => false,
                Some(code) => !code.is_retryable(),
                None => last.state() == State::Committed,
            };
            if is_over || self.is_late() {
                let next_id = last.response().map(|response| response.next_id.clone());
                return next_id.filter(|id| !id.is_empty());
            }
            self.line.pause(if last.reply.is_some() { 0..400 } else { 0..1_500 }).await;
            self.site = self.line.here_or_elsewhere(self.site);
            self.look_around(whole).await;
        }
    }

    pub(super) fn is_late(&self) -> bool {
        self.line.now() >= self.until
    }

    /// Adds a try to the record, and returns its number.
    pub(super) fn new_try(&self) -> usize {
        use ResultFormat as F;
        let formats = [F::None, F::Json, F::Bytes, F::TaggedJson, F::Pending];
        let format = self.line.rng().choice(formats).unwrap_or_default();
        self.line.record(|record| {
            let adds = record.tries.iter().filter(|one| matches!(one.change, Change::Add { .. }));
            let (change, format) = match (self.change, adds.count()) {
                (Change::Add { .. }, PLACES_MAX..) => (Change::Put, format),
                (Change::Add { is_bare: true, .. }, place) if self.is_whole => {
                    (Change::Add { place, is_bare: true }, F::None)
                }
                (Change::Add { .. }, place) => (Change::Add { place, is_bare: false }, format),
                (change, _) => (change, format),
            };
            record.tries.push(Try {
                work: self.work,
                once: self.once.clone(),
                change,
                is_whole: self.is_whole,
                format,
                exchanges: Vec::new(),
                has_late_result: false,
            });
            record.tries.len() - 1
        })
    }

    async fn send_whole(&self, number: usize) -> Exchange {
        let change = self.line.record(|record| record.tries[number].change);
        let request = TransactRequest {
            begin: Some(self.begin()),
            once: Some(self.once.clone()),
            end: Some(End::Commit(self.commit(number))),
            ..with_steps(steps_of(number, change))
        };
        self.send(number, request).await
    }

    pub(super) fn begin(&self) -> Begin {
        Begin { wait_ms: if self.line.chance(40) { 1_000 } else { 0 } }
    }

    pub(super) fn commit(&self, number: usize) -> Commit {
        let format = self.line.record(|record| record.tries[number].format);
        Commit { result: Some(result_of(number, format)), ..Commit::default() }
    }

    /// Sends a request of a try, and the late result if the request has committed without one.
    pub(super) async fn send(&self, number: usize, request: TransactRequest) -> Exchange {
        let exchange =
            self.line.ask(self.site, TransactRequest { wants_id: true, ..request }).await;
        let format = self.line.record(|record| {
            record.tries[number].exchanges.push(exchange.clone());
            record.tries[number].format
        });
        if let Some(response) = exchange.success()
            && (response.state(), response.replayed) == (State::Committed, false)
            && format == ResultFormat::Pending
        {
            let id = self.line.record(|record| {
                let one = &mut record.tries[number];
                one.has_late_result = true;
                let mut ids = one.exchanges.iter().filter_map(|one| Some(&one.success()?.id));
                ids.rfind(|id| !id.is_empty()).cloned().unwrap_or_default()
            });
            let late = End::LateResult(result_of(number, ResultFormat::Json));
            let after = vec![response.token.clone()];
            let request = TransactRequest { after, ..about(Once { id, ..Once::default() }, late) };
            self.line.ask(self.line.here_or_elsewhere(self.site), request).await;
        }
        exchange
    }

    /// Between two tries, a client may ask for the outcome, or look whether its write is there.
    async fn look_around(&self, whole: Option<usize>) {
        let line = &self.line;
        if !self.once.id.is_empty() && line.chance(30) {
            let end = End::Outcome(Outcome { keep_open: line.chance(30) });
            let exchange = line.ask(self.site, about(self.once.clone(), end)).await;
            line.record(|record| record.works[self.work].questions.push(exchange));
        } else if let Some(number) = whole.filter(|_| line.chance(30)) {
            let exchange = line.ask(self.site, with_steps([get([own_key(number)])])).await;
            line.record(|record| record.reads.extend(exchange.entries().cloned()));
        }
    }
}

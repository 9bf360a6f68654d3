//! Clients that take turns at one lock, and write under its fence. Some pause for longer than their lease, and some die.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Lease, Mark, TransactRequest};

use super::audit::Audit;
use super::line::Line;
use super::record::Exchange;
use super::requests::{get, with_steps};

const LOCK: &str = "leader";
/// The key that only holders read and write. Each write has a value of its own.
const GUARDED: &str = "guarded";
const HOLDERS: usize = 3;
const TURNS: usize = 2;
/// A waiter dies after this number of requests.
const REQUESTS_MAX: usize = 12;
/// The requests of the last client. With their pauses, they take longer than nodes remember a wrong clock.
const LAST_REQUESTS_MAX: usize = 50;

/// One use of the lock, as its holder saw it.
#[derive(Debug)]
pub(crate) struct Hold {
    /// When the holder first asked for the lock.
    pub(crate) asked: Duration,
    /// When the reply with the lease came.
    pub(crate) granted: Duration,
    /// The site of the request that has got the lease, and when it was sent.
    pub(crate) sent: (usize, Duration),
    /// When that lease ends.
    pub(crate) first_lease_ends: Duration,
    /// Until when the holder may rely on the lock: the end of its last lease, or its release.
    pub(crate) until: Duration,
    pub(crate) token: u64,
    pub(crate) has_waited: bool,
    /// The tokens in the replies to renewals.
    pub(crate) renewed: Vec<u64>,
    pub(crate) writes: Vec<FencedWrite>,
}

/// A transaction under the fence that reads the guarded key, and replaces its value.
#[derive(Debug)]
pub(crate) struct FencedWrite {
    pub(crate) read: Exchange,
    /// `None` if the read has failed.
    pub(crate) commit: Option<Exchange>,
}

pub(super) fn set_out(line: &Line) {
    for client in 0..HOLDERS {
        let line = line.clone();
        line.clone().spawn(async move {
            for turn in 0..TURNS {
                line.pause(0..400).await;
                use_lock(&line, format!("holder {client}.{turn}")).await;
            }
        });
    }
}

/// Takes the lock once more. Dead holders, dead waiters and times from wrong clocks must not keep it for ever.
pub(super) async fn finish(Audit { line, site, expects_commits }: Audit) {
    let name = LOCK.to_owned();
    let step =
        v1::Acquire { name, holder: "last".to_owned(), wait_ms: 3_000, ..Default::default() };
    let asked = line.now();
    for _ in 0..if expects_commits { LAST_REQUESTS_MAX } else { 1 } {
        let request = with_steps([Step::Acquire(step.clone())]);
        let exchange = line.ask_within(Duration::from_secs(20), site, request).await;
        if let Some(lease) = lease_in(&exchange) {
            let hold = Hold::new(asked, &exchange, lease, line.now());
            line.record(|record| record.holds.push(hold));
            return line.record(|record| record.denied = None);
        }
        if exchange.code() == Some(ErrorCode::Unsupported) {
            return;
        }
        let pause_ms = if exchange.success().is_some() { 0..1 } else { 2_000..4_000 };
        line.record(|record| record.denied = Some(exchange));
        line.pause(pause_ms).await;
    }
}

impl Hold {
    fn new(asked: Duration, grant: &Exchange, lease: Lease, granted: Duration) -> Self {
        let until = end_of(grant, lease);
        Self {
            asked,
            granted,
            sent: (grant.site, grant.sent),
            first_lease_ends: until,
            until,
            token: lease.token,
            has_waited: false,
            renewed: Vec::new(),
            writes: Vec::new(),
        }
    }
}

fn end_of(exchange: &Exchange, lease: Lease) -> Duration {
    exchange.sent + Duration::from_millis(lease.valid_ms.into())
}

async fn use_lock(line: &Line, holder: String) {
    // A grant and a fence each wait for a scan of the log, which comes once a second.
    let ttl_ms = line.rng().u32(300..4_000);
    let step = v1::Acquire { name: LOCK.to_owned(), holder, ttl_ms, ..v1::Acquire::default() };
    let Some(mut hold) = take(line, &step).await else { return };
    for number in 0..2 {
        let value = format!("{} {number}", step.holder);
        hold.writes.push(write(line, hold.token, value, ttl_ms).await);
        if line.chance(40) {
            let renewal = Step::Acquire(v1::Acquire { token: hold.token, ..step.clone() });
            let renewed = line.ask(line.any_site(), with_steps([renewal])).await;
            if let Some(lease) = lease_in(&renewed) {
                hold.renewed.push(lease.token);
                hold.until = end_of(&renewed, lease);
            }
        }
    }
    if line.chance(80) {
        hold.until = hold.until.min(line.now());
        let release = v1::Release { name: step.name, holder: step.holder, ..Default::default() };
        line.ask(line.any_site(), with_steps([Step::Release(release)])).await;
    }
    line.record(|record| record.holds.push(hold));
}

fn lease_in(exchange: &Exchange) -> Option<Lease> {
    exchange.success()?.results.first()?.lease
}

async fn take(line: &Line, step: &v1::Acquire) -> Option<Hold> {
    let (asked, mut has_waited) = (line.now(), false);
    for _ in 0..REQUESTS_MAX {
        let wait_ms = if line.chance(15) { 0 } else { 1_200 };
        let request = with_steps([Step::Acquire(v1::Acquire { wait_ms, ..step.clone() })]);
        let exchange = line.ask(line.any_site(), request).await;
        if let Some(lease) = lease_in(&exchange) {
            return Some(Hold { has_waited, ..Hold::new(asked, &exchange, lease, line.now()) });
        }
        match exchange.code() {
            Some(ErrorCode::Unsupported) => break,
            None if exchange.reply.is_some() => has_waited = true,
            _ => line.pause(10..200).await,
        }
    }
    None
}

async fn write(line: &Line, token: u64, value: String, ttl_ms: u32) -> FencedWrite {
    let (site, hands_on) = (line.any_site(), line.chance(30));
    let fence = Step::Fence(v1::Fence { name: LOCK.to_owned(), token });
    let request = TransactRequest {
        begin: Some(Begin::default()),
        end: hands_on.then_some(End::HandOn(Mark {})),
        isolation: Some(if line.chance(60) { 0 } else { line.rng().i32(1..3) }),
        ..with_steps([fence, get([GUARDED.to_owned()])])
    };
    let read = line.ask(site, request).await;
    let Some(running) = read.success() else { return FencedWrite { read, commit: None } };
    let ttl_ms = u64::from(ttl_ms);
    line.pause(if line.chance(30) { ttl_ms..ttl_ms + 300 } else { 0..20 }).await;
    let change = v1::Change { key: GUARDED.to_owned(), value: value.into(), ..Default::default() };
    let request = TransactRequest {
        attempt: running.attempt.clone(),
        from_node: if hands_on { running.node.clone() } else { String::new() },
        end: Some(End::Commit(Commit::default())),
        ..with_steps([Step::Put(v1::Put { changes: vec![change] })])
    };
    let commit = line.ask(if hands_on { line.any_site() } else { site }, request).await;
    FencedWrite { read, commit: Some(commit) }
}

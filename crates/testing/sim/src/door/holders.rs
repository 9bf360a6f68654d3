//! Clients that take turns at one lock, and write under its fence. Some pause for longer than their lease, and some die.

use std::time::Duration;

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Begin, Commit, Lease, Mark, TransactRequest};

use super::line::Line;
use super::record::Exchange;
use super::requests::{get, with_steps};

const LOCK: &str = "leader";
/// The key that only holders read and write. Each write has a value of its own.
const GUARDED: &str = "guarded";
const HOLDERS: usize = 3;
const TURNS: usize = 2;
/// A waiter dies after this number of requests.
const REQUESTS_MAX: usize = 6;

/// One use of the lock, as its holder saw it.
#[derive(Debug)]
pub(crate) struct Hold {
    /// When the holder first asked for the lock.
    pub(crate) asked: Duration,
    /// When the reply with the lease came.
    pub(crate) granted: Duration,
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

async fn use_lock(line: &Line, holder: String) {
    let ttl_ms = line.rng().u32(100..900);
    let step = v1::Acquire { name: LOCK.to_owned(), holder, ttl_ms, ..v1::Acquire::default() };
    let Some(mut hold) = take(line, &step).await else { return };
    for number in 0..2 {
        let value = format!("{} {number}", step.holder);
        hold.writes.push(write(line, hold.token, value, ttl_ms).await);
        if line.chance(40) {
            let renewal = Step::Acquire(v1::Acquire { token: hold.token, ..step.clone() });
            let renewed = line.ask(line.any_site(), with_steps([renewal])).await;
            hold.renewed.extend(lease_in(&renewed).map(|lease| lease.token));
        }
    }
    line.record(|record| record.holds.push(hold));
    if line.chance(80) {
        let release = v1::Release { name: step.name, holder: step.holder };
        line.ask(line.any_site(), with_steps([Step::Release(release)])).await;
    }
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
        if let Some(Lease { token, .. }) = lease_in(&exchange) {
            let (granted, renewed, writes) = (line.now(), Vec::new(), Vec::new());
            return Some(Hold { asked, granted, token, has_waited, renewed, writes });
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
        isolation: if line.chance(60) { 0 } else { line.rng().i32(1..3) },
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

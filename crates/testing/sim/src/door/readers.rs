//! Clients that read the counter right after a work, in one of the ways that promise the latest value.

use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{Begin, Isolation, Mark, State, TransactRequest};

use super::line::Line;
use super::record::{COUNTER, CurrentRead, Exchange};
use super::requests::{get, with_steps};

/// Reads the counter once, on any node.
pub(super) async fn read_current(line: Line) {
    let site = line.any_site();
    let dice = line.rng().u32(..4);
    match dice {
        0 => {
            let read = line.ask(site, TransactRequest { fresh: true, ..counter() }).await;
            note(&line, "read: is fresh", read.sent, &read);
        }
        1 => {
            let isolation = Some(Isolation::Serializable.into());
            let read = line.ask(site, TransactRequest { isolation, ..counter() }).await;
            note(&line, "read: is serializable", read.sent, &read);
        }
        2 => read_after_hand_over(&line, site).await,
        _ => read_and_confirm(&line, site).await,
    }
}

fn counter() -> TransactRequest {
    with_steps([get([COUNTER.to_owned()])])
}

fn note(line: &Line, kind: &'static str, since: Duration, read: &Exchange) {
    let reads = read.entries().map(|entry| CurrentRead { since, kind, entry: entry.clone() });
    line.record(|record| record.current_reads.extend(reads));
}

/// Begins a fresh transaction on one node, and reads on another one.
async fn read_after_hand_over(line: &Line, site: usize) {
    let (begin, end) = (Some(Begin::default()), Some(End::HandOn(Mark {})));
    let begun = line.ask(site, TransactRequest { begin, end, fresh: true, ..with_steps([]) }).await;
    let Some(running) = begun.success() else { return };
    let request = TransactRequest {
        attempt: running.attempt.clone(),
        from_node: running.node.clone(),
        end: Some(End::Abort(Mark {})),
        ..counter()
    };
    let read = line.ask(line.any_site(), request).await;
    note(line, "read: is fresh after a hand-over", begun.sent, &read);
}

/// Acts as a function that reads, and then fails.
async fn read_and_confirm(line: &Line, site: usize) {
    let begin = Some(Begin::default());
    let isolation = Some(Isolation::UpdateAtomic.into());
    let read = line.ask(site, TransactRequest { begin, isolation, ..counter() }).await;
    let Some(running) = read.success() else { return };
    line.pause(0..100).await;
    let request = TransactRequest {
        attempt: running.attempt.clone(),
        isolation,
        confirm: true,
        end: Some(End::Abort(Mark {})),
        ..TransactRequest::default()
    };
    let confirmation = line.ask(site, request).await;
    if confirmation.success().is_some_and(|response| response.state() == State::Aborted) {
        note(line, "read: is confirmed", confirmation.sent, &read);
    }
}

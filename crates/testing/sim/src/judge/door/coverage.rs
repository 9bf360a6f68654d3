//! Counts what the door's clients have seen happen. A promise that is never put to the test proves nothing.

use aft_api::ErrorCode;
use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{ResultFormat, State};

use super::once::is_first_commit;
use crate::Counts;
use crate::door::record::{Change, Exchange, Group, GroupKind, Record, Try};

pub(crate) fn count(record: &Record, counts: &mut Counts) {
    super::calls::count(record, counts);
    super::chains::count(record, counts);
    super::locks::count(record, counts);
    super::watch::count(record, counts);
    super::queue::count(record, counts);
    super::sets::count(record, counts);
    let mut note = |(happened, kind): (bool, &'static str)| {
        if happened {
            counts.note(kind);
        }
    };
    for one in &record.tries {
        for exchange in &one.exchanges {
            of_exchange(record, one, exchange).into_iter().for_each(&mut note);
        }
    }
    for asked in record.works.iter().flat_map(|work| &work.questions) {
        note((asked.settles(), "outcome: aborted"));
        note((asked.state() == State::Committed, "outcome: committed"));
    }
    record.tickets.iter().for_each(|_| note((true, "commit: draws a ticket")));
    record.current_reads.iter().for_each(|read| note((true, read.kind)));
    (0..record.concurrent_steps).for_each(|_| note((true, "step: beside others of its attempt")));
    for group in &record.groups {
        group.receives.iter().flat_map(|exchange| of_receive(group, exchange)).for_each(&mut note);
        note((group.kind == GroupKind::Leaving && group.is_done, "messages: a group is removed"));
    }
    note((record.queue_left.as_ref().is_some_and(Vec::is_empty), "messages: is empty in the end"));
}

fn of_exchange(record: &Record, one: &Try, exchange: &Exchange) -> Vec<(bool, &'static str)> {
    let (commits, replays) = (is_first_commit(exchange), exchange.is_replay());
    let response = exchange.response().cloned().unwrap_or_default();
    let reason = response.error.as_ref().map_or("", |failure| &failure.reason);
    let is_reused = exchange.code() == Some(ErrorCode::IdReused);
    let is_add = matches!(one.change, Change::Add { .. });
    let earlier = || one.exchanges.iter().filter(|other| other.sent < exchange.sent);
    let all = record.tries.iter().flat_map(|other| &other.exchanges);
    let mut handed_out = all.filter(|other| {
        other.response().is_some_and(|told| !told.next_id.is_empty() && told.next_id == one.once.id)
    });
    let handed_out_on = handed_out.next().map(|other| other.site);
    let is_repeated = matches!(&exchange.request.end, Some(End::Commit(end)) if end.is_repeated);
    let format = response.result.as_ref().map(|result| result.format());
    let has_successor = one.once.scope.is_empty() && one.is_whole && response.id != one.once.id;
    vec![
        (exchange.reply.is_none(), "request: has no reply"),
        (commits && one.is_whole, "commit: in one request"),
        (commits && handed_out_on == Some(exchange.site), "commit: under a handed-out id"),
        (commits && !exchange.request.from_node.is_empty(), "commit: after a hand-over"),
        (
            commits
                && earlier().any(|other| other.site != exchange.site)
                && !one.is_whole
                && exchange.request.from_node.is_empty(),
            "commit: on the node that handed on",
        ),
        (commits && is_repeated, "commit: is repeated"),
        (commits && !one.once.scope.is_empty(), "commit: in a scope"),
        (commits && has_successor, "commit: under a successor"),
        (commits && is_add, "commit: adds"),
        (commits && matches!(one.change, Change::Swap { .. }), "commit: checks a version"),
        (replays && earlier().any(|other| other.reply.is_none()), "replay: after a lost reply"),
        (replays && earlier().any(|other| other.site != exchange.site), "replay: on another node"),
        (replays && handed_out_on.is_some(), "replay: under a handed-out id"),
        (replays && exchange.request.begin.is_none(), "replay: after a lost race"),
        (replays && is_add && one.is_whole, "replay: of a total"),
        (replays && format == Some(ResultFormat::Pending), "replay: is pending"),
        (
            replays && one.has_late_result && format == Some(ResultFormat::Json),
            "replay: of a late result",
        ),
        (is_reused && reason == "operation", "reused: other operation"),
        (is_reused && reason == "fingerprint", "reused: other fingerprint"),
        (is_reused && reason == "steps", "reused: other steps"),
        (exchange.code() == Some(ErrorCode::PreconditionFailed), "check: fails"),
        (exchange.code() == Some(ErrorCode::Unsupported), "step: is unsupported"),
        (exchange.code().is_some() && exchange.state() == State::Running, "step: fails alone"),
        (
            one.change == Change::Emit && exchange.state() == State::Aborted,
            "messages: an emit is aborted",
        ),
    ]
}

fn of_receive(group: &Group, exchange: &Exchange) -> [(bool, &'static str); 4] {
    let has_message = exchange.entries().next().is_some();
    let waits = exchange.steps().any(|step| matches!(step, Step::Receive(one) if one.wait_ms > 0));
    let took_ms = exchange.reply.as_ref().map_or(0, |reply| (reply.at - exchange.sent).as_millis());
    [
        (has_message, "messages: a group receives"),
        (
            has_message && group.kind == GroupKind::Undeclared,
            "messages: an undeclared group receives",
        ),
        (has_message && group.kind == GroupKind::Burying, "messages: a dead letter arrives"),
        (has_message && waits && took_ms > 50, "messages: a message ends a wait"),
    ]
}

//! Orders of events that the simulator reaches only once in thousands of seeds.

use std::time::Duration;

use aft_api::reserved::MESSAGES;
use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, ResultFormat, State, TransactRequest, step::Step};
use aft_core::Timestamp;
use aft_door::Config;
use aft_node::{Event, PeerMessage, StoreRequest, store_requests};
use aft_storage::{Share, Sweep};
use futures_util::FutureExt;

use crate::driver::{Driver, alone, begin, get, put};

/// A clock that was a day ahead has let the store forget `b`. Then a node with a right clock starts at the end of the log.
#[test]
fn a_key_that_was_forgotten_ahead_of_the_clock_blocks_no_read() {
    let mut ahead = Driver::collecting();
    ahead.ahead = Duration::from_secs(86_400);
    let deletion = v1::Change { key: "b".into(), deletes: true, ..v1::Change::default() };
    for step in [put(["a", "b"]), Step::Put(v1::Put { changes: vec![deletion] })] {
        assert_eq!(ahead.ask(1, alone(step)).error, None);
    }
    let (all, never) = (Timestamp(u64::MAX / 2), Timestamp(0));
    let sweep = Sweep {
        superseded_before: all,
        ended_before: all,
        outcomes_before: never,
        late_before: never,
        orphans_before: never,
        share: Share::ALL,
        entries_max: 100,
    };
    let swept = ahead.store.sweep(&sweep).now_or_never().unwrap().unwrap();
    assert_eq!(swept.versions, 2, "the value and the deletion of b have left the store");

    for keys in [["a", "b"], ["b", "a"]] {
        let mut right = ahead.beside();
        right.event(Event::LogSkipped);
        let mut request = begin(Isolation::ReadAtomic, get([keys[0]]));
        request.steps.push(v1::Step { step: Some(get([keys[1]])) });
        let response = right.ask(1, request);
        assert_eq!(response.error, None, "{keys:?}");
        let has_value = |result: &v1::StepResult| result.entries[0].value.is_some();
        let found: Vec<_> = response.results.iter().map(has_value).collect();
        assert_eq!(found, keys.map(|key| key == "a"));
    }
}

fn receive(group: &str, limit: u32, acknowledge: Vec<String>) -> TransactRequest {
    let (topic, group) = ("mail".into(), group.into());
    alone(Step::Receive(v1::Receive { topic, group, limit, acknowledge, ..v1::Receive::default() }))
}

fn follow_log(driver: &mut Driver) {
    for _ in 0..1_000 {
        driver.scan_log();
        driver.round();
    }
}

/// The node tidies the queue while the store's answer to its own commit of a message is on its way. A consumer has got the
/// message from another node.
#[test]
fn a_message_that_only_seems_missing_is_not_deleted() {
    let mut driver = Driver::with(true, Config::default());
    for group in ["first", "second"] {
        assert_eq!(driver.ask(1, receive(group, 0, Vec::new())).error, None);
    }
    let emit = v1::Emit { topic: "mail".into(), payload: "hello".into(), ..v1::Emit::default() };
    let emitting = driver.send(1, alone(Step::Emit(emit)));
    let (op, request) = driver.in_flight.pop().expect("the commit of the message");
    let StoreRequest::Commit(batch, _) = &request else { panic!("{request:?}") };
    let mut keys = batch.commit.keys.iter().map(|written| written.key.as_str());
    let message = keys.find(|key| key.starts_with(MESSAGES)).expect("a message");
    let id = message.rsplit('/').next().unwrap().to_owned();
    let result = store_requests::execute(driver.store.clone(), request).now_or_never().unwrap();

    assert_eq!(driver.ask(2, receive("first", 0, vec![id])).error, None);
    let keys_read = driver.keys_read;
    follow_log(&mut driver);
    assert!(driver.keys_read > keys_read, "the node has looked for what it can remove");

    driver.event(Event::Stored { op, result });
    assert_eq!(driver.response(emitting).error, None);
    let receiving = driver.send(2, receive("second", 1, Vec::new()));
    follow_log(&mut driver);
    let received = driver.response(receiving);
    assert_eq!(received.error, None);
    assert_eq!(received.results[0].entries.len(), 1);
}

/// Lets time pass until `nodes[to]` has answered the request. Only the messages for which `passes` is true arrive.
fn ask_in_cluster(
    nodes: &mut [Driver; 2],
    to: usize,
    request: TransactRequest,
    mut passes: impl FnMut(&PeerMessage) -> bool,
) -> v1::TransactResponse {
    let call = nodes[to].send(1, request);
    for _ in 0..60_000 {
        for from in [0, 1] {
            nodes[from].round();
            for message in std::mem::take(&mut nodes[from].sent).into_iter().filter(&mut passes) {
                nodes[1 - from].event(Event::Peer(message));
            }
        }
        if let Some(response) = nodes[to].responses.remove(&call) {
            return response;
        }
    }
    panic!("{call:?} has no response")
}

/// A node has handed an attempt on, and then gets the commit with the result. It forwards the commit, and does not answer the
/// node that commits.
#[test]
fn a_forwarded_commit_keeps_its_result() {
    let mut nodes = Driver::peers();
    // A node takes no attempt that may be older than its own start.
    nodes.iter_mut().for_each(|node| node.elapsed += Duration::from_secs(2));
    let once = Some(v1::Once { id: "work".into(), ..v1::Once::default() });
    let start = TransactRequest { once, ..begin(Isolation::ReadAtomic, put(["a"])) };
    let hand_on = TransactRequest { end: Some(End::HandOn(v1::Mark {})), ..start.clone() };
    let first = ask_in_cluster(&mut nodes, 0, hand_on, |_| true);
    assert_eq!(first.error, None);
    let attempt = TransactRequest { attempt: first.attempt, ..TransactRequest::default() };
    let go_on = TransactRequest { from_node: first.node, ..attempt.clone() };
    let continued = ask_in_cluster(&mut nodes, 1, go_on, |_| true);
    assert_eq!(continued.state(), State::Running, "{continued:?}");

    let format = ResultFormat::Json.into();
    let result = Some(v1::StoredResult { format, value: "7".into(), is_optional: false });
    let end = Some(End::Commit(v1::Commit { result: result.clone(), ..v1::Commit::default() }));
    let mut is_forwarded = false;
    let ended = ask_in_cluster(&mut nodes, 0, TransactRequest { end, ..attempt }, |message| {
        is_forwarded |= matches!(message, PeerMessage::ForwardRequest(_));
        !matches!(message, PeerMessage::GatherReply(_))
    });
    assert!(is_forwarded);

    let retry = ask_in_cluster(&mut nodes, 1, start, |_| true);
    assert_eq!(retry.replayed, ended.state() == State::Committed, "{ended:?} {retry:?}");
    assert_eq!(retry.result, result.filter(|_| retry.replayed));
}

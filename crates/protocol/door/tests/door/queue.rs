//! Groups as queues: leases, order, delays, pauses and dead letters.

use std::time::Duration;

use aft_api::reserved::{ACKNOWLEDGED, MESSAGES};
use aft_api::v1::{self, Isolation, QueuedMessage, StepResult, TransactRequest, step::Step};
use aft_door::Config;
use aft_node::Event;

use crate::driver::{Driver, alone, begin, commit, get, put};

pub const TOPIC: &str = "orders";
pub const GROUP: &str = "mail";

pub fn take(driver: &mut Driver, step: Step) -> StepResult {
    let mut response = driver.ask(1, alone(step));
    assert_eq!(response.error, None);
    response.results.remove(0)
}

pub fn message(payload: &str) -> v1::Emit {
    v1::Emit { topic: TOPIC.into(), payload: payload.to_owned().into(), ..Default::default() }
}

/// The first letter of a payload is its key.
pub fn emit(driver: &mut Driver, payloads: &[&str]) {
    for payload in payloads {
        take(driver, Step::Emit(v1::Emit { key: payload[..1].into(), ..message(payload) }));
    }
}

pub fn emit_many(driver: &mut Driver, emit: &v1::Emit, count: usize) -> Vec<String> {
    let steps = vec![v1::Step { step: Some(Step::Emit(emit.clone())) }; count];
    let response = driver.ask(1, TransactRequest { steps, ..Default::default() });
    response.results.into_iter().map(|result| result.message_id).collect()
}

pub fn declare(driver: &mut Driver, settings: v1::Declare) {
    let group = if settings.group.is_empty() { GROUP.into() } else { settings.group.clone() };
    take(driver, Step::Declare(v1::Declare { topic: TOPIC.into(), group, ..settings }));
}

pub fn shared() -> v1::Declare {
    v1::Declare { shared: true, ..Default::default() }
}

/// A request for one message, with a lease of 10 s.
pub fn consumer(name: &str) -> v1::Consume {
    let (topic, group) = (TOPIC.into(), GROUP.into());
    v1::Consume {
        topic,
        group,
        consumer: name.into(),
        limit: 1,
        lease_ms: 10_000,
        ..Default::default()
    }
}

pub fn handled(name: &str, message: &QueuedMessage) -> v1::Consume {
    v1::Consume { handled: vec![message.receipt.clone()], ..consumer(name) }
}

pub fn failed(name: &str, message: &QueuedMessage) -> v1::Consume {
    v1::Consume { failed: vec![message.receipt.clone()], ..consumer(name) }
}

pub fn next(driver: &mut Driver, consume: v1::Consume) -> Option<QueuedMessage> {
    take(driver, Step::Consume(consume)).messages.pop()
}

pub fn text(message: &QueuedMessage) -> &str {
    std::str::from_utf8(&message.payload).expect("text")
}

/// Handles all messages, and closes.
pub fn drain(driver: &mut Driver, name: &str) -> Vec<String> {
    let mut texts = Vec::new();
    let mut request = consumer(name);
    loop {
        let result = take(driver, Step::Consume(request));
        request = result.messages.first().map_or(consumer(name), |one| handled(name, one));
        texts.extend(result.messages.iter().map(|one| text(one).to_owned()));
        if result.messages.is_empty() && !result.is_pending {
            next(driver, v1::Consume { limit: 0, closes: true, ..request });
            return texts;
        }
    }
}

pub fn ack(message: &QueuedMessage) -> Step {
    Step::Ack(v1::Ack {
        topic: TOPIC.into(),
        group: GROUP.into(),
        receipt: message.receipt.clone(),
    })
}

pub fn status(driver: &mut Driver) -> v1::GroupStatus {
    let groups = take(driver, Step::Groups(v1::Groups::default())).groups;
    groups.into_iter().find(|one| one.group == GROUP).expect("the group")
}

pub fn pass(driver: &mut Driver, seconds: u64) {
    driver.elapsed += Duration::from_secs(seconds);
    driver.round();
}

fn store(driver: &mut Driver, key: String, value: &'static str) {
    let changes = vec![v1::Change { key, value: value.into(), ..Default::default() }];
    let request = TransactRequest { reserved: true, ..alone(Step::Put(v1::Put { changes })) };
    assert_eq!(driver.ask(1, request).error, None);
}

#[test]
fn the_rest_of_a_lost_reply_does_not_overtake_a_failed_message() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "b"]);
    next(driver, v1::Consume { limit: 2, ..consumer("one") });
    let first = next(driver, consumer("one")).unwrap();
    next(driver, v1::Consume { limit: 0, ..failed("one", &first) });
    pass(driver, 2);
    let again = next(driver, consumer("one")).unwrap();
    let second = next(driver, handled("one", &again)).unwrap();
    assert_eq!(
        [(text(&again), again.deliveries), (text(&second), second.deliveries)],
        [("a", 2), ("b", 1)]
    );
}

#[test]
fn a_new_message_does_not_overtake_the_rest_of_a_lost_reply() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "b", "c"]);
    next(driver, v1::Consume { limit: 2, ..consumer("one") });
    let first = next(driver, consumer("one")).unwrap();
    take(driver, ack(&first));
    assert_eq!(drain(driver, "one"), ["b", "c"]);
}

#[test]
fn a_standby_takes_over_when_the_lease_ends() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "b"]);
    let first = next(driver, consumer("active")).unwrap();
    let renewal =
        v1::Consume { limit: 0, holding: vec![first.receipt.clone()], ..consumer("active") };
    for _ in 0..3 {
        pass(driver, 6);
        assert_eq!(take(driver, Step::Consume(renewal.clone())).lost, [""; 0]);
        assert_eq!(next(driver, consumer("standby")), None);
    }
    let again = next(driver, v1::Consume { wait_ms: 15_000, ..consumer("standby") }).unwrap();
    assert_eq!((text(&again), again.deliveries), ("a", 2));
    let late = take(driver, Step::Consume(handled("active", &first)));
    assert_eq!((late.lost, late.messages), (vec![first.receipt], vec![]));
}

#[test]
fn a_repeated_request_gets_the_same_delivery() {
    let driver = &mut Driver::new();
    emit(driver, &["a", "b", "c"]);
    let first = next(driver, consumer("one")).unwrap();
    let second = take(driver, Step::Consume(handled("one", &first)));
    assert_eq!(take(driver, Step::Consume(handled("one", &first))), second);
}

#[test]
fn shared_consumers_get_the_messages_of_a_key_one_at_a_time() {
    let driver = &mut Driver::new();
    declare(driver, shared());
    emit(driver, &["a1", "a2", "b1"]);
    let first = next(driver, consumer("one")).unwrap();
    assert_eq!(drain(driver, "two"), ["b1"]);
    next(driver, v1::Consume { limit: 0, ..failed("one", &first) });
    emit(driver, &["c1"]);
    assert_eq!(drain(driver, "two"), ["c1", "a1", "a2"]);
}

#[test]
fn waiting_consumers_share_one_commit() {
    let driver = &mut Driver::new();
    declare(driver, shared());
    next(driver, consumer("first"));
    let waiting = |name| alone(Step::Consume(v1::Consume { wait_ms: 5_000, ..consumer(name) }));
    let calls = ["one", "two", "three"].map(|name| driver.send(2, waiting(name)));
    (0..5).for_each(|_| driver.round());
    let before = driver.commits;
    emit_many(driver, &message("m"), 3);
    let counts = calls.map(|call| driver.response(call).results[0].messages.len());
    assert_eq!((counts, driver.commits - before), ([1; 3], 2));
}

#[test]
fn two_nodes_never_deliver_one_message_twice() {
    let one = &mut Driver::new();
    let two = &mut one.beside();
    declare(one, shared());
    emit_many(one, &message("m"), 3);
    let first = next(one, consumer("one")).unwrap();
    let mut ids = vec![first.id.clone()];
    // The second node hears only of its own message, and of the commits that its guards meet.
    emit_many(two, &message("m"), 1);
    ids.extend(next(two, consumer("two")).map(|message| message.id));
    ids.extend(next(one, handled("one", &first)).map(|message| message.id));
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 3);
}

#[test]
fn a_closed_connection_frees_its_message_and_takes_none() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let bound = v1::Consume { ends_with_connection: true, wait_ms: 60_000, ..consumer("dead") };
    driver.ask(7, alone(Step::Consume(bound)));
    driver.send(8, alone(Step::Consume(v1::Consume { wait_ms: 60_000, ..consumer("gone") })));
    driver.close(8);
    driver.close(7);
    assert_eq!(next(driver, consumer("next")).unwrap().deliveries, 2);
}

#[test]
fn a_delivery_that_meets_a_closed_connection_does_not_count() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let bound = v1::Consume { ends_with_connection: true, ..consumer("dead") };
    let before = driver.commits;
    driver.send(7, alone(Step::Consume(bound)));
    while driver.commits == before {
        driver.round();
    }
    driver.close(7);
    assert_eq!(next(driver, consumer("next")).unwrap().deliveries, 1);
}

#[test]
fn an_ack_commits_after_a_renewal_and_not_after_a_takeover() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let first = next(driver, consumer("slow")).unwrap();
    let slow = driver.ask(1, begin(Isolation::ReadAtomic, ack(&first)));
    pass(driver, 11);
    let second = next(driver, consumer("fast")).unwrap();
    assert_eq!(driver.ask(1, commit(&slow, put(["k"]))).error.unwrap().code, "CONFLICT");
    assert_eq!(driver.ask(1, alone(ack(&first))).error.unwrap().reason, "message_lost");

    let fast = driver.ask(1, begin(Isolation::ReadAtomic, ack(&second)));
    next(
        driver,
        v1::Consume { limit: 0, holding: vec![second.receipt.clone()], ..consumer("fast") },
    );
    assert_eq!(driver.ask(1, commit(&fast, put(["k"]))).error, None);
    assert_eq!(driver.ask(1, alone(ack(&second))).error.unwrap().reason, "message_lost");
    assert_eq!(next(driver, failed("fast", &second)), None);
}

#[test]
fn a_delayed_message_comes_when_it_is_due_unless_it_is_cancelled() {
    let driver = &mut Driver::new();
    let delayed = |text, delay_ms| Step::Emit(v1::Emit { delay_ms, ..message(text) });
    take(driver, delayed("next year", 365 * 86_400_000));
    take(driver, delayed("soon", 500));
    let message_id = take(driver, delayed("cancelled", 400)).message_id;
    take(driver, Step::Cancel(v1::Cancel { topic: TOPIC.into(), message_id }));
    emit(driver, &["now"]);
    assert_eq!(drain(driver, "one"), ["now"]);
    assert_eq!((status(driver).backlog, status(driver).delayed), (0, 2));
    let soon = next(driver, v1::Consume { wait_ms: 5_000, ..consumer("two") }).unwrap();
    assert_eq!(text(&soon), "soon");
    assert!((500..520).contains(&driver.elapsed.as_millis()), "{:?}", driver.elapsed);

    let acking = driver.ask(1, begin(Isolation::ReadAtomic, ack(&soon)));
    take(driver, Step::Cancel(v1::Cancel { topic: TOPIC.into(), message_id: soon.id }));
    assert_eq!(driver.ask(1, commit(&acking, put(["k"]))).error.unwrap().code, "CONFLICT");
    pass(driver, 365 * 86_400);
    assert_eq!(drain(driver, "three"), ["next year"]);
}

#[test]
fn pauses_grow_and_end_in_a_dead_letter_that_only_its_group_gets_again() {
    let driver = &mut Driver::new();
    let (deliveries_max, dead_letter_topic) = (4, "failed".into());
    let pauses = v1::Declare { pause_ms: 100, pause_max_ms: 300, ..Default::default() };
    declare(driver, v1::Declare { deliveries_max, dead_letter_topic, ..pauses });
    emit(driver, &["bad", "good"]);
    let mut held = next(driver, consumer("one")).unwrap();
    let mut seen = Vec::new();
    for _ in 0..4 {
        let before = driver.elapsed;
        held = next(driver, failed("one", &held)).unwrap();
        seen.push((held.deliveries, (driver.elapsed - before).as_millis() / 100));
    }
    assert_eq!((text(&held), seen), ("good", vec![(2, 1), (3, 2), (4, 3), (1, 0)]));
    let counts = status(driver);
    assert_eq!((counts.backlog, counts.held, counts.dead_letters), (1, 1, 1));

    let (topic, group) = (TOPIC.to_owned(), GROUP.to_owned());
    let peek = v1::Peek { topic: topic.clone(), group: group.clone(), ..Default::default() };
    let dead = take(driver, Step::Peek(v1::Peek { dead_letters: true, ..peek })).messages;
    assert_eq!((text(&dead[0]), dead[0].key.as_str(), dead[0].deliveries), ("bad", "b", 4));
    next(driver, v1::Consume { limit: 0, ..handled("one", &held) });
    let redrive = v1::Redrive { topic, group, ..Default::default() };
    assert_eq!(take(driver, Step::Redrive(redrive)).redriven, 1);
    assert_eq!(next(driver, v1::Consume { group: "audit".into(), ..consumer("two") }), None);
    assert_eq!((drain(driver, "one"), status(driver).dead_letters), (vec!["bad".into()], 0));
}

#[test]
fn a_late_commit_comes_next() {
    let driver = &mut Driver::new();
    let slow = driver.ask(1, begin(Isolation::ReadAtomic, Step::Emit(message("late"))));
    emit_many(driver, &message("other"), 600);
    let first = next(driver, consumer("one")).unwrap();
    driver.ask(1, commit(&slow, put(["k"])));
    assert_eq!(text(&next(driver, handled("one", &first)).unwrap()), "late");
}

#[test]
fn handled_and_delayed_messages_cost_a_consumer_nothing() {
    let cost = |others: usize| {
        let driver = &mut Driver::new();
        declare(driver, v1::Declare { group: "absent".into(), ..Default::default() });
        let acknowledge = emit_many(driver, &message("old"), others);
        emit_many(driver, &v1::Emit { delay_ms: 3_600_000, ..message("later") }, others);
        let (topic, group) = (TOPIC.into(), GROUP.into());
        take(
            driver,
            Step::Receive(v1::Receive { topic, group, acknowledge, ..Default::default() }),
        );
        assert_eq!(drain(driver, "first"), [""; 0]);
        let before = driver.keys_read;
        emit(driver, &["new"]);
        assert_eq!(drain(driver, "second"), ["new"]);
        driver.keys_read - before
    };
    assert_eq!(cost(1_000), cost(1));
}

#[test]
fn peeks_page_through_all_messages_with_the_delayed_ones_last() {
    let driver = &mut Driver::new();
    let mut ids = emit_many(driver, &v1::Emit { delay_ms: 9_000, ..message("later") }, 3);
    ids.splice(..0, emit_many(driver, &message("now"), 4));
    let mut peek =
        v1::Peek { topic: TOPIC.into(), group: GROUP.into(), limit: 2, ..Default::default() };
    let mut seen = Vec::new();
    loop {
        let page = take(driver, Step::Peek(peek.clone()));
        seen.extend(page.messages.into_iter().map(|message| message.id));
        if page.next.is_empty() {
            break;
        }
        peek.start_after = page.next;
    }
    assert_eq!(seen, ids);
}

#[test]
fn the_messages_acknowledgements_and_counts_of_release_0_3_hold() {
    let driver = &mut Driver::new();
    let id = |number: u32| format!("01700000000000000000-{number:06}-0123abcd");
    for (number, payload) in [(1, "handled"), (2, "exhausted"), (3, "failed once")] {
        store(driver, format!("{MESSAGES}{TOPIC}/{}", id(number)), payload);
    }
    store(driver, format!("{MESSAGES}failed/{}-{GROUP}", id(0)), "dead");
    store(driver, format!("{ACKNOWLEDGED}{TOPIC}/{}/{GROUP}", id(1)), "");
    store(driver, format!("{ACKNOWLEDGED}{TOPIC}/{}/{GROUP}.deliveries", id(2)), "3");
    store(driver, format!("{ACKNOWLEDGED}{TOPIC}/{}/{GROUP}.deliveries", id(3)), "1");
    store(driver, format!("_aft.groups/{TOPIC}.declared/{GROUP}"), "\x08\x03\x12\x06failed");
    let held = next(driver, consumer("one")).unwrap();
    assert_eq!((text(&held), held.deliveries, status(driver).dead_letters), ("failed once", 2, 2));

    // An older sidecar beside this one writes dead letters whose ids lie far behind the reader.
    store(driver, format!("{MESSAGES}{TOPIC}/{}-other", id(0)), "behind");
    assert_eq!(text(&next(driver, handled("one", &held)).unwrap()), "behind");
}

#[test]
fn a_new_loop_of_receives_replaces_only_one_without_another_open_connection() {
    let driver = &mut Driver::new();
    emit(driver, &["a"]);
    let receive =
        v1::Receive { topic: TOPIC.into(), group: GROUP.into(), limit: 1, ..Default::default() };
    let begin_loop = |driver: &mut Driver, connection| {
        let result =
            driver.ask(connection, alone(Step::Receive(receive.clone()))).results.remove(0);
        (result.entries.len(), result.next.is_empty())
    };
    assert_eq!([1, 1, 2].map(|one| begin_loop(driver, one)), [(1, false), (1, false), (0, false)]);
    driver.close(1);
    assert_eq!(begin_loop(driver, 2), (1, false));
}

#[test]
fn bad_requests_name_their_fault() {
    let driver = &mut Driver::new();
    let names = v1::Declare { topic: TOPIC.into(), group: GROUP.into(), ..Default::default() };
    let message_id = take(driver, Step::Emit(message("now"))).message_id;
    let held = next(driver, consumer("one")).unwrap();
    for (step, reason) in [
        (Step::Emit(v1::Emit { key: "k".repeat(129), ..message("") }), "key"),
        (Step::Emit(v1::Emit { delay_ms: u64::MAX, ..message("") }), "delay"),
        (Step::Emit(v1::Emit { at_ms: u64::MAX, ..message("") }), "delay"),
        (Step::Emit(v1::Emit { at_ms: 1, delay_ms: 1, ..message("") }), "delay"),
        (Step::Cancel(v1::Cancel { topic: TOPIC.into(), message_id }), "message_id"),
        (Step::Consume(consumer("")), "consumer"),
        (Step::Consume(v1::Consume { lease_ms: 99, ..consumer("one") }), "lease"),
        (Step::Consume(v1::Consume { closes: true, ..consumer("one") }), "limit"),
        (Step::Consume(v1::Consume { group: "other".into(), ..handled("one", &held) }), "receipt"),
        (Step::Declare(v1::Declare { pause_ms: 2, pause_max_ms: 1, ..names }), "pause"),
    ] {
        let failure = driver.ask(1, alone(step)).error.unwrap();
        assert_eq!((failure.code.as_str(), failure.reason.as_str()), ("INVALID", reason));
    }
}

#[test]
fn a_waiting_consumer_learns_that_the_store_is_away() {
    let driver = &mut Driver::with(true, Config::default());
    let call =
        driver.send(1, alone(Step::Consume(v1::Consume { wait_ms: 60_000, ..consumer("one") })));
    (0..10).for_each(|_| driver.round());
    driver.event(Event::LogScanStarted);
    assert_eq!(driver.response(call).error.unwrap().reason, "log_unread");
}

/// Another node may have committed an earlier message.
#[test]
fn on_a_shared_store_an_ordered_message_waits_for_the_log() {
    let driver = &mut Driver::with(true, Config::default());
    emit(driver, &["a"]);
    let call = driver.send(1, alone(Step::Consume(consumer("one"))));
    (0..100).for_each(|_| driver.round());
    assert!(!driver.responses.contains_key(&call));
    driver.scan_log();
    assert_eq!(driver.response(call).results[0].messages.len(), 1);
}

#[test]
fn a_node_without_a_log_finds_late_commits_and_messages_below_the_floor() {
    let reader = &mut Driver::ephemeral();
    let writer = &mut reader.beside();
    reader.scan_log();
    writer.scan_log();
    let slow = writer.ask(1, begin(Isolation::ReadAtomic, Step::Emit(message("late"))));
    emit(writer, &["a", "b"]);
    assert_eq!(drain(reader, "one"), ["a", "b"]);
    writer.ask(1, commit(&slow, put(["k"])));
    emit(writer, &["c"]);
    assert_eq!(drain(reader, "two"), ["late", "c"]);

    store(writer, format!("{MESSAGES}{TOPIC}/01700000000000000000-000000-0123abcd"), "ancient");
    pass(reader, 10);
    reader.scan_log();
    let found = next(reader, v1::Consume { wait_ms: 500, ..consumer("three") });
    assert_eq!(found.as_ref().map(text), Some("ancient"));
}

#[test]
fn a_declared_group_remembers_its_deliveries_for_longer_than_a_week() {
    let driver = &mut Driver::new();
    declare(driver, shared());
    emit(driver, &["a"]);
    let mut earlier = Vec::new();
    for (name, count) in [("one", 1), ("two", 2), ("three", 3)] {
        let message = next(driver, consumer(name)).unwrap();
        assert_eq!(message.deliveries, count);
        driver.ahead += Duration::from_secs(8 * 86_400);
        for lost in &earlier {
            let response = driver.ask(2, begin(Isolation::ReadAtomic, ack(lost)));
            assert_eq!(response.error.unwrap().reason, "message_lost");
        }
        earlier.push(message);
    }
}

#[test]
fn an_acknowledgement_stays_if_its_message_only_seems_gone() {
    let other = &mut Driver::with(true, Config::default());
    let driver = &mut other.beside();
    store(other, format!("{MESSAGES}{TOPIC}/1"), "unknown to the driver");
    let keys = ["1", "2"].map(|id| format!("{ACKNOWLEDGED}{TOPIC}/{id}/{GROUP}"));
    keys.iter().for_each(|key| store(driver, key.clone(), ""));
    declare(driver, shared());
    declare(driver, v1::Declare { group: "slow".into(), ..shared() });
    for _ in 0..100 {
        driver.scan_log();
        driver.round();
    }
    let read = driver.ask(1, TransactRequest { reserved: true, ..alone(get(keys)) });
    let stays = read.results[0].entries.iter().map(|entry| entry.value.is_some());
    assert_eq!(stays.collect::<Vec<_>>(), [true, false]);
}

/// The store's time in the answer is old then, so leases would end early.
#[test]
fn no_message_is_delivered_by_a_check_in_during_which_the_node_was_frozen() {
    let mut driver = Driver::ephemeral();
    driver.scan_log();
    emit(&mut driver, &["a"]);
    driver.event(Event::LogScanStarted);
    driver.ahead += Duration::from_secs(2);
    driver.event(Event::LogScanFinished);
    let call = driver.send(1, alone(Step::Consume(consumer("ada"))));
    (0..100).for_each(|_| driver.round());
    assert_eq!(driver.responses.get(&call), None);
    driver.scan_log();
    assert_eq!(driver.response(call).results[0].messages.len(), 1);
}

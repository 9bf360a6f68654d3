//! A queue with messages that keep failing, a list that is wrong, and nodes that are behind.

use aft_api::reserved::MESSAGES;
use aft_api::v1::{self, step::Step};
use aft_door::Config;

use crate::driver::{Driver, alone};
use crate::queue::{
    TOPIC, consumer, declare, drain, emit, failed, handled, next, pass, shared, take, text,
};

/// One node for each source of messages.
pub fn both_sources() -> [Driver; 2] {
    let mut with_list = Driver::ephemeral();
    with_list.scans_log = true;
    with_list.scan_log();
    [Driver::new(), with_list]
}

#[test]
fn a_message_that_comes_again_goes_behind_those_that_have_waited() {
    for delay_ms in [0, 1] {
        for mut driver in both_sources() {
            declare(&mut driver, shared());
            emit(&mut driver, &["a bad", "a later", "b bad", "c good"]);
            let (mut request, mut seen) = (consumer("ada"), Vec::new());
            for _ in 0..3 {
                let message = next(&mut driver, request).expect("a message");
                seen.push(text(&message).to_owned());
                pass(&mut driver, 1);
                request = v1::Consume { delay_ms: Some(delay_ms), ..failed("ada", &message) };
            }
            assert_eq!(seen, ["a bad", "b bad", "c good"]);
            let again = next(&mut driver, request).expect("a message");
            assert_eq!((text(&again), again.deliveries), ("a bad", 2), "a key keeps its order");
        }
    }
}

#[test]
fn the_order_of_commits_decides_and_not_the_clocks_of_the_senders() {
    for settings in [shared(), v1::Declare::default()] {
        let mut behind = Driver::ephemeral();
        let mut ahead = behind.beside();
        ahead.ahead = std::time::Duration::from_secs(2);
        behind.scan_log();
        ahead.scan_log();
        declare(&mut behind, settings);
        emit(&mut ahead, &["a paid"]);
        emit(&mut behind, &["a shipped"]);
        assert_eq!(drain(&mut behind, "ada"), ["a paid", "a shipped"]);
    }
}

#[test]
fn a_message_with_a_key_waits_for_a_log_scan_that_follows_the_last_acknowledgement() {
    let mut driver = Driver::with(true, Config::default());
    declare(&mut driver, shared());
    emit(&mut driver, &["a1", "a2"]);
    let mut request = consumer("ada");
    for expected in ["a1", "a2"] {
        let call = driver.send(1, alone(Step::Consume(request)));
        (0..100).for_each(|_| driver.round());
        assert_eq!(driver.responses.get(&call), None);
        while !driver.responses.contains_key(&call) {
            driver.scan_log();
            driver.round();
        }
        let message = driver.response(call).results.remove(0).messages.remove(0);
        assert_eq!(text(&message), expected);
        request = handled("ada", &message);
    }
}

#[test]
fn an_audit_removes_the_handled_messages_that_a_short_lived_node_has_left() {
    let [_, mut script] = both_sources();
    let mut worker = script.beside();
    worker.scan_log();
    declare(&mut script, shared());
    pass(&mut script, 5);
    emit(&mut script, &["a", "b", "c"]);
    let mut request = consumer("script");
    while let Some(message) = next(&mut script, request) {
        request = handled("script", &message);
    }
    let stored = |driver: &mut Driver| {
        let scan = v1::Scan { prefix: format!("{MESSAGES}{TOPIC}/"), ..Default::default() };
        let request = v1::TransactRequest { reserved: true, ..alone(Step::Scan(scan)) };
        driver.ask(1, request).results[0].entries.len()
    };
    worker.elapsed = script.elapsed;
    worker.scan_log();
    assert!(stored(&mut worker) > 0);
    next(&mut worker, v1::Consume { wait_ms: 3_000, ..consumer("worker") });
    assert_eq!(stored(&mut worker), 0);
}

#[test]
fn a_frozen_process_uses_up_one_delivery_however_many_of_its_threads_wait() {
    for (lease_ms, job_timeout_ms) in [(1_000, 0), (10_000, 1_000)] {
        for mut driver in both_sources() {
            declare(&mut driver, shared());
            let thread = |name| {
                let host = "box:7".into();
                v1::Consume { host, wait_ms: 4_000, lease_ms, job_timeout_ms, ..consumer(name) }
            };
            let calls =
                ["a", "b", "c"].map(|name| driver.send(2, alone(Step::Consume(thread(name)))));
            (0..50).for_each(|_| driver.round());
            emit(&mut driver, &["mail"]);
            let results = calls.map(|call| driver.response(call).results.remove(0));
            let answers = results.map(|result| (result.messages.len(), result.is_pending));
            assert_eq!(answers, [(1, false), (0, true), (0, true)]);
            let again = next(&mut driver, thread("b")).expect("a process that asks again lives");
            assert_eq!(again.deliveries, 2);
        }
    }
}

#[test]
fn a_delivery_that_is_sent_again_waits_for_an_earlier_message_that_has_failed() {
    for held_max in [0, 1, 3] {
        for mut driver in both_sources() {
            emit(&mut driver, &["a", "b", "c"]);
            let two = v1::Consume { limit: 2, ..consumer("ada") };
            let batch = take(&mut driver, Step::Consume(two)).messages;
            let holding = vec![batch[1].receipt.clone()];
            next(&mut driver, v1::Consume { limit: 0, holding, ..failed("ada", &batch[0]) });
            // The store still has the second delivery, as after a failover that has lost its acknowledgement.
            let (mut request, mut seen) = (consumer("ada"), Vec::new());
            for _ in 0..3 {
                let many = v1::Consume { limit: 3, wait_ms: 3_000, held_max, ..request };
                let messages = take(&mut driver, Step::Consume(many)).messages;
                seen.extend(messages.iter().map(|one| format!("{}{}", text(one), one.deliveries)));
                request = handled("ada", &messages[0]);
            }
            assert_eq!(seen, ["a2", "b1", "c1"]);
        }
    }
}

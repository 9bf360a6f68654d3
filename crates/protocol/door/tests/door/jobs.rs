//! Limits, histories, and what operators do to a group.

use std::time::Duration;

use aft_api::v1::{self, Action, QueuedMessage, step::Step};
use aft_door::{Caller, Config};

use crate::bad_days::both_sources;
use crate::driver::{Driver, alone};
use crate::queue::{
    GROUP, TOPIC, ack, consumer, declare, drain, emit, emit_many, failed, handled, message, next,
    pass, shared, status, take, text,
};
use crate::workers::ask_with;

fn action(action: Action) -> v1::Manage {
    v1::Manage {
        topic: TOPIC.into(),
        group: GROUP.into(),
        action: action.into(),
        ..Default::default()
    }
}

fn manage(driver: &mut Driver, manage: v1::Manage) -> u32 {
    let result = take(driver, Step::Manage(manage));
    assert_eq!(result.next, "");
    result.dropped
}

fn peek(driver: &mut Driver, id: &str, dead_letters: bool) -> Vec<QueuedMessage> {
    let (topic, group, message_id) = (TOPIC.into(), GROUP.into(), id.into());
    let peek = v1::Peek { topic, group, message_id, dead_letters, ..Default::default() };
    take(driver, Step::Peek(peek)).messages
}

fn with_dead_letters(deliveries_max: u32) -> v1::Declare {
    v1::Declare { deliveries_max, dead_letter_topic: "failed".into(), ..shared() }
}

fn fail(driver: &mut Driver, error: &str) -> QueuedMessage {
    let message =
        next(driver, v1::Consume { host: "box:7".into(), ..consumer("ada") }).expect("one");
    next(
        driver,
        v1::Consume { limit: 0, delay_ms: Some(0), error: error.into(), ..failed("ada", &message) },
    );
    message
}

fn briefly(name: &str) -> v1::Consume {
    v1::Consume { wait_ms: 50, ..consumer(name) }
}

#[test]
fn a_limit_holds_for_all_nodes_until_a_lease_ends() {
    let [_, mut first] = both_sources();
    let mut second = first.beside();
    second.scan_log();
    declare(&mut first, shared());
    emit(&mut first, &["a", "b", "c", "d"]);
    next(&mut first, consumer("before the limit")).expect("a message");
    declare(&mut first, v1::Declare { limit: 2, ..shared() });
    let held = next(&mut second, consumer("ada")).expect("a message");
    let refused = take(&mut first, Step::Consume(briefly("bob")));
    assert!(refused.messages.is_empty() && refused.is_pending);
    next(&mut second, v1::Consume { limit: 0, ..handled("ada", &held) });
    assert!(next(&mut first, consumer("bob")).is_some());
    assert_eq!(next(&mut second, briefly("eve")), None);
    pass(&mut second, 11);
    second.scan_log();
    assert!(next(&mut second, consumer("eve")).is_some());
}

#[test]
fn a_job_that_has_timed_out_keeps_its_room_until_it_ends() {
    for mut driver in both_sources() {
        declare(&mut driver, v1::Declare { limit: 1, ..shared() });
        emit(&mut driver, &["a", "b"]);
        let slow = v1::Consume { job_timeout_ms: 500, counts_overdue: true, ..consumer("ada") };
        let job = next(&mut driver, slow.clone()).expect("a message");
        pass(&mut driver, 2);
        assert_eq!(next(&mut driver, briefly("bob")), None);
        let renewal = v1::Consume { limit: 0, holding: vec![job.receipt.clone()], ..slow.clone() };
        assert_eq!(take(&mut driver, Step::Consume(renewal)).lost, [job.receipt]);
        assert_eq!(next(&mut driver, briefly("bob")), None);
        next(&mut driver, v1::Consume { limit: 0, ..slow });
        assert!(next(&mut driver, consumer("bob")).is_some());
        assert_eq!(peek(&mut driver, &job.id, false)[0].history[0].error, "the job has timed out");
    }
}

#[test]
fn a_message_keeps_its_id_and_its_last_errors_through_a_redrive() {
    for mut driver in both_sources() {
        declare(&mut driver, with_dead_letters(7));
        let id =
            take(&mut driver, Step::Emit(v1::Emit { key: "k".into(), ..message("a") })).message_id;
        for number in 0..7 {
            assert_eq!(fail(&mut driver, &format!("{number}{}", "é".repeat(600))).id, id);
        }
        let history = peek(&mut driver, &id, true).remove(0).history;
        let firsts: String = history.iter().flat_map(|past| past.error.chars().next()).collect();
        assert_eq!((&*firsts, history[0].error.len(), &*history[0].host), ("23456", 999, "box:7"));
        let (topic, group, message_ids) = (TOPIC.into(), GROUP.into(), vec![id.clone()]);
        let redrive = v1::Redrive { topic, group, message_ids, ..Default::default() };
        assert_eq!(take(&mut driver, Step::Redrive(redrive)).redriven, 1);
        assert_eq!(peek(&mut driver, &id, false)[0].history, history);
        let again = next(&mut driver, consumer("ada")).expect("a message");
        assert_eq!((again.id, again.deliveries), (id, 1));
    }
}

#[test]
fn a_pause_outlasts_a_declaration() {
    for mut driver in both_sources() {
        declare(&mut driver, shared());
        emit(&mut driver, &["a"]);
        manage(&mut driver, action(Action::Pause));
        declare(&mut driver, shared());
        assert!(drain(&mut driver, "ada").is_empty() && status(&mut driver).is_paused);
        let call =
            driver.send(2, alone(Step::Consume(v1::Consume { wait_ms: 9_000, ..consumer("ada") })));
        let paused_at = driver.elapsed;
        manage(&mut driver, action(Action::Resume));
        assert_eq!(driver.response(call).results[0].messages.len(), 1);
        assert!((driver.elapsed - paused_at).as_millis() < 200);
    }
}

#[test]
fn a_drop_takes_held_messages_and_dead_letters() {
    for mut driver in both_sources() {
        declare(&mut driver, with_dead_letters(1));
        emit(&mut driver, &["a", "b", "c"]);
        let dead = fail(&mut driver, "no");
        let held = next(&mut driver, consumer("ada")).expect("a message");
        let message_ids = vec![dead.id, held.id.clone(), "unknown".into()];
        assert_eq!(manage(&mut driver, v1::Manage { message_ids, ..action(Action::Drop) }), 2);
        assert_eq!(
            driver.ask(1, alone(ack(&held))).error.expect("a refusal").reason,
            "message_lost"
        );
        assert_eq!(status(&mut driver).dead_letters, 0);
        assert_eq!(drain(&mut driver, "ada"), ["c"]);
    }
}

#[test]
fn a_purge_concerns_one_group_or_a_whole_topic() {
    for mut driver in both_sources() {
        let of_topic = v1::Manage { group: String::new(), ..action(Action::Purge) };
        emit(&mut driver, &["without a group"]);
        let unknown = driver.ask(1, alone(Step::Manage(action(Action::Purge)))).error;
        assert_eq!(unknown.expect("a refusal").reason, "unknown_group");
        assert_eq!(manage(&mut driver, of_topic.clone()), 1);
        declare(&mut driver, shared());
        declare(&mut driver, v1::Declare { group: "other".into(), ..shared() });
        emit(&mut driver, &["a", "b"]);
        take(&mut driver, Step::Emit(v1::Emit { delay_ms: 60_000, ..message("later") }));
        assert_eq!(manage(&mut driver, action(Action::Purge)), 3);
        assert_eq!(status(&mut driver).backlog, 0);
        assert_eq!(manage(&mut driver, of_topic), 3, "the other group still had them");
    }
}

#[test]
fn the_door_renews_a_lease_only_while_the_process_runs_and_wants_it() {
    // Process 1 runs, process 2 is stopped, and all others have ended.
    let is_running = |process| (process <= 2).then_some(process == 1);
    for (process, takes_back, is_kept) in
        [(1, false, true), (1, true, false), (2, false, false), (3, false, false)]
    {
        let mut driver = Driver::with(false, Config { is_running, ..Config::default() });
        declare(&mut driver, shared());
        emit(&mut driver, &["long job"]);
        let request =
            alone(Step::Consume(v1::Consume { renews_while_running: true, ..consumer("ada") }));
        let call = driver.send_as(Caller { process: Some(process), ..Caller::default() }, request);
        let holding = vec![driver.response(call).results[0].messages[0].receipt.clone()];
        if takes_back {
            next(&mut driver, v1::Consume { limit: 0, holding, ..consumer("ada") });
        }
        (0..30).for_each(|_| pass(&mut driver, 1));
        let taken = next(&mut driver, consumer("bob"));
        assert_eq!(taken.as_ref().map(text), (!is_kept).then_some("long job"), "{process}");
    }
}

#[test]
fn a_right_to_one_topic_cancels_only_its_letters_in_a_shared_dead_letter_topic() {
    let driver = &mut Driver::new();
    declare(driver, with_dead_letters(1));
    let neighbour =
        v1::Declare { topic: "other".into(), group: GROUP.into(), ..with_dead_letters(1) };
    take(driver, Step::Declare(neighbour));
    let id = take(driver, Step::Emit(v1::Emit { delay_ms: 1, ..message("a") })).message_id;
    (0..10).for_each(|_| driver.round());
    fail(driver, "no");
    for (topic, letters_left) in [("other", 1), (TOPIC, 0)] {
        let cancel = Step::Cancel(v1::Cancel { topic: topic.into(), message_id: id.clone() });
        let own = ["", ".delayed"].map(|folder| format!("_aft.messages/{topic}{folder}/"));
        assert_eq!(ask_with(driver, &[&own[0], &own[1]], cancel).error, None);
        assert_eq!(status(driver).dead_letters, letters_left, "{topic}");
    }
}

#[test]
fn a_cancellation_fails_if_a_backlog_may_hide_its_dead_letter() {
    for (has_failed, reason) in [(false, None), (true, Some("backlog_too_large"))] {
        let driver = &mut Driver::new();
        declare(driver, with_dead_letters(1));
        let id = take(driver, Step::Emit(v1::Emit { delay_ms: 1, ..message("a") })).message_id;
        (0..10).for_each(|_| driver.round());
        if has_failed {
            fail(driver, "no");
        }
        for _ in 0..6 {
            emit_many(driver, &message("b"), 1_000);
        }
        let cancel = Step::Cancel(v1::Cancel { topic: TOPIC.into(), message_id: id });
        let call = driver.send(1, alone(cancel));
        // With so slow a store, the search runs out of time.
        while !driver.responses.contains_key(&call) {
            driver.elapsed += Duration::from_millis(120);
            driver.round();
        }
        let error = driver.response(call).error;
        assert_eq!(error.as_ref().map(|error| error.reason.as_str()), reason, "{error:?}");
    }
}

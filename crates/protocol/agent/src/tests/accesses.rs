//! The accesses of several senders, outside of the transaction, and to the inbox.

use aft_api::ErrorCode;
use aft_api::v1::{Change, Failure};
use aft_calls::Mail;

use super::*;
use crate::mail::INBOX_MESSAGES_MAX;
use crate::polling::MISSES_MIN;
use crate::runs::retryable;

fn outside_put(task: u64) -> Access {
    let changes = vec![Change { key: "k".into(), ..Change::default() }];
    Access { task, number: 1, changes, is_outside: true, ..Access::default() }
}

fn mail() -> Mail {
    Mail { to: NAME.into(), body: bytes("hello") }
}

fn received(rig: &mut Rig, number: u64) -> usize {
    rig.access(MAIN, Access { number, receives: true, ..Access::default() });
    match rig.replies.pop() {
        Some((MAIN, Reply::Inbox(inbox))) => inbox.messages.len(),
        other => panic!("not an inbox: {other:?}"),
    }
}

#[test]
fn each_sender_has_its_own_repetitions() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    for sender in [MAIN, CHILD, MAIN] {
        rig.access(sender, get(task, 1));
    }
    rig.respond(found(None));
    rig.respond(found(Some("v")));
    let replies = rig.take_replies();
    assert_ne!(replies[0].1, replies[1].1);
    rig.access(MAIN, get(task, 1));
    rig.access(CHILD, get(task, 1));
    assert_eq!(rig.take_replies(), replies);
    assert!(rig.requests.is_empty());
    assert!(!rig.agent.has_process(MAIN, CHILD));
}

#[test]
fn only_a_missed_key_is_read_fresh() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    for (number, value, is_fresh) in [(1, None, false), (2, Some("v"), true), (3, Some("v"), false)]
    {
        rig.access(MAIN, get(task, number));
        assert_eq!(rig.respond(found(value)).fresh, is_fresh);
    }
}

#[test]
fn a_polled_key_that_the_attempt_cannot_see_is_a_conflict() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    for number in 1..=MISSES_MIN {
        rig.access(MAIN, get(task, number.into()));
        rig.respond(found(None));
    }
    rig.access(MAIN, get(task, 100));
    assert!(rig.respond(found(Some("v"))).attempt.is_empty());
    rig.respond(found(None));
    let Ending::Stopped(response) = rig.ending() else { panic!("the run has not stopped") };
    assert_eq!(response.error.unwrap().reason, "hidden_key");
    assert!(matches!(rig.replies.pop(), Some((MAIN, Reply::Ended(_)))));
}

#[test]
fn each_scheduler_hears_of_an_outside_put() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    rig.access(MAIN, outside_put(task));
    let request = rig.respond(TransactResponse { token: bytes("t"), ..Default::default() });
    assert!(request.fresh && request.begin.is_none() && request.attempt.is_empty());
    rig.report(MAIN, "", task, Some(returned()));
    let done = rig.done();
    assert!(done.has_side_effects && done.written.is_empty());
    assert_eq!(rig.messages, vec![to_scheduler::Message::Committed(bytes("t")); 2]);
}

#[test]
fn an_outside_access_is_repeated_until_it_is_refused() {
    let mut rig = Rig::new();
    rig.access(CHILD, outside_put(0));
    rig.respond(retryable(ErrorCode::Aborted, "test", "later").into());
    assert!(rig.replies.is_empty());
    rig.pass_ms(50);
    rig.respond(Failure::new(ErrorCode::TooLarge, "test", "never").into());
    assert_eq!(rig.take_replies(), [(CHILD, Reply::Refusal("never".into()))]);
    assert!(rig.agent.is_idle());
}

#[test]
fn an_outside_put_in_doubt_lets_the_call_be_retried() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    rig.access(MAIN, outside_put(task));
    let failure = Failure::new(ErrorCode::OutcomeUnknown, "test", "unclear");
    rig.respond(TransactResponse { state: State::Unknown.into(), ..failure.into() });
    let Ending::Stopped(response) = rig.ending() else { panic!("the run has not stopped") };
    assert!(response.error.unwrap().retry.is_some());
    assert_eq!(rig.take_replies(), [(MAIN, Reply::Ended("unclear".into()))]);
}

#[test]
fn a_repeated_send_is_one_message() {
    let mut rig = Rig::new();
    let task = rig.begin(Run::default());
    for _ in 0..2 {
        rig.access(MAIN, Access { task, number: 1, send: Some(mail()), ..Access::default() });
    }
    rig.report(MAIN, "", task, Some(returned()));
    assert!(rig.done().has_side_effects);
    assert_eq!(rig.messages, [to_scheduler::Message::Mail(mail())]);
}

#[test]
fn the_inbox_is_bounded_and_ends_with_a_function() {
    let mut rig = Rig::new();
    for _ in 0..=INBOX_MESSAGES_MAX {
        rig.say(1, to_sidecar::Message::Mail(mail()));
    }
    let task = rig.begin(Run::default());
    assert_eq!(received(&mut rig, 1), INBOX_MESSAGES_MAX);
    assert_eq!(received(&mut rig, 1), INBOX_MESSAGES_MAX);
    assert_eq!(received(&mut rig, 2), 0);
    rig.say(1, to_sidecar::Message::Mail(mail()));
    rig.report(MAIN, "", task, Some(returned()));
    assert_eq!(received(&mut rig, 3), 0);
}

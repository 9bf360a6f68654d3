//! Ids whose attempts run on a node that is frozen, or that no other node knows.

use std::time::Duration;

use aft_api::v1::transact_request::End;
use aft_api::v1::{Isolation, Once, Outcome, State, TransactRequest};

use crate::driver::{Driver, begin, commit, put};

fn named(request: TransactRequest) -> TransactRequest {
    TransactRequest { once: Some(Once { id: "order".into(), ..Once::default() }), ..request }
}

fn work() -> TransactRequest {
    named(begin(Isolation::ReadAtomic, put(["k"])))
}

fn question() -> TransactRequest {
    let end = Some(End::Outcome(Outcome { keep_open: false }));
    named(TransactRequest { end, ..TransactRequest::default() })
}

#[test]
fn an_attempt_does_not_commit_after_a_freeze_that_outlasts_the_retry_window() {
    for (hours, state) in [(0, State::Committed), (5, State::Aborted)] {
        let mut driver = Driver::among_strangers();
        let begun = driver.ask(1, work());
        driver.ahead = Duration::from_secs(3_600 * hours);
        assert_eq!(driver.ask(1, commit(&begun, put(["l"]))).state(), state);
    }
}

#[test]
fn the_answer_aborted_stops_an_attempt_of_a_successor_on_a_stranger() {
    let mut asked = Driver::among_strangers();
    let mut stranger = asked.beside();
    assert_eq!(asked.ask(1, question()).state(), State::Aborted);
    let begun = stranger.ask(1, work());
    assert_eq!(begun.state(), State::Running);
    assert_eq!(asked.ask(1, question()).state(), State::Aborted);
    assert_eq!(stranger.ask(1, commit(&begun, put(["l"]))).state(), State::Aborted);
}

#[test]
fn the_answer_aborted_stops_the_delayed_commit_of_a_successor() {
    let mut asked = Driver::with(true, Default::default());
    let mut dead = asked.beside();
    assert_eq!(asked.ask(1, question()).state(), State::Aborted);
    let begun = dead.ask(1, work());
    // The store gets this commit only with the next round of its node.
    let delayed = dead.send(1, commit(&begun, put(["l"])));
    assert_eq!(asked.ask(1, question()).state(), State::Aborted);
    assert_eq!(dead.response(delayed).state(), State::Aborted);
}

#[test]
fn questions_do_not_use_an_id_up() {
    let mut driver = Driver::among_strangers();
    let mut id_after = |questions: usize| {
        for _ in 0..questions {
            assert_eq!(driver.ask(1, question()).state(), State::Aborted);
        }
        let begun = driver.ask(1, work());
        let end = Some(End::Abort(Default::default()));
        driver.ask(1, TransactRequest { attempt: begun.attempt, end, ..Default::default() });
        begun.id
    };
    assert_eq!(id_after(40), id_after(5));
}

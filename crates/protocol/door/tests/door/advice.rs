//! A refusal says whether and how to try again.

use aft_api::v1::{self, Isolation, Retry, TransactRequest, TransactResponse};

use crate::driver::{Driver, alone, begin, commit, get, put};

fn advice(response: TransactResponse) -> Option<Retry> {
    response.error.expect("the request has failed").retry
}

fn under_id() -> TransactRequest {
    let once = Some(v1::Once { id: "event".into(), ..v1::Once::default() });
    TransactRequest { once, ..begin(Isolation::ReadAtomic, get(["key"])) }
}

/// The pauses after 20 conflicts, each with this number of earlier tries.
fn pauses_after_conflicts(tries: u32) -> Vec<u32> {
    let mut driver = Driver::new();
    let lose = |number: u64| {
        let key = format!("key {number}");
        let begun = driver.ask(number, begin(Isolation::UpdateAtomic, get([&key])));
        driver.ask(100, alone(put([&key])));
        let lost = driver.ask(number, TransactRequest { tries, ..commit(&begun, put([&key])) });
        advice(lost).expect("advice").pause_ms
    };
    (0..20).map(lose).collect()
}

#[test]
fn a_replaced_attempt_is_advised_to_wait_for_its_duplicate() {
    let mut driver = Driver::new();
    let first = driver.ask(1, under_id());
    driver.ask(2, under_id());
    assert_eq!(advice(driver.ask(1, commit(&first, put(["key"])))).unwrap().wait_ms, 60_000);
}

#[test]
fn only_many_conflicts_cause_pauses_and_these_stay_short() {
    assert_eq!(pauses_after_conflicts(9), [0; 20]);
    let pauses = pauses_after_conflicts(u32::MAX);
    assert!(pauses.iter().all(|pause| *pause <= 200), "{pauses:?}");
    assert!(pauses.iter().any(|pause| *pause != pauses[0]), "{pauses:?}");
}

#[test]
fn the_pauses_after_other_failures_grow_with_the_tries() {
    let mut driver = Driver::new();
    let attempt = driver.ask(1, under_id()).attempt;
    let end = Some(v1::transact_request::End::Abort(v1::Mark {}));
    driver.ask(1, TransactRequest { attempt: attempt.clone(), end, ..TransactRequest::default() });
    let mut longest = |tries| {
        let lost = TransactRequest { attempt: attempt.clone(), tries, ..alone(get(["key"])) };
        let advised = (0..20).map(|_| advice(driver.ask(1, lost.clone())).unwrap());
        advised.inspect(|one| assert_eq!(one.wait_ms, 0)).map(|one| one.pause_ms).max().unwrap()
    };
    assert!(longest(0) <= 20);
    assert!((200..=2_000).contains(&longest(30)));
}

#[test]
fn a_request_that_cannot_succeed_gets_no_advice() {
    assert_eq!(advice(Driver::new().ask(1, alone(get([""])))), None);
}

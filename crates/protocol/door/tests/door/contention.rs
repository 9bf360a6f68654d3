//! Many requests want one key.

use std::time::Duration;

use aft_api::v1::{self, Isolation, State, TransactRequest, TransactResponse, step::Step};

use crate::additions::{add, value};
use crate::driver::{Driver, alone, begin, commit, get, put};

fn increment(id: &str) -> TransactRequest {
    let add = Step::Add(v1::Add { key: "n".into(), amount: "1".into(), ..v1::Add::default() });
    TransactRequest { once: Some(v1::Once { id: id.into(), ..v1::Once::default() }), ..alone(add) }
}

#[test]
fn increments_go_to_the_store_together_and_a_duplicate_shifts_no_total() {
    let mut driver = Driver::new();
    let calls = ["a", "b", "a", "c", "d"].map(|id| driver.send(1, increment(id)));
    driver.round();
    assert_eq!((driver.in_flight.len(), driver.responses.len()), (4, 0), "the ids are looked up");
    let answers = calls.map(|call| driver.response(call));
    let totals = answers.each_ref().map(|one| (one.results[0].total.as_str(), one.replayed));
    assert_eq!(totals, [("1", false), ("2", false), ("1", true), ("3", false), ("4", false)]);
}

/// Lets the connection 1 lose the key `k`.
fn lose(driver: &mut Driver) {
    let begun = driver.ask(1, begin(Isolation::UpdateAtomic, get(["k"])));
    driver.ask(9, alone(put(["k"])));
    assert_eq!(driver.ask(1, commit(&begun, put(["k"]))).error.expect("a loss").code, "CONFLICT");
}

#[test]
fn after_a_conflict_transactions_take_turns_on_the_key() {
    let mut driver = Driver::new();
    lose(&mut driver);
    let calls = [1, 2, 3]
        .map(|client| (client, driver.send(client, begin(Isolation::UpdateAtomic, get(["k"])))));
    let reader = driver.send(4, begin(Isolation::ReadAtomic, get(["k"])));
    assert!(driver.responses.remove(&reader).is_some(), "a read-atomic transaction never waits");
    for (client, call) in calls {
        assert_eq!(driver.responses.keys().collect::<Vec<_>>(), [&call]);
        let begun = driver.response(call);
        assert_eq!(driver.ask(client, commit(&begun, put(["k"]))).state(), State::Committed);
    }
}

#[test]
fn a_client_that_has_gone_keeps_its_turn_only_for_a_moment() {
    let mut driver = Driver::new();
    lose(&mut driver);
    driver.ask(1, begin(Isolation::UpdateAtomic, get(["k"])));
    let since = driver.elapsed;
    for _ in 0..5 {
        let begun = driver.ask(2, begin(Isolation::UpdateAtomic, get(["k"])));
        assert_eq!(driver.ask(2, commit(&begun, put(["k"]))).state(), State::Committed);
    }
    assert!(driver.elapsed - since < Duration::from_millis(250), "{:?}", driver.elapsed - since);
}

/// A small writer sends a put in each round, until the large transaction's request has its response.
fn ask_beside_writer(driver: &mut Driver, request: TransactRequest) -> TransactResponse {
    let call = driver.send(1, request);
    while !driver.responses.contains_key(&call) {
        write_and_wait(driver);
    }
    driver.response(call)
}

fn write_and_wait(driver: &mut Driver) {
    driver.send(2, alone(put([format!("row/{}", driver.elapsed.as_millis() % 500)])));
    driver.round();
}

#[test]
fn a_large_serializable_transaction_commits_beside_small_writers() {
    let rows = || (0..500).map(|row| format!("row/{row}"));
    let scan = Step::Scan(v1::Scan { prefix: "row/".into(), ..v1::Scan::default() });
    for read in [get(rows()), scan] {
        let mut driver = Driver::new();
        driver.ask(1, alone(put(rows())));
        let has_committed = (0..6).any(|_| {
            let begun =
                ask_beside_writer(&mut driver, begin(Isolation::Serializable, read.clone()));
            (0..200).for_each(|_| write_and_wait(&mut driver));
            ask_beside_writer(&mut driver, commit(&begun, put(["sum"]))).state() == State::Committed
        });
        assert!(has_committed);
        (0..2).for_each(|_| driver.round());
        assert!(driver.in_flight.is_empty());
        assert!(driver.responses.values().all(|write| write.state() == State::Committed));
    }
}

#[test]
fn a_commit_that_waits_for_favoured_work_holds_up_no_addition() {
    let order = |begun: &TransactResponse| {
        let mut request = commit(begun, put(["k"]));
        request.steps.extend(alone(add("revenue", 30)).steps);
        request
    };
    let mut driver = Driver::new();
    for _ in 0..2 {
        let begun = driver.ask(1, begin(Isolation::UpdateAtomic, get(["k"])));
        (0..200).for_each(|_| driver.round());
        driver.ask(9, alone(put(["k"])));
        assert_eq!(driver.ask(1, order(&begun)).error.expect("a loss").code, "CONFLICT");
    }
    let young = driver.ask(2, begin(Isolation::UpdateAtomic, get(["k"])));
    let favoured = driver.ask(1, begin(Isolation::UpdateAtomic, get(["k"])));
    let held = driver.send(2, order(&young));
    assert_eq!(driver.ask(3, alone(add("revenue", 1))).error, None);
    assert_eq!(driver.ask(1, order(&favoured)).error, None);
    assert_eq!(driver.response(held).error.expect("a loss").code, "CONFLICT");
    assert_eq!(value(&mut driver, "revenue").as_deref(), Some("31"));
}

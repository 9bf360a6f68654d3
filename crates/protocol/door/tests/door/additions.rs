//! Additions beside rivals, repeated requests and other ways to commit.

use aft_api::v1::transact_request::End;
use aft_api::v1::{self, Isolation, State, TransactRequest, TransactResponse, step::Step};
use aft_core::AttemptId;
use aft_node::{Event, RequestId};

use crate::driver::{Driver, alone, begin, commit, get, put};

pub fn add(key: &str, amount: i64) -> Step {
    let at_least = "0".to_owned();
    Step::Accumulate(v1::Accumulate {
        key: key.into(),
        amount: amount.to_string(),
        at_least,
        ..Default::default()
    })
}

pub fn value(driver: &mut Driver, key: &str) -> Option<String> {
    let value = driver.ask(9, alone(get([key]))).results.remove(0).entries.remove(0).value;
    value.map(|value| String::from_utf8_lossy(&value).into_owned())
}

pub fn reason(response: &TransactResponse) -> &str {
    response.error.as_ref().map_or("", |failure| &failure.reason)
}

/// Commits an attempt, and lets a rival add between the read of the sums and their commit.
fn commit_behind_rival(
    driver: &mut Driver,
    request: TransactRequest,
    amount: i64,
) -> TransactResponse {
    let before = driver.commits;
    let call = driver.send(1, request);
    while driver.commits == before {
        driver.round();
    }
    let mut rival = driver.beside();
    rival.scan_log();
    assert_eq!(rival.ask(1, alone(add("stock", amount))).error, None);
    driver.response(call)
}

fn with_stock(stock: i64) -> Driver {
    let mut driver = Driver::ephemeral();
    driver.scans_log = true;
    assert_eq!(driver.ask(1, alone(add("stock", stock))).error, None);
    driver
}

#[test]
fn a_conflict_on_a_sum_repeats_only_the_commit() {
    let mut driver = with_stock(10);
    let begun = driver.ask(1, begin(Isolation::Serializable, add("stock", -1)));
    let response = commit_behind_rival(&mut driver, commit(&begun, put(["order"])), -3);
    assert_eq!((response.state(), response.replayed), (State::Committed, false));
    assert_eq!(value(&mut driver, "stock").as_deref(), Some("6"));
}

#[test]
fn the_bounds_hold_for_the_sum_after_a_conflict() {
    let mut driver = with_stock(1);
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, add("stock", -1)));
    let response = commit_behind_rival(&mut driver, commit(&begun, put(["order"])), -1);
    assert_eq!((reason(&response), response.state()), ("out_of_range", State::Aborted));
    assert_eq!(value(&mut driver, "order"), None);
    assert_eq!(value(&mut driver, "stock").as_deref(), Some("0"));
}

#[test]
fn a_key_that_was_read_is_guarded() {
    let mut driver = with_stock(10);
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, get(["stock"])));
    let response = commit_behind_rival(&mut driver, commit(&begun, add("stock", -1)), -3);
    assert_eq!(reason(&response), "conflict");
}

#[test]
fn a_repeated_commit_adds_once() {
    let mut driver = with_stock(10);
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, put(["order"])));
    let request = commit(&begun, add("stock", -1));
    let end = Some(End::Commit(v1::Commit { is_repeated: true, ..Default::default() }));
    for call in
        [driver.send(1, request.clone()), driver.send(2, TransactRequest { end, ..request })]
    {
        assert_eq!(driver.response(call).state(), State::Committed);
    }
    assert_eq!(value(&mut driver, "stock").as_deref(), Some("9"));
}

#[test]
fn a_commit_of_the_original_protocol_loses_no_addition() {
    let mut driver = with_stock(10);
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, add("stock", -1)));
    let txn = AttemptId::parse(&begun.attempt).unwrap();
    let isolation = aft_node::Isolation::ReadAtomic;
    driver.event(Event::Commit {
        request_id: RequestId(99),
        txn,
        addresses: Vec::new(),
        isolation,
    });
    assert_eq!(driver.ask(1, commit(&begun, put(["order"]))).error, None);
    assert_eq!(value(&mut driver, "stock").as_deref(), Some("9"));
}

#[test]
fn an_attempt_that_stays_on_its_node_takes_its_sums_along() {
    let mut driver = Driver::new();
    let end = Some(End::HandOn(v1::Mark {}));
    let begun =
        driver.ask(1, TransactRequest { end, ..begin(Isolation::ReadAtomic, add("stock", 4)) });
    assert_eq!(driver.ask(1, commit(&begun, add("stock", -1))).error, None);
    assert_eq!(value(&mut driver, "stock").as_deref(), Some("3"));
}

#[test]
fn an_outdated_read_is_a_conflict_and_no_refusal() {
    let mut driver = with_stock(1);
    let orders =
        [1, 2].map(|client| driver.ask(client, begin(Isolation::ReadAtomic, get(["paid"]))));
    let ends = orders.map(|begun| {
        let mut request = commit(&begun, put(["paid"]));
        request.steps.extend(alone(add("stock", -1)).steps);
        driver.ask(1, request)
    });
    assert_eq!(ends.each_ref().map(reason), ["", "conflict"]);
}

#[test]
fn increments_and_additions_do_not_wait_for_each_other_in_a_circle() {
    let mut driver = with_stock(0);
    let increment =
        Step::Add(v1::Add { key: "orders".into(), amount: "1".into(), ..Default::default() });
    let calls = [increment.clone(), increment, add("orders", 1)].map(|step| {
        let mut request = alone(step);
        request.steps.extend(alone(add("stock", 1)).steps);
        driver.send(1, request)
    });
    assert_eq!(calls.map(|call| driver.response(call).state()), [State::Committed; 3]);
    assert!(driver.elapsed.as_millis() < 100, "{:?}", driver.elapsed);
}

#[test]
fn a_log_scan_does_not_wait_for_a_commit_between_two_rounds() {
    let mut driver = Driver::among_strangers();
    driver.scans_log = true;
    driver.ask(1, alone(add("stock", 1)));
    let mut child = with_stock(0);
    child.store = driver.store.clone();
    let mut rival = child.beside();
    assert_eq!(rival.ask(1, alone(add("stock", -1))).error, None);
    driver.send(2, TransactRequest { fresh: true, ..alone(get(["other"])) });
    assert_eq!(reason(&driver.ask(1, alone(add("stock", -1)))), "out_of_range");
}

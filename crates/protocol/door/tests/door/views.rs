//! Views, which a client carries from request to request, and futures.

use aft_api::v1::transact_request::End;
use aft_api::v1::{Isolation, State, TransactRequest, TransactResponse, View, step::Step};
use aft_door::Caller;

use crate::driver::{Driver, alone, begin, get, put};

const FUTURE: &str = "01234567-89ab-8af7-8def-0123456789ab";

fn after(view: View, step: Step) -> TransactRequest {
    TransactRequest { view: Some(view), ..begin(Isolation::ReadAtomic, step) }
}

fn first_view() -> View {
    View { ends: true, ..View::default() }
}

fn version(response: &TransactResponse) -> u64 {
    response.results[0].entries[0].timestamp_ns
}

fn reason(response: TransactResponse) -> String {
    response.error.expect("a refusal").reason
}

#[test]
fn a_view_takes_the_place_of_an_attempt() {
    let mut driver = Driver::new();
    let old = driver.ask(1, alone(put(["a", "b"]))).timestamp_ns;
    let first = driver.ask(1, after(first_view(), get(["a", "missing"])));
    assert_eq!((first.state(), first.attempt.as_str()), (State::None, ""));
    let view = first.view.expect("a view");
    assert_eq!((view.pins.len(), view.ends), (2, true));

    driver.ask(1, alone(put(["a", "b"])));
    driver.ask(1, alone(put(["missing", "c"])));
    assert_eq!(version(&driver.ask(2, after(view.clone(), get(["b"])))), old);
    assert_eq!(version(&driver.ask(2, after(view.clone(), get(["c"])))), 0);
    assert_eq!(driver.commits, 3, "the reads have stored nothing");

    let end = Some(End::Commit(Default::default()));
    let last = TransactRequest { end, ..after(View { ends: false, ..view }, put(["b"])) };
    assert_eq!(driver.ask(2, last).state(), State::Committed);
}

#[test]
fn pins_that_are_too_large_leave_an_attempt_with_all_reads() {
    let mut driver = Driver::new();
    let old = driver.ask(1, alone(put(["a", "b"]))).timestamp_ns;
    let view = driver.ask(1, after(first_view(), get(["a"]))).view.expect("a view");
    driver.ask(1, alone(put(["a", "b"])));
    driver.ask(1, alone(put(0..500)));
    let large = driver.ask(1, after(view, get(0..20)));
    assert_eq!((large.state(), large.view), (State::Running, Some(View::default())));
    let next = TransactRequest { attempt: large.attempt, ..alone(get(["b"])) };
    assert_eq!(version(&driver.ask(1, next)), old);
}

#[test]
fn a_view_is_refused_where_it_would_not_count() {
    let mut driver = Driver::new();
    let read = after(first_view(), get(["a"]));
    let with_pins = |pins| after(View { pins, ..first_view() }, get(["a"]));
    for request in [
        TransactRequest { begin: None, ..read.clone() },
        TransactRequest { isolation: Isolation::UpdateAtomic.into(), ..read.clone() },
        after(first_view(), put(["a"])),
        with_pins(vec!["no pin".into()]),
        with_pins(vec![vec![0; 1 << 20].into()]),
    ] {
        assert_eq!(reason(driver.ask(1, request)), "view");
    }
    let remote = driver.send_as(Caller { is_remote: true, ..Caller::default() }, read);
    assert_eq!(reason(driver.response(remote)), "view");
    assert_eq!(driver.commits, 0);
}

#[test]
fn a_future_is_one_value_under_a_key_of_its_form() {
    let mut driver = Driver::new();
    let future = |step| TransactRequest { is_future: true, ..alone(step) };
    for step in [put(["other"]), put([FUTURE, "other"]), get([FUTURE])] {
        assert_eq!(reason(driver.ask(1, future(step))), "future");
    }
    let written = driver.ask(1, future(put([FUTURE])));
    assert_eq!(written.state(), State::Committed, "this store has no plain keys");
}

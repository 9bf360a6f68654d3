//! What a waiting consumer asks of a store that gives hints.

use aft_api::v1::{self, StepResult, step::Step};
use aft_node::{Errand, StoreRequest};

use crate::driver::{Driver, alone};
use crate::queue::{consumer, declare, emit, shared};

fn waiting_node() -> Driver {
    let mut driver = Driver::ephemeral();
    driver.scan_log();
    driver.hints_arrive();
    declare(&mut driver, shared());
    wait(&mut driver, 1_000);
    driver
}

/// The result of one request, and the number of its looks at the ready list.
fn wait(driver: &mut Driver, wait_ms: u32) -> (StepResult, usize) {
    let call = driver.send(1, alone(Step::Consume(v1::Consume { wait_ms, ..consumer("ada") })));
    let mut looks = 0;
    while !driver.responses.contains_key(&call) {
        driver.scan_log();
        let requests = driver.in_flight.iter().map(|(_, request)| request);
        looks +=
            requests.filter(|one| matches!(one, StoreRequest::Errand(Errand::Pick(_)))).count();
        driver.round();
    }
    (driver.response(call).results.remove(0), looks)
}

#[test]
fn a_long_wait_looks_at_the_end_of_every_second_request() {
    let mut driver = waiting_node();
    let ends = (0..6).map(|_| wait(&mut driver, 5_000)).map(|(end, looks)| (end.is_pending, looks));
    assert_eq!(ends.collect::<Vec<_>>(), [(true, 0), (false, 1)].repeat(3));
}

#[test]
fn no_loop_ends_before_a_message_whose_hint_is_lost() {
    for wait_ms in [1_000, 5_000, 30_000] {
        let mut driver = waiting_node();
        let mut sender = driver.beside();
        sender.scan_log();
        emit(&mut sender, &["unheard"]);
        let (mut result, _) = wait(&mut driver, wait_ms);
        if result.is_pending {
            (result, _) = wait(&mut driver, 0);
        }
        assert_eq!(result.messages.len(), 1, "{wait_ms}");
        assert!(driver.elapsed.as_secs() < 12, "{wait_ms}");
    }
}

//! The first reads of a request travel with the look at its id.

use std::time::Duration;

use aft_api::v1::{Isolation, Once, TransactRequest, step::Step};
use aft_node::{Errand, StoreRequest};

use crate::driver::{Driver, alone, begin, get, put};

/// Lets the store answer the look-up of a key with a value, and `meanwhile` happen before it answers the look at the id. Returns
/// whether the request finds the value, and whether it has looked the key up again.
fn read_with(ttl_ms: u64, meanwhile: impl FnOnce(&mut Driver)) -> (bool, bool) {
    let mut driver = Driver::ephemeral();
    driver.scan_log();
    let Step::Put(mut written) = put(["k"]) else { unreachable!() };
    written.changes[0].ttl_ms = ttl_ms;
    driver.ask(1, alone(Step::Put(written)));
    driver.round();
    let once = Some(Once { id: "order".into(), ..Once::default() });
    let call = driver.send(1, TransactRequest { once, ..begin(Isolation::ReadAtomic, get(["k"])) });
    let outcome = driver.in_flight.pop().expect("a look at the id");
    assert!(matches!(outcome.1, StoreRequest::Outcome(_)));
    assert!(matches!(driver.in_flight[..], [(_, StoreRequest::Errand(Errand::LookUp(..)))]));
    driver.round();
    meanwhile(&mut driver);
    driver.scan_log();
    driver.in_flight.push(outcome);
    let mut has_asked_again = false;
    while !driver.responses.contains_key(&call) {
        driver.round();
        has_asked_again |=
            driver.in_flight.iter().any(|(_, one)| matches!(one, StoreRequest::ReadLatest(..)));
    }
    (driver.response(call).results[0].entries[0].value.is_some(), has_asked_again)
}

#[test]
fn an_early_look_up_serves_the_first_get() {
    assert_eq!(read_with(0, |_| {}), (true, false));
}

#[test]
fn a_failover_or_a_freeze_voids_an_early_look_up() {
    assert_eq!(read_with(0, Driver::lose_store), (false, true));
    assert_eq!(read_with(0, |driver| driver.ahead += Duration::from_secs(2)), (true, true));
}

#[test]
fn a_value_that_is_renewed_after_the_early_look_up_does_not_read_as_expired() {
    let renew = |driver: &mut Driver| {
        let mut other = driver.beside();
        other.scan_log();
        other.ask(1, alone(put(["k"])));
        driver.elapsed += Duration::from_millis(200);
    };
    assert_eq!(read_with(100, renew), (true, true));
}

//! What a fresh read waits for.

use aft_api::v1::TransactRequest;
use aft_door::Config;

use crate::driver::{Driver, alone, get, put};

#[test]
fn a_fresh_read_waits_for_a_scan_and_for_the_nodes_own_commits() {
    let mut driver = Driver::with(true, Config::default());
    driver.send(1, alone(put(["k"])));
    assert_eq!(driver.in_flight.len(), 1, "the commit has no answer yet");
    let read = driver.send(2, TransactRequest { fresh: true, ..alone(get(["k"])) });
    driver.scan_log();
    assert!(!driver.responses.contains_key(&read), "the scan has left the node's own commit out");
    assert!(driver.response(read).results[0].entries[0].value.is_some());
}

#[test]
fn a_read_with_a_bound_on_the_lag_waits_only_while_the_log_is_unread() {
    let mut driver = Driver::with(true, Config::default());
    let bounded = || TransactRequest { lag_max_ms: 8_000, ..alone(get(["k"])) };
    driver.scan_log();
    assert!(driver.ask(1, bounded()).error.is_none());
    driver.elapsed += std::time::Duration::from_secs(9);
    assert!(driver.ask(1, alone(get(["k"]))).error.is_none(), "no other read waits");
    let read = driver.send(1, bounded());
    driver.round();
    assert!(!driver.responses.contains_key(&read), "the node may lack a commit");
    driver.scan_log();
    assert!(driver.response(read).error.is_none());
}

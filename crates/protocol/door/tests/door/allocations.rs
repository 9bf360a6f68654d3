//! How often the door and the node allocate for the most frequent requests.

use aft_api::v1::{Isolation, State};
use allocation_counter::measure;

use crate::driver::{Driver, alone, begin, commit, get, put};

const REPEATS: u64 = 200;

/// The mean number and size of the allocations of some work, with those that build its requests.
fn allocations(keys_in_commit: usize, work: impl Fn(&mut Driver)) -> (u64, u64) {
    let mut driver = Driver::new();
    driver.ask(1, alone(put(0..keys_in_commit)));
    let [first, second] =
        [(); 2].map(|()| measure(|| (0..REPEATS).for_each(|_| work(&mut driver))));
    // A large table of the cache may grow in one of the rounds. What each request costs shows in both.
    (first.count_total / REPEATS, first.bytes_total.min(second.bytes_total) / REPEATS)
}

fn read_and_write(driver: &mut Driver) {
    let begun = driver.ask(1, begin(Isolation::ReadAtomic, get(["0"])));
    assert_eq!(driver.ask(1, commit(&begun, put(["k"]))).state(), State::Committed);
}

#[test]
fn a_cached_get_allocates_little() {
    let (count, _) =
        allocations(1, |driver| assert_eq!(driver.ask(1, alone(get(["0"]))).error, None));
    assert!(count <= 20, "{count}");
}

#[test]
fn a_read_and_a_commit_allocate_little() {
    let (count, _) = allocations(1, read_and_write);
    assert!(count <= 120, "{count}");
}

#[test]
fn a_read_costs_no_more_if_its_commit_is_large() {
    let [(_, small), (_, large)] = [2, 5_000].map(|keys| allocations(keys, read_and_write));
    assert!(large < small + 1_000, "{large} bytes against {small}");
}

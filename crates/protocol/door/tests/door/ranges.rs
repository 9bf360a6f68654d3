//! Scans with both bounds and in both directions.

use aft_api::v1::{self, Isolation, TransactRequest, TransactResponse, step::Step};
use aft_node::StoreRequest;

use crate::driver::{Driver, alone, begin, commit, put};

fn range(prefix: &str, start_after: &str, end_before: &str, reverse: bool, limit: u32) -> v1::Scan {
    let [prefix, start_after, end_before] = [prefix, start_after, end_before].map(str::to_owned);
    v1::Scan { prefix, start_after, end_before, reverse, limit, values: true, bytes_max: 0 }
}

fn keys_of(response: &TransactResponse) -> Vec<String> {
    assert_eq!(response.error, None);
    response.results[0].entries.iter().map(|entry| entry.key.clone()).collect()
}

/// The keys of all pages, and the number of pages.
fn all_pages(driver: &mut Driver, attempt: &str, mut scan: v1::Scan) -> (Vec<String>, usize) {
    let mut keys = Vec::new();
    for pages in 1..100 {
        let step = Step::Scan(scan.clone());
        let response = driver.ask(1, TransactRequest { attempt: attempt.into(), ..alone(step) });
        keys.extend(keys_of(&response));
        let next = response.results[0].next.clone();
        if next.is_empty() {
            return (keys, pages);
        }
        *(if scan.reverse { &mut scan.end_before } else { &mut scan.start_after }) = next;
    }
    panic!("the pages do not end: {keys:?}")
}

#[test]
fn bounds_mean_the_same_in_both_directions() {
    let mut driver = Driver::new();
    driver.ask(1, alone(put(["a", "k/1", "k/2", "k/4", "k/4/x", "z"])));
    let attempt = driver.ask(1, begin(Isolation::ReadAtomic, put(["k/0", "k/3", "k/5"]))).attempt;
    let deletion = v1::Change { key: "k/2".into(), deletes: true, ..v1::Change::default() };
    let deletion = alone(Step::Put(v1::Put { changes: vec![deletion] }));
    driver.ask(1, TransactRequest { attempt: attempt.clone(), ..deletion });

    let living = ["k/0", "k/1", "k/3", "k/4", "k/4/x", "k/5"];
    let bounds = ["", "b", "k/1", "k/3", "k/35", "k/4/x", "y"];
    for (after, before) in bounds.iter().flat_map(|after| bounds.map(|before| (*after, before))) {
        let is_between = |key: &&str| *key > after && (before.is_empty() || *key < before);
        let mut expected: Vec<_> = living.into_iter().filter(is_between).collect();
        for reverse in [false, true] {
            for limit in [1, 2, 10] {
                let scan = range("k/", after, before, reverse, limit);
                assert_eq!(all_pages(&mut driver, &attempt, scan.clone()).0, expected, "{scan:?}");
            }
            expected.reverse();
        }
    }
}

#[test]
fn the_ten_newest_orders_cost_ten_keys() {
    let mut driver = Driver::new();
    for hundred in 0..20 {
        driver.ask(1, alone(put((0..100).map(|n| format!("order/{hundred:02}{n:02}")))));
    }
    let scan = Step::Scan(range("order/", "", "", true, 10));
    let call = driver.send(1, begin(Isolation::Serializable, scan));
    let mut listed = 0;
    while !driver.responses.contains_key(&call) {
        for (_, request) in &driver.in_flight {
            if let StoreRequest::Keys(_, max) | StoreRequest::LastKeys(_, _, max) = request {
                listed += max;
            }
        }
        driver.round();
    }
    let begun = driver.response(call);
    let newest: Vec<_> = (1990..2000).rev().map(|n| format!("order/{n}")).collect();
    assert_eq!((keys_of(&begun), listed), (newest, 10));

    driver.send(1, commit(&begun, put(["report"])));
    assert_eq!(guarded(&mut driver), (10, 1));
}

#[test]
fn the_pages_of_a_scan_in_reverse_are_guarded_as_one_range() {
    let mut driver = Driver::new();
    driver.ask(1, alone(put((10..40).map(|n| format!("k/{n}")))));
    let begun = driver.ask(1, begin(Isolation::Serializable, put(["report"])));
    assert_eq!(all_pages(&mut driver, &begun.attempt, range("k/", "", "", true, 2)).1, 15);
    driver.send(1, commit(&begun, put(["report"])));
    assert_eq!(guarded(&mut driver), (30, 1));
}

/// The numbers of users' keys and of ranges that the next commit asks the store to check.
fn guarded(driver: &mut Driver) -> (usize, usize) {
    for _ in 0..100 {
        for (_, request) in &driver.in_flight {
            if let StoreRequest::Commit(batch, _) = request {
                let guards = batch.guards.as_ref().expect("guards");
                let keys = guards.keys.iter().filter(|(key, _)| !key.is_result());
                return (keys.count(), guards.ranges.len());
            }
        }
        driver.round();
    }
    panic!("the store got no commit")
}

#[test]
fn a_serializable_scan_conflicts_with_exactly_the_keys_that_it_covers() {
    let rivals =
        ["k/1", "k/2", "k/25", "k/3", "k/4", "k/5", "k/5\u{10ffff}x", "k/6", "k/6\0", "k/7"];
    for (scan, covered) in [
        (range("k/", "k/2", "k/6", false, 10), &rivals[2..7]),
        (range("k/", "k/2", "k/6", true, 10), &rivals[2..7]),
        (range("k/", "", "k/6", true, 2), &rivals[3..7]),
        (range("k/", "", "", true, 2), &rivals[5..]),
    ] {
        for rival in rivals {
            let mut driver = Driver::new();
            driver.ask(1, alone(put(["k/1", "k/3", "k/5", "k/7"])));
            let begun = driver.ask(1, begin(Isolation::Serializable, Step::Scan(scan.clone())));
            driver.ask(2, alone(put([rival])));
            let error = driver.ask(1, commit(&begun, put(["report"]))).error;
            let expected = covered.contains(&rival).then_some("CONFLICT");
            assert_eq!(
                error.as_ref().map(|error| &error.code[..]),
                expected,
                "{rival:?}, {scan:?}"
            );
        }
    }
}

#[test]
fn a_scan_in_reverse_jumps_over_reserved_keys() {
    let mut driver = Driver::new();
    let results = put((0..500).map(|n| format!("_aft.cloudburst/{n}")));
    assert_eq!(driver.ask(1, TransactRequest { reserved: true, ..alone(results) }).error, None);
    driver.ask(1, alone(put(["A", "a"])));
    let (keys, pages) = all_pages(&mut driver, "", range("", "", "", true, 2));
    assert_eq!(keys, ["a", "A"]);
    assert!(pages <= 3, "{pages} pages");
}

#[test]
fn a_bound_that_is_no_key_is_refused() {
    let scan = range("", "", &"x".repeat(40_000), false, 1);
    let error = Driver::new().ask(1, alone(Step::Scan(scan))).error.expect("a refusal");
    assert!(error.detail.starts_with("end_before is no key"), "{error:?}");
}

//! Watches of keys and of prefixes.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::v1::{self, StepResult, TransactRequest, step::Step};
use aft_door::Config;
use aft_node::Event;

use crate::driver::{Driver, alone, get, put};

/// A client, with the version of each key that its user holds.
#[derive(Default)]
struct Watcher {
    watch: v1::Watch,
    held: BTreeMap<String, u64>,
    staged: BTreeMap<String, u64>,
}

impl Watcher {
    fn of_keys(keys: &[&str]) -> Self {
        let keys = keys.iter().map(|key| key.to_string()).collect();
        Self { watch: v1::Watch { keys, wait_ms: 5_000, ..Default::default() }, ..Self::default() }
    }

    fn of_prefix(prefix: &str, bytes_max: u64) -> Self {
        let prefix = Some(prefix.to_owned());
        let watch = v1::Watch { prefix, bytes_max, wait_ms: 5_000, ..Default::default() };
        Self { watch, ..Self::default() }
    }

    fn request(&self) -> TransactRequest {
        alone(Step::Watch(self.watch.clone()))
    }

    fn step(&mut self, driver: &mut Driver) -> StepResult {
        let mut response = driver.ask(1, self.request());
        assert_eq!(response.error, None);
        let result = response.results.remove(0);
        self.watch.cursor.clone_from(&result.cursor);
        if result.resets {
            self.staged.clear();
        }
        for entry in &result.entries {
            match entry.value {
                Some(_) => self.staged.insert(entry.key.clone(), entry.timestamp_ns),
                None => self.staged.remove(&entry.key),
            };
        }
        if result.is_complete {
            self.held.clone_from(&self.staged);
        }
        result
    }

    fn next_state(&mut self, driver: &mut Driver) -> Vec<&str> {
        assert!((0..1_000).any(|_| self.step(driver).is_complete), "no state");
        self.held.keys().map(String::as_str).collect()
    }
}

fn change(key: &str, ttl_ms: u64, deletes: bool) -> TransactRequest {
    let change = v1::Change { key: key.into(), ttl_ms, deletes, ..Default::default() };
    alone(Step::Put(v1::Put { changes: vec![change] }))
}

fn reason(driver: &mut Driver, request: TransactRequest) -> String {
    driver.ask(1, request).error.expect("a refusal").reason
}

fn both() -> [Watcher; 2] {
    [Watcher::of_keys(&["a/1", "a/2"]), Watcher::of_prefix("a/", 0)]
}

#[test]
fn a_commit_wakes_its_watchers_at_once_and_no_others() {
    for mut watcher in both() {
        let mut driver = Driver::new();
        assert_eq!(watcher.next_state(&mut driver), [""; 0]);
        let waiting = driver.send(1, watcher.request());
        driver.ask(2, alone(put(["b"])));
        assert!(driver.responses.is_empty() && driver.in_flight.is_empty());
        let commit = driver.ask(2, alone(put(["a/1", "a/2", "b"])));
        let woken = driver.responses.remove(&waiting).expect("the watcher is awake");
        let versions: Vec<_> =
            woken.results[0].entries.iter().map(|one| one.timestamp_ns).collect();
        assert_eq!(versions, [commit.timestamp_ns; 2]);
    }
}

#[test]
fn many_watchers_of_one_key_wake_in_waves() {
    let mut driver = Driver::new();
    let wait = |_| {
        let mut watcher = Watcher::of_keys(&["a"]);
        watcher.next_state(&mut driver);
        driver.send(1, watcher.request())
    };
    let waiting: Vec<_> = (0..500).map(wait).collect();
    driver.ask(2, alone(put(["a"])));
    assert!((1..100).contains(&driver.responses.len()), "{}", driver.responses.len());
    for call in waiting {
        assert!(driver.response(call).results[0].entries[0].value.is_some());
    }
    assert!(driver.elapsed < Duration::from_secs(1));
}

#[test]
fn an_expiry_follows_a_clock_that_jumps_ahead() {
    for mut watcher in both() {
        let mut driver = Driver::new();
        driver.ask(2, change("a/1", 3_600_000, false));
        assert_eq!(watcher.next_state(&mut driver), ["a/1"]);
        let waiting = driver.send(1, watcher.request());
        driver.ahead = Duration::from_secs(3_600);
        let result = driver.response(waiting).results.remove(0);
        assert!(result.is_complete && result.entries[0].value.is_none());
        assert!(driver.elapsed < Duration::from_millis(100));
    }
}

#[test]
fn deletions_and_expiries_are_changes() {
    for mut watcher in both() {
        let mut driver = Driver::new();
        driver.ask(2, change("a/1", 0, false));
        driver.ask(2, change("a/2", 1_000, false));
        assert_eq!(watcher.next_state(&mut driver), ["a/1", "a/2"]);
        driver.ask(2, change("a/1", 0, true));
        assert_eq!(watcher.next_state(&mut driver), ["a/2"]);
        assert_eq!(watcher.next_state(&mut driver), [""; 0]);
        assert!(driver.elapsed < Duration::from_millis(1_100));
    }
}

#[test]
fn an_idle_watch_asks_the_store_nothing() {
    for mut watcher in both() {
        let mut driver = Driver::new();
        driver.ask(2, alone(put(["a/1"])));
        watcher.next_state(&mut driver);
        watcher.watch.wait_ms = 50;
        for _ in 0..3 {
            let waiting = driver.send(1, watcher.request());
            while !driver.responses.contains_key(&waiting) {
                assert!(driver.in_flight.is_empty());
                driver.round();
            }
            let result = driver.response(waiting).results.remove(0);
            assert!(result.entries.is_empty() && !result.is_complete && !result.resets);
            watcher.watch.cursor = result.cursor;
        }
    }
}

#[test]
fn commits_between_pages_show_whole() {
    let mut driver = Driver::new();
    let keys: Vec<_> = (10..40).map(|number| format!("a/{number}")).collect();
    driver.ask(2, alone(put(&keys)));
    let mut watcher = Watcher::of_prefix("a/", 200);
    for rewritten in [&["a/10", "a/39"][..], &keys.iter().map(String::as_str).collect::<Vec<_>>()] {
        assert!(!watcher.step(&mut driver).is_complete);
        let commit = driver.ask(2, alone(put(rewritten)));
        assert_eq!(watcher.next_state(&mut driver), keys);
        assert!(rewritten.iter().all(|key| watcher.held[*key] == commit.timestamp_ns));
        driver.ask(2, alone(put(&keys)));
    }
}

#[test]
fn a_commit_that_only_a_read_has_found_shows_whole() {
    let mut driver = Driver::collecting();
    let mut watcher = Watcher::of_prefix("a/", 0);
    driver.event(Event::LogSkipped);
    watcher.next_state(&mut driver);
    driver.ask(2, alone(put(["a/1"])));
    let mut other = driver.beside();
    other.elapsed += Duration::from_millis(100);
    let commit = other.ask(2, alone(put(["a/1", "a/2"])));
    // The node stops relying on the store's answer that the keys were missing.
    driver.elapsed += Duration::from_secs(2);
    assert_eq!(watcher.next_state(&mut driver), ["a/1", "a/2"]);
    assert!(watcher.held.values().all(|version| *version == commit.timestamp_ns));
}

#[test]
fn a_key_does_not_go_back_while_the_log_lacks_the_commit_that_a_read_has_found() {
    let mut driver = Driver::collecting();
    let mut watcher = Watcher::of_keys(&["a/1", "a/2", "a/3"]);
    driver.event(Event::LogSkipped);
    driver.ask(2, alone(put(["a/2"])));
    watcher.next_state(&mut driver);
    let mut other = driver.beside();
    other.elapsed += Duration::from_millis(100);
    let commit = other.ask(2, alone(put(["a/1", "a/2"])));
    driver.elapsed += Duration::from_secs(2);
    for key in ["a/3", "a/1"] {
        driver.ask(2, alone(put([key])));
        watcher.next_state(&mut driver);
        assert_eq!(watcher.held["a/2"], commit.timestamp_ns, "after a put of {key}");
    }
}

#[test]
fn a_lost_result_or_a_forgotten_watch_hides_no_deletion() {
    for is_forgotten in [false, true] {
        for mut watcher in both() {
            let mut driver = Driver::new();
            driver.ask(2, alone(put(["a/1", "a/2"])));
            watcher.next_state(&mut driver);
            driver.ask(2, change("a/1", 0, true));
            if is_forgotten {
                driver.elapsed += Duration::from_secs(31);
                driver.round();
                assert_eq!(driver.watches(), 0);
            } else {
                driver.ask(1, watcher.request());
            }
            assert_eq!(watcher.next_state(&mut driver), ["a/2"]);
        }
    }
}

#[test]
fn a_watch_from_another_node_waits_for_the_log() {
    let mut watcher = Watcher::of_keys(&["a"]);
    let mut first = Driver::new();
    first.ask(2, alone(put(["a"])));
    watcher.next_state(&mut first);
    let mut second = Driver::with(true, Config::default());
    let resumed = second.send(1, watcher.request());
    (0..100).for_each(|_| second.round());
    assert!(second.responses.is_empty());
    second.scan_log();
    assert!(second.response(resumed).results[0].is_complete);
}

#[test]
fn a_failover_shows_what_the_new_server_has() {
    for mut watcher in both() {
        let mut driver = Driver::new();
        driver.ask(2, alone(put(["a/1"])));
        assert_eq!(watcher.next_state(&mut driver), ["a/1"]);
        driver.lose_store();
        assert_eq!(watcher.next_state(&mut driver), [""; 0]);
    }
}

#[test]
fn a_failover_during_the_first_read_leaves_no_watcher_without_a_state() {
    let mut driver = Driver::new();
    let mut watcher = Watcher::of_prefix("a/", 0);
    watcher.watch.wait_ms = 0;
    let first = driver.send(1, watcher.request());
    assert!(driver.responses.is_empty());
    driver.lose_store();
    assert!(driver.response(first).results[0].is_complete);
}

#[test]
fn a_prefix_hides_the_sidecars_own_keys() {
    let mut driver = Driver::new();
    let mut watcher = Watcher::of_prefix("", 0);
    let typed = |key: &str| {
        let change =
            v1::Change { key: key.into(), content_type: "a/b".into(), ..Default::default() };
        alone(Step::Put(v1::Put { changes: vec![change] }))
    };
    driver.ask(2, typed("a"));
    assert_eq!(watcher.next_state(&mut driver), ["a"]);
    driver.ask(2, typed("b"));
    assert_eq!(watcher.next_state(&mut driver), ["a", "b"]);
}

#[test]
fn watches_have_a_limit_of_their_own() {
    let config = Config { watches_max: 2, connection_requests_max: 1, ..Config::default() };
    let mut driver = Driver::with(false, config);
    let mut watchers = both();
    let waiting = watchers.each_mut().map(|watcher| {
        watcher.next_state(&mut driver);
        driver.send(1, watcher.request())
    });
    assert_eq!(driver.ask(1, alone(get(["a"]))).error, None);
    let mut third = Watcher::of_keys(&["b"]);
    assert_eq!(reason(&mut driver, third.request()), "too_many_watches");

    watchers[0].watch.stops = true;
    driver.ask(1, watchers[0].request());
    assert!(driver.responses.contains_key(&waiting[0]));
    third.next_state(&mut driver);
}

#[test]
fn a_drain_ends_the_wait() {
    let mut driver = Driver::new();
    let mut watcher = Watcher::of_keys(&["a"]);
    watcher.next_state(&mut driver);
    let waiting = driver.send(1, watcher.request());
    driver.event(Event::Drain);
    let failure = driver.responses.remove(&waiting).unwrap().error.unwrap();
    assert!(failure.reason == "draining" && failure.retry.is_some());
}

#[test]
fn bad_watches_are_refused() {
    let mut driver = Driver::new();
    let good = Watcher::of_keys(&["a"]).watch;
    for (watch, expected) in [
        (v1::Watch::default(), "watch"),
        (v1::Watch { prefix: Some(String::new()), ..good.clone() }, "watch"),
        (v1::Watch { cursor: "1-2".into(), ..good.clone() }, "watch"),
        (v1::Watch { stops: true, ..good.clone() }, "watch"),
        (v1::Watch { wait_ms: 60_001, ..good.clone() }, "wait"),
        (v1::Watch { keys: vec!["_aft.types/a".into()], ..good.clone() }, "reserved_key"),
    ] {
        assert_eq!(reason(&mut driver, alone(Step::Watch(watch))), expected);
    }
    let begun = TransactRequest { begin: Some(v1::Begin::default()), ..alone(Step::Watch(good)) };
    assert_eq!(reason(&mut driver, begun), "request");
    assert_eq!(driver.watches(), 0);
}

#[test]
fn only_the_last_parts_of_a_state_wait_for_the_log() {
    let mut driver = Driver::with(true, Config::default());
    let mut watcher = Watcher::of_prefix("a/", 1);
    driver.scan_log();
    let mut step_with_scan = |driver: &mut Driver| {
        let call = driver.send(1, watcher.request());
        (0..100).for_each(|_| driver.round());
        assert!(!driver.responses.contains_key(&call), "this read might be a whole state");
        driver.scan_log();
        watcher.watch.cursor = driver.response(call).results.remove(0).cursor;
    };
    step_with_scan(&mut driver);
    driver.ask(2, alone(put((10..30).map(|number| format!("a/{number}")))));
    step_with_scan(&mut driver);
    for _ in 0..15 {
        assert_eq!(watcher.step(&mut driver).entries.len(), 1);
    }
}

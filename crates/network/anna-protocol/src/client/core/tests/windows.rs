//! Tests of the bound on the answers that one thread of the store owes.

use super::super::questions::Standing;
use super::super::windows::{NEW_KEY_WITHIN, OWED_MAX, OWED_NEW_MAX};
use super::super::*;
use super::bench::*;

/// Number of messages that a thread of Anna keeps for a dead client.
const KEPT_BY_ANNA: usize = 1_000;

fn read(bench: &mut Bench, prefix: &str, count: usize) {
    let keys: Vec<_> = (0..count).map(|number| format!("{prefix}{number}")).collect();
    bench.start(&keys.iter().map(|key| (key.as_str(), get())).collect::<Vec<_>>());
}

fn route_all(bench: &mut Bench) {
    while !bench.lookups.is_empty() {
        bench.route(&[A]);
    }
}

fn answer_all(bench: &mut Bench) {
    while !bench.lookups.is_empty() || !bench.key_requests.is_empty() {
        route_all(bench);
        for request in std::mem::take(&mut bench.key_requests) {
            bench.answer(&request, keys(&request).into_iter().map(|key| value(key, "v")).collect());
        }
    }
}

fn owed(bench: &Bench) -> usize {
    bench.key_requests.iter().map(|request| keys(request).len()).sum()
}

#[test]
fn all_keys_of_a_burst_are_read_one_window_after_the_other() {
    let mut bench = Bench::new();
    read(&mut bench, "k", 3_000);
    assert_eq!(bench.lookups.len(), Standing::New.share());
    route_all(&mut bench);
    assert_eq!(owed(&bench), OWED_NEW_MAX);
    answer_all(&mut bench);
    assert_eq!(bench.done.iter().filter(|(_, answer)| answer.is_ok()).count(), 3_000);
    bench.assert_clean();
}

#[test]
fn a_thread_that_stalls_for_an_hour_owes_less_than_anna_keeps_and_is_used_again() {
    for is_routing in [false, true] {
        let mut bench = Bench::new();
        read(&mut bench, "k", 1_000);
        answer_all(&mut bench);
        read(&mut bench, if is_routing { "new" } else { "k" }, 1_000);
        for _ in 0..3_600 {
            read(&mut bench, if is_routing { "new" } else { "k" }, 2);
            bench.pass(Duration::from_secs(1));
            if !is_routing {
                route_all(&mut bench);
            }
        }
        let open = if is_routing { bench.lookups.len() } else { owed(&bench) };
        assert!(open < KEPT_BY_ANNA && (is_routing || open >= OWED_MAX), "{open}");
        // The thread has restarted, and answers only what it gets from now on.
        bench.lookups.clear();
        bench.key_requests.clear();
        for _ in 0..60 {
            read(&mut bench, "later", 1);
            bench.pass(TRY);
            answer_all(&mut bench);
            bench.pass(TRY);
        }
        bench.done.clear();
        read(&mut bench, "last", 500);
        answer_all(&mut bench);
        assert_eq!(bench.done.iter().filter(|(_, answer)| answer.is_ok()).count(), 500);
    }
}

#[test]
fn new_keys_without_answers_hold_up_no_other_key() {
    let mut bench = Bench::new();
    read(&mut bench, "served", 10);
    answer_all(&mut bench);
    read(&mut bench, "new", 2_000);
    route_all(&mut bench);
    bench.key_requests.clear();
    bench.pass(Duration::from_millis(1));
    bench.done.clear();
    read(&mut bench, "served", 10);
    answer_all(&mut bench);
    assert_eq!(bench.done.len(), 10);
    // The thread has answered a later request, so the answers count as lost after a while.
    bench.pass(NEW_KEY_WITHIN);
    answer_all(&mut bench);
    bench.done.clear();
    read(&mut bench, "last", 100);
    answer_all(&mut bench);
    assert_eq!(bench.done.len(), 100);
}

//! Tests of the measure of the storage threads' pauses.

use super::super::*;
use super::bench::*;

fn ask(bench: &mut Bench, key: &str) -> Sent<aft_wire::anna::KeyRequest> {
    bench.start(&[(key, get())]);
    bench.route(&[A]);
    bench.request()
}

fn read_within(bench: &mut Bench, time: Duration) {
    let request = ask(bench, "k");
    bench.pass(time);
    bench.answer(&request, vec![value("k", "v")]);
}

#[test]
fn a_pause_is_reported_for_at_most_a_minute() {
    let mut bench = Bench::new();
    let pause = Duration::from_millis(300);
    read_within(&mut bench, pause);
    for expected in [pause, Duration::ZERO] {
        bench.pass(Duration::from_secs(30));
        read_within(&mut bench, Duration::ZERO);
        assert_eq!(bench.core.counters().pause, expected);
    }
}

#[test]
fn a_pause_that_outlasts_its_operation_is_measured_in_full() {
    let mut bench = Bench::new();
    read_within(&mut bench, 2 * WITHIN);
    assert_eq!(bench.core.counters().pause, 2 * WITHIN);
}

#[test]
fn the_wait_behind_other_requests_is_no_pause() {
    let mut bench = Bench::new();
    let step = Duration::from_millis(100);
    for (key, request) in ["a", "b", "c"].map(|key| (key, ask(&mut bench, key))) {
        bench.pass(step);
        bench.answer(&request, vec![value(key, "v")]);
    }
    assert_eq!(bench.core.counters().pause, step);
}

#[test]
fn a_pause_of_the_client_is_not_blamed_on_the_store() {
    let mut bench = Bench::new();
    let request = ask(&mut bench, "k");
    bench.now += 2 * TRY;
    bench.answer(&request, vec![value("k", "v")]);
    assert_eq!(bench.core.counters().pause, Duration::ZERO);
}

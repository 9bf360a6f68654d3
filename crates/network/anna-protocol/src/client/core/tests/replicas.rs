//! A replica does not answer: the tests check which operations wait for the replica, and for how long.

use super::super::*;
use super::bench::*;
use aft_wire::anna::{AnnaError, KeyTuple};

const NEWEST: Operation = Operation::Get { policy: ReadPolicy::All };

/// Runs an operation to its end. A gives `answer` and B is dead. Returns the operation's duration.
fn with_b_dead(bench: &mut Bench, key: &str, operation: Operation, answer: &KeyTuple) -> Duration {
    let begun = bench.now;
    bench.start(&[(key, operation)]);
    loop {
        bench.route(&[A, B]);
        for request in std::mem::take(&mut bench.key_requests) {
            if request.to == A {
                bench.answer(&request, vec![KeyTuple { key: key.into(), ..answer.clone() }]);
            }
        }
        if !bench.done.is_empty() {
            return bench.now - begun;
        }
        let next = bench.core.next_deadline().unwrap();
        bench.pass(next - bench.now);
    }
}

/// A bench whose core has given B up.
fn given_up() -> Bench {
    let mut bench = Bench::new();
    with_b_dead(&mut bench, "first", NEWEST, &value("", "v"));
    bench.result().unwrap();
    assert_eq!(bench.core.counters().replicas_given_up, 1);
    bench
}

#[test]
fn a_key_that_the_living_replica_lacks_is_missing_after_two_silences() {
    for operation in [NEWEST, Operation::Get { policy: ReadPolicy::UntilFound }] {
        let mut bench = Bench::new();
        let took = with_b_dead(&mut bench, "k", operation, &failed("", AnnaError::KeyDne));
        assert_eq!(bench.result(), Ok(None));
        assert!(took >= 2 * TRY && took < WITHIN, "{took:?}");
        bench.assert_clean();
    }
}

#[test]
fn what_was_never_connected_is_given_up_after_one_silence() {
    let mut bench = Bench::new();
    bench.connected = false;
    let took = with_b_dead(&mut bench, "k", NEWEST, &failed("", AnnaError::KeyDne));
    assert_eq!((took, bench.result()), (TRY, Ok(None)));
}

#[test]
fn nobody_waits_for_a_replica_that_is_given_up() {
    let mut bench = given_up();
    let (lookups, timeouts) = (bench.core.counters().lookups, bench.core.counters().timeouts);
    for number in 0..100 {
        let key = format!("key {number}");
        for operation in [
            put(Acks::Any),
            put(Acks::Living),
            NEWEST,
            get(),
            Operation::Get { policy: ReadPolicy::UntilFound },
        ] {
            let answer = match operation {
                Operation::Put { .. } => stored(""),
                Operation::Get { .. } => failed("", AnnaError::KeyDne),
            };
            let took = with_b_dead(&mut bench, &key, operation, &answer);
            assert_eq!((took, bench.result()), (Duration::ZERO, Ok(None)));
        }
    }
    assert_eq!(bench.core.counters().timeouts, timeouts);
    assert_eq!(bench.core.counters().lookups, lookups + 100, "each key is looked up once");
    bench.assert_clean();
}

#[test]
fn a_write_to_all_waits_for_a_replica_that_is_given_up() {
    let mut bench = given_up();
    let took = with_b_dead(&mut bench, "k", put(Acks::All), &stored(""));
    assert_eq!(took, WITHIN);
    assert!(matches!(bench.result(), Err(ClientError::TimedOut { sent: true, .. })));
    bench.assert_clean();
}

#[test]
fn a_read_waits_if_all_replicas_are_given_up() {
    let mut bench = given_up();
    bench.start(&[("k", NEWEST)]);
    bench.route(&[B]);
    let to_b = bench.key_requests.pop().unwrap();
    bench.answer(&to_b, vec![value("k", "v")]);
    assert_eq!(bench.result(), Ok(Some(lww("v"))));
}

#[test]
fn a_silent_replica_is_asked_now_and_then_and_counts_as_soon_as_it_answers() {
    let mut bench = given_up();
    // The read that has given B up has also probed it.
    bench.pass(TRY);
    let mut probes = Vec::new();
    let begun = bench.now;
    while bench.now < begun + 10 * TRY {
        bench.start(&[("k", NEWEST)]);
        bench.route(&[A, B]);
        for request in std::mem::take(&mut bench.key_requests) {
            match request.to.as_str() {
                A => bench.answer(&request, vec![value("k", "v")]),
                _ => probes.push(request),
            }
        }
        assert_eq!(bench.result(), Ok(Some(lww("v"))));
        bench.pass(TRY / 10);
    }
    assert_eq!(probes.len(), 10);
    // Any answer, even an error, shows that the replica is alive.
    let last = probes.pop().unwrap();
    bench.answer(&last, vec![failed("k", AnnaError::WrongThread)]);
    assert_eq!(bench.core.counters().replicas_given_up, 0);
    assert_eq!(bench.core.counters().late, 0);
    bench.start(&[("k", NEWEST)]);
    let asked: Vec<_> = bench.key_requests.iter().map(|request| request.to.as_str()).collect();
    assert_eq!(asked, [A, B]);
    assert!(bench.done.is_empty());
}

#[test]
fn a_replica_that_answers_others_is_waited_for() {
    let mut bench = Bench::new();
    bench.start(&[("k", NEWEST)]);
    bench.route(&[A, B]);
    while bench.done.is_empty() {
        for request in std::mem::take(&mut bench.key_requests) {
            // B loses only the messages about this one key.
            match (request.to.as_str(), keys(&request)[0]) {
                (B, "k") => {}
                (_, key) => bench.answer(&request, vec![failed(key, AnnaError::KeyDne)]),
            }
        }
        bench.done.retain(|(op, _)| *op == 1);
        bench.start(&[("other", NEWEST)]);
        bench.route(&[A, B]);
        bench.pass(TRY / 10);
    }
    assert!(matches!(bench.result(), Err(ClientError::TimedOut { .. })), "not \"missing\"");
}

/// B has stood in for C. C is back when B dies, so the cached addresses lack a replica that answers.
#[test]
fn an_operation_looks_its_key_up_again_before_it_skips_a_replica() {
    const C: &str = "tcp://10.0.0.3:6200";
    for operation in [put(Acks::Living), NEWEST] {
        let is_put = matches!(operation, Operation::Put { .. });
        let answer = || if is_put { stored("k") } else { failed("k", AnnaError::KeyDne) };
        let mut bench = Bench::new();
        bench.connected = false;
        bench.start(&[("k", operation)]);
        bench.route(&[A, B]);
        let to_a = std::mem::take(&mut bench.key_requests).remove(0);
        bench.answer(&to_a, vec![answer()]);
        bench.pass(TRY);
        assert_eq!(bench.core.counters().replicas_given_up, 1);
        assert!(bench.done.is_empty(), "C has not answered");
        bench.route(&[A, C]);
        let requests = std::mem::take(&mut bench.key_requests);
        let asked: Vec<_> = requests.iter().map(|request| request.to.as_str()).collect();
        assert_eq!(asked, if is_put { vec![C] } else { vec![A, C] });
        requests.iter().for_each(|request| bench.answer(request, vec![answer()]));
        assert_eq!(bench.result(), Ok(None));
        bench.assert_clean();
    }
}

#[test]
fn a_read_finds_what_a_fill_has_brought_before_the_other_replica_died() {
    let mut bench = Bench::new();
    bench.connected = false;
    bench.start(&[("k", NEWEST)]);
    for answer in [failed("k", AnnaError::KeyDne), value("k", "v")] {
        bench.route(&[A, B]);
        let to_a = std::mem::take(&mut bench.key_requests).into_iter().find(|sent| sent.to == A);
        bench.answer(&to_a.expect("a request to A"), vec![answer]);
        bench.pass(TRY);
    }
    assert_eq!(bench.result(), Ok(Some(lww("v"))));
}

#[test]
fn the_addresses_with_a_replica_are_dropped_each_time_that_it_is_given_up() {
    let mut bench = Bench::new();
    for _ in 0..2 {
        bench.start(&[("cached", put(Acks::All))]);
        assert_eq!(bench.lookups.len(), 1);
        bench.route(&[A, B]);
        for request in std::mem::take(&mut bench.key_requests) {
            bench.answer(&request, vec![stored("cached")]);
        }
        assert_eq!(bench.result(), Ok(None));
        // An answer at the very time of the next request would show that B lives.
        bench.pass(Duration::from_millis(1));
        with_b_dead(&mut bench, "other", NEWEST, &value("", "v"));
        bench.result().unwrap();
    }
    bench.start(&[("cached", NEWEST)]);
    assert_eq!(bench.lookups.len(), 1);
}

/// B loses one request. The routing tier answers just before the deadline, so B has no time for the second request.
#[test]
fn a_try_that_the_deadline_cuts_short_gives_no_replica_up() {
    let mut bench = Bench::new();
    bench.start(&[("k", put(Acks::Living))]);
    bench.route(&[A, B]);
    let to_a = std::mem::take(&mut bench.key_requests).remove(0);
    bench.answer(&to_a, vec![stored("k")]);
    let moment = Duration::from_millis(1);
    bench.pass(WITHIN - moment);
    bench.route(&[A, B]);
    assert_eq!(bench.request().to, B);
    bench.pass(moment);
    assert_eq!(bench.core.counters().replicas_given_up, 0);
    assert!(matches!(bench.result(), Err(ClientError::TimedOut { sent: true, .. })));
}

/// Longer than a try and its random part, so that a timer is late at the end.
const PAUSE: Duration = TRY.saturating_mul(4);

/// Each time, the process is paused after it has sent a request, and its timers run before it reads the answer.
#[test]
fn silence_during_a_pause_of_this_process_does_not_count() {
    let mut bench = Bench::new();
    for key in ["one", "two", "three"] {
        let ops = bench.start(&[(key, NEWEST)]);
        bench.route(&[A, B]);
        bench.now += PAUSE;
        bench.events([Event::Tick, Event::Cancel(ops[0])]);
    }
    assert_eq!(bench.core.counters().replicas_given_up, 0);
    assert!(bench.resets.is_empty());
}

/// The first silence is from before the pause, so one more is not enough.
#[test]
fn a_replica_is_given_up_for_two_silences_after_a_pause() {
    let mut bench = Bench::new();
    let ops = bench.start(&[("k", NEWEST)]);
    bench.route(&[A, B]);
    bench.pass(TRY);
    bench.route(&[A, B]);
    bench.now += PAUSE;
    bench.events([Event::Tick, Event::Cancel(ops[0])]);
    bench.key_requests.clear();
    let took = with_b_dead(&mut bench, "other", NEWEST, &failed("", AnnaError::KeyDne));
    assert_eq!(bench.result(), Ok(None));
    assert!(took >= 2 * TRY, "{took:?}");
}

/// The addresses in the cache lack B, which has joined the cluster.
#[test]
fn an_operation_on_all_replicas_reaches_one_that_the_addresses_lacked() {
    let until_found = Operation::Get { policy: ReadPolicy::UntilFound };
    for operation in [put(Acks::All), put(Acks::Living), NEWEST, until_found] {
        let is_put = matches!(operation, Operation::Put { .. });
        let answer = || if is_put { stored("k") } else { failed("k", AnnaError::KeyDne) };
        let mut bench = Bench::new();
        bench.start(&[("k", operation)]);
        bench.route(&[A]);
        let to_a = bench.request();
        bench.answer(&to_a, vec![KeyTuple { invalidate: true, ..answer() }]);
        assert!(bench.done.is_empty(), "B has not answered");
        bench.route(&[A, B]);
        let to_b = bench.request();
        assert_eq!(to_b.to, B);
        bench.answer(&to_b, vec![answer()]);
        assert_eq!(bench.result(), Ok(None));
        bench.assert_clean();
    }
}

/// The routing tier and the storage thread count the replicas differently.
#[test]
fn addresses_that_stay_outdated_do_not_keep_an_operation_from_ending() {
    let mut bench = Bench::new();
    bench.start(&[("k", put(Acks::All))]);
    bench.route(&[A, B]);
    for request in std::mem::take(&mut bench.key_requests) {
        bench.answer(&request, vec![KeyTuple { invalidate: true, ..stored("k") }]);
        bench.route(&[A, B]);
    }
    let again = bench.request();
    bench.answer(&again, vec![KeyTuple { invalidate: true, ..stored("k") }]);
    bench.route(&[A, B]);
    assert_eq!(bench.result(), Ok(None));
    bench.assert_clean();
}

#[test]
fn a_deletion_counts_that_one_replica_alone_has_heard_of() {
    for order in [[0, 1], [1, 0]] {
        let mut bench = Bench::new();
        bench.start(&[("k", NEWEST)]);
        bench.route(&[A, B]);
        let asked = std::mem::take(&mut bench.key_requests);
        let nothing = Lattice::Lww { timestamp: 2, value: Bytes::new() };
        let deleted = KeyTuple {
            error: AnnaError::KeyDne.into(),
            payload: nothing.to_payload(),
            ..value("k", "")
        };
        let answers = [deleted, value("k", "older")];
        for number in order {
            bench.answer(&asked[number], vec![answers[number].clone()]);
        }
        assert_eq!(bench.result(), Ok(None));
    }
}

//! With a quorum, each read overlaps each acknowledged write, whichever replicas are silent or unnamed.

use super::super::*;
use super::bench::*;
use crate::metadata::factor_name;
use aft_wire::anna::AnnaError;

const C: &str = "tcp://10.0.0.3:6200";
const COUNTED: &str = "counted";
const NEWEST: Operation = Operation::Get { policy: ReadPolicy::All };
const UNTIL_FOUND: Operation = Operation::Get { policy: ReadPolicy::UntilFound };

fn with_quorum(replicas: usize) -> Bench {
    let mut bench = Bench::new();
    let settings = [QuorumSetting::CountAt(COUNTED.into()), QuorumSetting::Require { replicas }];
    bench.events(settings.map(Event::Quorum));
    bench
}

/// Runs an operation to its end. Routing names `named`, and only `live` answer.
fn run(
    bench: &mut Bench,
    key: &str,
    operation: Operation,
    named: &[&str],
    live: &[&str],
) -> Answer {
    bench.core.cache.remove(key);
    bench.start(&[(key, operation)]);
    while bench.done.is_empty() {
        bench.route(named);
        let requests = std::mem::take(&mut bench.key_requests);
        for request in requests.iter().filter(|request| live.contains(&request.to.as_str())) {
            let key = keys(request)[0];
            let tuple =
                if is_put(&request.message) { stored(key) } else { failed(key, AnnaError::KeyDne) };
            bench.answer(request, vec![tuple]);
        }
        if requests.is_empty() {
            let next = bench.core.next_deadline().unwrap();
            bench.pass(next - bench.now);
        }
    }
    bench.result()
}

#[test]
fn each_operation_needs_its_quorum() {
    let all = [A, B, C];
    // The number of replicas, and how many of them a write and a read need.
    for (replicas, for_write, for_read) in [(1, 1, 1), (2, 2, 1), (3, 2, 2)] {
        for live in 1..=replicas {
            let operations =
                [(put(Acks::Living), for_write), (NEWEST, for_read), (UNTIL_FOUND, for_read)];
            for (operation, needed) in operations {
                let what = format!("{operation:?} with {live} of {replicas}");
                let mut bench = with_quorum(0);
                // The first operation may spend its time on finding out who is silent.
                let _ = run(&mut bench, "first", NEWEST, &all[..replicas], &all[..live]);
                let result = run(&mut bench, "k", operation, &all[..replicas], &all[..live]);
                assert_eq!(result.is_ok(), live >= needed, "{what}: {result:?}");
                bench.assert_clean();
            }
        }
    }
}

#[test]
fn a_missing_majority_is_reported_until_the_replica_answers() {
    let mut bench = with_quorum(0);
    let error = run(&mut bench, "k", put(Acks::Living), &[A, B], &[A]).unwrap_err().to_string();
    assert!(error.contains("2 of 2") && error.contains(B), "{error}");
    assert!(bench.core.counters().lacks_majority);
    assert_eq!(run(&mut bench, "k", put(Acks::Living), &[A, B], &[A, B]), Ok(None));
    assert!(!bench.core.counters().lacks_majority);
}

#[test]
fn the_quorum_does_not_shrink_with_the_route() {
    let mut learned = with_quorum(0);
    run(&mut learned, COUNTED, NEWEST, &[A, B, C], &[A, B, C]).unwrap();
    for mut bench in [learned, with_quorum(3)] {
        for operation in [put(Acks::Living), NEWEST] {
            assert_eq!(run(&mut bench, "k", operation.clone(), &[A, B], &[A, B]), Ok(None));
            let error = run(&mut bench, "k", operation, &[A], &[A]).unwrap_err().to_string();
            assert!(error.contains("2 of 3; routing names only 1"), "{error}");
        }
    }
}

#[test]
fn a_hot_key_with_more_replicas_holds_no_other_key_up() {
    let mut bench = with_quorum(0);
    run(&mut bench, COUNTED, NEWEST, &[A], &[A]).unwrap();
    run(&mut bench, "hot", NEWEST, &[A, B, C], &[A, B, C]).unwrap();
    assert_eq!(run(&mut bench, "k", put(Acks::Living), &[A], &[A]), Ok(None));
}

fn counting_per_key(named: &[&str]) -> Bench {
    let mut bench = Bench::new();
    let settings =
        [QuorumSetting::CountAt(COUNTED.into()), QuorumSetting::CountPerKey { replicas: 0 }];
    bench.events(settings.map(Event::Quorum));
    run(&mut bench, COUNTED, NEWEST, named, named).unwrap();
    bench
}

#[test]
fn a_count_per_key_needs_a_majority_of_what_routing_names() {
    let all = [A, B, C];
    // The replicas of the store, those of the key, and how many of them a write needs.
    for (of_store, named, needed) in [(3, 3, 2), (3, 2, 2), (3, 1, 1), (1, 3, 2), (2, 2, 1)] {
        for live in 1..=named {
            let mut bench = counting_per_key(&all[..of_store]);
            let _ = run(&mut bench, "first", NEWEST, &all[..named], &all[..live]);
            let result = run(&mut bench, "k", put(Acks::Living), &all[..named], &all[..live]);
            assert_eq!(result.is_ok(), live >= needed, "{live} of {named} of {of_store}");
        }
    }
}

#[test]
fn a_required_quorum_ends_the_count_per_key() {
    let mut bench = counting_per_key(&[A, B, C]);
    bench.events([Event::Quorum(QuorumSetting::Require { replicas: 0 })]);
    assert!(run(&mut bench, "k", put(Acks::Living), &[A], &[A]).is_err());
}

#[test]
fn metadata_needs_only_its_one_replica() {
    let mut bench = with_quorum(3);
    assert_eq!(run(&mut bench, &factor_name("k"), put(Acks::Living), &[A], &[A]), Ok(None));
}

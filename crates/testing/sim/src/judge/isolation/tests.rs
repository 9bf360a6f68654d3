//! Small histories with known answers.

use std::sync::Arc;
use std::time::Duration;

use super::versions::Versions;
use super::{Transaction, violations};
use crate::history::{DurableCommit, History, Observation, Value, deletion, is_deletion};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
use aft_node::Isolation::{self, ReadAtomic, Serializable, UpdateAtomic};

const PLACE: &str = "guarded commits";
const CYCLE: &str = "serializable";
const NOTHING: [&str; 0] = [];

/// A transaction's level, what it saw, and what it wrote.
type Given<'a> = (Isolation, &'a [(&'a str, Option<Value>)], &'a [(&'a str, Value)]);

fn key(name: &str) -> Key {
    Key::parse(name).unwrap()
}

fn commit(number: u64, writes: &[(&str, Value)]) -> DurableCommit {
    let written = |(name, value): &(&str, Value)| WrittenKey {
        expires: if is_deletion(*value) { Timestamp(0) } else { Timestamp::NEVER },
        ..WrittenKey::new(key(name), false)
    };
    let writer = AttemptId::parse(&format!("t{number}.0")).unwrap();
    let version = Version { timestamp: Timestamp(number), writer };
    let commit = Commit::new(version, writes.iter().map(written).collect(), "node".into());
    let values = writes.iter().map(|(_, value)| Some(*value)).collect();
    DurableCommit::with(Duration::from_nanos(number), Arc::new(commit), values)
}

/// The promises that these transactions break if they commit in this order.
fn broken(given: &[Given<'_>]) -> Vec<&'static str> {
    let writers = (1..).zip(given).filter(|(_, (_, _, writes))| !writes.is_empty());
    let landed = writers.map(|(number, (_, _, writes))| commit(number, writes)).collect();
    let history = History { landed, ..History::default() };
    let observation = |(name, value): &(&str, _)| Observation { key: key(name), value: *value };
    let seen: Vec<Vec<_>> =
        given.iter().map(|(_, seen, _)| seen.iter().map(observation).collect()).collect();
    let mut ranks = 0..;
    let transactions = given.iter().zip(&seen).map(|((level, _, writes), seen)| Transaction {
        name: String::new(),
        level: *level,
        rank: if writes.is_empty() { None } else { ranks.next() },
        observations: seen.iter().collect(),
    });
    let found = violations(&Versions::new(&history), &transactions.collect::<Vec<_>>());
    found.into_iter().map(|violation| violation.promise).collect()
}

#[test]
fn a_second_read_does_not_replace_the_first() {
    let taken_twice = |level| {
        let seen = [("seat", None), ("seat", Some(1))];
        broken(&[(ReadAtomic, &[], &[("seat", 1)]), (level, &seen, &[("seat", 2)])])
    };
    assert_eq!(taken_twice(ReadAtomic), NOTHING);
    assert_eq!(taken_twice(UpdateAtomic), [PLACE]);
    assert_eq!(taken_twice(Serializable), [PLACE, CYCLE]);
}

#[test]
fn write_skew_on_missing_keys_is_a_cycle() {
    let skew = |level| {
        let seen = [("a", None), ("b", None)];
        // The later deletions must not excuse the missing keys.
        let deletions = [("a", deletion(3)), ("b", deletion(4))];
        broken(&[
            (level, &seen, &[("a", 1)]),
            (level, &seen, &[("b", 2)]),
            (ReadAtomic, &[], &deletions),
        ])
    };
    assert_eq!(skew(UpdateAtomic), NOTHING);
    assert_eq!(skew(Serializable), [PLACE, CYCLE]);
}

#[test]
fn a_deletion_explains_a_missing_key() {
    let given: [Given<'_>; 3] = [
        (ReadAtomic, &[], &[("a", 1)]),
        (ReadAtomic, &[], &[("a", deletion(2))]),
        (Serializable, &[("a", None)], &[("a", 3)]),
    ];
    assert_eq!(broken(&given), NOTHING);
}

#[test]
fn a_transaction_without_writes_needs_one_place_for_all_reads() {
    let reader = |seen| {
        broken(&[
            (ReadAtomic, &[], &[("a", 1)]),
            (Serializable, &[("a", Some(1))], &[("b", 2)]),
            (Serializable, seen, &[]),
        ])
    };
    assert_eq!(reader(&[("a", Some(1)), ("b", None)]), NOTHING);
    assert_eq!(reader(&[("a", None), ("b", Some(2))]), [PLACE, CYCLE]);
}

//! Commits with an isolation level above read-atomic. The schedules of a store's own steps are tested with that store: in
//! `crates/storage/src/conformance/guards.rs` and `crates/storage/src/claims`.

use std::time::Duration;

use aft_core::{AttemptId, Timestamp};
use aft_node::{
    ClientReply, Event, Isolation, NewValue, NodeConfig, PeerMessage, Refusal, RequestId,
};
use aft_storage::GuardSupport;

use super::harness::{Cluster, decided, key, some};

pub const BOTH: [Isolation; 2] = [Isolation::UpdateAtomic, Isolation::Serializable];

/// Nodes on a store that checks keys and ranges.
pub fn guarded(nodes: usize) -> Cluster {
    let guards = GuardSupport::KeysAndRanges;
    Cluster::with(nodes, NodeConfig { guards, lists_keys: true, ..NodeConfig::default() })
}

/// A transaction that has read these keys.
pub fn reader(cluster: &mut Cluster, number: usize, names: &[&str]) -> AttemptId {
    let txn = cluster.begin(number);
    cluster.get(number, &txn, names).expect("values");
    txn
}

/// The key that made the store refuse the commit.
pub fn conflict(answer: &ClientReply) -> Option<String> {
    match answer {
        ClientReply::Decided { committed: false, why: Some(Refusal::Conflict(key)), .. } => {
            Some(key.as_str().to_owned())
        }
        _ => None,
    }
}

/// Asks for a commit, and keeps the node's request from the store. Returns the function that lets the request through, and
/// returns the answer to the client.
fn delay_commit(
    cluster: &mut Cluster,
    number: usize,
    txn: &AttemptId,
    isolation: Isolation,
) -> impl FnOnce(&mut Cluster) -> ClientReply + use<> {
    cluster.holds_store = true;
    let request = cluster.send_request(number, commit_event(txn, isolation));
    let late = cluster.take_held();
    cluster.holds_store = false;
    cluster.sleep(Duration::from_millis(1));
    move |cluster| {
        cluster.put_back(late);
        cluster.release();
        cluster.answer(request)
    }
}

fn commit_event(txn: &AttemptId, isolation: Isolation) -> impl FnOnce(RequestId) -> Event + use<> {
    let txn = txn.clone();
    move |request_id| Event::Commit { request_id, txn, addresses: Vec::new(), isolation }
}

/// The timestamp with which the store has a commit.
fn place(cluster: &Cluster, answer: ClientReply) -> Timestamp {
    let ClientReply::Decided { committed: true, token: Some(token), .. } = answer else {
        panic!("{answer:?}")
    };
    cluster.stored(&token).version.timestamp
}

#[test]
fn of_two_transactions_that_read_and_write_one_key_the_second_is_refused() {
    for isolation in BOTH {
        for other in [0, 1] {
            let mut cluster = guarded(2);
            cluster.write(0, &[("balance", "100")]);
            cluster.settle();
            let first = reader(&mut cluster, 0, &["balance"]);
            let second = reader(&mut cluster, other, &["balance"]);
            cluster.put(0, &first, "balance", "90");
            cluster.put(other, &second, "balance", "80");
            // The nodes do not hear from each other, so that only the store can tell.
            cluster.network(|_, _| false);
            assert_eq!(decided(&cluster.commit_at(0, &first, isolation)), Some(true));
            let answer = cluster.commit_at(other, &second, isolation);
            assert_eq!(conflict(&answer), some("balance"), "{isolation:?} on node {other}");
            assert_eq!(
                cluster.read(other, "balance"),
                some("90"),
                "the next attempt sees the first one"
            );
        }
    }
}

#[test]
fn a_key_that_was_found_missing_is_guarded_too() {
    let mut cluster = guarded(2);
    let first = reader(&mut cluster, 0, &["lock"]);
    let second = reader(&mut cluster, 1, &["lock"]);
    cluster.put(0, &first, "lock", "mine");
    cluster.put(1, &second, "lock", "no, mine");
    let answers = [(0, &first), (1, &second)]
        .map(|(number, txn)| decided(&cluster.commit_at(number, txn, Isolation::UpdateAtomic)));
    assert_eq!(answers, [Some(true), Some(false)]);
}

#[test]
fn write_skew_is_refused_to_serializable_transactions_only() {
    for (isolation, expected) in BOTH.into_iter().zip([Some(true), Some(false)]) {
        let mut cluster = guarded(2);
        cluster.write(0, &[("ann", "on call"), ("bob", "on call")]);
        cluster.settle();
        let first = reader(&mut cluster, 0, &["ann", "bob"]);
        let second = reader(&mut cluster, 1, &["ann", "bob"]);
        cluster.put(0, &first, "ann", "free");
        cluster.put(1, &second, "bob", "free");
        assert_eq!(decided(&cluster.commit_at(0, &first, isolation)), Some(true));
        assert_eq!(decided(&cluster.commit_at(1, &second, isolation)), expected, "{isolation:?}");
    }
}

#[test]
fn a_serializable_transaction_that_only_reads_is_checked() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "1"), ("l", "1")]);
    cluster.settle();
    let txn = reader(&mut cluster, 0, &["k"]);
    cluster.write(1, &[("k", "2")]);
    cluster.write(1, &[("l", "2")]);
    // The new l belongs to a later state than the old k.
    let _ = cluster.get(0, &txn, &["l"]);
    assert_eq!(conflict(&cluster.commit_at(0, &txn, Isolation::Serializable)), some("k"));
}

#[test]
fn a_new_key_in_a_listed_range_is_a_conflict() {
    for name in ["order/3", "other/3"] {
        let mut cluster = guarded(2);
        cluster.write(0, &[("order/1", "a"), ("order/2", "b")]);
        cluster.settle();
        let txn = cluster.begin(0);
        assert_eq!(cluster.list(0, Some(&txn), "order/"), ["order/1", "order/2"]);
        cluster.put(0, &txn, "total", "2");
        cluster.write(1, &[(name, "c")]);
        let answer = cluster.commit_at(0, &txn, Isolation::Serializable);
        assert_eq!(decided(&answer), Some(name == "other/3"), "{name}");
    }
}

#[test]
fn a_read_atomic_commit_is_never_refused_and_never_lands_under_a_guarded_one() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "old"), ("l", "old")]);
    cluster.settle();
    let guarded = reader(&mut cluster, 0, &["k", "l"]);
    cluster.put(0, &guarded, "l", "guarded");
    // The plain commit has drawn its timestamp, and reaches the store after the guarded one.
    let plain = cluster.begin(1);
    cluster.put(1, &plain, "k", "plain");
    let land = delay_commit(&mut cluster, 1, &plain, Isolation::ReadAtomic);
    let guarded = cluster.commit_at(0, &guarded, Isolation::Serializable);
    let plain = land(&mut cluster);
    let [guarded, plain] = [guarded, plain].map(|answer| place(&cluster, answer));
    assert!(
        plain > guarded,
        "the guarded transaction has read k, so a later version must be newer"
    );
    assert!(cluster.plain("k").is_none_or(|value| value == "plain"));
}

#[test]
fn a_store_without_guards_refuses_the_level_and_keeps_the_transaction() {
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    cluster.put(0, &txn, "k", "a");
    let answer = cluster.commit_at(0, &txn, Isolation::UpdateAtomic);
    let is_told = matches!(answer, ClientReply::Undecided { why: Refusal::NotGuarded(_), .. });
    assert!(is_told, "{answer:?}");
    assert_eq!(cluster.commit(0, &txn), Some(true), "the client may choose read-atomic");
}

#[test]
fn a_guarded_transaction_may_have_read_on_several_nodes() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "1"), ("l", "1")]);
    cluster.settle();
    let txn = reader(&mut cluster, 0, &["k"]);
    cluster.go_on(1, &txn, 0).expect("a migration");
    cluster.get(1, &txn, &["l"]).expect("a value");
    cluster.put(1, &txn, "m", "2");
    cluster.write(0, &[("k", "2")]);
    let answer = cluster.commit_at(1, &txn, Isolation::Serializable);
    assert_eq!(conflict(&answer), Some(key("k").as_str().to_owned()));
}

/// U would come before V by the key m, V before G by the key n, and G before U by the key k.
#[test]
fn a_late_commit_closes_no_cycle_through_a_key_that_the_guarded_one_never_touched() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "old")]);
    cluster.settle();
    let u = cluster.begin(1);
    assert!(cluster.put(1, &u, "k", "u") && cluster.put(1, &u, "m", "u"));
    let land = delay_commit(&mut cluster, 1, &u, Isolation::ReadAtomic);
    cluster.write(0, &[("m", "v"), ("n", "v")]);
    let g = reader(&mut cluster, 0, &["k", "n"]);
    cluster.put(0, &g, "result", "g");
    assert_eq!(decided(&cluster.commit_at(0, &g, Isolation::Serializable)), Some(true));
    assert_eq!(decided(&land(&mut cluster)), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(0, "m"), some("u"), "U comes after V");
}

#[test]
fn a_late_commit_does_not_land_under_a_transaction_that_only_read() {
    let mut cluster = guarded(2);
    let u = cluster.begin(1);
    cluster.put(1, &u, "y", "u");
    let land = delay_commit(&mut cluster, 1, &u, Isolation::ReadAtomic);
    let x = cluster.write(0, &[("x", "1")]).expect("a token");
    let txn = reader(&mut cluster, 0, &["x", "y"]);
    assert_eq!(decided(&cluster.commit_at(0, &txn, Isolation::Serializable)), Some(true));
    let u = land(&mut cluster);
    assert!(place(&cluster, u) > x.at, "the reader saw x, and did not see y");
}

#[test]
fn a_commit_without_an_answer_is_no_conflict_with_itself() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "1")]);
    let txn = reader(&mut cluster, 0, &["k"]);
    cluster.put(0, &txn, "k", "2");
    cluster.holds_store = true;
    let request = cluster.send_request(0, commit_event(&txn, Isolation::UpdateAtomic));
    let sent = cluster.take_held();
    // The store does the request, but its answer is for no living node. The node finds the commit in the log.
    cluster.put_back(
        sent.iter().cloned().map(|(number, _, op, request)| (number, 0, op, request)).collect(),
    );
    cluster.release();
    let found = cluster.begin_reading(0);
    cluster.end_reading(0, found);
    cluster.put_back(sent);
    cluster.fail_held();
    cluster.holds_store = false;
    assert_eq!(decided(&cluster.answer(request)), Some(true));
}

#[test]
fn a_read_on_a_node_that_the_transaction_has_left_is_guarded() {
    let mut cluster = guarded(2);
    cluster.write(0, &[("k", "1"), ("late", "1")]);
    cluster.settle();
    let txn = reader(&mut cluster, 0, &["k"]);
    cluster.go_on(1, &txn, 0).expect("a migration");
    cluster.get(0, &txn, &["late"]).expect("a value");
    cluster.put(1, &txn, "m", "2");
    cluster.write(0, &[("late", "2")]);
    assert_eq!(decided(&cluster.commit_at(1, &txn, Isolation::Serializable)), Some(false));
}

#[test]
fn a_silent_node_without_writes_aborts_a_guarded_transaction_only() {
    for (isolation, expected) in [(Isolation::ReadAtomic, true), (Isolation::Serializable, false)] {
        let mut cluster = guarded(2);
        let txn = reader(&mut cluster, 0, &["k"]);
        cluster.go_on(1, &txn, 0).expect("a migration");
        cluster.put(1, &txn, "m", "2");
        cluster.kill(0);
        assert_eq!(
            decided(&cluster.commit_at(1, &txn, isolation)),
            Some(expected),
            "{isolation:?}"
        );
    }
}

#[test]
fn a_key_that_was_written_and_deleted_meanwhile_is_one_conflict() {
    let mut cluster = guarded(2);
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    let mut answers = Vec::new();
    for is_first in [true, false] {
        let txn = reader(&mut cluster, 0, &["lock"]);
        cluster.put(0, &txn, "lock", "mine");
        if is_first {
            cluster.write(1, &[("lock", "other")]);
            let release = cluster.begin(1);
            cluster.put_new(1, &release, "lock", NewValue::DELETION);
            cluster.commit(1, &release);
        }
        answers.push(decided(&cluster.commit_at(0, &txn, Isolation::UpdateAtomic)));
    }
    assert_eq!(answers, [Some(false), Some(true)]);
}

/// In each round, all transactions read the counter before any of them commits.
#[test]
fn one_of_the_transactions_that_conflict_commits_in_each_round() {
    let mut cluster = guarded(3);
    cluster.network(|_, _| false);
    for round in 0..6 {
        let txns = [0, 1, 2].map(|number| reader(&mut cluster, number, &["counter"]));
        let commits = txns.iter().enumerate().map(|(number, txn)| {
            cluster.put(number, txn, "counter", &round.to_string());
            delay_commit(&mut cluster, number, txn, Isolation::UpdateAtomic)
        });
        let mut commits: Vec<_> = commits.collect();
        commits.rotate_left(round % 3);
        let answers = commits.into_iter().map(|land| decided(&land(&mut cluster)));
        assert_eq!(answers.filter(|answer| *answer == Some(true)).count(), 1, "round {round}");
    }
}

#[test]
fn a_late_copy_of_a_refused_commit_does_not_pass_when_the_key_has_left_the_store() {
    let guards = GuardSupport::KeysAndRanges;
    let config = NodeConfig { guards, collects: true, lists_keys: true, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    let txn = reader(&mut cluster, 0, &["k"]);
    assert!(cluster.put(0, &txn, "k", "late"));
    cluster.holds_store = true;
    let request = cluster.send_request(0, commit_event(&txn, Isolation::UpdateAtomic));
    let late = cluster.take_held();
    cluster.put_back(late.clone());
    cluster.fail_held();
    cluster.holds_store = false;
    let rival = cluster.begin(1);
    assert!(cluster.put_new(1, &rival, "k", NewValue::DELETION));
    assert_eq!(cluster.commit(1, &rival), Some(true));
    assert_eq!(conflict(&cluster.answer(request)).as_deref(), Some("k"));
    cluster.pass_following(Duration::from_secs(40 * 60));
    assert_eq!(cluster.usage().keys, 0, "k has left the store");
    cluster.put_back(late);
    cluster.release();
    assert_eq!(cluster.usage().keys, 0);
}

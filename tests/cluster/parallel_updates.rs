//! Parallel branches of one transaction write the same key. Above read-atomic, every update counts, or the commit fails.

use aft_core::AttemptId;
use aft_node::{Branch, ClientReply, Event, Isolation, Refusal};

use super::guarded::{BOTH, guarded};
use super::harness::{Cluster, address, decided, some};

/// Four nodes, a stock of ten, and a transaction on node 0.
fn shop() -> (Cluster, AttemptId) {
    let mut cluster = guarded(4);
    cluster.write(0, &[("stock", "10")]);
    cluster.settle();
    let txn = cluster.begin(0);
    (cluster, txn)
}

/// A function of the transaction: its node, and its branch number.
#[derive(Clone, Copy)]
struct Function(usize, u64);

impl Function {
    fn after(self, cluster: &mut Cluster, txn: &AttemptId, from: usize) -> Self {
        cluster.go_on(self.0, txn, from).expect("a migration");
        self
    }

    fn read(self, cluster: &mut Cluster, txn: &AttemptId) -> u32 {
        cluster.branch = Some(Branch(self.1));
        let values = cluster.get(self.0, txn, &["stock"]).expect("a value");
        values[0].as_ref().map_or(0, |text| text.parse().expect("a number"))
    }

    fn write(self, cluster: &mut Cluster, txn: &AttemptId, stock: u32) {
        cluster.branch = Some(Branch(self.1));
        assert!(cluster.put(self.0, txn, "stock", &stock.to_string()));
    }

    fn take_one(self, cluster: &mut Cluster, txn: &AttemptId) {
        let stock = self.read(cluster, txn);
        self.write(cluster, txn, stock - 1);
    }
}

/// Commits on a node, together with the branches on the `named` nodes.
fn commit(
    cluster: &mut Cluster,
    number: usize,
    txn: &AttemptId,
    named: &[usize],
    isolation: Isolation,
) -> ClientReply {
    let (txn, addresses) = (txn.clone(), named.iter().copied().map(address).collect());
    let request = cluster.send_request(number, |request_id| Event::Commit {
        request_id,
        txn,
        addresses,
        isolation,
    });
    cluster.answer(request)
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, answer: &ClientReply) {
    let ClientReply::Decided { committed: false, why: Some(Refusal::LostUpdate(key)), .. } = answer
    else {
        panic!("{answer:?}")
    };
    assert_eq!(key.as_str(), "stock");
    assert_eq!(cluster.read(0, "stock"), some("10"));
}

#[test]
fn updates_on_two_nodes_fail_wherever_the_branches_meet() {
    for isolation in BOTH {
        for meet_on in 0..4 {
            let (mut cluster, txn) = shop();
            let functions = [1, 2].map(|n| Function(n, 0).after(&mut cluster, &txn, 0));
            functions.iter().for_each(|function| function.take_one(&mut cluster, &txn));
            for from in [1, 2] {
                cluster.go_on(meet_on, &txn, from).expect("a merge");
            }
            // The node of the commit has not seen the two writes meet.
            cluster.go_on(3, &txn, meet_on).expect("a migration");
            let answer = commit(&mut cluster, 3, &txn, &[], isolation);
            assert_refused(&mut cluster, &answer);
        }
    }
}

#[test]
fn updates_of_branches_that_the_commit_names_fail_unless_it_is_read_atomic() {
    for isolation in [Isolation::ReadAtomic, Isolation::UpdateAtomic] {
        let (mut cluster, txn) = shop();
        let functions = [1, 2].map(|n| Function(n, 0).after(&mut cluster, &txn, 0));
        functions.iter().for_each(|function| function.take_one(&mut cluster, &txn));
        let answer = commit(&mut cluster, 0, &txn, &[1, 2], isolation);
        match isolation {
            Isolation::ReadAtomic => assert_eq!(decided(&answer), Some(true)),
            _ => assert_refused(&mut cluster, &answer),
        }
    }
}

#[test]
fn updates_of_the_transactions_own_write_fail() {
    for nodes in [[1, 2], [0, 1], [0, 0], [1, 1]] {
        let (mut cluster, txn) = shop();
        Function(0, 9).write(&mut cluster, &txn, 50);
        let functions = [Function(nodes[0], 1), Function(nodes[1], 2)];
        let read = functions.map(|f| f.after(&mut cluster, &txn, 0).read(&mut cluster, &txn));
        assert_eq!(read, [50, 50]);
        functions.iter().for_each(|function| function.write(&mut cluster, &txn, 49));
        let answer = commit(&mut cluster, 0, &txn, &nodes, Isolation::UpdateAtomic);
        assert_refused(&mut cluster, &answer);
    }
}

#[test]
fn interleaved_updates_on_one_node_fail() {
    for looks_again in [false, true] {
        let (mut cluster, txn) = shop();
        let (slow, quick) = (Function(0, 1), Function(0, 2));
        let stock = slow.read(&mut cluster, &txn);
        quick.take_one(&mut cluster, &txn);
        if looks_again {
            assert_eq!(slow.read(&mut cluster, &txn), 9);
        }
        slow.write(&mut cluster, &txn, stock - 1);
        let answer = commit(&mut cluster, 0, &txn, &[], Isolation::UpdateAtomic);
        assert_refused(&mut cluster, &answer);
    }
}

#[test]
fn a_listing_counts_as_a_read_of_its_branch() {
    let (mut cluster, txn) = shop();
    cluster.branch = Some(Branch(1));
    assert_eq!(cluster.list(0, Some(&txn), "sto"), ["stock"]);
    Function(0, 2).take_one(&mut cluster, &txn);
    Function(0, 1).write(&mut cluster, &txn, 9);
    let answer = commit(&mut cluster, 0, &txn, &[], Isolation::UpdateAtomic);
    assert_refused(&mut cluster, &answer);
}

#[test]
fn an_update_fails_if_a_merge_brings_a_write_between_its_read_and_its_write() {
    let (mut cluster, txn) = shop();
    let slow = Function(1, 1).after(&mut cluster, &txn, 0);
    let stock = slow.read(&mut cluster, &txn);
    Function(2, 2).after(&mut cluster, &txn, 0).take_one(&mut cluster, &txn);
    Function(1, 3).after(&mut cluster, &txn, 2);
    slow.write(&mut cluster, &txn, stock - 1);
    let answer = commit(&mut cluster, 1, &txn, &[], Isolation::UpdateAtomic);
    assert_refused(&mut cluster, &answer);
}

#[test]
fn updates_that_follow_each_other_all_count() {
    for path in [[0, 0, 0, 0], [1, 2, 3, 0], [1, 0, 1, 0], [1, 2, 1, 2]] {
        let (mut cluster, txn) = shop();
        let mut from = 0;
        for (branch, number) in (1..).zip(path) {
            let function = Function(number, branch).after(&mut cluster, &txn, from);
            function.take_one(&mut cluster, &txn);
            function.take_one(&mut cluster, &txn);
            from = number;
        }
        let answer = commit(&mut cluster, from, &txn, &[], Isolation::Serializable);
        assert_eq!(decided(&answer), Some(true), "{path:?}");
        assert_eq!(cluster.read(from, "stock"), some("2"));
    }
}

#[test]
fn an_update_beside_a_branch_that_only_reads_counts() {
    let (mut cluster, txn) = shop();
    Function(0, 9).take_one(&mut cluster, &txn);
    let [writer, reader] = [1, 2].map(|n| Function(n, 0).after(&mut cluster, &txn, 0));
    writer.take_one(&mut cluster, &txn);
    assert_eq!(reader.read(&mut cluster, &txn), 9);
    let answer = commit(&mut cluster, 0, &txn, &[1, 2], Isolation::Serializable);
    assert_eq!(decided(&answer), Some(true));
    assert_eq!(cluster.read(0, "stock"), some("8"));
}

#[test]
fn of_parallel_writes_without_a_read_one_counts() {
    let (mut cluster, txn) = shop();
    let functions = [1, 2].map(|n| Function(n, 0).after(&mut cluster, &txn, 0));
    functions.iter().for_each(|function| function.write(&mut cluster, &txn, 7));
    let last = Function(1, 3).after(&mut cluster, &txn, 2);
    last.take_one(&mut cluster, &txn);
    assert_eq!(decided(&commit(&mut cluster, 1, &txn, &[], Isolation::Serializable)), Some(true));
    assert_eq!(cluster.read(1, "stock"), some("6"));
}

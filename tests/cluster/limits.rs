//! Limits of lists whose length a client chooses. Each limit has an answer that names it. A client may also
//! send messages in the name of an invented node.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Timestamp, TransactionId, Version};
use aft_node::{
    ClientReply, Event, GatherReply, Holder, Hop, MigrationReply, NodeConfig, Origin, PeerMessage,
    Refusal, RequestId, RequiredCommit, SessionToken, TransactionView,
};
use bytes::Bytes;

use super::harness::{Cluster, address, decided, key};

/// Largest number of transactions for which a node waits for the upstream nodes.
const CONTINUES_MAX: usize = 1_024;

#[test]
fn continues_from_absent_nodes_are_bounded() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    cluster.kill(0);
    let mut tickets = Vec::new();
    for _ in 0..=CONTINUES_MAX {
        let (txn, upstream) = (txn.clone(), address(0));
        tickets.push(cluster.send_request(1, |request_id| Event::Continue {
            request_id,
            txn,
            upstream,
        }));
    }
    let last = cluster.answer(tickets.pop().expect("a ticket"));
    let refused = Refusal::TooManyContinues { max: CONTINUES_MAX };
    assert!(matches!(&last, ClientReply::Refused(why) if *why == refused), "{last:?}");
    // There is room again after the earlier requests were given up.
    for request_id in tickets {
        assert!(matches!(cluster.answer(request_id), ClientReply::Refused(_)));
    }
    let (txn, upstream) = (txn.clone(), address(0));
    let request_id =
        cluster.send_request(1, |request_id| Event::Continue { request_id, txn, upstream });
    let answer = cluster.answer(request_id);
    assert!(!matches!(&answer, ClientReply::Refused(why) if *why == refused), "{answer:?}");
}

/// Although many transactions end at the same time, the node serves other events in between.
#[test]
fn many_idle_transactions_are_ended_a_few_at_a_time() {
    const LEFT: usize = 2_000;
    let mut cluster = Cluster::with(1, NodeConfig::default());
    for _ in 0..LEFT {
        cluster.begin(0);
    }
    let idle = NodeConfig::default().idle_max;
    let most = cluster.most_effects_while_passing(idle * 2);
    assert_eq!(cluster.status(0).transactions, 0);
    assert!((1..=256).contains(&most), "{most} were ended in one step");
}

/// Largest number of open requests from one node to others.
const QUESTIONS_MAX: usize = 4_096;
/// Largest number of nodes that one transaction may have visited, and that one commit may name.
const NODES_MAX: usize = 1_024;

/// An address without a node.
fn absent(number: usize) -> Origin {
    Origin { node: address(1_000 + number), incarnation: "x".into() }
}

/// The view of a transaction that has visited these nodes and did nothing there.
fn view_of(visited: impl Iterator<Item = Hop>) -> TransactionView {
    TransactionView {
        abridged_reads: Vec::new(),
        carried: Default::default(),
        reads: Vec::new(),
        missing: Vec::new(),
        appeared: Vec::new(),
        own_reads: Vec::new(),
        lost_update: None,
        listed: Vec::new(),
        writes: Vec::new(),
        visited: visited.collect(),
        depth: u32::MAX,
        fast_ballot_right: false,
        age: Duration::ZERO,
        required: Vec::new(),
        as_of: Timestamp(0),
        demands: Default::default(),
    }
}

fn visit(number: usize, count: u64) -> Hop {
    Hop { origin: absent(number), steps: count, puts: count }
}

/// The number of the last request to a node that does not exist.
fn questions(cluster: &mut Cluster) -> Rc<Cell<u64>> {
    let last = Rc::new(Cell::new(0));
    let seen = last.clone();
    cluster.network(move |_, message| {
        match message {
            PeerMessage::MigrationRequest(asked) => seen.set(asked.number),
            PeerMessage::GatherRequest(asked) => seen.set(asked.number),
            _ => {}
        }
        true
    });
    last
}

/// A transaction continues from an absent node. A client answers in the name of that node with this view.
fn go_on(
    cluster: &mut Cluster,
    txn: &AttemptId,
    from: usize,
    view: TransactionView,
) -> Result<(), Refusal> {
    let number = questions(cluster);
    let (from, attempt) = (absent(from), txn.clone());
    let upstream = from.node.clone();
    let request_id = cluster.send_request(0, |request_id| Event::Continue {
        request_id,
        txn: txn.clone(),
        upstream,
    });
    let answer = MigrationReply { from, number: number.get(), attempt, view: Ok(Box::new(view)) };
    cluster.hear(0, PeerMessage::MigrationReply(answer));
    match cluster.answer(request_id) {
        ClientReply::Continued => Ok(()),
        ClientReply::Refused(why) => Err(why),
        other => panic!("{other:?}"),
    }
}

#[test]
fn counters_at_their_largest_value_do_no_harm() {
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    assert_eq!(go_on(&mut cluster, &txn, 1, view_of([visit(1, 1)].into_iter())), Ok(()));
    assert_eq!(go_on(&mut cluster, &txn, 2, view_of([visit(2, u64::MAX)].into_iter())), Ok(()));
}

#[test]
fn visited_nodes_of_a_transaction_are_bounded_over_all_views() {
    const EACH: usize = 500;
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    let mut go_on_from = |first: usize| {
        let view = view_of((first..first + EACH).map(|number| visit(number, 1)));
        go_on(&mut cluster, &txn, first, view)
    };
    assert_eq!((go_on_from(0), go_on_from(EACH)), (Ok(()), Ok(())));
    assert_eq!(go_on_from(2 * EACH), Err(Refusal::TooManyNodes { max: NODES_MAX }));
}

#[test]
fn required_commits_of_a_transaction_are_bounded_over_all_views() {
    const EACH: usize = 600;
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    let writer = AttemptId::parse("w").expect("an id");
    let version = Version { timestamp: Timestamp(1), writer };
    let commit = Some(Arc::new(Commit::new(version, Vec::new(), address(0))));
    let mut go_on_with = |first: usize| {
        let shown = (first..first + EACH).map(|number| {
            let attempt = AttemptId::parse(&format!("shown{number}")).expect("an id");
            let token = SessionToken { attempt, at: Timestamp(1), place: None };
            RequiredCommit { token, commit: commit.clone() }
        });
        // Apart from the required commits, the view has nothing new.
        let view =
            TransactionView { required: shown.collect(), ..view_of([visit(0, 1)].into_iter()) };
        go_on(&mut cluster, &txn, 0, view)
    };
    assert_eq!(go_on_with(0), Ok(()));
    assert_eq!(go_on_with(EACH), Err(Refusal::TooManyRequiredCommits { max: NODES_MAX }));
}

/// Sends commits that name absent nodes, until the limit of open requests is reached.
fn ask_absent_nodes(cluster: &mut Cluster) -> Vec<RequestId> {
    let named: Vec<usize> = (1_000..1_000 + NODES_MAX).collect();
    let commit = |_| {
        let txn = cluster.begin(0);
        assert!(cluster.put(0, &txn, "k", "v"));
        cluster.send_request(0, Cluster::commit_event(&txn, &named))
    };
    (0..QUESTIONS_MAX / NODES_MAX).map(commit).collect()
}

#[test]
fn a_commit_beyond_the_limit_of_open_requests_can_be_repeated() {
    let mut cluster = Cluster::new(1);
    let waiting = ask_absent_nodes(&mut cluster);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "w"));
    let began = cluster.elapsed();
    let answer = cluster.commit_naming(0, &txn, &[1_000]);
    let why = Refusal::TooManyQuestions { max: QUESTIONS_MAX };
    assert!(
        matches!(&answer, ClientReply::Undecided { why: told, .. } if *told == why),
        "{answer:?}"
    );
    assert_eq!(cluster.elapsed(), began, "the refusal comes at once");
    assert_eq!(cluster.commit(0, &txn), Some(true));
    for request_id in waiting {
        assert_eq!(decided(&cluster.answer(request_id)), Some(false));
    }
    assert!(cluster.elapsed() - began < Duration::from_secs(10));
}

#[test]
fn an_id_is_not_settled_if_no_other_node_could_be_asked() {
    let mut cluster = Cluster::new(2);
    let id = TransactionId::parse("an-id").expect("an id");
    let ClientReply::Started(straggler) = cluster.retry(0, &id) else { panic!("no start") };
    cluster.restart(0);
    let ClientReply::Started(retry) = cluster.retry(1, &id) else { panic!("no start") };
    assert!(cluster.put(1, &retry, "k", "v"));
    ask_absent_nodes(&mut cluster);
    assert_eq!(cluster.commit(0, &straggler), None);
    assert_eq!(cluster.commit(1, &retry), Some(true));
}

#[test]
fn values_from_other_nodes_count_for_the_limits() {
    let config = NodeConfig { value_bytes_max: 100, txn_bytes_max: 150, ..NodeConfig::default() };
    let too_large = Refusal::ValueTooLarge { bytes: 101, max: 100 };
    let too_much = Refusal::TransactionTooLarge { bytes: 182, max: 150 };
    let cases = [([0, 101], Some(too_large)), ([90, 90], Some(too_much)), ([9, 100], None)];
    for (sizes, why) in cases {
        let mut cluster = Cluster::with(1, config.clone());
        let txn = cluster.begin(0);
        let holder = Holder { depth: 1, origin: absent(0), put: 1 };
        let writes = ["k", "l"].map(|name| (key(name), holder.clone())).into();
        let view = TransactionView { writes, ..view_of([visit(0, 1)].into_iter()) };
        assert_eq!(go_on(&mut cluster, &txn, 0, view), Ok(()));
        let number = questions(&mut cluster);
        let request_id = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
        let values = Ok(sizes.map(|size| Bytes::from(vec![0; size]).into()).into());
        cluster.hear(0, PeerMessage::GatherReply(GatherReply { number: number.get(), values }));
        let ClientReply::Decided { committed, why: told, .. } = cluster.answer(request_id) else {
            panic!()
        };
        assert_eq!((committed, told), (why.is_none(), why));
    }
}

//! A stored outcome that a node has reported is never taken back, on any node.

use std::time::Duration;

use aft_core::{AttemptId, IdSource, TransactionId};
use aft_node::{ClientReply, NodeConfig, PeerMessage, Refusal};

use super::harness::{Cluster, decided, some};

fn id() -> TransactionId {
    TransactionId::parse("order-17").expect("an id")
}

fn try_at(cluster: &mut Cluster, node: usize) -> AttemptId {
    match cluster.retry(node, &id()) {
        ClientReply::Started(attempt) => attempt,
        other => panic!("{other:?}"),
    }
}

fn why(answer: &ClientReply) -> Option<&Refusal> {
    match answer {
        ClientReply::Undecided { why, .. } => Some(why),
        _ => None,
    }
}

/// A transaction without writes commits under an id that its client chose, or runs on two nodes. Every node
/// reports COMMITTED, also after a restart.
#[test]
fn a_commit_without_writes_under_a_chosen_id_stays() {
    for spans in [false, true] {
        let mut cluster = Cluster::new(3);
        let txn = try_at(&mut cluster, 0);
        assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
        let last = usize::from(spans);
        if spans {
            assert!(cluster.go_on(1, &txn, 0).is_ok());
        }
        assert_eq!(cluster.commit(last, &txn), Some(true));
        for node in 0..3 {
            cluster.kill(node);
            cluster.restart(node);
        }
        cluster.pass_following(Duration::from_secs(2));
        for node in 0..3 {
            let asked = cluster.send_request(node, Cluster::commit_event(&txn, &[]));
            cluster.pass_following(Duration::from_secs(3));
            assert_eq!(decided(&cluster.answer(asked)), Some(true), "node {node}");
        }
        let asked = id();
        let again = cluster.send_request(2, |request_id| aft_node::Event::Start {
            request_id,
            id: Some(asked),
            after: Vec::new(),
        });
        cluster.pass_following(Duration::from_secs(3));
        assert_eq!(decided(&cluster.answer(again)), Some(true));
    }
}

/// The same under an id that the node made costs no write. A node that is asked later says ABORTED, because
/// it cannot tell the attempt from a lost one.
#[test]
fn a_commit_without_writes_under_a_generated_id_leaves_no_trace() {
    for aborts in [false, true] {
        let mut cluster = Cluster::new(2);
        let before = cluster.usage();
        let txn = cluster.begin(0);
        assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
        assert_eq!(cluster.commit(0, &txn), Some(true));
        assert_eq!(cluster.usage(), before, "the commit costs no write");
        cluster.kill(0);
        cluster.restart(0);
        for node in [1, 0, 1] {
            let answer = match aborts {
                true => cluster.abort_answer(node, &txn),
                false => cluster.commit_naming(node, &txn, &[]),
            };
            assert_eq!(decided(&answer), Some(false), "node {node}: {answer:?}");
        }
    }
}

/// Clients repeat a commit until it has an outcome, and run the transaction again only after ABORTED.
#[test]
fn the_commit_of_a_lost_attempt_is_aborted() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "lost"));
    cluster.kill(0);
    cluster.restart(0);
    for node in [0, 1, 0] {
        assert_eq!(cluster.commit(node, &txn), Some(false), "node {node}");
        assert_eq!(cluster.read(node, "k"), None);
    }
}

/// The transaction continues on B and commits there without writes. No later message from B reaches A.
#[test]
fn an_upstream_node_does_not_claim_to_know_why_a_migrated_transaction_ended() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    cluster.network(|_, message| !matches!(message, PeerMessage::Finished(_)));
    assert_eq!(cluster.commit(1, &txn), Some(true));
    cluster.kill(1);
    let answer = cluster.commit_naming(0, &txn, &[]);
    let ClientReply::Decided { committed: false, why, .. } = answer else { panic!("{answer:?}") };
    assert_eq!(why, Some(Refusal::NothingKnown));
}

/// A retry runs on A, and B settles the same id as aborted. A client that asks A about the earlier attempt
/// gets this outcome.
#[test]
fn an_id_settled_on_another_node_ends_its_running_attempt() {
    for aborts in [false, true] {
        let mut cluster = Cluster::new(2);
        let first = try_at(&mut cluster, 0);
        assert!(cluster.go_on(1, &first, 0).is_ok());
        let second = try_at(&mut cluster, 0);
        // B does not learn of the second attempt.
        cluster.network(|_, message| !matches!(message, PeerMessage::ProbeRequest(_)));
        assert_eq!(cluster.abort(1, &first), Some(false));
        let answer = match aborts {
            true => cluster.abort_answer(0, &first),
            false => cluster.commit_naming(0, &first, &[]),
        };
        assert_eq!(decided(&answer), Some(false), "{answer:?}");
        assert!(cluster.get(0, &second, &["k"]).is_err(), "the transaction id is settled");
        assert_eq!(cluster.commit(0, &second), Some(false));
    }
}

/// The first attempt starts on A and continues on B. The retry starts on A. A late request of the first
/// attempt must not settle the id. This holds for each node that is asked, and whether or not the node knows
/// that the first attempt has ended.
#[test]
fn a_straggler_does_not_settle_the_id_of_a_retry_that_runs_elsewhere() {
    for is_told in [true, false] {
        for asked_at in [1, 2] {
            for aborts in [true, false] {
                let mut cluster = Cluster::new(3);
                let first = try_at(&mut cluster, 0);
                assert!(cluster.put(0, &first, "k", "first"));
                assert!(cluster.go_on(1, &first, 0).is_ok());
                cluster.network(move |_, message| {
                    is_told || !matches!(message, PeerMessage::Finished(_))
                });
                let second = try_at(&mut cluster, 0);
                assert!(cluster.put(0, &second, "k", "second"));
                let answer = match aborts {
                    true => cluster.abort_answer(asked_at, &first),
                    false => cluster.commit_naming(asked_at, &first, &[]),
                };
                assert_eq!(why(&answer), Some(&Refusal::Superseded), "{answer:?}");
                assert_eq!(cluster.commit(0, &second), Some(true));
                cluster.settle();
                assert_eq!(cluster.read(1, "k"), some("second"));
                // Now the outcome of the id is known.
                assert_eq!(cluster.commit(asked_at, &first), Some(true));
            }
        }
    }
}

/// No request waits for ever for a node that does not answer.
#[test]
fn an_id_is_settled_although_a_node_does_not_answer() {
    let mut cluster = Cluster::new(3);
    let txn = try_at(&mut cluster, 0);
    assert!(cluster.put(0, &txn, "k", "lost"));
    cluster.kill(0);
    assert_eq!(cluster.commit(1, &txn), Some(false));
    cluster.restart(0);
    assert_eq!(cluster.commit(0, &txn), Some(false));
}

/// A forwards a commit to B and reports COMMITTED to the client. The client can read the commit on A,
/// although no gossip arrived.
#[test]
fn a_forwarded_commit_is_readable_on_the_node_that_reported_it() {
    let mut cluster = Cluster::new(2);
    cluster.network(|_, message| {
        !matches!(message, PeerMessage::Commits(_) | PeerMessage::Finished(_))
    });
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert_eq!(cluster.commit(0, &txn), Some(true));
    assert_eq!(cluster.read(0, "k"), some("v"));
}

fn alone() -> NodeConfig {
    NodeConfig { collects: true, ..NodeConfig::default() }
}

/// Two nodes on one store do not know each other. Neither deletes versions that a transaction on the other
/// node may need.
#[test]
fn nodes_that_do_not_know_each_other_keep_versions_for_each_other() {
    let mut cluster = Cluster::strangers(2, alone());
    cluster.write(0, &[("k", "one"), ("m", "one")]);
    cluster.pass_following(Duration::from_secs(2));
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["m"]), Ok(vec![some("one")]));
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.pass_following(Duration::from_secs(50));
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("one")]));
    assert_eq!(cluster.commit(1, &txn), Some(true));
    // All superseded versions are deleted in the end.
    cluster.pass_following(Duration::from_secs(1_500));
    assert_eq!(cluster.usage().superseded, 0, "{:?}", cluster.usage());
}

/// A node that knows one other node finds a third one in the log.
#[test]
fn an_unknown_node_is_found_in_the_log() {
    let config = NodeConfig { collects: true, ..NodeConfig::default() };
    let mut cluster = Cluster::with_members(3, config, &[0, 1]);
    cluster.write(2, &[("x", "of the stranger")]);
    cluster.write(0, &[("k", "one"), ("m", "one")]);
    cluster.pass_following(Duration::from_secs(2));
    let txn = cluster.begin(2);
    assert_eq!(cluster.get(2, &txn, &["m"]), Ok(vec![some("one")]));
    cluster.write(0, &[("k", "two"), ("m", "two")]);
    cluster.pass_following(Duration::from_secs(50));
    assert_eq!(cluster.get(2, &txn, &["k"]), Ok(vec![some("one")]));
}

/// The commit of a token was superseded and deleted before the node learned of it.
#[test]
fn a_token_holds_on_a_node_that_knows_no_other() {
    let mut cluster = Cluster::strangers(2, alone());
    cluster.write(1, &[("k", "old")]);
    cluster.pass_following(Duration::from_secs(2));
    let token = cluster.write(0, &[("k", "one")]).expect("a token");
    cluster.write(0, &[("k", "two")]);
    // Only the first node follows the log. A sweep depends on time alone.
    cluster.pass_following_at(Duration::from_secs(1_500), &[0]);
    let request_id = cluster.send_request(1, |request_id| aft_node::Event::Start {
        request_id,
        id: None,
        after: vec![token],
    });
    cluster.pass_following(Duration::from_secs(2));
    let ClientReply::Started(txn) = cluster.answer(request_id) else { panic!("a start") };
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("two")]));
}

/// A's commit request is on its way when B settles the id as aborted. The request reaches the store after
/// that outcome was forgotten.
#[test]
fn a_commit_does_not_take_effect_after_its_abort_is_forgotten() {
    let config = NodeConfig {
        lifetime_max: Duration::from_secs(2),
        clock_bound: Duration::from_secs(2),
        retry_window: Duration::from_secs(20),
        sweep_each: Duration::from_secs(1),
        recent_outcomes_max: 2,
        collects: true,
        ..NodeConfig::default()
    };
    let mut cluster = Cluster::with(2, config);
    let id = IdSource::new(7).first_attempt(cluster.wall_ns()).transaction_id();
    let ClientReply::Started(txn) = cluster.retry(0, &id) else { panic!("a start") };
    assert!(cluster.put(0, &txn, "k", "late"));
    cluster.holds_store = true;
    let waiting = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
    let on_its_way = cluster.take_held();
    cluster.holds_store = false;
    assert_eq!(cluster.commit(1, &txn), Some(false));
    assert_eq!(cluster.usage().remains, 1, "the id is settled");
    cluster.pass_following(Duration::from_secs(60));
    assert_eq!(cluster.usage().remains, 0, "the outcome is forgotten");
    assert_eq!(decided(&cluster.answer(waiting)), None);
    cluster.put_back(on_its_way);
    cluster.release();
    cluster.settle();
    for node in 0..2 {
        assert_eq!(cluster.read(node, "k"), None);
        assert_ne!(cluster.commit(node, &txn), Some(true));
    }
}

/// The last function of a transaction is started twice. The second start must not end the commit of the first.
#[test]
fn a_continue_during_the_commit_is_refused_for_now() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "v"));
    assert_eq!(cluster.go_on(1, &txn, 0), Ok(()));
    cluster.holds_store = true;
    let waiting = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    assert_eq!(cluster.go_on(1, &txn, 0), Err(Refusal::Undecided));
    cluster.holds_store = false;
    cluster.release();
    assert_eq!(decided(&cluster.answer(waiting)), Some(true));
}

/// A question about an unknown id is answered with "nothing is known" for as long as the store would still
/// have an outcome.
#[test]
fn an_id_without_an_outcome_is_not_too_old_before_outcomes_are_forgotten() {
    let window = Duration::from_secs(600);
    let mut cluster =
        Cluster::with(1, NodeConfig { retry_window: window, ..NodeConfig::default() });
    let id = IdSource::new(7).first_attempt(cluster.wall_ns()).transaction_id();
    let look = AttemptId::parse(&format!("{id}.look")).expect("a name");
    for (passed, is_known) in [(window + Duration::from_secs(1), true), (window, false)] {
        cluster.pass(passed);
        let request_id = cluster.send_request(0, Cluster::commit_event(&look, &[]));
        let ClientReply::Undecided { why, .. } = cluster.answer(request_id) else {
            panic!("an outcome")
        };
        assert_eq!(why == Refusal::NothingKnown, is_known, "{why}");
    }
}

/// The first attempt only reads on A, and commits there. The retry writes on B. The outcome of the first
/// attempt on A says nothing about the retry.
#[test]
fn a_commit_without_writes_says_nothing_of_a_retry_that_writes() {
    for commits in [true, false] {
        let mut cluster = Cluster::new(2);
        let first = cluster.begin(0);
        assert_eq!(cluster.get(0, &first, &["k"]), Ok(vec![None]));
        let ClientReply::Started(second) = cluster.retry(1, &first.transaction_id()) else {
            panic!("no start")
        };
        assert!(cluster.put(1, &second, "k", "v"));
        assert_eq!(cluster.commit(0, &first), Some(true));
        if commits {
            assert_eq!(cluster.commit(1, &second), Some(true));
            assert_eq!(cluster.commit(0, &second), Some(true));
            assert_eq!(cluster.read(0, "k"), some("v"), "A reported COMMITTED");
        } else {
            cluster.kill(1);
            assert_ne!(cluster.commit(0, &second), Some(true), "nothing is stored");
        }
        assert_eq!(cluster.commit(0, &first), Some(true), "the reported outcome stays");
    }
}

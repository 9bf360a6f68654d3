//! A node does not trust the messages of other nodes blindly. A false message must not change a reported
//! outcome or make a key unreadable.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use aft_core::{AttemptId, Commit, Timestamp, Version, WrittenKey};
use aft_node::{
    Finished, ForwardReply, GossipBatch, GraceRequest, NodeConfig, Origin, PeerMessage,
    RecoveredCommits, SessionToken,
};

use super::harness::{Cluster, address, decided, key, some};

const SOON: Duration = Duration::from_secs(8);

/// A commit that no store has. Its timestamp is some seconds newer than all commits of the tests.
fn invented(by: usize, names: &[&str]) -> Arc<Commit> {
    let writer = AttemptId::parse("invented").expect("an id");
    let version = Version { timestamp: Timestamp(1_790_000_030_000_000_000), writer };
    let keys = names.iter().map(|name| WrittenKey::new(key(name), false)).collect();
    Arc::new(Commit::new(version, keys, address(by)))
}

/// A message in which a node announces a commit as its first one.
fn batch(origin: Origin, commit: Arc<Commit>) -> PeerMessage {
    let commits = vec![commit];
    let wall_ns = 0;
    PeerMessage::Commits(GossipBatch {
        origin,
        first: 1,
        last: 1,
        wall_ns,
        commits,
        values: Vec::new(),
    })
}

/// A transaction that has written on the first node and migrated to the second one.
fn handed_on() -> (Cluster, AttemptId) {
    let mut cluster = Cluster::new(3);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    (cluster, txn)
}

#[test]
fn an_announced_outcome_is_not_reported_before_the_store_confirms_it() {
    for is_empty in [false, true] {
        let (mut cluster, txn) = handed_on();
        let mut commit = (*invented(1, &["k"])).clone();
        commit.version.writer = txn.clone();
        let commit = Arc::new(commit);
        let end = Some((!is_empty).then_some(commit));
        cluster.hear(
            0,
            PeerMessage::Finished(Finished { from: address(1), attempt: txn.clone(), end }),
        );
        assert_ne!(cluster.commit(0, &txn), Some(true), "nothing is stored");
        cluster.settle();
        assert_ne!(cluster.commit(2, &txn), Some(true));
        assert_eq!(cluster.read(2, "k"), None);
    }
}

#[test]
fn an_end_told_by_a_node_that_was_not_visited_is_not_taken() {
    let (mut cluster, txn) = handed_on();
    for node in [0, 1] {
        let (from, attempt) = (address(2), txn.clone());
        cluster.hear(node, PeerMessage::Finished(Finished { from, attempt, end: None }));
        assert_eq!(cluster.status(node).gossip.messages_refused, 1);
    }
    assert!(cluster.put(1, &txn, "l", "b"));
    assert_eq!(cluster.commit(1, &txn), Some(true));
}

#[test]
fn the_answer_to_a_forwarded_commit_is_not_reported_before_the_store_confirms_it() {
    for (claims, has_token) in [(true, true), (true, false), (false, false)] {
        let (mut cluster, txn) = handed_on();
        let number = Rc::new(RefCell::new(None));
        let seen = number.clone();
        cluster.network(move |_, message| {
            if let PeerMessage::ForwardRequest(asked) = message {
                *seen.borrow_mut() = Some(asked.number);
            }
            !matches!(message, PeerMessage::ForwardRequest(_))
        });
        let request_id = cluster.send_request(0, Cluster::commit_event(&txn, &[]));
        let number = number.borrow().expect("the commit is forwarded");
        let token =
            has_token.then(|| SessionToken { attempt: txn.clone(), at: Timestamp(1), place: None });
        let answer = ForwardReply { number, committed: Some(claims), why: None, token };
        cluster.hear(0, PeerMessage::ForwardReply(answer));
        let told = decided(&cluster.answer(request_id));
        assert_ne!(told, Some(true), "nothing is stored");
        cluster.network(|_, _| true);
        // A reported outcome must not change afterwards.
        let later = cluster.commit(1, &txn);
        assert!(told.is_none() || later == told, "{told:?}, then {later:?}");
        cluster.settle();
        let expected = if later == Some(true) { some("a") } else { None };
        assert_eq!(cluster.read(2, "k"), expected);
    }
}

/// The same without any false message.
#[test]
fn a_commit_without_writes_is_committed_wherever_it_is_asked_for() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    assert_eq!(cluster.commit(0, &txn), Some(true));
}

#[test]
fn a_commit_is_taken_from_its_own_node_or_the_manager_only() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("k", "v")]);
    cluster.settle();
    let stranger = Origin { node: "10.0.0.9".into(), incarnation: "1".into() };
    cluster.hear(1, batch(stranger, invented(0, &["k"])));
    let (manager, commits) = ("10.0.0.8".into(), vec![invented(0, &["k"])]);
    cluster.hear(1, PeerMessage::RecoveredCommits(RecoveredCommits { manager, commits }));
    assert_eq!(cluster.status(1).gossip.messages_refused, 2);
    assert_eq!(cluster.read(1, "k"), some("v"));
}

#[test]
fn an_invented_version_makes_no_key_unreadable() {
    for collects in [false, true] {
        let config = NodeConfig { collects, cache_bytes_max: 0, ..NodeConfig::default() };
        let mut cluster = Cluster::with(2, config);
        cluster.write(0, &[("k", "v")]);
        cluster.settle();
        cluster.hear(1, batch(cluster.origin(0), invented(0, &["k", "new"])));
        let txn = cluster.begin(1);
        let first = cluster.get(1, &txn, &["k"]);
        assert!(first.is_err() || first == Ok(vec![some("v")]), "{first:?}");
        assert_eq!(cluster.status(1).gossip.commits_refuted, 1);
        assert_eq!(cluster.read(1, "k"), some("v"));
        assert_eq!(cluster.read(1, "new"), None);
    }
}

#[test]
fn a_version_that_the_store_does_not_have_is_dropped_when_the_log_was_read() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("k", "v")]);
    cluster.settle();
    cluster.hear(1, batch(cluster.origin(0), invented(0, &["k"])));
    assert_eq!(cluster.status(1).versions, 2);
    cluster.pass_following(Duration::from_secs(3));
    assert_eq!(cluster.status(1).versions, 1);
    assert_eq!(cluster.status(1).gossip.commits_refuted, 1);
    assert_eq!(cluster.status(0).gossip.commits_refuted, 0);
}

/// A node accepts stored commits, even if their announcements come in another order than the log has.
#[test]
fn stored_commits_are_not_dropped() {
    let mut cluster = Cluster::with(3, NodeConfig { collects: true, ..NodeConfig::default() });
    for round in 0..5 {
        for node in 0..3 {
            cluster.write(node, &[("k", "v"), ("l", "v")]);
        }
        cluster.pass_following_at(Duration::from_secs(1), &[round % 3]);
    }
    cluster.pass_following(SOON);
    for node in 0..3 {
        assert_eq!(cluster.status(node).gossip.commits_refuted, 0);
        assert_eq!(cluster.read(node, "k"), some("v"));
    }
}

/// A commit that does not exist supersedes nothing, so nothing is deleted because of it.
#[test]
fn nothing_is_deleted_for_a_version_that_the_store_has_not_confirmed() {
    let config = NodeConfig { collects: true, index_keys_max: 1, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    cluster.write(0, &[("k", "v")]);
    cluster.settle();
    cluster.hear(0, batch(cluster.origin(1), invented(1, &["k", "l"])));
    // This node does not read the log, so it does not learn that the commit is invented. The other node reads
    // the log and answers the request for a grace period.
    cluster.pass_following_at(SOON, &[1]);
    cluster.pass_following_at(SOON, &[1]);
    assert_eq!(cluster.usage().versions, 1);
    assert_eq!(cluster.read(1, "k"), some("v"));
    cluster.pass_following(Duration::from_secs(3));
    assert_eq!(cluster.read(0, "k"), some("v"));
    assert_eq!(cluster.read(0, "l"), None);
}

/// A node remembers each node that asks for a grace period. The number of strangers among them is limited.
#[test]
fn grace_requests_of_strangers_are_bounded() {
    let mut cluster = Cluster::new(2);
    for number in 0..1_000 {
        let asker = Origin {
            node: format!("10.1.{}.{}", number / 250, number % 250).into(),
            incarnation: "1".into(),
        };
        cluster.hear(0, PeerMessage::GraceRequest(GraceRequest { asker, number: 1 }));
    }
    let refused = cluster.status(0).gossip.messages_refused;
    assert!(refused >= 900, "{refused} of 1,000 were refused");
    let asker = cluster.origin(1);
    cluster.hear(0, PeerMessage::GraceRequest(GraceRequest { asker, number: 1 }));
    assert_eq!(cluster.status(0).gossip.messages_refused, refused, "a member may ask");
}

/// A message that names a real commit, and adds keys that the commit did not write.
fn with_more(cluster: &Cluster, token: &SessionToken, names: &[&str]) -> PeerMessage {
    let stored = cluster.stored(token);
    let keys = names.iter().map(|name| WrittenKey::new(key(name), false)).collect();
    let commit = Commit::new(stored.version.clone(), keys, stored.replica.clone());
    batch(cluster.origin(0), Arc::new(commit))
}

#[test]
fn a_message_adds_no_key_to_a_commit() {
    for is_known in [true, false] {
        let config = NodeConfig { collects: true, ..NodeConfig::default() };
        let mut cluster = Cluster::with(2, config);
        cluster.write(0, &[("victim", "old")]);
        cluster.settle();
        let knows = is_known;
        cluster.network(move |_, message| knows || !matches!(message, PeerMessage::Commits(_)));
        let token = cluster.write(0, &[("k", "new")]).expect("a token");
        if is_known {
            cluster.settle();
        }
        let forged = with_more(&cluster, &token, &["k", "victim"]);
        cluster.hear(1, forged);
        cluster.network(|_, _| true);
        cluster.pass_following(Duration::from_secs(30));
        for node in [0, 1] {
            assert_eq!(cluster.read(node, "victim"), some("old"), "known: {is_known}, node {node}");
            assert_eq!(cluster.read(node, "k"), some("new"));
        }
        cluster.kill(1);
        cluster.restart(1);
        assert_eq!(cluster.read(1, "victim"), some("old"), "the store has deleted the old version");
    }
}

#[test]
fn a_token_holds_despite_false_gossip_numbers() {
    let mut cluster = Cluster::new(2);
    cluster.write(0, &[("k", "old")]);
    cluster.settle();
    let (origin, commits) = (cluster.origin(0), Vec::new());
    let many =
        GossipBatch { origin, first: 1, last: 1 << 62, wall_ns: 0, commits, values: Vec::new() };
    cluster.hear(1, PeerMessage::Commits(many));
    cluster.network(|_, message| !matches!(message, PeerMessage::Commits(_)));
    let token = cluster.write(0, &[("k", "new")]).expect("a token");
    let txn = cluster.begin_after(1, vec![token]).expect("a start");
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("new")]));
}

//! Rules that only a certain schedule can show as broken. Random schedules rarely do.

use std::time::Duration;

use aft_core::TransactionId;
use aft_node::{ClientReply, Event, NodeConfig, PeerMessage};

use super::harness::{Cluster, address, decided, some};

/// Long enough for a grace period and the deletions after it.
const SOON: Duration = Duration::from_secs(8);

fn collecting() -> NodeConfig {
    NodeConfig { collects: true, ..NodeConfig::default() }
}

/// B has gathered all values and waits for the store. A write on A would be lost now, so A refuses it.
#[test]
fn a_node_that_has_sent_its_values_refuses_writes() {
    let mut cluster = Cluster::new(2);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "early"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    cluster.holds_store = true;
    let commit = cluster.send_request(1, Cluster::commit_event(&txn, &[]));
    assert!(!cluster.put(0, &txn, "k", "late"));
    cluster.holds_store = false;
    cluster.release();
    assert_eq!(decided(&cluster.answer(commit)), Some(true));
    cluster.settle();
    assert_eq!(cluster.read(0, "k"), some("early"));
}

/// A asks B whether any transaction still needs the older version. At that time B reads the log. But B has
/// begun to read before the newer version was written, and no message about that version reached B. So B may
/// still begin transactions that need the older version.
#[test]
fn a_log_scan_that_began_before_the_grace_request_does_not_count() {
    let mut cluster = Cluster::with(2, collecting());
    cluster.write(0, &[("k", "one")]);
    cluster.pass_following(Duration::from_secs(2));
    cluster
        .network(|to, message| *to != *address(1) || !matches!(message, PeerMessage::Commits(_)));
    let found = cluster.begin_reading(1);
    cluster.write(0, &[("k", "two")]);
    cluster.pass(SOON);
    cluster.end_reading(1, found);
    cluster.pass(SOON);
    assert_eq!(cluster.usage().superseded, 1);
    let txn = cluster.begin(1);
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![some("one")]));
}

/// A client retries an id, and the node asks the store for the id's outcome. Meanwhile a late request of the
/// earlier attempt must not settle the id.
#[test]
fn an_id_is_not_settled_while_an_attempt_starts() {
    let mut cluster = Cluster::new(1);
    let id = TransactionId::of("transfer").expect("valid");
    let ClientReply::Started(first) = cluster.retry(0, &id) else { panic!("it is new") };
    cluster.holds_store = true;
    let start = cluster.send_request(0, |request_id| {
        let id = Some(id.clone());
        Event::Start { request_id, id, after: Vec::new() }
    });
    let straggler = cluster.send_request(0, Cluster::commit_event(&first, &[]));
    cluster.holds_store = false;
    cluster.release();
    let ClientReply::Started(second) = cluster.answer(start) else { panic!("it is open") };
    assert_eq!(decided(&cluster.answer(straggler)), None);
    assert!(cluster.put(0, &second, "k", "v"));
    assert_eq!(cluster.commit(0, &second), Some(true));
}

/// A transaction finds k missing, and then writes k. A second read of k returns its own write. The
/// transaction still counts k as missing, so it does not read l, which was written together with k.
#[test]
fn what_was_missing_before_it_was_written_stays_missing() {
    let mut cluster = Cluster::new(1);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    assert!(cluster.put(0, &txn, "k", "own"));
    cluster.write(0, &[("k", "5"), ("l", "5")]);
    assert_eq!(cluster.get(0, &txn, &["k", "l"]), Ok(vec![some("own"), None]));
}

/// A second get of k waits for the store. Until it is answered, the client only knows that k was missing.
#[test]
fn what_was_missing_stays_so_while_it_is_asked_for_again() {
    let mut cluster = Cluster::with(1, NodeConfig { plain_keys: true, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    cluster.pass(Duration::from_secs(1));
    cluster.holds_store = true;
    cluster.send_get(0, &txn, &["k", "n"]);
    cluster.holds_store = false;
    // The store never answers this request.
    assert!(!cluster.take_held().is_empty());
    cluster.write(0, &[("k", "5"), ("l", "5")]);
    assert_eq!(cluster.get(0, &txn, &["l"]), Ok(vec![None]));
}

/// A client found k missing. k has a value by now, but a second get of k also waits for another key. Until the get is
/// answered, k counts as missing for the client. So the client does not see l, which was written together with k.
#[test]
fn a_value_that_appeared_does_not_count_before_it_is_told() {
    let mut cluster = Cluster::with(1, NodeConfig { plain_keys: true, ..NodeConfig::default() });
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    cluster.write(0, &[("k", "5"), ("l", "5")]);
    cluster.holds_store = true;
    cluster.send_get(0, &txn, &["k", "n"]);
    cluster.holds_store = false;
    // The store never answers this request.
    assert!(!cluster.take_held().is_empty());
    assert!(!matches!(cluster.get(0, &txn, &["l"]), Ok(read) if read == [some("5")]));
}

/// As above, but the get waits for the value of k.
#[test]
fn a_value_that_appeared_does_not_count_while_it_is_fetched() {
    let mut cluster = Cluster::with(1, NodeConfig { cache_bytes_max: 0, ..NodeConfig::default() });
    let (left, served) = (cluster.begin(0), cluster.begin(0));
    for txn in [&left, &served] {
        assert_eq!(cluster.get(0, txn, &["k"]), Ok(vec![None]));
    }
    cluster.write(0, &[("k", "5"), ("l", "5")]);
    cluster.holds_store = true;
    cluster.send_get(0, &left, &["k"]);
    assert!(!cluster.take_held().is_empty());
    let again = cluster.send_get(0, &served, &["k"]);
    cluster.release();
    cluster.holds_store = false;
    assert!(!matches!(cluster.get(0, &left, &["l"]), Ok(read) if read == [some("5")]));
    assert_eq!(cluster.values(again), Ok(vec![some("5")]));
    assert_eq!(cluster.get(0, &served, &["l"]), Ok(vec![some("5")]));
}

/// As above, but the node knows the commit only as the one that wrote l.
#[test]
fn a_value_that_appeared_through_another_key_does_not_count_before_it_is_told() {
    let config = NodeConfig { plain_keys: true, collects: true, ..NodeConfig::default() };
    let mut cluster = Cluster::with(2, config);
    // From here on, the node asks the store for the latest version of each key.
    cluster.damage_log(0);
    let txn = cluster.begin(0);
    assert_eq!(cluster.get(0, &txn, &["k"]), Ok(vec![None]));
    // No time passes, so the announcement of this commit has not reached node 0. The node believes that k has
    // no version.
    cluster.write(1, &[("k", "5"), ("l", "5")]);
    cluster.holds_store = true;
    cluster.send_get(0, &txn, &["l", "k", "n"]);
    // The store returns the latest versions of l and n. Then the node looks for the plain value of n.
    cluster.release();
    cluster.holds_store = false;
    assert!(!cluster.take_held().is_empty());
    assert!(!matches!(cluster.get(0, &txn, &["l"]), Ok(read) if read == [some("5")]));
}

/// A late request to commit an earlier attempt arrives while the retry runs on the same node.
#[test]
fn a_straggler_does_not_settle_the_id_of_a_retry_that_runs_here() {
    let mut cluster = Cluster::new(1);
    let id = TransactionId::of("transfer").expect("valid");
    let ClientReply::Started(first) = cluster.retry(0, &id) else { panic!("it is new") };
    let ClientReply::Started(second) = cluster.retry(0, &id) else { panic!("it is open") };
    assert_eq!(cluster.commit(0, &first), None);
    assert!(cluster.put(0, &second, "k", "v"));
    assert_eq!(cluster.commit(0, &second), Some(true));
}

/// B is cut off for so long that A deletes its commit without waiting for B. The store only knows that the id
/// was committed. B must find the newer version before it tells a client that the id was committed.
#[test]
fn a_commit_of_which_only_remains_are_left_is_told_when_the_newer_can_be_read() {
    let mut cluster = Cluster::with(2, collecting());
    cluster.network(|_, _| false);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "one"));
    assert_eq!(cluster.commit(0, &txn), Some(true));
    cluster.write(0, &[("k", "two")]);
    cluster.pass_following_at(Duration::from_secs(150), &[0]);
    let usage = cluster.usage();
    assert_eq!((usage.versions, usage.remains), (1, 1), "{usage:?}");
    let told = cluster.commit(1, &txn);
    assert!(told.is_none() || cluster.read(1, "k") == some("two"), "{told:?}");
    cluster.pass_following(Duration::from_secs(2));
    assert_eq!((cluster.commit(1, &txn), cluster.read(1, "k")), (Some(true), some("two")));
}

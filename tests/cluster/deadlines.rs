//! Each request has one deadline, counted from its arrival, even if its answer has to wait for several things.

use std::time::Duration;

use aft_core::TransactionId;
use aft_node::{ClientReply, Event, NodeConfig, PeerMessage, Refusal};

use super::harness::{Cluster, address, key};

const REQUEST_WITHIN: Duration = Duration::from_secs(4);
const OUTCOME_WITHIN: Duration = Duration::from_secs(10);
/// Resolution of the measured times.
const TICK: Duration = Duration::from_millis(10);

/// Nothing is cached, and plain values are looked up in the store.
fn forgetful() -> NodeConfig {
    NodeConfig { cache_bytes_max: 0, plain_keys: true, ..NodeConfig::default() }
}

/// Lets some time pass, so that a request can have arrived some seconds ago.
fn run_for_a_while(cluster: &mut Cluster) {
    cluster.pass(Duration::from_secs(5));
}

/// Measures how long the answer to a new request takes.
fn time_to_answer(
    cluster: &mut Cluster,
    request_id: aft_node::RequestId,
) -> (Duration, ClientReply) {
    let began = cluster.elapsed();
    let answer = cluster.answer(request_id);
    (cluster.elapsed() - began, answer)
}

#[test]
fn a_get_that_waits_twice_has_one_deadline() {
    let mut cluster = Cluster::with(1, forgetful());
    cluster.write(0, &[("there", "v")]);
    cluster.holds_store = true;
    let txn = cluster.begin(0);
    let request_id = cluster.send_get(0, &txn, &["there", "plain"]);
    // The request waits first for the plain value, and then for the value of the version.
    cluster.pass(Duration::from_secs(3));
    cluster.release();
    let (took, answer) = time_to_answer(&mut cluster, request_id);
    assert!(matches!(answer, ClientReply::Refused(Refusal::Deadline(_))), "{answer:?}");
    assert!(took <= Duration::from_secs(1) + TICK, "{took:?} more");
}

#[test]
fn time_in_the_queue_counts_for_the_deadline() {
    let waited = Duration::from_secs(3);
    let mut cluster = Cluster::with(1, forgetful());
    run_for_a_while(&mut cluster);
    cluster.write(0, &[("k", "v")]);
    cluster.holds_store = true;
    let txn = cluster.begin(0);
    let written = cluster.begin(0);
    assert!(cluster.put(0, &written, "k", "w"));
    let id = TransactionId::parse("an-id").expect("an id");
    let (keys, reader) = (vec![key("k")], Some(txn));
    type Make = Box<dyn FnOnce(aft_node::RequestId) -> Event>;
    let events: [(Duration, Make); 4] = [
        (REQUEST_WITHIN, Box::new(|request_id| Event::Get { request_id, txn: reader, keys })),
        (
            REQUEST_WITHIN,
            Box::new(|request_id| Event::Start { request_id, id: Some(id), after: vec![] }),
        ),
        (
            REQUEST_WITHIN,
            Box::new(|request_id| Event::Put {
                request_id,
                txn: None,
                writes: vec![(key("l"), bytes::Bytes::from_static(b"v").into())],
            }),
        ),
        (
            OUTCOME_WITHIN,
            Box::new(|request_id| Event::Commit {
                request_id,
                txn: written,
                addresses: vec![],
                isolation: aft_node::Isolation::ReadAtomic,
            }),
        ),
    ];
    for (within, make) in events {
        let request_id = cluster.send_late(0, waited, make);
        let (took, answer) = time_to_answer(&mut cluster, request_id);
        assert!(took <= within - waited + TICK, "{took:?}: {answer:?}");
        assert!(took + TICK >= within - waited, "{took:?}: {answer:?}");
    }
}

/// A request that runs out of time does not abort its transaction.
#[test]
fn a_late_get_from_another_node_fails_in_time_and_can_be_repeated() {
    let mut cluster = Cluster::without_copies(2);
    run_for_a_while(&mut cluster);
    let txn = cluster.begin(0);
    assert!(cluster.put(0, &txn, "k", "a"));
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    cluster.network(|_, message| !matches!(message, PeerMessage::BufferedReadReply(_)));
    let (reader, keys) = (Some(txn.clone()), vec![key("k")]);
    let waited = Duration::from_secs(3);
    let request_id =
        cluster.send_late(1, waited, |request_id| Event::Get { request_id, txn: reader, keys });
    let (took, answer) = time_to_answer(&mut cluster, request_id);
    assert!(matches!(answer, ClientReply::Refused(Refusal::Deadline(_))), "{answer:?}");
    assert!(took <= REQUEST_WITHIN - waited + TICK, "{took:?}");
    cluster.network(|_, _| true);
    assert_eq!(cluster.get(1, &txn, &["k"]), Ok(vec![Some("a".to_owned())]));
}

/// If another node holds many keys, this node asks for a few of them at a time.
#[test]
fn reads_from_another_node_have_a_bounded_number_of_open_requests() {
    // The harness delivers each message within the call that sends it. More keys would overflow the stack of a test.
    const KEYS: usize = 300;
    let mut cluster = Cluster::without_copies(2);
    let txn = cluster.begin(0);
    let names: Vec<String> = (0..KEYS).map(|number| format!("k{number}")).collect();
    for name in &names {
        assert!(cluster.put(0, &txn, name, name));
    }
    assert!(cluster.go_on(1, &txn, 0).is_ok());
    let asked = std::rc::Rc::new(std::cell::Cell::new(0));
    let counter = asked.clone();
    cluster.network(move |to, message| {
        let is_question =
            matches!(message, PeerMessage::BufferedReadRequest(_)) && *to == *address(0);
        counter.set(counter.get() + usize::from(is_question));
        !is_question
    });
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let request_id = cluster.send_get(1, &txn, &names);
    assert!((1..=64).contains(&asked.get()), "{} requests at once", asked.get());
    cluster.network(|_, _| true);
    let values = cluster.values(request_id).expect("values");
    let expected: Vec<_> = names.iter().map(|name| Some((*name).to_owned())).collect();
    assert_eq!(values, expected);
}

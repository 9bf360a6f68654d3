//! The worker with real sockets and a store in memory.

use std::path::Path;

use prost::Message;

use super::*;
use aft_calls::executor_reply::Reply;
use aft_calls::{EXECUTOR_KIND, ExecutorReply, ExecutorRequest};
use aft_core::{Choice, Consistency, Key, KnownVersions, ReadAtomic, ReadSet};
use aft_node::NodeConfig;
use aft_storage::memory::MemoryStore;
use aft_transport::{OutboxLimits, UnixClient};
use aft_unix_zeromq::{RequestKind, RequestLimits, SocketDirectory, UNIX_SOCKET_NAME};
use aft_wire::anna::{KeyRequest, KeyTuple};

/// Panics when the node chooses a version, like a fault of the node.
struct Panics;

impl Consistency for Panics {
    fn choose(&self, _: &Key, _: KnownVersions<'_>, _: &ReadSet) -> Choice {
        panic!("choose")
    }
}

fn worker_in(place: &Path, consistency: Box<dyn Consistency>) -> Worker {
    let directory = SocketDirectory::lock(place).unwrap();
    let mut sockets = Sockets::new(OutboxLimits::default()).unwrap();
    let limits = RequestLimits {
        guards: aft_storage::GuardSupport::KeysAndRanges,
        message_bytes_max: 1 << 20,
        value_bytes_max: 1 << 20,
        keys_max: 10,
        client_txn_max: 10,
        request_timeout: Duration::from_secs(10),
        retry_window: Duration::from_secs(60),
    };
    let frontend = Frontend::bind(directory, &mut sockets, "127.0.0.1".into(), limits).unwrap();
    let node = Node::new(NodeConfig::default(), consistency, 1);
    let store = MonitoredStore::new(Arc::new(MemoryStore::default()));
    let door = Door::new(aft_door::Config::default(), &node, 2);
    Worker::new((node, door), frontend, None, sockets, store, Clock::start(), (None, None))
}

#[test]
fn a_panic_in_the_node_ends_the_worker_in_order() {
    let place = tempfile::tempdir().unwrap();
    let worker = worker_in(place.path(), Box::new(Panics));
    let path = place.path().join(UNIX_SOCKET_NAME);
    let client = std::thread::spawn(move || {
        let mut client = UnixClient::open(&path, Duration::from_secs(10)).unwrap();
        let tuples = vec![KeyTuple { key: "k".into(), ..KeyTuple::default() }];
        let request = KeyRequest { tuples, ..KeyRequest::default() };
        client.call(RequestKind::Get.code(), &request.encode_to_vec())
    });
    assert!(matches!(worker.run(None), Err(WorkerError::Panicked)));
    assert_eq!(client.join().unwrap(), None, "the request gets no reply");
    assert!(!place.path().join(UNIX_SOCKET_NAME).exists());
}

#[test]
fn an_executor_learns_that_its_sidecar_has_no_cluster_key() {
    let place = tempfile::tempdir().unwrap();
    let worker = worker_in(place.path(), Box::new(ReadAtomic));
    let handle = worker.handle();
    let path = place.path().join(UNIX_SOCKET_NAME);
    let mut client = UnixClient::open(&path, Duration::from_secs(30)).unwrap();
    let executor = std::thread::spawn(move || {
        let reply = client.call(EXECUTOR_KIND, &ExecutorRequest::default().encode_to_vec());
        handle.send(Command::Drain(Duration::ZERO));
        reply
    });
    assert!(worker.run(None).is_ok());
    let reply = ExecutorReply::decode(executor.join().unwrap().unwrap()).unwrap().reply;
    let names_option = matches!(&reply, Some(Reply::Refusal(why)) if why.contains("--cluster-key"));
    assert!(names_option, "{reply:?}");
}

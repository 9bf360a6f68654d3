//! What a start costs, and which services it refuses.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use crate::memory::{MemoryService, OBJECTS, TABLE};
use crate::service::{Answer, Failure, ObjectService, Profile, Request};
use crate::{ObjectStore, ProbeError, names};
use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
use aft_storage::horizon::{Horizon, Retention};
use aft_storage::runtime::{Runtime, TokioRuntime};
use aft_storage::{CommitBatch, LogPosition, LogScope, Storage};

/// A connection that counts its requests, and the objects for which they ask.
#[derive(Debug)]
struct Counting {
    service: Arc<MemoryService>,
    requests: AtomicUsize,
    objects: AtomicUsize,
}

#[async_trait]
impl ObjectService for Counting {
    fn profile(&self) -> &Profile {
        self.service.profile()
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        self.requests.fetch_add(1, SeqCst);
        if let Request::Get { names, .. } = request {
            self.objects.fetch_add(names.len(), SeqCst);
        }
        self.service.request(request, limit).await
    }
}

fn open(service: Arc<dyn ObjectService>, incarnation: u64) -> ObjectStore {
    ObjectStore::new(service, Arc::new(TokioRuntime), incarnation, "node")
}

/// A commit that is far below every horizon.
fn old_commit(number: u64, keys: usize) -> CommitBatch {
    let writer = AttemptId::parse(&format!("commit-{number}")).unwrap();
    let key = |place| Key::parse(&format!("{number}/{place:05}")).unwrap();
    let written = (0..keys).map(|place| WrittenKey::new(key(place), false)).collect();
    let version = Version { timestamp: Timestamp(number + 1), writer };
    let commit = Arc::new(Commit::new(version, written, "".into()));
    let values = vec![Bytes::from_static(b"v"); keys];
    CommitBatch { commit, values, fast_ballot: true, guards: None }
}

/// A store with these numbers of commits, and of keys in each, and its writer.
async fn filled(profile: Profile, commits: u64, keys: usize) -> (Arc<MemoryService>, ObjectStore) {
    let service = Arc::new(MemoryService::new(profile, 1000));
    let writer = open(service.clone(), 1);
    for number in 0..commits {
        writer.commit(old_commit(number, keys)).await.unwrap();
    }
    (service, writer)
}

/// Reads the logs as a new process. Returns the numbers of commits, of requests, and of objects that were read one by one.
async fn start(service: &Arc<MemoryService>) -> (usize, usize, usize) {
    let horizon = Horizon::default().advanced(Retention::default(), TokioRuntime.wall_ns());
    service.apply(&Request::Write { name: names::HORIZON.into(), bytes: horizon.encode() }, 1);
    let (requests, objects) = Default::default();
    let counting = Arc::new(Counting { service: service.clone(), requests, objects });
    let reader = open(counting.clone(), 2);
    reader.horizon_record().await.unwrap();
    let (mut position, mut commits) = (LogPosition::default(), 0);
    loop {
        let page = reader.commits_since(&position, LogScope::All).await.unwrap();
        commits += page.commits.len();
        if page.end {
            return (commits, counting.requests.load(SeqCst), counting.objects.load(SeqCst));
        }
        position = page.next;
    }
}

#[tokio::test]
async fn a_start_on_a_table_asks_for_no_single_commit() {
    let (service, writer) = filled(TABLE, 300, 20).await;
    // The writer is as good as killed. The start reads the horizon, the outcomes, and the marks of the last commit.
    assert_eq!(start(&service).await, (300, 7, 1 + 300 + 20));
    writer.close().await;
    assert_eq!(start(&service).await, (300, 3, 1));
}

#[tokio::test]
async fn a_start_does_not_ask_for_each_key_of_a_large_commit() {
    for profile in [OBJECTS, TABLE] {
        let (service, writer) = filled(profile, 1, 20_000).await;
        writer.close().await;
        let (commits, requests, objects) = start(&service).await;
        assert_eq!(commits, 1);
        assert!(requests <= 8 && objects <= 8, "{requests} requests for {objects} objects");
    }
}

#[tokio::test]
async fn a_start_drops_the_value_that_a_late_commit_would_bring_back() {
    for (profile, keys) in [(OBJECTS, 2), (OBJECTS, 50), (TABLE, 50)] {
        let (service, writer) = filled(profile, 1, keys).await;
        let late = old_commit(0, keys).commit;
        let wanted = [0, 1].map(|place| (late.keys[place].key.clone(), late.version.clone()));
        let name = names::deletion_mark(&wanted[0].0);
        service.apply(&Request::Write { name, bytes: "100".into() }, 1);
        start(&service).await;
        assert_eq!(writer.versions(&wanted).await, Ok(vec![None, Some("v".into())]));
    }
}

/// A service that checks the condition of one kind of write, and writes a moment later.
#[derive(Debug)]
struct Racy {
    service: MemoryService,
    is_racy: fn(&Request) -> bool,
}

#[async_trait]
impl ObjectService for Racy {
    fn profile(&self) -> &Profile {
        self.service.profile()
    }

    async fn request(&self, request: &Request, limit: Duration) -> Result<Answer, Failure> {
        let (name, bytes, expected) = match request {
            _ if !(self.is_racy)(request) => return self.service.request(request, limit).await,
            Request::Replace { name, bytes, tag } => (name.clone(), bytes.clone(), Some(tag)),
            Request::Create { name, bytes } => (name.clone(), bytes.clone(), None),
            _ => unreachable!(),
        };
        let get = Request::Get { names: vec![name.clone()], is_consistent: true };
        let Answer::Objects { found, .. } = self.service.apply(&get, 1) else { unreachable!() };
        if found.first().map(|object| &object.tag) != expected {
            return Ok(Answer::ConditionFailed(None));
        }
        tokio::task::yield_now().await;
        Ok(self.service.apply(&Request::Write { name, bytes }, 1))
    }
}

#[tokio::test]
async fn the_probe_refuses_conditions_that_are_not_atomic() {
    let probe = async |is_racy| {
        let racy = Arc::new(Racy { service: MemoryService::new(OBJECTS, 1000), is_racy });
        let probed = open(racy.clone(), 1).probe(1).await;
        assert_eq!(racy.service.names(""), [""; 0], "the probe leaves nothing behind");
        probed
    };
    assert_eq!(probe(|_| false).await, Ok(()));
    let refused = Err(ProbeError::NotAtomic);
    assert_eq!(probe(|request| matches!(request, Request::Create { .. })).await, refused);
    assert_eq!(probe(|request| matches!(request, Request::Replace { .. })).await, refused);
}

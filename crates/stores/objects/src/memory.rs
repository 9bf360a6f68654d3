//! The objects of a service in memory: for tests and for the simulator.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::service::{
    Answer, Failure, ListedObject, Listing, LogListing, Object, ObjectService, Page, Profile,
    Request, Tag,
};
use aft_storage::outcome_object::PackLimits;

/// A service like S3: each name costs a request, all logs are listed together, and objects may be large.
pub const OBJECTS: Profile = Profile {
    name: "the object store",
    metrics: "objects",
    object_bytes_max: usize::MAX,
    logged_record_max: usize::MAX,
    packing: PackLimits { total_bytes: 256 << 10, value_bytes: 64 << 10 },
    gets_max: 1,
    log_listing: LogListing::Together,
    proves_contents: false,
    lists_shares: false,
    merged_for: crate::LISTING_MAX,
};

/// A service like DynamoDB: small items, reads in batches, and listings with contents.
pub const TABLE: Profile = Profile {
    name: "the table",
    metrics: "table",
    object_bytes_max: 390_000,
    logged_record_max: 8 << 10,
    gets_max: 100,
    log_listing: LogListing::Each,
    proves_contents: true,
    lists_shares: true,
    ..OBJECTS
};

/// An [`ObjectService`] in memory.
#[derive(Debug)]
pub struct MemoryService {
    profile: Profile,
    /// Highest number of names on one page of a listing.
    page_max: usize,
    objects: Mutex<Objects>,
}

#[derive(Debug, Default)]
struct Objects {
    of_name: BTreeMap<String, Stored>,
}

#[derive(Debug, Clone)]
struct Stored {
    bytes: Bytes,
    written_ns: u64,
}

impl Stored {
    /// As on real services, the same content has the same tag.
    fn tag(&self) -> Tag {
        Tag(format!("{:016x}", xxh3_64(&self.bytes)))
    }
}

impl MemoryService {
    /// An empty service.
    pub fn new(profile: Profile, page_max: usize) -> Self {
        Self { profile, page_max, objects: Mutex::default() }
    }

    /// Does a request at the time `now_ns`, in nanoseconds since the Unix epoch.
    pub fn apply(&self, request: &Request, now_ns: u64) -> Answer {
        let objects = &mut *self.objects.lock();
        match request {
            Request::Get { names, .. } => {
                let found = names.iter().filter_map(|name| {
                    let stored = objects.of_name.get(name)?;
                    let bytes = stored.bytes.clone();
                    Some(Object { name: name.clone(), bytes, tag: stored.tag() })
                });
                Answer::Objects { found: found.collect(), unread: Vec::new() }
            }
            Request::Create { name, bytes } => match objects.of_name.contains_key(name) {
                true => Answer::ConditionFailed(None),
                false => objects.put(name, bytes, now_ns),
            },
            Request::Replace { name, bytes, tag } => match objects.is_in(name, tag) {
                true => objects.put(name, bytes, now_ns),
                false => Answer::ConditionFailed(None),
            },
            Request::Write { name, bytes } => objects.put(name, bytes, now_ns),
            Request::Delete { name, tag } => {
                if tag.as_ref().is_none_or(|tag| objects.is_in(name, tag)) {
                    objects.of_name.remove(name);
                    return Answer::Done;
                }
                Answer::ConditionFailed(None)
            }
            Request::List(listing) => Answer::Names(self.list(objects, listing)),
        }
    }

    fn list(&self, objects: &Objects, listing: &Listing) -> Page {
        let Listing { prefix, after, share } = listing;
        let from = match after {
            Some(after) if after >= prefix => Bound::Excluded(after.clone()),
            _ => Bound::Included(prefix.clone()),
        };
        let has_contents = self.profile.log_listing == LogListing::Each;
        let mut named = objects.of_name.range((from, Bound::Unbounded));
        let mut page = Page::default();
        let mut looked_at = 0;
        while let Some((name, stored)) = named.next().filter(|(name, _)| name.starts_with(prefix)) {
            if looked_at == self.page_max {
                return page;
            }
            looked_at += 1;
            page.next = Some(name.clone());
            if self.profile.lists_shares && !share.has(name) {
                continue;
            }
            page.objects.push(ListedObject {
                name: name.clone(),
                size: stored.bytes.len() as u64,
                tag: stored.tag(),
                written_ns: stored.written_ns,
                bytes: has_contents.then(|| stored.bytes.clone()),
            });
        }
        Page { next: None, ..page }
    }

    /// The content of an object.
    pub fn get(&self, name: &str) -> Option<Bytes> {
        self.objects.lock().of_name.get(name).map(|stored| stored.bytes.clone())
    }

    /// The names that begin with `prefix`. The object that was written last is the last one.
    pub fn names(&self, prefix: &str) -> Vec<String> {
        let objects = self.objects.lock();
        let named = objects.of_name.iter().filter(|(name, _)| name.starts_with(prefix));
        let mut named: Vec<_> = named.map(|(name, stored)| (stored.written_ns, name)).collect();
        named.sort_unstable();
        named.into_iter().map(|(_, name)| name.clone()).collect()
    }

    /// Replaces the content of an object without a write: the service does not notice the change.
    pub fn damage(&self, name: &str, bytes: Bytes) {
        if let Some(stored) = self.objects.lock().of_name.get_mut(name) {
            stored.bytes = bytes;
        }
    }
}

impl Objects {
    fn put(&mut self, name: &str, bytes: &Bytes, written_ns: u64) -> Answer {
        self.of_name.insert(name.to_owned(), Stored { bytes: bytes.clone(), written_ns });
        Answer::Done
    }

    fn is_in(&self, name: &str, tag: &Tag) -> bool {
        self.of_name.get(name).is_some_and(|stored| stored.tag() == *tag)
    }
}

#[async_trait]
impl ObjectService for MemoryService {
    fn profile(&self) -> &Profile {
        &self.profile
    }

    async fn request(&self, request: &Request, _: Duration) -> Result<Answer, Failure> {
        Ok(self.apply(request, aft_storage::clock::wall_ns()))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aft_core::{AttemptId, Commit, Key, Timestamp, Version, WrittenKey};
    use aft_storage::runtime::TokioRuntime;
    use aft_storage::{GuardSupport, Storage, conformance};

    use super::*;
    use crate::ObjectStore;

    fn open(service: &Arc<MemoryService>, incarnation: u64) -> Arc<dyn Storage> {
        Arc::new(ObjectStore::new(service.clone(), Arc::new(TokioRuntime), incarnation, "node"))
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_engine_conforms_on_each_kind_of_service() {
        for (profile, page_max) in [(OBJECTS, 1000), (TABLE, 1000), (OBJECTS, 3), (TABLE, 3)] {
            let service = Arc::new(MemoryService::new(profile.clone(), page_max));
            conformance::run(open(&service, 1), 1).await;
            let service = Arc::new(MemoryService::new(profile, page_max));
            let stores = (1..=3).map(|incarnation| open(&service, incarnation)).collect();
            conformance::run_together(stores, 1).await;
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_engine_conforms_with_claims() {
        for page_max in [1000, 3] {
            let service = Arc::new(MemoryService::new(TABLE, page_max));
            let open = |incarnation| {
                let runtime = Arc::new(TokioRuntime);
                let store = ObjectStore::new(service.clone(), runtime, incarnation, "node");
                Arc::new(store.with_guards(GuardSupport::Keys)) as Arc<dyn Storage>
            };
            conformance::run(open(1), 1).await;
            conformance::run_together((2..=4).map(open).collect(), 2).await;
        }
    }

    /// Of two versions, the older aft has deleted the first one. A newer one supersedes it.
    #[tokio::test]
    async fn a_restored_commit_is_like_one_that_was_partly_collected() {
        let tiny = Profile { object_bytes_max: 600, ..TABLE };
        for profile in [TABLE, tiny] {
            let service = Arc::new(MemoryService::new(profile, 1000));
            let store = ObjectStore::new(service, Arc::new(TokioRuntime), 1, "node");
            let keys = ["a", "b"].map(|key| Key::parse(key).unwrap());
            let commit = |id: &str, timestamp, keys: &[Key]| {
                let writer = AttemptId::parse(id).unwrap();
                let written = keys.iter().map(|key| WrittenKey::new(key.clone(), false));
                let version = Version { timestamp: Timestamp(timestamp), writer };
                Arc::new(Commit::new(version, written.collect(), "".into()))
            };
            let (old, new) = (commit("old", 1, &keys), commit("new", 2, &keys[..1]));
            let value = || Some(Bytes::from(vec![7; 300]));
            store.restore(new.clone(), vec![value()]).await.unwrap();
            store.restore(old.clone(), vec![None, value()]).await.unwrap();
            let wanted = keys.clone().map(|key| (key, old.version.clone()));
            assert_eq!(store.versions(&wanted).await, Ok(vec![None, value()]));
            let latest = store.latest_versions(&keys).await;
            assert_eq!(latest, Ok(vec![Some(new), Some(old.clone())]));
            let usage = store.usage().await.unwrap();
            assert_eq!((usage.versions, usage.superseded, usage.log_entries), (2, 0, 2));
            store.restore(old.clone(), vec![None, value()]).await.unwrap();
            assert_eq!(store.usage().await.unwrap().log_entries, 2, "a repetition changes nothing");
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn the_engine_conforms_with_tiny_objects() {
        let packing = PackLimits { total_bytes: 40, value_bytes: 20 };
        let profile = Profile { object_bytes_max: 1500, logged_record_max: 200, packing, ..TABLE };
        let service = Arc::new(MemoryService::new(profile, 10));
        conformance::run(open(&service, 1), 1).await;
    }
}

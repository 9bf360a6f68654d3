//! A storage thread, which reads and writes the keys that it keeps.

use std::collections::HashSet;

use super::faults::Faults;
use super::gossip::Gossip;
use super::placement::Placement;
use super::protocol::KEY_BYTES_MAX;
use super::status::Counters;
use super::store::Store;
use crate::metadata::{TEST_SERVER_MARK, is_metadata, key_of_factor};
use aft_wire::anna::{AnnaError, KeyRequest, KeyResponse, KeyTuple, LatticeType, RequestType};
use aft_wire::lattice::Lattice;

/// State that all storage threads of a server share.
pub(super) struct Shared<'a> {
    pub store: &'a mut Store,
    pub placement: &'a Placement,
    pub gossip: &'a mut Gossip,
    pub faults: &'a mut Faults,
    pub counters: &'a mut Counters,
}

/// State of one storage thread.
pub(super) struct StorageThread {
    number: usize,
    /// Keys whose replication factor the thread has looked up. Anna answers the other keys in separate messages,
    /// because they have to wait for the look-up.
    seen: HashSet<String>,
}

impl StorageThread {
    pub fn new(number: usize) -> Self {
        Self { number, seen: HashSet::new() }
    }

    /// Handles a request key by key. Returns the answers in the order in which they leave: one message with all keys
    /// that the thread has seen before, then one message for each other key.
    pub fn answer(&mut self, request: KeyRequest, shared: &mut Shared) -> Vec<KeyResponse> {
        let (mut together, mut alone, mut first_touched) = (Vec::new(), Vec::new(), Vec::new());
        for tuple in request.tuples {
            let key = &tuple.key;
            if key.is_empty() || key.len() > KEY_BYTES_MAX {
                shared.counters.keys_ignored += 1;
                tracing::warn!(
                    event = "anna_server.key_refused",
                    kind = "key_length",
                    bytes = key.len(),
                    "ignored a key that is empty or too long"
                );
                continue;
            }
            // The dead node would have to answer.
            if key_of_factor(key).is_some_and(|of| shared.faults.settings().has_lost_factor(of)) {
                continue;
            }
            let is_metadata = is_metadata(key);
            let is_known = is_metadata || self.seen.contains(key);
            let is_owner =
                shared.placement.is_owner(key, self.number) && !shared.faults.misplaces_key();
            match (is_owner, is_known) {
                (true, true) => together.push(serve_known(request.r#type, tuple, shared)),
                (true, false) => {
                    first_touched.push(key.clone());
                    alone.push(serve_first(request.r#type, tuple, shared));
                }
                (false, _) => {
                    shared.counters.wrong_thread += 1;
                    if is_metadata {
                        let kind = tuple.lattice_type;
                        together.push(KeyTuple { lattice_type: kind, ..wrong_thread(tuple.key) });
                    } else {
                        alone.push(wrong_thread(tuple.key));
                    }
                }
            }
        }
        // Add these keys only now: a new key that occurs twice in a request is answered in two separate messages.
        self.seen.extend(first_touched);
        if request.response_address.is_empty() {
            return Vec::new();
        }
        // In Anna, each look-up takes its own time, so these answers have no fixed order.
        shared.faults.shuffle(&mut alone);
        let groups = std::iter::once(together).chain(alone.into_iter().map(|tuple| vec![tuple]));
        groups
            .filter(|tuples| !tuples.is_empty())
            .map(|tuples| KeyResponse {
                r#type: request.r#type,
                tuples,
                response_id: request.request_id.clone(),
                ..KeyResponse::default()
            })
            .collect()
    }

    /// Merges values that another server sent for keys of this thread.
    pub fn receive_gossip(&self, gossip: KeyRequest, shared: &mut Shared) {
        for KeyTuple { key, lattice_type, payload, .. } in gossip.tuples {
            let kind = LatticeType::try_from(lattice_type).unwrap_or(LatticeType::None);
            let is_owner = shared.placement.is_owner(&key, self.number);
            let was_taken = is_owner && shared.store.put(&key, kind, payload);
            shared.counters.gossip_keys_received += 1;
            shared.counters.gossip_keys_refused += u64::from(!was_taken);
        }
    }

    /// Forgets all seen keys, as a restart does.
    pub fn forget(&mut self) {
        self.seen.clear();
    }
}

/// Handles a key that the thread has seen before.
fn serve_known(request_type: i32, tuple: KeyTuple, shared: &mut Shared) -> KeyTuple {
    let cached = tuple.address_cache_size;
    // Corrects clients that know more or fewer replicas than there are.
    let replicas = u32::try_from(shared.placement.replicas(&tuple.key).len()).unwrap_or(u32::MAX);
    let answer = match RequestType::try_from(request_type) {
        Ok(RequestType::Get) => get(tuple.key, shared),
        Ok(RequestType::Put) => put(tuple, shared),
        _ => KeyTuple { key: tuple.key, ..KeyTuple::default() },
    };
    KeyTuple { invalidate: cached > 0 && cached != replicas, ..answer }
}

/// Handles a key that the thread has not seen before. Here Anna treats every request that is not a read as a write, and
/// does not check how many addresses the client knows.
fn serve_first(request_type: i32, tuple: KeyTuple, shared: &mut Shared) -> KeyTuple {
    match RequestType::try_from(request_type) {
        Ok(RequestType::Get) => get(tuple.key, shared),
        _ => put(tuple, shared),
    }
}

fn get(key: String, shared: &mut Shared) -> KeyTuple {
    shared.counters.gets += 1;
    if key == TEST_SERVER_MARK {
        let mark = Lattice::Lww { timestamp: 1, value: "1".into() };
        let lattice_type = LatticeType::Lww.into();
        return KeyTuple { key, lattice_type, payload: mark.to_payload(), ..KeyTuple::default() };
    }
    let Some(value) = shared.store.get(&key) else {
        shared.counters.keys_missing += 1;
        return KeyTuple { key, error: AnnaError::KeyDne.into(), ..KeyTuple::default() };
    };
    let is_missing = value.reads_as_missing();
    shared.counters.keys_missing += u64::from(is_missing);
    let error = if is_missing { AnnaError::KeyDne } else { AnnaError::NoError };
    KeyTuple {
        key,
        lattice_type: value.kind().into(),
        error: error.into(),
        payload: value.encode(),
        ..KeyTuple::default()
    }
}

/// Writes a key. Only the lattice type in the answer tells the client whether the value was stored.
fn put(tuple: KeyTuple, shared: &mut Shared) -> KeyTuple {
    shared.counters.puts += 1;
    let kind = LatticeType::try_from(tuple.lattice_type).unwrap_or(LatticeType::None);
    let was_taken = shared.store.put(&tuple.key, kind, tuple.payload);
    shared.counters.puts_not_stored += u64::from(!was_taken);
    if was_taken {
        shared.gossip.changed(&tuple.key, shared.placement);
    }
    let kind = if was_taken { kind } else { LatticeType::None };
    KeyTuple { key: tuple.key, lattice_type: kind.into(), ..KeyTuple::default() }
}

fn wrong_thread(key: String) -> KeyTuple {
    KeyTuple { key, error: AnnaError::WrongThread.into(), ..KeyTuple::default() }
}

//! A routing thread, which tells clients the endpoints of a key's storage threads.

use std::collections::HashSet;

use super::faults::Misbehaviour;
use super::placement::{Placement, Replicas};
use crate::metadata::is_metadata;
use aft_wire::anna::key_address_response::KeyAddress;
use aft_wire::anna::{AnnaError, KeyAddressRequest, KeyAddressResponse};

/// Number of messages that a thread of Anna keeps for one receiver. With one more, the thread stands still.
const QUEUED_MAX: usize = 1_000;

/// State of one routing thread.
#[derive(Default)]
pub(super) struct Router {
    /// Keys whose replication factor the thread has looked up. All keys have the same factor here, but Anna's routing
    /// thread answers differently before it knows a key's factor.
    seen: HashSet<String>,
    /// The requests that wait for a lost replication factor. Anna has queued a question to the dead node for each of them.
    waiting: Vec<KeyAddressRequest>,
}

impl Router {
    /// Answers a request. Returns `None` if Anna would not answer.
    ///
    /// If a request names a key that Anna's routing thread has not seen, the thread looks up the first such key and
    /// drops the request's other keys. Its answer then names only that one key.
    pub fn answer(
        &mut self,
        request: KeyAddressRequest,
        placement: &Placement,
        misbehaviour: &Misbehaviour,
    ) -> Option<KeyAddressResponse> {
        if self.waiting.len() > QUEUED_MAX {
            return None;
        }
        let is_unseen =
            |key: &&String| !key.is_empty() && !is_metadata(key) && !self.seen.contains(*key);
        let first_unseen = request.keys.iter().find(is_unseen).cloned();
        let keys = match first_unseen {
            Some(key) if misbehaviour.has_lost_factor(&key) => {
                self.waiting.push(request);
                return None;
            }
            Some(key) => {
                self.seen.insert(key.clone());
                vec![key]
            }
            None => request.keys,
        };
        if keys.is_empty() {
            return None;
        }
        let address = |key: String| {
            // No server keeps the empty key.
            let replicas = if key.is_empty() { Replicas::new() } else { placement.replicas(&key) };
            let thread = placement.thread(&key);
            KeyAddress { ips: replicas.iter().map(|member| member.storage(thread)).collect(), key }
        };
        Some(KeyAddressResponse {
            addresses: keys.into_iter().map(address).collect(),
            error: AnnaError::NoError.into(),
            response_id: request.request_id,
        })
    }

    /// Number of requests that wait for a lost replication factor.
    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Takes the waiting requests, so that they can be handled again.
    pub fn take_waiting(&mut self) -> Vec<KeyAddressRequest> {
        std::mem::take(&mut self.waiting)
    }

    /// Forgets all seen keys and all waiting requests, as a restart does.
    pub fn forget(&mut self) {
        self.seen.clear();
        self.waiting.clear();
    }
}

/// The answer of a cluster without storage servers: it repeats all keys and gives no addresses.
pub(super) fn no_servers(request: KeyAddressRequest) -> KeyAddressResponse {
    let address = |key| KeyAddress { key, ips: Vec::new() };
    KeyAddressResponse {
        addresses: request.keys.into_iter().map(address).collect(),
        error: AnnaError::NoServers.into(),
        response_id: request.request_id,
    }
}

//! The status that a server reports.

use serde::Serialize;

use super::faults::Misbehaviour;

/// Event counts since the server started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Counters {
    /// Number of requests for addresses that the routing threads received.
    pub address_requests: u64,
    /// Number of requests for keys that the storage threads received.
    pub key_requests: u64,
    /// Number of keys that were read.
    pub gets: u64,
    /// Number of keys in write requests, including writes that were not stored.
    pub puts: u64,
    /// Number of writes that were acknowledged but not stored, because they had no lattice type or another one than the
    /// key.
    pub puts_not_stored: u64,
    /// Number of reads that found no value.
    pub keys_missing: u64,
    /// Number of keys that were answered with `WRONG_THREAD`, because of the placement or because of a requested fault.
    pub wrong_thread: u64,
    /// Number of keys that were ignored because they were empty or too long.
    pub keys_ignored: u64,
    /// Number of messages that could not be decoded.
    pub unreadable: u64,
    /// Number of requests that were dropped by a requested fault.
    pub requests_dropped: u64,
    /// Number of replies that were sent or wait to be sent.
    pub replies: u64,
    /// Number of replies that were dropped by a requested fault.
    pub replies_dropped: u64,
    /// Number of keys in the gossip that this server sent.
    pub gossip_keys_sent: u64,
    /// Number of keys in the gossip that this server received.
    pub gossip_keys_received: u64,
    /// Number of keys in received gossip that were not stored. Another thread or server keeps them, or their value has
    /// another type.
    pub gossip_keys_refused: u64,
    /// Number of times that another server announced its start.
    pub joins: u64,
    /// Size of all received messages, in bytes.
    pub bytes_received: u64,
    /// Size of all replies, in bytes. A reply that is sent twice counts once.
    pub bytes_replied: u64,
}

/// Present state of a server.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Status {
    /// Number of keys with a value, including empty values.
    pub keys: usize,
    /// Number of keys whose value is empty and therefore reads as missing. Writing an empty value is the only way to
    /// delete a key, and the server keeps the key's name.
    pub keys_deleted: usize,
    /// Size of all keys and their payloads, in bytes.
    pub bytes: usize,
    /// Number of written keys that still have to be sent to other servers. A key counts once for each of these servers.
    pub gossip_waiting: usize,
    /// Largest number of requests that wait for a lost replication factor at one routing thread. Above 1,000, that thread
    /// answers nothing.
    pub questions_waiting: usize,
    /// Event counts since the server started.
    pub counters: Counters,
    /// The server's present misbehaviour.
    pub misbehaviour: Misbehaviour,
    /// Endpoints of the routing threads.
    pub routing: Vec<String>,
    /// Endpoints of the storage threads.
    pub storage: Vec<String>,
}

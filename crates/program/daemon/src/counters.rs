//! The metrics of a sidecar: their names, their help texts, and their values.

use std::time::Duration;

use metrics::{Counter, Histogram, counter, describe_counter, describe_gauge, describe_histogram};
use metrics::{Unit, gauge, histogram};

use aft_api::v1::Failure;
use aft_cluster::peer::{BadMessage, Traffic};
use aft_node::{AttemptEnd, ReadCounts, Status};
use aft_transport::DropCounts;
use aft_unix_zeromq::{BadRequest, RequestKind};

/// Handles of the counters on the request path, looked up once.
pub(super) struct Counters {
    seconds: [Histogram; RequestKind::ALL.len()],
    late: [Counter; RequestKind::ALL.len()],
    refused: [Counter; RequestKind::ALL.len()],
    succeeded: Counter,
    committed: Counter,
    read_only: Counter,
    commit_queued: Histogram,
    commit_prepared: Histogram,
}

/// The durations of one phase of commits.
pub(super) fn commit_phase(phase: &'static str) -> Histogram {
    histogram!("aft_commit_phase_seconds", "phase" => phase)
}

impl Counters {
    pub(super) fn new() -> Self {
        describe();
        Self {
            seconds: RequestKind::ALL
                .map(|kind| histogram!("aft_request_seconds", "kind" => kind.name())),
            late: RequestKind::ALL
                .map(|kind| counter!("aft_requests_late_total", "kind" => kind.name())),
            refused: RequestKind::ALL
                .map(|kind| counter!("aft_requests_over_limit_total", "kind" => kind.name())),
            succeeded: counter!("aft_transact_requests_total", "code" => "OK"),
            committed: counter!("aft_transactions_ended_total", "end" => "committed"),
            read_only: counter!("aft_transactions_ended_total", "end" => "read_only"),
            commit_queued: commit_phase("queue"),
            commit_prepared: commit_phase("prepare"),
        }
    }

    /// Records the time from the arrival of a commit request until the node gets it.
    pub(super) fn commit_queued(&self, took: Duration) {
        self.commit_queued.record(took);
    }

    /// Records the time from then until the commit is sent to the store.
    pub(super) fn commit_prepared(&self, took: Duration) {
        self.commit_prepared.record(took);
    }

    pub(super) fn answered(&self, kind: RequestKind, took: Duration) {
        if let Some(seconds) = self.seconds.get(kind as usize) {
            seconds.record(took.as_secs_f64());
        }
    }

    /// Counts a response of the door. One that it refused on arrival also counts as a request of its usual kind.
    pub(super) fn responded(&self, failure: Option<&Failure>) {
        let Some(failure) = failure else { return self.succeeded.increment(1) };
        counter!("aft_transact_requests_total", "code" => failure.error_code().name()).increment(1);
        match failure.reason.as_str() {
            "late" => self.late(RequestKind::Get),
            "too_many_waiting" => self.refused(RequestKind::Get),
            "too_many_of_client" => self.refused(RequestKind::Start),
            _ => {}
        }
    }

    /// Counts a request that got no answer because its time was over.
    pub(super) fn late(&self, kind: RequestKind) {
        if let Some(late) = self.late.get(kind as usize) {
            late.increment(1);
        }
    }

    /// Counts a request that was refused because its client had reached a limit.
    pub(super) fn refused(&self, kind: RequestKind) {
        if let Some(refused) = self.refused.get(kind as usize) {
            refused.increment(1);
        }
    }

    pub(super) fn ended(&self, end: &AttemptEnd) {
        match end {
            AttemptEnd::Elsewhere => {}
            AttemptEnd::Committed(_) => self.committed.increment(1),
            AttemptEnd::ReadOnly => self.read_only.increment(1),
            AttemptEnd::Aborted(why) => {
                counter!("aft_transactions_ended_total", "end" => "aborted", "why" => why.label())
                    .increment(1);
            }
        }
    }

    /// Counts a message from another node that could not be used.
    pub(super) fn bad_message(&self, why: &BadMessage) {
        counter!("aft_peer_messages_bad_total", "why" => why.label()).increment(1);
    }

    pub(super) fn bad(&self, kind: &'static str, why: &BadRequest) {
        counter!("aft_bad_requests_total", "kind" => kind, "why" => why.label()).increment(1);
    }
}

/// The status of the worker's sockets. [`Status`] is that of the node.
#[derive(Debug, Clone, Default, serde::Serialize)]
pub struct SocketStatus {
    /// Why clients do not find the ZeroMQ sockets. `None` if they do.
    pub unreachable: Option<String>,
    /// Why clients do not find the socket `call`. `None` if they do.
    pub call_unreachable: Option<String>,
    /// Number of requests that wait for their answer.
    pub requests_waiting: usize,
    /// Number of watches of clients.
    pub watches: usize,
    /// Number of ZeroMQ sockets that are open for answers to clients.
    pub reply_sockets: usize,
    /// Number of clients that are connected to the socket `call`.
    pub callers: usize,
    /// Whether a consumer waits, or the messages of a disconnected one are not released yet.
    #[serde(skip)]
    pub serves_consumers: bool,
    /// Number of connections of clients and other nodes to ZeroMQ sockets.
    pub connections: usize,
    /// Size of the answers that wait for slow clients, in bytes.
    pub reply_bytes_queued: usize,
    /// The most work that was done between two looks at the sockets, in units of `runtime::work`.
    pub round_units_most: usize,
    /// Number of answers that were dropped because a queue was full.
    pub replies_dropped_full: u64,
    /// Number of answers that were dropped because their client read nothing for too long.
    pub replies_dropped_stalled: u64,
    /// Number of answers that were dropped because their address cannot be used.
    pub replies_dropped_unreachable: u64,
    /// Number and size of the messages to and from other nodes.
    pub peers: Traffic,
}

impl SocketStatus {
    pub(super) fn with_drops(mut self, drops: DropCounts) -> Self {
        self.replies_dropped_full = drops.full;
        self.replies_dropped_stalled = drops.stalled;
        self.replies_dropped_unreachable = drops.unreachable;
        self
    }
}

/// Sets the metrics to the status that the worker has just reported.
pub(super) fn publish(node: &Status, sockets: &SocketStatus) {
    gauge!("aft_transactions_running").set(node.transactions as f64);
    gauge!("aft_buffered_bytes").set(node.buffered_bytes as f64);
    gauge!("aft_store_operations").set(node.store_operations as f64);
    gauge!("aft_index_keys").set(node.keys as f64);
    gauge!("aft_index_versions").set(node.versions as f64);
    gauge!("aft_commits_quarantined").set(node.quarantined as f64);
    let off = node.clock_off.as_ref().map_or(0.0, |off| off.ahead_ms as f64 / 1_000.0);
    gauge!("aft_clock_off_seconds").set(off);
    gauge!("aft_cache_bytes").set(node.cached_bytes as f64);
    gauge!("aft_requests_waiting").set(sockets.requests_waiting as f64);
    gauge!("aft_watches").set(sockets.watches as f64);
    gauge!("aft_reply_sockets").set(sockets.reply_sockets as f64);
    gauge!("aft_callers").set(sockets.callers as f64);
    gauge!("aft_connections").set(sockets.connections as f64);
    gauge!("aft_reply_bytes_queued").set(sockets.reply_bytes_queued as f64);
    gauge!("aft_round_units_most").set(sockets.round_units_most as f64);
    gauge!("aft_members").set(node.members.len() as f64);
    gauge!("aft_members_live").set(node.members_live as f64);
    let gossip = node.gossip;
    for (way, messages, commits) in [
        ("sent", gossip.messages_sent, gossip.commits_sent),
        ("received", gossip.messages_received, gossip.commits_received),
    ] {
        counter!("aft_gossip_messages_total", "way" => way).absolute(messages);
        counter!("aft_gossip_commits_total", "way" => way).absolute(commits);
    }
    publish_garbage(node);
    let ReadCounts { own_write, cache, store, missing } = node.reads;
    for (source, keys) in
        [("own_write", own_write), ("cache", cache), ("store", store), ("missing", missing)]
    {
        counter!("aft_read_keys_total", "source" => source).absolute(keys);
    }
    counter!("aft_gossip_commits_found_total").absolute(gossip.commits_found);
    counter!("aft_gossip_resends_asked_total").absolute(gossip.resends_asked);
    counter!("aft_peer_messages_refused_total").absolute(gossip.messages_refused);
    counter!("aft_gossip_commits_refuted_total").absolute(gossip.commits_refuted);
    let dropped = |why: &'static str, count| {
        counter!("aft_replies_dropped_total", "why" => why).absolute(count);
    };
    dropped("full", sockets.replies_dropped_full);
    dropped("stalled", sockets.replies_dropped_stalled);
    dropped("unreachable", sockets.replies_dropped_unreachable);
    let Traffic { messages_sent, bytes_sent, messages_received, bytes_received } = sockets.peers;
    for (way, messages, bytes) in
        [("sent", messages_sent, bytes_sent), ("received", messages_received, bytes_received)]
    {
        counter!("aft_peer_messages_total", "way" => way).absolute(messages);
        counter!("aft_peer_bytes_total", "way" => way).absolute(bytes);
    }
}

fn publish_garbage(node: &Status) {
    gauge!("aft_oldest_transaction_seconds").set(node.oldest_transaction_ms as f64 / 1000.0);
    let garbage = node.garbage;
    for (what, count) in [
        ("version_dropped", garbage.dropped),
        ("version_deleted", garbage.deleted),
        ("record_deleted", garbage.records),
        ("key_evicted", garbage.evicted),
        ("version_swept", garbage.swept.versions),
        ("record_swept", garbage.swept.records),
        ("outcome_swept", garbage.swept.outcomes),
        ("orphan_swept", garbage.swept.orphans),
    ] {
        counter!("aft_garbage_total", "what" => what).absolute(count);
    }
    counter!("aft_grace_periods_total").absolute(garbage.graces);
    counter!("aft_heads_looked_up_total").absolute(garbage.heads);
    counter!("aft_versions_gone_total").absolute(garbage.gone);
}

fn describe() {
    describe_counter!(
        "aft_transact_requests_total",
        "Batched requests of all clients, by the code of their error or OK. Each is one round trip"
    );
    describe_requests();
    describe_transactions();
    describe_peers();
    describe_garbage();
    describe_store();
}

fn describe_requests() {
    describe_histogram!(
        "aft_request_seconds",
        Unit::Seconds,
        "Time from the arrival of a request to its answer in seconds, by kind of request"
    );
    describe_counter!("aft_bad_requests_total", "Number of invalid requests, by kind and reason");
    describe_counter!(
        "aft_requests_late_total",
        "Number of requests that got no answer because their time was over, by kind"
    );
    describe_counter!(
        "aft_requests_over_limit_total",
        "Number of requests refused because their client had too many open, by kind"
    );
    describe_counter!(
        "aft_replies_dropped_total",
        "Number of answers that could not be delivered, by reason"
    );
    describe_gauge!("aft_requests_waiting", "Number of requests that wait for their answer");
    describe_gauge!(
        "aft_watches",
        "Number of watches of keys and prefixes; --watches-max is their limit"
    );
    describe_gauge!(
        "aft_reply_sockets",
        "Number of ZeroMQ sockets that are open for answers to clients"
    );
    describe_gauge!(
        "aft_reply_bytes_queued",
        Unit::Bytes,
        "Size of the answers that wait for slow clients, in bytes"
    );
    describe_gauge!("aft_callers", "Number of clients that are connected to the socket call");
    describe_gauge!(
        "aft_connections",
        "Number of connections of clients and other nodes to ZeroMQ sockets"
    );
    describe_gauge!(
        "aft_round_units_most",
        "Most work done between two looks at the sockets, in units: 1 for a key or for 1,024 copied bytes, 16 for a message"
    );
    describe_counter!(
        "aft_panics_total",
        "Number of panics of this program that were caught, by place"
    );
}

fn describe_transactions() {
    describe_counter!(
        "aft_transactions_ended_total",
        "Number of ended transactions, by outcome and reason"
    );
    describe_histogram!(
        "aft_commit_phase_seconds",
        Unit::Seconds,
        "Duration of the phases of commits in seconds: queue (waiting for the worker), prepare (gathering branches from other nodes), store (one call)"
    );
    describe_counter!(
        "aft_read_keys_total",
        "Number of keys that were read, by the source of the answer: own_write, cache, store, or missing for a key without a value"
    );
    describe_gauge!("aft_transactions_running", "Number of running transactions");
    describe_gauge!(
        "aft_oldest_transaction_seconds",
        Unit::Seconds,
        "Age of the oldest running transaction in seconds; garbage collection waits for this transaction"
    );
    describe_gauge!(
        "aft_buffered_bytes",
        Unit::Bytes,
        "Size of the writes that running transactions have buffered, in bytes"
    );
    describe_gauge!("aft_index_keys", "Number of keys in the version index");
    describe_gauge!("aft_index_versions", "Number of committed versions in the version index");
    describe_gauge!(
        "aft_commits_quarantined",
        "Number of commits that the node holds back because of their timestamps; always 0, see aft_clock_off_seconds"
    );
    describe_gauge!("aft_cache_bytes", Unit::Bytes, "Size of the cached values, in bytes");
    describe_gauge!(
        "aft_clock_off_seconds",
        Unit::Seconds,
        "Seconds by which this machine's clock is ahead of most others, if the node refuses commits because of this; else 0"
    );
}

fn describe_peers() {
    describe_gauge!("aft_members", "Number of other nodes that receive this node's commits");
    describe_gauge!(
        "aft_members_live",
        "Number of members that sent a gossip message within the last 5 s or within the last 20 gossip intervals"
    );
    describe_counter!("aft_peer_messages_total", "Number of messages to and from other nodes");
    describe_counter!(
        "aft_peer_bytes_total",
        Unit::Bytes,
        "Size of the messages to and from other nodes, in bytes"
    );
    describe_counter!(
        "aft_peer_messages_bad_total",
        "Number of messages from other nodes that could not be used, by reason"
    );
    describe_counter!(
        "aft_peer_messages_refused_total",
        "Number of messages refused because their sender has no say in their content"
    );
    describe_counter!(
        "aft_gossip_messages_total",
        "Number of gossip messages to and from other nodes; a message to several nodes counts once for each"
    );
    describe_counter!(
        "aft_gossip_commits_total",
        "Number of commits in gossip messages to and from other nodes"
    );
    describe_counter!(
        "aft_gossip_commits_found_total",
        "Number of commits of other nodes that a manager found and announced"
    );
    describe_counter!(
        "aft_gossip_commits_refuted_total",
        "Number of announced commits that were dropped because the store does not have them"
    );
    describe_counter!(
        "aft_gossip_resends_asked_total",
        "Number of requests to other nodes to send missing commits again"
    );
}

fn describe_garbage() {
    describe_counter!(
        "aft_garbage_total",
        "Number of versions, records, outcomes and keys that were dropped from memory or deleted from the store, by kind"
    );
    describe_counter!(
        "aft_grace_periods_total",
        "Number of grace periods that have ended; garbage is deleted after its grace period"
    );
    describe_counter!(
        "aft_heads_looked_up_total",
        "Number of keys whose latest version was looked up in the store because the version index did not have them"
    );
    describe_counter!(
        "aft_versions_gone_total",
        "Number of transactions aborted because a version that they needed was deleted"
    );
}

fn describe_store() {
    describe_histogram!(
        "aft_store_call_seconds",
        Unit::Seconds,
        "Duration of the node's calls to the store in seconds, by kind of call"
    );
    describe_counter!(
        "aft_store_call_errors_total",
        "Number of the node's calls to the store that ended with an error, by kind of call and of error"
    );
    describe_gauge!("aft_store_operations", "Number of open requests to the store");
    describe_gauge!("aft_store_reachable", "1 if the store answers, else 0");
    describe_counter!(
        "aft_store_errors_total",
        "Number of failed store operations, by kind of error"
    );
}

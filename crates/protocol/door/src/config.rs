//! The limits of the door.

use std::time::Duration;

use aft_api::v1::{Isolation, LimitsResponse};
use aft_node::{NodeConfig, TXN_KEYS_MAX};
use aft_storage::GuardSupport;

/// The largest stored result, in bytes.
pub(crate) const RESULT_BYTES_MAX: usize = 1 << 20;
/// The most bytes of values in one reply.
pub(crate) const REPLY_BYTES_MAX: usize = 512 << 20;
/// The most memory of all requests that wait in the door, unless one request may be larger.
pub(crate) const WAITING_BYTES_MAX: usize = 512 << 20;
/// The most bytes of one page of keys or messages, unless the request names another limit.
pub(crate) const PAGE_BYTES: usize = 64 << 20;
/// The most session tokens in a request, and the most nodes in a commit.
pub(crate) const NAMES_MAX: usize = 1_024;
/// The longest wait that a request may ask for.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
/// The longest time for which work may ask to be remembered.
pub(crate) const REMEMBER_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);
/// The clients of 0.9.0 refuse a request unless its words are here. Later clients look only for `default_isolation`.
const FEATURES: &[&str] = &[
    "additions",
    "confirm",
    "default_isolation",
    "fresh",
    "jobs",
    "lag",
    "locks",
    "queue",
    "ranges",
    "remember",
    "sets",
    "steps",
    "tokens",
    "watch",
    "workers",
];
/// The feature of a store that has no plain keys, so that each of its values is a commit.
const COMMITS_ONLY: &str = "commits_only";

/// What the door needs to know beside the configuration of its node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The largest request, in bytes. The transports keep to it, and the door tells it.
    pub message_bytes_max: usize,
    /// The most keys in one request.
    pub keys_max: usize,
    /// The most running transactions that one connection may have begun.
    pub connection_transactions_max: usize,
    /// The most requests of one connection that may wait for their replies.
    pub connection_requests_max: usize,
    /// The most watches. Their requests do not count for `connection_requests_max`.
    pub watches_max: usize,
    /// The level of a transaction that names none, if the store has levels.
    pub default_isolation: aft_node::Isolation,
    /// Whether a repeated read returns the newest value. The door tells it, so that clients keep no values.
    pub reads_newest: bool,
    /// How old the writes can be that one server of the store loses alone, while the others keep later ones. 0 for a store that
    /// loses nothing, or only the end of all its writes.
    pub partial_loss_within: Duration,
    /// The least time for which the store keeps the records of an id.
    pub result_lifetime: Duration,
    /// The least time for which an id that a caller has chosen is remembered, with its result. 0 for the retry window.
    pub id_lifetime: Duration,
    /// Gives the address of a node in the spelling of the nodes, or says why a text is no address.
    pub node_address: fn(&str) -> Result<String, String>,
    /// Fills a buffer with bytes that no program can guess, for the secrets of tokens, and returns whether it could. `None`
    /// takes them from the seed, which only a simulation may do.
    pub entropy: Option<fn(&mut [u8]) -> bool>,
    /// Whether the process of a [caller](crate::Caller::process) runs, and is not stopped. `None` if it has ended.
    pub is_running: fn(u32) -> Option<bool>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            message_bytes_max: 128 << 20,
            keys_max: 65_536,
            result_lifetime: Duration::from_secs(4 * 3_600),
            id_lifetime: Duration::ZERO,
            connection_transactions_max: 25_000,
            connection_requests_max: 16_384,
            watches_max: 50_000,
            default_isolation: aft_node::Isolation::SerializableIfWriting,
            reads_newest: false,
            partial_loss_within: Duration::ZERO,
            node_address: |text| Ok(text.to_owned()),
            entropy: None,
            is_running: |_| None,
        }
    }
}

impl Config {
    /// What clients learn of the sidecar.
    pub(crate) fn limits(&self, node: &NodeConfig) -> LimitsResponse {
        let (isolation, isolation_detail) = match node.guards {
            GuardSupport::Nothing(why) => (Isolation::ReadAtomic, why.to_owned()),
            _ => (Isolation::Serializable, String::new()),
        };
        let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let features = FEATURES.iter().chain((!node.plain_keys).then_some(&COMMITS_ONLY));
        LimitsResponse {
            value_bytes_max: node.value_bytes_max as u64,
            message_bytes_max: self.message_bytes_max as u64,
            keys_max: self.keys_max as u64,
            isolation: isolation.into(),
            scans: true,
            isolation_detail,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            retry_window_ms: millis(node.retry_window),
            transaction_bytes_max: node.txn_bytes_max as u64,
            transaction_keys_max: TXN_KEYS_MAX as u64,
            idle_ms: millis(node.idle_max),
            result_bytes_max: RESULT_BYTES_MAX as u64,
            reads_newest: self.reads_newest,
            features: features.map(|&word| word.to_owned()).collect(),
            // Only the driver knows the health of the store.
            unready: String::new(),
        }
    }
}

//! Errors of the client.

use std::time::Duration;

use super::KEY_BYTES_MAX;
use aft_wire::anna::LatticeType;
use aft_wire::lattice::LatticeError;

/// Why an operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// The routing tier knows no storage server, so the operation was not sent.
    #[error(transparent)]
    NoServers(NoServers),
    /// The operation did not finish within its time-out.
    #[error("{silent} did not answer for key {key:?} within {waited:?}; {}", after_time_out(*sent))]
    TimedOut {
        /// Key of the operation.
        key: String,
        /// Duration of the whole operation.
        waited: Duration,
        /// Whether a request was handed to the network at least once. If true, a write may have taken effect or may
        /// still take effect (see the [module's page](super)). If false, the write cannot take effect.
        sent: bool,
        /// The part of the store that the operation last waited for.
        silent: Unresponsive,
    },
    /// The store refused the value because the key has a value of another type.
    #[error(
        "the store refused the value for key {key:?}: the key has a value of another type than {}. \
         Use another key, or write a value of the stored type", kind.as_str_name()
    )]
    NotStored {
        /// Key of the operation.
        key: String,
        /// Lattice type of the refused value.
        kind: LatticeType,
    },
    /// Some replicas refused the value, and others have stored it or may have stored it.
    #[error(
        "a replica refused the value for key {key:?} because of its type, but another may have it"
    )]
    PartlyStored {
        /// Key of the operation.
        key: String,
    },
    /// The key is empty or too long.
    #[error(transparent)]
    BadKey(#[from] KeyError),
    /// The operation would exceed the client's limits for running operations or for their bytes.
    #[error("too many operations on the store are running: wait for some of them, then try again")]
    Overloaded,
    /// Key and value do not fit into one message.
    #[error(
        "key and value have {bytes} bytes, but a message holds at most {bytes_max}: split the value"
    )]
    TooLarge {
        /// Size of key and value, in bytes.
        bytes: usize,
        /// Largest allowed size of key and value, in bytes.
        bytes_max: usize,
    },
    /// The store's value for the key cannot be decoded.
    #[error(transparent)]
    Damaged(Damage),
    /// The client's loop has ended.
    #[error("the Anna client has ended: open a new one")]
    Closed,
}

/// The routing tier knows no storage server.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the routing tier named no storage server within {waited:?}: start one, then try again")]
pub struct NoServers {
    /// How long the operation waited for a storage server.
    pub waited: Duration,
}

/// The part of the store that did not answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Unresponsive {
    /// The routing tier: no configured endpoint answered.
    Routing,
    /// The storage thread that keeps the key's replication factor.
    Factor,
    /// The storage thread at this endpoint.
    Storage(String),
    /// Too many of the key's replicas for a quorum.
    Quorum {
        /// Number of replicas that the operation needs.
        needed: usize,
        /// Number of replicas that the key should have.
        of: usize,
        /// Number of replicas that the routing tier names.
        named: usize,
        /// Endpoint of a storage thread that has left a request unanswered.
        silent: Option<String>,
    },
}

impl std::fmt::Display for Unresponsive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Routing => write!(f, "the store's routing tier"),
            Self::Factor => write!(f, "the storage server with the key's replication factor"),
            Self::Storage(endpoint) => write!(f, "the storage server at {endpoint}"),
            Self::Quorum { needed, of, named, silent } => {
                write!(f, "a majority of Anna's replicas ({needed} of {of}")?;
                if named < of {
                    write!(f, "; routing names only {named}")?;
                }
                if let Some(endpoint) = silent {
                    write!(f, "; the storage server at {endpoint} is silent")?;
                }
                write!(f, ")")
            }
        }
    }
}

fn after_time_out(sent: bool) -> &'static str {
    match sent {
        true => "a write may have taken effect: read the key, or write the value again",
        false => "nothing was sent to a storage server: try again",
    }
}

/// Why a key cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key is empty.
    #[error("the key is empty: use a key of at least one byte")]
    Empty,
    /// The key is longer than [`KEY_BYTES_MAX`].
    #[error("the key has {bytes} bytes, but the limit is {KEY_BYTES_MAX}: use a shorter key")]
    TooLong {
        /// Length of the key, in bytes.
        bytes: usize,
    },
}

/// A value in the store that cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the store's value of key {key:?} cannot be read: {why}. Check which program wrote it")]
pub struct Damage {
    /// Key of the value.
    pub key: String,
    /// What is wrong with the value.
    pub why: DamageKind,
}

/// What is wrong with a value in the store.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DamageKind {
    /// The payload is not a value of its lattice type.
    #[error(transparent)]
    Payload(#[from] LatticeError),
    /// The lattice type has an unknown number.
    #[error("its type has the unknown number {0}")]
    Type(i32),
    /// The store reported that the value does not fit its type.
    #[error("the store reports that the value does not fit its type")]
    Reported,
}

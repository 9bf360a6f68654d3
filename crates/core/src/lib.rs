//! The parts of the protocol without side effects: transaction ids, versions, commits, the choice of the version that a
//! read returns, and the state of a running transaction.
//!
//! Nothing here does I/O, reads a clock, draws random numbers or starts a thread. The wall clock and random seeds are
//! arguments. The state machine in `aft_node` is built from these parts.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod buffer;
pub mod clock;
pub mod commit;
mod commit_list;
pub mod consistency;
pub mod format;
pub mod id;
pub mod index;
pub mod key;
mod lower_bounds;
mod ordered_keys;
pub mod range;
pub mod reads;
pub mod reserved;
mod survey;
pub mod timers;

pub use buffer::{Write, WriteBuffer};
pub use clock::{HybridClock, Timestamp};
pub use commit::{Commit, Outcome, Version, WrittenKey};
pub use consistency::{Choice, Consistency, LastWriterWins, ReadAtomic};
pub use format::{NewerFormat, refuse_newer};
pub use id::abbreviated;
pub use id::{AttemptId, IdError, IdSource, TransactionId};
pub use index::{IndexLimits, KnownVersions, VersionIndex};
pub use key::{Key, KeyError};
pub use range::KeyRange;
pub use reads::{ForeignPin, Pinned, ReadSet};
pub use survey::Survey;

/// A hash map whose layout depends only on a given seed, so that runs can be repeated exactly.
pub type Map<K, V> = std::collections::HashMap<K, V, foldhash::fast::FixedState>;

/// A hash set whose layout depends only on a given seed, like that of [`Map`].
pub type Set<K> = std::collections::HashSet<K, foldhash::fast::FixedState>;

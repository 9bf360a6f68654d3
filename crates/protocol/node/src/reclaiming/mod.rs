//! Reclaims memory and storage: versions that no transaction needs, keys that were not used for long, and old outcomes.

mod garbage;
mod grace;
mod sweeps;

pub(crate) use garbage::GarbageCollector;
pub use garbage::GarbageCounts;

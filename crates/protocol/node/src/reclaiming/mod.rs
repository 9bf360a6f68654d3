//! Reclaims memory and storage: versions that no transaction needs, keys that were not used for long, and old outcomes.

mod departed;
mod garbage;
mod grace;
mod sweeps;

pub(crate) use departed::Departed;
pub(crate) use garbage::GarbageCollector;
pub use garbage::GarbageCounts;

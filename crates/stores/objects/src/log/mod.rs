//! The commit logs: one for each process, made of segments.

pub(crate) mod compaction;
pub(crate) mod log_position;
pub(crate) mod position;
pub(crate) mod reader;
pub(crate) mod registry;
pub(crate) mod repair;
pub(crate) mod segment;
pub(crate) mod writer;

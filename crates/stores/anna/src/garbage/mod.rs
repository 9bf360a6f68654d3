//! Finds and deletes what no transaction can read any more.

pub(crate) mod compact;
pub(crate) mod horizon;
pub(crate) mod inherited;
pub(crate) mod single_use;
pub(crate) mod sweep;
pub(crate) mod sweep_plan;
pub(crate) mod tombstones;

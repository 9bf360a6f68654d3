//! Decides, stores and finds the outcome of each transaction id.

pub(crate) mod catalog;
pub(crate) mod commit;
pub(crate) mod held;
pub(crate) mod ids;
pub(crate) mod pack;
pub(crate) mod paxos;
pub(crate) mod recent_outcomes;
pub(crate) mod values;

//! Notices that Anna has lost data, and serves or restores what is left.

pub(crate) mod fill;
pub(crate) mod salvage;
pub(crate) mod unlogged;
pub(crate) mod witnesses;

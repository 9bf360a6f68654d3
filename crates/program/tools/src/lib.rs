//! Commands that work on a store without being a sidecar: backups and exports ([`transfer`]), [`gc`], [`retention`] and
//! [`inspect`].
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod gc;
pub mod inspect;
pub mod offline;
pub mod retention;
pub mod transfer;

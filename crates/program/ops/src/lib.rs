//! What all daemons share, and what operators see of them.
//!
//! - The process: [`startup`], [`signals`], [`limits`], [`panics`], [`clock`], [`announce`] and [`systemd`].
//! - What it shows: [`logging`], [`admin`] with the metrics, [`traces`], [`refusals`] and [`store_health`].
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod admin;
pub mod announce;
pub mod clock;
pub mod io_runtime;
pub mod limits;
pub mod logging;
pub mod panics;
pub mod refusals;
pub mod signals;
pub mod startup;
pub mod store_health;
pub mod systemd;
pub mod traces;

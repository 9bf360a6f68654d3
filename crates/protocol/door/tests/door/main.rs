//! A door and its node on the store in memory, driven by hand.

mod additions;
mod advice;
mod allocations;
mod bad_days;
mod chains;
mod contention;
mod default_level;
mod driver;
mod first_reads;
mod fresh;
mod idle;
mod ids;
mod jobs;
mod locks;
mod queue;
mod quotas;
mod ranges;
mod rare_orders;
mod receive;
mod results;
mod sets;
mod watch;
mod workers;

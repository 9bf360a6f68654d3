//! A door and its node on the store in memory, driven by hand.

mod advice;
mod allocations;
mod contention;
mod driver;
mod fresh;
mod ids;
mod locks;
mod outbox;
mod queue;
mod quotas;
mod ranges;
mod rare_orders;
mod watch;
mod workers;

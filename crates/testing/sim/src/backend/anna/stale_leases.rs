//! Lets running nodes look dead, so that their logs are retired in the middle of their commits.
//!
//! A freeze rarely outlasts two sweeps of another node. But no guarantee may depend on a lease, so in some runs the nodes never
//! see each other renew one. Every owner of a retired log is then only slow.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use aft_store_anna::lease_holder;
use aft_wire::lattice::Lattice;

use crate::Options;

/// One of this many runs has stale leases.
const RUNS: u64 = 4;

/// Whether the leases of a run look stale now.
pub(super) struct StaleLeases(Arc<AtomicBool>);

/// How one node sees the leases.
pub(super) struct LeaseView {
    node: String,
    are_stale: Arc<AtomicBool>,
}

impl StaleLeases {
    pub(super) fn new(options: &Options, seed: u64) -> Self {
        let are_stale = seed % RUNS == 1 && !options.fair && options.flaw.is_none();
        Self(Arc::new(AtomicBool::new(are_stale)))
    }

    pub(super) fn view_of(&self, node: &str) -> LeaseView {
        LeaseView { node: node.to_owned(), are_stale: self.0.clone() }
    }

    pub(super) fn end(&self) {
        self.0.store(false, Ordering::Relaxed);
    }
}

impl LeaseView {
    /// The object that the node reads under this name, if that is the lease of another node and looks stale.
    pub(super) fn stale(&self, name: &str) -> Option<Lattice> {
        let is_of_another = lease_holder(name).is_some_and(|holder| holder != self.node);
        let is_stale = is_of_another && self.are_stale.load(Ordering::Relaxed);
        is_stale.then(|| Lattice::Lww { timestamp: 1, value: "stale".into() })
    }
}

//! The sidecar's looks at the store's [horizon](aft_storage::horizon).

use aft_node::Node;
use aft_ops::logging::LogOnChange;
use aft_storage::horizon::{Horizon, HorizonKeeper, Retention};
use aft_storage::{ClockReading, Storage, StorageError, clock};

use super::absence::Absences;
use super::worker::{Command, Handle};

/// Reads and raises the horizon when that is due, and tells the node.
pub(super) struct HorizonLooks {
    keeper: HorizonKeeper,
    own: Retention,
    /// Whether the own times are only the defaults of a command. They must not undo what an operator has lowered.
    are_defaults: bool,
    /// The stored times that the log has named last.
    logged: Retention,
    absences: Absences,
    /// The beginning of the first absence since the last look, by the store's clock.
    absent_since_ns: Option<u64>,
    /// The last horizon. That of a store without a clock has no marks, and such a store forgets no key.
    last: Horizon,
    /// A horizon from before a scan that has lacked no deletion. The last one may have been read after a pause.
    earlier: Horizon,
    /// Whether the horizon has passed an absence.
    has_passed: bool,
    error_log: LogOnChange<StorageError>,
}

impl HorizonLooks {
    pub(super) fn new(node: &Node, are_defaults: bool) -> Self {
        let own = node.config().retention();
        let error_log = LogOnChange::new("cannot read the store's times for garbage collection");
        Self {
            keeper: keeper(own, are_defaults),
            own,
            are_defaults,
            logged: own,
            absences: Absences::default(),
            absent_since_ns: None,
            last: Horizon::default(),
            earlier: Horizon::default(),
            has_passed: false,
            error_log,
        }
    }

    /// The looks of a command that only reads.
    pub(super) fn of_reader(node: &Node) -> Self {
        Self {
            keeper: HorizonKeeper::of_reader(node.config().retention()),
            ..Self::new(node, false)
        }
    }

    /// The look before the node reads the log and serves. After a failure, the first log scan looks again.
    pub(super) async fn at_start(&mut self, store: &dyn Storage, node: &mut Node) {
        let reading = if store.profile().is_shared { store.clock().await } else { None };
        self.absences = Absences::since(reading);
        if let Some(horizon) = self.look(store, reading).await.flatten() {
            self.earlier = horizon;
            node.start_at_horizon(horizon);
        }
    }

    /// Makes a look due after an absence. An operator may have lowered the times, so any absence can outlast a deletion.
    pub(super) fn note_page(&mut self, reading: Option<ClockReading>, ends_scan: bool) {
        let has_clock = reading.is_some() || self.last.has_marks();
        if let Some(began_ns) = self.absences.note_page(reading, ends_scan).filter(|_| has_clock) {
            self.absent_since_ns.get_or_insert(began_ns);
            self.keeper.make_due();
        } else if ends_scan && self.absent_since_ns.is_none() {
            self.earlier = self.last;
        }
    }

    /// Whether a look since the last call has shown that a deletion may have entered and left the log during an absence.
    pub(super) fn take_has_passed(&mut self) -> bool {
        std::mem::take(&mut self.has_passed)
    }

    /// The look after the last page of a log scan, or after a check-in. Returns `false` if the look was due and has failed.
    pub(super) async fn after_scan(
        &mut self,
        store: &dyn Storage,
        reading: Option<ClockReading>,
        worker: &Handle,
    ) -> bool {
        let Some(found) = self.look(store, reading).await else { return false };
        found.into_iter().for_each(|horizon| worker.send(Command::StoreHorizon(horizon)));
        true
    }

    async fn look(
        &mut self,
        store: &dyn Storage,
        reading: Option<ClockReading>,
    ) -> Option<Option<Horizon>> {
        let mut found =
            self.keeper.look_at(store, reading, clock::wall_ns(), clock::since_boot()).await;
        // In a store without times, nothing else would keep the outcomes of a command's ids.
        let has_none = matches!(&found, Ok(Some(one)) if lacks_times(store, one.retention));
        if has_none && std::mem::take(&mut self.are_defaults) {
            self.keeper = keeper(self.own, false);
            found =
                self.keeper.look_at(store, reading, clock::wall_ns(), clock::since_boot()).await;
        }
        let found = self.error_log.note(found)?;
        if let Some(horizon) = &found {
            self.log_longer_times(horizon.retention);
            self.judge_absence(*horizon);
        }
        Some(found)
    }

    fn judge_absence(&mut self, horizon: Horizon) {
        let last = std::mem::replace(&mut self.last, horizon);
        let Some(began_ns) = self.absent_since_ns.take() else { return };
        let has_passed = horizon.has_passed(began_ns, &self.earlier);
        self.has_passed |= has_passed;
        // A node that was passed begins anew.
        self.earlier = if has_passed { horizon } else { last };
    }

    /// An operator who has shortened an option would otherwise wonder why the store does not shrink.
    fn log_longer_times(&mut self, stored: Retention) {
        let kept = stored.longest(self.own);
        if std::mem::replace(&mut self.logged, kept) != kept && kept != self.own {
            tracing::info!(
                event = "garbage.kept_longer",
                "garbage stays for longer than this sidecar's options say, because the store keeps {kept}; see aft retention"
            );
        }
    }
}

/// Whether no sidecar has stored its times. An import from an embedded store brings only the retry window.
fn lacks_times(store: &dyn Storage, stored: Retention) -> bool {
    let is_shared = store.profile().is_shared;
    if is_shared { stored.txn_lifetime.is_zero() } else { stored.retry_window.is_zero() }
}

fn keeper(own: Retention, are_defaults: bool) -> HorizonKeeper {
    if are_defaults { HorizonKeeper::of_command(own) } else { HorizonKeeper::of_sidecar(own) }
}

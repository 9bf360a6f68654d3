//! Detects that two sidecars use the same node name on one store. Each of them would take the other's log for the log
//! of a dead predecessor.
//!
//! Each incarnation repeatedly writes its claim to the node name into the lease object. A claim of another incarnation
//! may be a late write of a dead predecessor, but that happens only once. A second claim of the same incarnation shows
//! that this incarnation is alive.

use bytes::Bytes;
use parking_lot::Mutex;

use crate::kv::KeyValue;
use crate::names::{self, LogName};
use crate::objects::lww;
use aft_storage::StorageError;
use aft_wire::lattice::Lattice;

/// Number of consecutive renewals without a foreign claim after which the other incarnation counts as dead.
const QUIET_ROUNDS: u32 = 3;

/// The claim of this incarnation to its node name.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    claim: Mutex<Claim>,
}

#[derive(Debug, Default)]
struct Claim {
    /// Whether this incarnation has written its claim.
    is_made: bool,
    /// The last other incarnation whose claim was found after this incarnation had written its own.
    rival: Option<Bytes>,
    /// Whether another incarnation with the same node name is alive. Never reset.
    is_contested: bool,
    /// Number of renewals without a foreign claim that are still needed before the other incarnation counts as dead.
    doubtful_rounds: u32,
}

impl Claim {
    /// Evaluates what the lease object contained before this incarnation renews its claim. `other` is the claim of
    /// another incarnation, if there was one.
    fn found(&mut self, other: Option<Bytes>) {
        match other.filter(|_| self.is_made) {
            Some(who) => {
                self.is_contested |= self.rival.as_ref() == Some(&who);
                self.rival = Some(who);
                self.doubtful_rounds = QUIET_ROUNDS;
            }
            None => self.doubtful_rounds = self.doubtful_rounds.saturating_sub(1),
        }
    }
}

impl Lease {
    /// Renews the claim. Returns whether the store still had a claim; if not, the store has lost data.
    ///
    /// # Errors
    /// [`StorageError::Refused`] if another process with this node name is alive. All later calls then fail as well.
    pub(crate) async fn renew(
        &self,
        kv: &dyn KeyValue,
        log: &LogName,
    ) -> Result<bool, StorageError> {
        let name = names::lease(&log.node);
        // Read this first: another call may write the first claim in the meantime, and then a missing claim is no data
        // loss.
        let was_made = self.claim.lock().is_made;
        let held = lww(kv.get_newest(&name).await?)?;
        let other = held.as_ref().map(|(_, who)| who);
        let other = other.filter(|who| *who != log.incarnation.as_bytes()).cloned();
        self.claim.lock().found(other);
        let was_there = held.is_some();
        // Write the claim even if it is contested, so that both sidecars notice the conflict.
        let timestamp = held.map_or(0, |(timestamp, _)| timestamp) + 1;
        let value = log.incarnation.clone().into();
        kv.put(&name, Lattice::Lww { timestamp, value }).await?;
        let claim = &mut *self.claim.lock();
        claim.is_made = true;
        if claim.is_contested {
            return Err(StorageError::Refused(format!(
                "another sidecar uses the name {} on this store; start each sidecar with its own \
                 --ip or --port-offset",
                log.node
            )));
        }
        Ok(!was_made || was_there)
    }

    /// Checks that no other process with this node name has written a claim recently.
    ///
    /// # Errors
    /// [`StorageError::Unconfirmed`] if another process has written a claim and may still be alive.
    pub(crate) fn is_undisputed(&self, log: &LogName) -> Result<(), StorageError> {
        if self.claim.lock().doubtful_rounds == 0 {
            return Ok(());
        }
        Err(StorageError::Unconfirmed(format!(
            "another process has recently used the name {}; this may be an earlier run that has \
             ended, or a running sidecar",
            log.node
        )))
    }
}

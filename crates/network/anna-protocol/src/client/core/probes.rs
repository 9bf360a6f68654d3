//! Probes: requests that find out whether a silent storage thread answers again. No operation waits for a probe.

use std::sync::Arc;
use std::time::Duration;

use super::addresses::Addr;
use super::batch::{self, Item, Kind};
use super::peers::{Silence, Unanswered};
use super::windows::Outgoing;
use super::{Core, Counters, Effect};
use crate::metadata::factor_name;

impl Core {
    /// Sends a probe to a silent storage thread, unless the last probe is too recent. The probe reads a key that the
    /// thread has served, or metadata. Other threads need no probes, because operations ask them.
    pub(super) fn probe(
        &mut self,
        now: Duration,
        to: &Addr,
        key: &Arc<str>,
        effects: &mut Vec<Effect>,
    ) {
        let Some(before) = self.peers.probe_is_due(now, to) else {
            return;
        };
        if let Some(since) = before {
            // The last probe is unanswered, so the connection may be dead.
            self.left_unanswered(now, to, Unanswered { since, departed: true }, effects);
        }
        let number = self.next_number();
        self.peers.probes(now, to, number);
        // For a new key, the thread would ask another one, which may be dead. It answers for metadata at once.
        let key = if self.windows.is_new(to, key) { factor_name(key).into() } else { key.clone() };
        let item = Item { op: 0, round: 0, key, addresses: 0, value: None, alone: true };
        let id = format!("{}:{number}", self.prefix);
        let message = batch::encode(Kind::Get, &[item], &self.reply_to.keys, id);
        self.counters.probes += 1;
        let until = now + self.try_timeout;
        let outgoing = Outgoing { to: to.clone(), message, number, until, keys: 1, is_new: false };
        self.windows.send(now, outgoing, effects);
    }

    /// Replaces a connection that seems to be dead.
    pub(super) fn reset_if_silent(
        counters: &mut Counters,
        silence: Silence,
        addr: &Addr,
        effects: &mut Vec<Effect>,
    ) {
        if silence == Silence::Complete {
            counters.resets += 1;
            effects.push(Effect::Reset(addr.clone()));
        }
    }
}

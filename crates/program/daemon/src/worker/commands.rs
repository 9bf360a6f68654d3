//! Serves the commands of other threads, and tells them what the node and the door wish for.

use super::{Command, Worker};
use crate::sampler::{Observation, TRANSACTIONS_SHOWN};
use crate::work;
use aft_door::Door;
use aft_node::Event;

/// The node gets commits from the store's log in events of about this number of keys.
const LEARNED_KEYS_AT_ONCE: usize = 1_024;

impl Worker {
    pub(super) fn pass_wishes_on(&mut self) {
        if self.node.take_log_scan_wish() {
            self.log_scan_wish.notify_one();
        }
        if self.door.take_urgent_log_scan() {
            self.urgent_log_scan.notify_one();
        }
        let wanted = self.door.wanted_hints(self.clock.elapsed());
        if wanted != self.wanted_hints {
            self.wanted_hints = wanted;
            self.hint_wishes.send_replace(wanted);
        }
    }

    fn tell_door(&mut self, tell: impl FnOnce(&mut Door)) {
        let now = self.clock.now();
        self.guarded(|worker| {
            tell(&mut worker.door);
            worker.serve_door(now);
        });
    }

    /// Gives the node some of the commits from the store's log.
    fn serve_learned(&mut self) {
        let mut some = Vec::new();
        let mut keys = 0;
        while keys < LEARNED_KEYS_AT_ONCE {
            let Some(commit) = self.learned.pop_front() else { break };
            keys += 1 + commit.keys.len();
            some.push(commit);
        }
        self.handle_event(self.clock.now(), Event::CommitsInLog(some));
    }

    pub(super) fn serve_commands(&mut self) {
        if self.learned.is_empty() && self.commands.is_empty() {
            return;
        }
        self.begin_share();
        while self.has_share() {
            if !self.learned.is_empty() {
                self.serve_learned();
                continue;
            }
            let Some(command) = self.commands.pop() else { break };
            self.work.add(work::MESSAGE);
            match command {
                Command::Status(answer) => {
                    // The node computes the ages in its status from the time of its last event.
                    self.handle_event(self.clock.now(), Event::Tick);
                    self.restore_sockets();
                    self.serve_closed_connections();
                    let _ = answer.send((self.node.status(), self.socket_status()));
                }
                Command::Learned(commits) => {
                    if let Some(history) = &mut self.history {
                        commits.iter().for_each(|commit| history.load(commit));
                    }
                    self.learned.extend(commits);
                }
                Command::StoreClock(reading, taken) => {
                    // Without the time in the queue, the clock of a busy node would seem to be ahead.
                    let now = self.clock.now();
                    let waited = aft_storage::clock::since_boot().saturating_sub(taken);
                    self.handle_event(now, Event::StoreClock(reading.after(waited)));
                }
                Command::StoreHorizon(horizon) => {
                    self.handle_event(self.clock.now(), Event::StoreHorizon(horizon));
                }
                Command::StoreHistory(history) => {
                    self.handle_event(self.clock.now(), Event::StoreHistory(history));
                }
                Command::StoreIdentity(read) => {
                    if let Some(peers) = &mut self.peers {
                        peers.note_identity(&mut self.sockets, read);
                    }
                }
                Command::LogDamaged => self.handle_event(self.clock.now(), Event::LogDamaged),
                Command::StoreFailedOver { skips_log } => {
                    self.handle_event(self.clock.now(), Event::StoreFailedOver);
                    if skips_log {
                        self.handle_event(self.clock.now(), Event::LogSkipped);
                    }
                }
                Command::LogScanStarted(_waits) => {
                    self.handle_event(self.clock.now(), Event::LogScanStarted);
                }
                Command::LogScanFinished => {
                    self.handle_event(self.clock.now(), Event::LogScanFinished);
                    self.clock_log.note(&self.node, self.clock.now());
                }
                Command::HintsArrive(reach) => self.tell_door(|door| door.hints_arrive(reach)),
                Command::Hint(hint) => self.tell_door(|door| door.hinted(&hint)),
                Command::Members(members) => {
                    self.peers.iter_mut().for_each(|peers| peers.set_members(&members));
                    self.handle_event(self.clock.now(), Event::Members(members));
                }
                Command::Listeners(listeners) => {
                    self.handle_event(self.clock.now(), Event::Listeners(listeners));
                }
                Command::Observe(answer) => drop(answer.send(self.observe())),
                Command::Ask(question) => {
                    self.handle_event(self.clock.now(), Event::Tick);
                    question(&self.node);
                }
                Command::Drain(within) => {
                    let now = self.clock.now();
                    self.drain_until = Some(now.elapsed + within);
                    self.handle_event(now, Event::Drain);
                }
            }
        }
    }

    fn observe(&mut self) -> Observation {
        let now = self.clock.now();
        self.handle_event(now, Event::Tick);
        let activity = self.observer.take_activity(now.elapsed);
        Observation {
            node: self.node.status(),
            sockets: self.socket_status(),
            period: now.elapsed.saturating_sub(activity.since),
            activity,
            transactions: self.node.oldest_transactions(TRANSACTIONS_SHOWN),
            calls: self.store.totals,
        }
    }
}

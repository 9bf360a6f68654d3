//! Tracks which threads of the store answer.
//!
//! - A thread is *silent* from the first request that it leaves unanswered until its next answer. Writes that need only
//!   one replica avoid silent threads.
//! - A thread that stays silent is *given up*: reads no longer wait for it. An operation skips the thread only if it has
//!   looked its key up afterwards, because older addresses may lack a replica that answers.
//! - The client sends *probes* to a silent thread while operations use keys of that thread. No operation waits for a
//!   probe.
//! - If this process was paused (`SIGSTOP`, a suspended virtual machine), the time before the end of the pause says
//!   nothing about any thread. Answers that arrived during the pause may not have been read yet.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::addresses::Addr;

/// Number of threads above which the client forgets the threads that no key and no request refers to.
const PEERS_MAX: usize = 4096;
/// Interval at which the client looks up again the addresses of keys whose thread is given up. Another thread may have
/// taken over these keys.
const LOOK_AGAIN: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
struct Peer {
    /// Time of the thread's last answer.
    heard: Option<Duration>,
    /// Time at which the thread's socket was last replaced.
    reset: Option<Duration>,
    /// Time at which the first unanswered request was sent; `None` if the thread has answered since.
    unanswered: Option<Duration>,
    is_given_up: bool,
    /// The [epoch](Peers::epoch) that began when the thread was last given up.
    given_up_in: u64,
    /// Number of the open probe, and the time at which it was sent.
    probe: Option<(u64, Duration)>,
    /// Time at which the client last forgot the addresses of the thread's keys.
    looked_again: Option<Duration>,
}

/// What an unanswered request says about the thread that it was sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    /// The thread has answered other requests since, or this process was paused after the request was sent.
    None,
    /// No answer came since, and the connection has already been replaced.
    Known,
    /// No answer came since, so the connection should be replaced.
    Complete,
}

/// A request that a storage thread did not answer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Unanswered {
    /// Time at which the request was sent.
    pub(super) since: Duration,
    /// Whether the request was handed to the network. If not, there is no connection to the thread.
    pub(super) departed: bool,
}

/// All known threads of the store; see the [module's page](self).
pub(super) struct Peers {
    peers: HashMap<Addr, Peer, FixedState>,
    /// The thread that each open probe was sent to, by the probe's number.
    probes: HashMap<u64, Addr, FixedState>,
    /// How long a thread may take to answer. A thread is given up when two requests that were sent at least this far
    /// apart are both unanswered. This is also the interval between probes to one thread.
    reply_timeout: Duration,
    given_up: usize,
    epoch: u64,
    /// End of this process's last pause. Silence from before this time does not count.
    resumed: Duration,
}

impl Peers {
    pub(super) fn new(reply_timeout: Duration) -> Self {
        let (peers, probes, given_up, resumed) = Default::default();
        Self { peers, probes, reply_timeout, given_up, epoch: 0, resumed }
    }

    /// Notes that this process was paused until now.
    pub(super) fn resumed(&mut self, now: Duration) {
        self.resumed = now;
    }

    /// End of this process's last pause.
    pub(super) fn resumed_at(&self) -> Duration {
        self.resumed
    }

    /// Returns the one text that all equal endpoints share.
    pub(super) fn intern(&mut self, endpoint: &str) -> Addr {
        if let Some((addr, _)) = self.peers.get_key_value(endpoint) {
            return addr.clone();
        }
        if self.peers.len() >= PEERS_MAX {
            self.peers.retain(|addr, _| Arc::strong_count(addr) > 1);
            self.given_up = self.peers.values().filter(|peer| peer.is_given_up).count();
        }
        let addr: Addr = endpoint.into();
        self.peers.insert(addr.clone(), Peer::default());
        addr
    }

    pub(super) fn answered(&mut self, now: Duration, addr: &Addr) {
        let Some(peer) = self.peers.get_mut(addr) else {
            return;
        };
        peer.heard = Some(now);
        peer.unanswered = None;
        if let Some((number, _)) = peer.probe.take() {
            self.probes.remove(&number);
        }
        if std::mem::take(&mut peer.is_given_up) {
            self.given_up -= 1;
            tracing::info!(
                event = "anna.thread_answers",
                "the storage thread at {addr} answers again: reads use it again"
            );
        }
    }

    /// Handles an answer to a probe. Returns false if no open probe has this number.
    pub(super) fn probe_answered(&mut self, now: Duration, number: u64) -> bool {
        let addr = self.probes.get(&number).cloned();
        addr.inspect(|addr| self.answered(now, addr)).is_some()
    }

    /// Notes that a storage thread did not answer a request. Gives the thread up if it has been silent for long enough.
    pub(super) fn left_unanswered(
        &mut self,
        now: Duration,
        addr: &Addr,
        request: Unanswered,
    ) -> Silence {
        let silence = self.timed_out(now, addr, request.since);
        let reply_timeout = self.reply_timeout;
        let has_shown_enough = |peer: &&mut Peer| {
            // One unanswered request is not enough, because it may have been lost with the connection.
            let is_repeated = |first| request.since >= first + reply_timeout;
            !peer.is_given_up && (!request.departed || peer.unanswered.is_some_and(is_repeated))
        };
        let peer = self.peers.get_mut(addr).filter(|_| silence != Silence::None);
        if let Some(peer) = peer.filter(has_shown_enough) {
            peer.is_given_up = true;
            self.given_up += 1;
            self.epoch += 1;
            peer.given_up_in = self.epoch;
            peer.looked_again = None;
            tracing::warn!(
                event = "anna.thread_silent",
                "the storage thread at {addr} does not answer: reads skip it"
            );
        }
        silence
    }

    /// Notes that a thread did not answer a request that was sent at `since`.
    pub(super) fn timed_out(&mut self, now: Duration, addr: &Addr, since: Duration) -> Silence {
        let Some(peer) = self.peers.get_mut(addr) else {
            return Silence::None;
        };
        if since < self.resumed || peer.heard.is_some_and(|heard| heard >= since) {
            return Silence::None;
        }
        let first = peer.unanswered.filter(|first| *first >= self.resumed);
        peer.unanswered = Some(first.map_or(since, |first| first.min(since)));
        if peer.reset.is_some_and(|reset| reset > since) {
            return Silence::Known;
        }
        peer.reset = Some(now);
        Silence::Complete
    }

    /// Whether the thread has left a request unanswered since its last answer.
    pub(super) fn is_silent(&self, addr: &Addr) -> bool {
        self.peers.get(addr).is_some_and(|peer| peer.unanswered.is_some())
    }

    /// Number of times that any thread was given up.
    pub(super) fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Whether the thread is given up, and has been since this epoch or an earlier one.
    pub(super) fn is_given_up_since(&self, addr: &Addr, epoch: u64) -> bool {
        self.peers.get(addr).is_some_and(|peer| peer.is_given_up && peer.given_up_in <= epoch)
    }

    /// Number of threads that are given up.
    pub(super) fn given_up(&self) -> usize {
        self.given_up
    }

    /// Whether a probe to this thread is due: `None` means no. `Some` holds the time at which the last probe was sent,
    /// if it is unanswered.
    pub(super) fn probe_is_due(&self, now: Duration, addr: &Addr) -> Option<Option<Duration>> {
        let peer = self.peers.get(addr).filter(|peer| peer.unanswered.is_some())?;
        match peer.probe {
            Some((_, at)) => (now >= at + self.reply_timeout).then_some(Some(at)),
            None => Some(None),
        }
    }

    /// Notes that a probe was sent. The client forgets the thread's previous probe.
    pub(super) fn probes(&mut self, now: Duration, addr: &Addr, number: u64) {
        let Some(peer) = self.peers.get_mut(addr) else {
            return;
        };
        if let Some((before, _)) = peer.probe.replace((number, now)) {
            self.probes.remove(&before);
        }
        self.probes.insert(number, addr.clone());
    }

    /// Whether to look up again the addresses of keys whose thread is given up. Returns true when the thread has just
    /// been given up, and then at most once in [`LOOK_AGAIN`].
    pub(super) fn should_look_again(&mut self, now: Duration, addr: &Addr) -> bool {
        let Some(peer) = self.peers.get_mut(addr).filter(|peer| peer.is_given_up) else {
            return false;
        };
        let is_due = peer.looked_again.is_none_or(|at| now >= at + LOOK_AGAIN);
        if is_due {
            peer.looked_again = Some(now);
        }
        is_due
    }
}

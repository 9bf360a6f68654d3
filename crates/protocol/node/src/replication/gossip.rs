//! Gossip: each node announces its commits to all other nodes, a short time after the commit.
//!
//! No read waits for gossip, and no promise depends on its speed. A node simply does not read a commit that it does not
//! know yet. Commits are numbered, so a receiver notices lost messages and requests the missing commits again. If the
//! origin no longer keeps a commit, the commit is still in the store's log, which the nodes follow as well.
//!
//! The node keeps no state for a slow or dead peer: it hands each message to the peer's socket and forgets the message.
//! The queue of each socket is bounded in bytes and in time (`transport::Outbox`). Receivers request dropped messages
//! again by number. The node keeps the same state for all peers: its latest commits, whose records are in the version
//! index anyway, and a few numbers for each origin.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use foldhash::fast::FixedState;

use super::Replication;
use super::origin_progress::OriginProgress;
use super::pushes::{PushedValues, small_values};
use super::values::Values;
use crate::peer::{
    Address, GossipBatch, Origin, PeerMessage, RecoveredCommits, RequiredCommit, ResendRequest,
    SessionToken,
};
use crate::timers::Timer;
use crate::{NodeConfig, Turn, aging};
use aft_core::{Commit, Key, Map, Set};

/// Most keys in one batch, because the receiver installs a batch in one step. A batch of a single commit may have more.
const BATCH_KEYS_MAX: usize = 8_192;
/// Memory for this node's latest commits, in bytes. They are kept for nodes that missed them.
const RECENT_BYTES_MAX: usize = 32 << 20;
/// A node without new commits sends an empty message after this number of gossip intervals.
const HEARTBEAT_INTERVALS: u32 = 10;
/// Time between two heartbeats to the listeners. It does not depend on the gossip interval.
const HEARTBEAT_EACH: Duration = Duration::from_secs(1);
/// Most origins that are remembered. A restarted node is a new origin.
const ORIGINS_MAX: usize = 4096;
/// Most origins that are remembered and are not members: nodes that are about to join, or strangers.
const STRANGERS_MAX: usize = 256;
/// After this silence, an origin gets no more requests for missing commits. The node also forgets the origin if the
/// origin has restarted or is not a member.
const SILENT_MAX: Duration = Duration::from_secs(60);
/// A member is live if it has sent a message within this time or within two heartbeat intervals, whichever is longer.
const LIVE_WITHIN: Duration = Duration::from_secs(5);

/// State of gossip: the commits to announce, and what other nodes have announced.
pub(crate) struct Gossip {
    config: Arc<NodeConfig>,
    hasher: FixedState,
    members: Vec<Address>,
    /// The members, each with the time at which it became a member. None until the driver has named the members.
    member_since: Option<BTreeMap<Address, Duration>>,
    /// Nodes that are no longer members but have sent messages recently. They may still run transactions.
    former: BTreeSet<Address>,
    /// Processes that receive all commits but are not nodes, such as a manager.
    listeners: Vec<Address>,
    /// Number of this node's latest commit; 0 before the first one.
    last: u64,
    /// Commits that were not announced yet, oldest first.
    unsent: Vec<Arc<Commit>>,
    unsent_keys: usize,
    pub(super) pushed: PushedValues,
    /// This node's latest commits, without a gap. Empty while there are no receivers.
    recent: VecDeque<Arc<Commit>>,
    recent_bytes: usize,
    heard: Map<Origin, OriginProgress>,
    silent_intervals: u32,
    is_running: bool,
    has_heartbeat: bool,
    /// The node that is named in the last commit that the store has refuted.
    last_refuted: Option<Address>,
    counts: GossipCounts,
}

/// Messages about commits between this node and others, counted since this node started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GossipCounts {
    /// Number of sent messages. A message to several receivers counts once for each.
    pub messages_sent: u64,
    /// Number of commits in the sent messages.
    pub commits_sent: u64,
    /// Number of received messages.
    pub messages_received: u64,
    /// Number of commits in the received messages, whether they were known before or not.
    pub commits_received: u64,
    /// Number of received commits that a manager had found in the store.
    pub commits_found: u64,
    /// Number of requests to other nodes for missing commits.
    pub resends_asked: u64,
    /// Number of messages that this node refused because their sender may not send them. For example, a node may
    /// announce only its own commits.
    #[serde(default)]
    pub messages_refused: u64,
    /// Number of commits that a message announced but the store does not have. This node dropped them.
    #[serde(default)]
    pub commits_refuted: u64,
}

/// What this node has received by gossip from one incarnation of another node.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct OriginStatus {
    /// Address of the other node.
    pub node: String,
    /// Incarnation of the other node.
    pub incarnation: String,
    /// All commits of the other node up to this number have arrived. Each incarnation numbers its commits from 1.
    pub complete_to: u64,
    /// Greatest number of a commit of the other node, as far as this node knows.
    pub last: u64,
    /// Time from the last gossip message of the other node to the last event on this node, in milliseconds.
    pub silent_ms: u64,
    /// Age of the oldest commit in the last gossip message at its arrival, or else of the message itself, in milliseconds.
    /// The age includes the difference between the two clocks.
    #[serde(default)]
    pub lag_ms: u64,
}

impl Gossip {
    pub(super) fn new(config: Arc<NodeConfig>, hasher: &FixedState) -> Self {
        Self {
            config,
            hasher: hasher.clone(),
            members: Vec::new(),
            member_since: None,
            former: BTreeSet::new(),
            listeners: Vec::new(),
            last: 0,
            unsent: Vec::new(),
            unsent_keys: 0,
            pushed: PushedValues::default(),
            recent: VecDeque::new(),
            recent_bytes: 0,
            heard: Map::with_hasher(hasher.clone()),
            // Other nodes learn of a new node, and of its clock, in the first interval.
            silent_intervals: HEARTBEAT_INTERVALS,
            is_running: false,
            has_heartbeat: false,
            last_refuted: None,
            counts: GossipCounts::default(),
        }
    }

    pub(crate) fn members(&self) -> Vec<String> {
        self.members.iter().map(|member| member.to_string()).collect()
    }

    pub(crate) fn counts(&self) -> GossipCounts {
        self.counts
    }

    /// Counts a message that this node refused because its sender may not send it.
    pub(crate) fn count_refused(&mut self) {
        self.counts.messages_refused += 1;
    }

    /// Counts a commit that a message announced but the store does not have.
    pub(super) fn count_refuted(&mut self, commit: &Commit) {
        self.counts.commits_refuted += 1;
        self.last_refuted = Some(commit.replica.clone());
    }

    /// See [`Node::refuted_commits`](crate::Node::refuted_commits).
    pub(crate) fn refuted(&self) -> Option<(u64, &Address)> {
        Some((self.counts.commits_refuted, self.last_refuted.as_ref()?))
    }

    /// Treats all members as new after this machine has slept, so that they have time to send a message.
    pub(crate) fn wake(&mut self, now: Duration) {
        let since = self.member_since.iter_mut().flat_map(BTreeMap::values_mut);
        since.for_each(|since| *since = now);
    }

    /// The members that are live: they have sent a message recently.
    pub(crate) fn members_live(&self, now: Duration) -> BTreeSet<Address> {
        let heartbeats = self.config.gossip_interval * HEARTBEAT_INTERVALS * 2;
        self.members_heard_within(now, LIVE_WITHIN.max(heartbeats))
    }

    /// The members and former members that have sent a message within `time`, and the members that are newer than
    /// `time`. Empty if the driver has not named the members yet.
    pub(super) fn members_not_silent(&self, now: Duration, time: Duration) -> BTreeSet<Address> {
        let Some(since) = &self.member_since else { return BTreeSet::new() };
        let mut members = self.members_heard_within(now, time);
        let new = since.iter().filter(|(_, since)| now < **since + time);
        members.extend(new.map(|(member, _)| member.clone()));
        members.extend(self.heard_within(now, time, self.former.iter()));
        members
    }

    /// Whether the driver has named the members.
    pub(crate) fn knows_members(&self) -> bool {
        self.member_since.is_some()
    }

    /// The wall clocks of the members that have sent a message within `within`, each with the time at which the message
    /// arrived.
    pub(super) fn clocks(&self, now: Duration, within: Duration) -> Vec<(Address, u64, Duration)> {
        let mut last: BTreeMap<&Address, &OriginProgress> = BTreeMap::new();
        for (origin, heard) in &self.heard {
            let known = last.entry(&origin.node).or_insert(heard);
            if known.at < heard.at {
                *known = heard;
            }
        }
        let told = |heard: &OriginProgress| heard.wall_ns > 0 && now < heard.at + within;
        let members = self.members.iter().filter_map(|member| Some((member, last.get(member)?)));
        let members = members.filter(|(_, heard)| told(heard));
        members.map(|(member, heard)| (member.clone(), heard.wall_ns, heard.at)).collect()
    }

    /// The members that have sent a message within `time`.
    fn members_heard_within(&self, now: Duration, time: Duration) -> BTreeSet<Address> {
        self.heard_within(now, time, self.members.iter())
    }

    fn heard_within<'a>(
        &self,
        now: Duration,
        time: Duration,
        nodes: impl Iterator<Item = &'a Address>,
    ) -> BTreeSet<Address> {
        let heard = self.heard.iter().filter(|(_, heard)| now < heard.at + time);
        let heard: BTreeSet<&str> = heard.map(|(origin, _)| &*origin.node).collect();
        nodes.filter(|node| heard.contains(&***node)).cloned().collect()
    }

    /// Whether there are members or listeners that receive commits.
    fn has_audience(&self) -> bool {
        !self.members.is_empty() || !self.listeners.is_empty()
    }

    /// Drops the stored commits if no receiver is left. A receiver that comes later requests them or reads the log.
    fn audience_changed(&mut self) {
        if !self.has_audience() {
            self.unsent = Vec::new();
            self.unsent_keys = 0;
            self.recent = VecDeque::new();
            self.recent_bytes = 0;
        }
    }

    /// Numbers a commit of this node, and keeps the commit for gossip if there are receivers.
    fn note_own(&mut self, commit: &Arc<Commit>) {
        self.last += 1;
        if !self.has_audience() {
            return;
        }
        self.unsent.push(commit.clone());
        self.unsent_keys += commit.keys.len();
        self.recent.push_back(commit.clone());
        self.recent_bytes += commit.memory_bytes();
        let now = commit.version.timestamp.0;
        let old = aging::forgettable(&self.recent, self.config.retry_window, |earlier| {
            Duration::from_nanos(now.saturating_sub(earlier.version.timestamp.0))
        });
        let most = self.config.gossip_recent_max.min(self.recent.len() - old);
        while self.recent.len() > most || self.recent_bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.recent.pop_front() else { break };
            self.recent_bytes -= oldest.memory_bytes();
        }
    }

    pub(crate) fn is_member(&self, node: &Address) -> bool {
        self.member_since.as_ref().is_some_and(|since| since.contains_key(node))
    }

    /// Whether there is room to remember a new origin.
    fn has_room_for(&self, origin: &Origin) -> bool {
        let is_member = |node: &Address| self.is_member(node);
        self.heard.len() < ORIGINS_MAX
            && (is_member(&origin.node)
                || self.heard.keys().filter(|known| !is_member(&known.node)).count()
                    < STRANGERS_MAX)
    }

    /// Forgets origins that will send no more messages. Otherwise this node would remember every incarnation of every
    /// node.
    fn forget_silent(&mut self, now: Duration) {
        let is_silent = |heard: &OriginProgress| now >= heard.at + SILENT_MAX;
        if !self.heard.values().any(is_silent) {
            return;
        }
        let mut newest: BTreeMap<Address, Duration> = BTreeMap::new();
        for (origin, heard) in &self.heard {
            let at = newest.entry(origin.node.clone()).or_default();
            *at = heard.at.max(*at);
        }
        let members = &self.members;
        self.heard.retain(|origin, heard| {
            let has_later = newest.get(&origin.node).is_some_and(|at| *at > heard.at);
            !is_silent(heard) || (!has_later && members.contains(&origin.node))
        });
    }

    pub(crate) fn told(&self) -> u64 {
        self.last
    }

    pub(crate) fn heard_status(&self, now: Duration) -> Vec<OriginStatus> {
        let heard = self.heard.iter().map(|(origin, heard)| OriginStatus {
            node: origin.node.to_string(),
            incarnation: origin.incarnation.to_string(),
            complete_to: heard.prefix,
            last: heard.last,
            silent_ms: u64::try_from(now.saturating_sub(heard.at).as_millis()).unwrap_or(u64::MAX),
            lag_ms: heard.lag_ms,
        });
        let mut heard: Vec<_> = heard.collect();
        heard.sort_by(|a, b| (&a.node, &a.incarnation).cmp(&(&b.node, &b.incarnation)));
        heard
    }

    /// Returns `required` with its commit, if this node has made that commit recently.
    pub(crate) fn with_commit(&self, me: &Origin, required: &RequiredCommit) -> RequiredCommit {
        let number = match &required.token.place {
            Some(_) if required.token.is_cumulative() => None,
            Some((origin, number)) if origin == me => number.checked_sub(self.recent_from()),
            _ => None,
        };
        let own = number.and_then(|place| self.recent.get(usize::try_from(place).ok()?));
        // The client may have changed the token.
        let own = own.filter(|own| {
            own.version.writer.transaction_id() == required.token.attempt.transaction_id()
        });
        RequiredCommit {
            commit: required.commit.clone().or_else(|| own.cloned()),
            ..required.clone()
        }
    }

    /// Whether all commits of an origin up to a number have arrived, by gossip or in a log scan.
    pub(super) fn has_arrived(
        &self,
        origin: &Origin,
        number: u64,
        has_read_log_since: impl Fn(Duration) -> bool,
    ) -> bool {
        self.heard.get(origin).is_some_and(|heard| {
            number < heard.first_lacking() && heard.left_to_log.is_none_or(has_read_log_since)
        })
    }

    /// Notes that a log scan has ended, which has brought all commits from before `began`.
    pub(super) fn scanned(&mut self, began: Duration) {
        self.heard.values_mut().for_each(|heard| heard.thinned.scanned(began));
    }

    /// Number of the oldest own commit that this node can send again.
    fn recent_from(&self) -> u64 {
        self.last + 1 - self.recent.len() as u64
    }
}

impl Gossip {
    /// Replaces the list of members.
    pub(crate) fn set_members(&mut self, now: Duration, members: Vec<Address>) {
        self.members =
            members.into_iter().filter(|member| *member != self.config.address).collect();
        let before = self.member_since.take().unwrap_or_default();
        let former = self.former.iter().chain(before.keys());
        let mut former = self.heard_within(now, SILENT_MAX, former);
        former.retain(|node| !self.members.contains(node));
        self.former = former;
        let since = self.members.iter().map(|member| {
            let since = before.get(member).copied().unwrap_or(now);
            (member.clone(), since)
        });
        self.member_since = Some(since.collect());
        self.audience_changed();
    }

    /// Whether a member is live.
    pub(crate) fn is_live(&self, now: Duration, node: &Address) -> bool {
        self.members_live(now).contains(node)
    }

    /// Replaces the list of processes that receive all commits but are not nodes.
    pub(crate) fn set_listeners(&mut self, listeners: Vec<Address>) {
        self.listeners = listeners;
        self.audience_changed();
    }

    /// Queues a commit of this node for gossip. Returns the number of the commit.
    pub(crate) fn queue(&mut self, turn: &mut Turn<'_>, commit: &Arc<Commit>) -> u64 {
        self.note_own(commit);
        if self.unsent.len() >= self.config.gossip_batch_max || self.unsent_keys >= BATCH_KEYS_MAX {
            self.send_unsent(turn, None);
        }
        self.last
    }

    /// Starts the timers of gossip and heartbeats if they are needed, unless they run already.
    pub(crate) fn start(&mut self, turn: &mut Turn<'_>) {
        if !self.is_running && self.has_audience() {
            self.is_running = true;
            turn.timers.set(turn.now.elapsed + self.config.gossip_interval, Timer::Gossip);
        }
        if !self.has_heartbeat && !self.listeners.is_empty() {
            self.has_heartbeat = true;
            turn.timers.set(turn.now.elapsed, Timer::Heartbeat);
        }
    }

    /// Sends a heartbeat to the listeners. It names only commits that were already announced.
    pub(crate) fn heartbeat(&mut self, turn: &mut Turn<'_>) {
        let listeners = self.listeners.clone();
        if listeners.is_empty() {
            self.has_heartbeat = false;
            return;
        }
        let told = self.last - self.unsent.len() as u64;
        let origin = self.config.origin();
        let nothing = GossipBatch {
            origin,
            first: told + 1,
            last: told,
            wall_ns: turn.now.wall_ns,
            commits: Vec::new(),
            values: Vec::new(),
        };
        self.send_batch(turn, &nothing, &listeners);
        turn.timers.set(turn.now.elapsed + HEARTBEAT_EACH, Timer::Heartbeat);
    }

    /// Handles the end of a gossip interval.
    fn end_interval(&mut self, turn: &mut Turn<'_>, cache: Option<&Values>) {
        self.forget_silent(turn.now.elapsed);
        if !self.has_audience() {
            self.is_running = false;
            return;
        }
        self.silent_intervals += 1;
        let is_due = self.silent_intervals >= HEARTBEAT_INTERVALS;
        if is_due || !self.unsent.is_empty() {
            self.send_unsent(turn, cache);
        }
        self.ask_for_gaps(turn);
        turn.timers.set(turn.now.elapsed + self.config.gossip_interval, Timer::Gossip);
    }

    /// Announces all remaining commits at once, because this node is shutting down.
    pub(crate) fn flush(&mut self, turn: &mut Turn<'_>) {
        if !self.unsent.is_empty() {
            self.send_unsent(turn, None);
        }
    }

    /// With a `cache`, the members also get the small values of the commits, unless a push has had them.
    fn send_unsent(&mut self, turn: &mut Turn<'_>, cache: Option<&Values>) {
        self.silent_intervals = 0;
        let unsent = std::mem::take(&mut self.unsent);
        self.unsent_keys = 0;
        let (members, listeners) = (self.members.clone(), self.listeners.clone());
        let mut batch = GossipBatch {
            origin: self.config.origin(),
            first: self.last + 1 - unsent.len() as u64,
            last: self.last,
            wall_ns: turn.now.wall_ns,
            commits: unsent,
            values: Vec::new(),
        };
        // Listeners compare the announcements with the store's log, which contains all commits. So they get the
        // complete batch. They have their own heartbeats and need no empty batch.
        if !batch.commits.is_empty() {
            self.send_batch(turn, &batch, &listeners);
        }
        batch.commits = without_overwritten(batch.commits, &self.hasher);
        let values = cache.map(|cache| small_values(cache, &batch.commits)).unwrap_or_default();
        let pushed = std::mem::take(&mut self.pushed);
        for member in members {
            batch.values = pushed.lacked_by(&member, &batch.commits, &values);
            self.send_batch(turn, &batch, &[member]);
        }
    }

    pub(super) fn send_batch(
        &mut self,
        turn: &mut Turn<'_>,
        batch: &GossipBatch,
        receivers: &[Address],
    ) {
        for to in receivers.iter().cloned() {
            self.counts.messages_sent += 1;
            self.counts.commits_sent += batch.commits.len() as u64;
            let message = PeerMessage::Commits(batch.clone());
            turn.send(to, message);
        }
    }

    /// Requests missing commits from their origins. Before that, a late message has one interval to arrive.
    fn ask_for_gaps(&mut self, turn: &mut Turn<'_>) {
        let (now, each) = (turn.now.elapsed, self.config.gossip_interval);
        let mut asks = Vec::new();
        for (origin, heard) in &mut self.heard {
            let Some((first, last)) = heard.gap() else {
                heard.asked = None;
                continue;
            };
            match heard.asked {
                _ if now >= heard.at + SILENT_MAX => {}
                // The gap is new: the missing message may still arrive.
                None => heard.asked = Some(now),
                Some(asked) if now < asked + each => {}
                Some(_) => {
                    heard.asked = Some(now);
                    asks.push((origin.clone(), first, last));
                }
            }
        }
        // Sorted, so that the order does not depend on the hash map.
        asks.sort();
        for (origin, first, last) in asks {
            self.counts.resends_asked += 1;
            let asker = self.config.address.clone();
            let resend = ResendRequest { asker, incarnation: origin.incarnation, first, last };
            let message = PeerMessage::ResendRequest(resend);
            turn.send(origin.node, message);
        }
    }

    /// Asks the origin of a cumulative token for the commits that have not arrived, so that a client does not wait for the
    /// next interval. A client may have changed the token, so only a known origin is asked.
    /// Returns how long the answer is worth a wait before the store is asked, if the origin was asked.
    pub(crate) fn ask_up_to(&self, turn: &mut Turn<'_>, token: &SessionToken) -> Option<Duration> {
        let (origin, last) = token.place.clone().filter(|_| token.is_cumulative())?;
        let heard = self.heard.get(&origin).filter(|heard| heard.first_lacking() <= last)?;
        let (asker, first) = (self.config.address.clone(), heard.first_lacking());
        let resend = ResendRequest { asker, incarnation: origin.incarnation, first, last };
        turn.send(origin.node, PeerMessage::ResendRequest(resend));
        Some(self.config.peer_timeout / 100)
    }

    /// The answer to a request for missing commits.
    pub(super) fn batch_again(
        &self,
        turn: &Turn<'_>,
        asked: &ResendRequest,
    ) -> Option<GossipBatch> {
        if asked.incarnation != self.config.incarnation || asked.first > asked.last {
            return None;
        }
        // Older commits are in the store's log. The reply covers their numbers, so that the other node does not request
        // them again.
        let from = asked.first.max(self.recent_from());
        let count = asked.last.min(self.last).saturating_sub(from).saturating_add(1);
        let count = usize::try_from(count).unwrap_or(usize::MAX).min(self.config.gossip_batch_max);
        let skip = usize::try_from(from - self.recent_from()).unwrap_or(usize::MAX);
        let mut keys = 0;
        let is_in_batch = |commit: &&Arc<Commit>| {
            let is_first = keys == 0;
            keys += commit.keys.len();
            is_first || keys <= BATCH_KEYS_MAX
        };
        let recent = self.recent.iter().skip(skip).take(count);
        let commits: Vec<_> = recent.take_while(is_in_batch).cloned().collect();
        let last = from - 1 + commits.len() as u64;
        let (origin, first) = (self.config.origin(), asked.first);
        let wall_ns = turn.now.wall_ns;
        Some(GossipBatch { origin, first, last, wall_ns, commits, values: Vec::new() })
    }
}

impl Replication {
    pub(crate) fn end_gossip_interval(&mut self, turn: &mut Turn<'_>) {
        self.gossip.end_interval(turn, self.config.plain_keys.then_some(&self.values));
    }

    /// Learns commits that a manager found in the store.
    pub(crate) fn on_recovered_commits(&mut self, turn: &mut Turn<'_>, found: RecoveredCommits) {
        let (counts, commits) = (&mut self.gossip.counts, found.commits.len() as u64);
        counts.messages_received += 1;
        if !self.gossip.listeners.contains(&found.manager) {
            counts.messages_refused += 1;
            return;
        }
        counts.commits_received += commits;
        counts.commits_found += commits;
        for commit in &found.commits {
            self.learn_unconfirmed(turn, commit);
        }
    }

    /// Learns commits that another node announces.
    pub(crate) fn on_gossip(&mut self, turn: &mut Turn<'_>, batch: GossipBatch) {
        if batch.origin.node == self.config.address {
            return;
        }
        self.gossip.counts.messages_received += 1;
        self.gossip.counts.commits_received += batch.commits.len() as u64;
        // A node may announce only its own commits.
        if batch.commits.iter().any(|commit| commit.replica != batch.origin.node) {
            self.gossip.counts.messages_refused += 1;
            return;
        }
        self.keep_announced_values(&batch);
        for commit in &batch.commits {
            self.learn_unconfirmed(turn, commit);
        }
        let is_thinned =
            (batch.commits.len() as u64) < (batch.last + 1).saturating_sub(batch.first);
        if is_thinned {
            // The commits that were left out wrote older versions of the keys in this batch.
            let written = batch.commits.iter().flat_map(|commit| &commit.keys);
            written.for_each(|written| self.index.note_older(&written.key));
        }
        let is_known = self.gossip.heard.contains_key(&batch.origin);
        if !is_known && !self.gossip.has_room_for(&batch.origin) {
            return;
        }
        if !is_known {
            // The other node may have just started, and may be waiting for this node's clock.
            self.gossip.silent_intervals = HEARTBEAT_INTERVALS;
        }
        let heard = &mut self.gossip.heard;
        // Earlier commits are in the store's log, which this node has read or follows.
        let before = batch.first.saturating_sub(1);
        let heard = heard.entry(batch.origin).or_insert_with(|| OriginProgress {
            prefix: before,
            left_to_log: (before > 0).then_some(turn.now.elapsed),
            last: before,
            ..OriginProgress::default()
        });
        heard.at = turn.now.elapsed;
        heard.wall_ns = batch.wall_ns;
        match is_thinned {
            true => heard.thinned.add(batch.first.max(heard.prefix + 1), batch.last, heard.at),
            false => heard.thinned.fill(batch.first, batch.last),
        }
        heard.add(batch.first, batch.last);
        let times = batch.commits.iter().map(|commit| commit.version.timestamp.0);
        let oldest_ns = times.chain([batch.wall_ns]).filter(|time| *time > 0).min();
        heard.lag_ms =
            oldest_ns.map_or(0, |time| turn.now.wall_ns.saturating_sub(time) / 1_000_000);
    }
}

/// Leaves out each commit whose keys were all written again by later commits of the same batch.
fn without_overwritten(commits: Vec<Arc<Commit>>, hasher: &FixedState) -> Vec<Arc<Commit>> {
    let mut newest: Map<Key, Arc<Commit>> = Map::with_hasher(hasher.clone());
    for commit in &commits {
        for written in &commit.keys {
            let known = newest.entry(written.key.clone()).or_insert_with(|| commit.clone());
            if known.version < commit.version {
                *known = commit.clone();
            }
        }
    }
    let live: Set<_> = {
        let mut live = Set::with_hasher(hasher.clone());
        live.extend(newest.into_values().map(|commit| commit.version.clone()));
        live
    };
    commits.into_iter().filter(|commit| live.contains(&commit.version)).collect()
}

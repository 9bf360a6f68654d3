//! Watches the journals of other processes, and finds those that nobody keeps. Only progress rests on this.

use std::collections::BTreeMap;
use std::time::Duration;

use aft_api::v1::{Entry, Failure, TransactResponse};
use aft_calls::JournalState;
use prost::Message;

use crate::errands::{Errand, Purpose, entries_of, members_of};
use crate::journal::{JOURNALS_KEY, JournalName};
use crate::names::journal_keys;
use crate::scheduler::Scheduler;

const POLL_EACH: Duration = Duration::from_secs(1);
/// While there is no sign of another scheduler.
const POLL_ALONE_EACH: Duration = Duration::from_secs(5);
/// A keeper writes four times during these polls. They are counted and not timed, because in an outage nobody can write.
const SILENT_POLLS_MAX: u32 = 6;
const JOURNALS_PER_POLL: usize = 128;

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    Busy,
    #[default]
    Unread,
    /// It has no unfinished call, but its owner may be alive, or only paused.
    Idle,
    /// It has no unfinished call, and its owner has stopped.
    Closed,
}

#[derive(Default)]
struct Watch {
    activity: Activity,
    /// The timestamps of its two states at the last poll, and the number of that poll.
    versions: [u64; 2],
    last_poll: u64,
    silent_polls: u32,
}

#[derive(Default)]
pub(crate) struct Watches {
    journals: BTreeMap<JournalName, Watch>,
    polls: u64,
    is_polling: bool,
    polled_at: Duration,
}

impl Watches {
    fn has(&self, activity: Activity) -> bool {
        self.journals.values().any(|watch| watch.activity == activity)
    }

    /// Idle journals take turns, because each crash leaves one.
    fn next_names(&self) -> Vec<JournalName> {
        let open = self.journals.iter().filter(|(_, watch)| watch.activity != Activity::Closed);
        let mut open: Vec<_> = open.collect();
        open.sort_by_key(|(_, watch)| (watch.activity, watch.last_poll));
        open.into_iter().take(JOURNALS_PER_POLL).map(|(name, _)| name.clone()).collect()
    }
}

fn state_in(entry: &Entry) -> Option<JournalState> {
    JournalState::decode(entry.value.clone()?).ok()
}

impl Scheduler {
    pub(crate) fn check_journals(&mut self) {
        let watches = &self.watches;
        let has_company = self.has_peers || watches.has(Activity::Busy);
        let pause = if has_company { POLL_EACH } else { POLL_ALONE_EACH };
        if watches.polls == 0 || self.now >= watches.polled_at + pause {
            self.poll_journals();
        }
    }

    fn poll_journals(&mut self) {
        if self.watches.is_polling || self.is_stopping() || self.cluster.choose_sidecar().is_none()
        {
            return;
        }
        self.watches.is_polling = true;
        self.watches.polls += 1;
        self.watches.polled_at = self.now;
        let names = self.watches.next_names();
        let states = names.iter().flat_map(|name| journal_keys(name));
        let keys = [JOURNALS_KEY.to_owned()].into_iter().chain(states).collect();
        let errand = Errand::get(keys, Purpose::PollJournals(names));
        self.submit_with_deadline(errand.with_reserved_keys());
    }

    pub(crate) fn end_journal_poll(
        &mut self,
        names: Vec<JournalName>,
        read: Result<TransactResponse, Failure>,
    ) {
        self.watches.is_polling = false;
        let mut entries = read.into_iter().flat_map(entries_of);
        let Some(listing) = entries.next() else { return };
        self.take_listing(listing);
        let states: Vec<_> = entries.collect();
        let has_read_any = !names.is_empty();
        for (name, [owners, takers]) in names.into_iter().zip(states.as_chunks().0) {
            self.judge_journal(name, owners, takers);
        }
        // A restarted scheduler takes up its calls without a pause.
        let is_crowded = has_read_any && self.watches.has(Activity::Busy);
        if self.watches.has(Activity::Unread) && !is_crowded {
            self.poll_journals();
        }
    }

    fn take_listing(&mut self, listing: Entry) {
        let mut is_listed = false;
        for member in members_of(listing) {
            let name = String::from_utf8_lossy(&member);
            if *name == *self.journal.name {
                is_listed = true;
            } else if !self.watches.journals.contains_key(&*name) {
                self.watches.journals.insert(name.into(), Watch::default());
            }
        }
        // The store may have lost the name.
        self.journal.is_listed &= is_listed;
    }

    fn judge_journal(&mut self, name: JournalName, owners: &Entry, takers: &Entry) {
        let Some(watch) = self.watches.journals.get_mut(&name) else { return };
        let versions = [owners.timestamp_ns, takers.timestamp_ns];
        let has_changed = std::mem::replace(&mut watch.versions, versions) != versions;
        let is_first_look = watch.activity == Activity::Unread;
        let owner = state_in(owners).unwrap_or_default();
        let taker = state_in(takers).filter(|taker| taker.owners_beat == owner.beat);
        let state = taker.as_ref().unwrap_or(&owner);
        watch.last_poll = self.watches.polls;
        watch.silent_polls = if has_changed { 0 } else { watch.silent_polls.saturating_add(1) };
        watch.activity = match (state.unfinished.is_empty(), owner.is_released) {
            (false, _) => Activity::Busy,
            (true, false) => Activity::Idle,
            (true, true) => Activity::Closed,
        };
        // Two processes cannot listen at one address.
        let is_predecessors = is_first_look && state.address == self.config.address;
        let is_orphaned =
            state.is_released || is_predecessors || watch.silent_polls >= SILENT_POLLS_MAX;
        if let Some(owners_beat) = self.takeovers.owners_beat(&name) {
            // Of two schedulers that have taken it at once, the one with the lower name goes on.
            let has_rival = has_changed && !is_orphaned && *state.keeper < *self.journal.name;
            if owner.beat > owners_beat || (taker.is_some() && has_rival) {
                self.give_back(&name);
            }
        } else if is_orphaned && !state.unfinished.is_empty() && !self.is_stopping() {
            self.take_over(name, owner.beat, state);
        }
    }
}

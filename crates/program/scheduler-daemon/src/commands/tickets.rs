//! Follows the commands that change the store by their tickets, so that a repeated command takes effect once.

use std::collections::VecDeque;
use std::time::Duration;

use aft_calls::{CommandReply, CommandState};
use foldhash::HashMap;

use super::{HELD_MAX, done, failed, pending, reply};

/// For how long the result of a command is remembered.
const KEPT: Duration = Duration::from_secs(600);
/// The most memory of all results. Beyond it, the oldest ones are forgotten early.
const RESULTS_BYTES_MAX: usize = 32 << 20;
/// The memory of a result without its text.
const RESULT_BYTES: usize = 128;
/// The most deployments and rollbacks in progress. Each may hold a release.
const DEPLOYMENTS_MAX: usize = 16;

pub(crate) type Ticket = [u8; 16];

/// What a command with a ticket does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Work {
    Deployment,
    Put,
}

struct InProgress<Sender> {
    work: Work,
    /// Who waits for the result, and until when.
    held: Option<(Sender, Duration)>,
}

/// `Sender` is the route of a reply. The limits of the scheduler bound the puts in progress.
pub(crate) struct Tickets<Sender> {
    in_progress: HashMap<Ticket, InProgress<Sender>>,
    deployments: usize,
    /// The ends of the waits, in their order. The command of an entry may have got its reply since.
    holds: VecDeque<(Duration, Ticket)>,
    /// The number of a version, which is 0 for a put, or the cause of a failure.
    results: HashMap<Ticket, Result<u32, String>>,
    /// When each result is forgotten, in this order.
    expiries: VecDeque<(Duration, Ticket)>,
    results_bytes: usize,
    replies: Vec<(Sender, CommandReply)>,
}

impl<Sender> Tickets<Sender> {
    pub(crate) fn new() -> Self {
        Self {
            in_progress: HashMap::default(),
            deployments: 0,
            holds: VecDeque::new(),
            results: HashMap::default(),
            expiries: VecDeque::new(),
            results_bytes: 0,
            replies: Vec::new(),
        }
    }

    pub(crate) fn knows(&self, ticket: &Ticket) -> bool {
        self.in_progress.contains_key(ticket) || self.results.contains_key(ticket)
    }

    pub(crate) fn has_room_for(&self, work: Work) -> bool {
        work == Work::Put || self.deployments < DEPLOYMENTS_MAX
    }

    /// Notes the command of an unknown ticket. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, ticket: Ticket, work: Work) {
        self.deployments += usize::from(work == Work::Deployment);
        self.in_progress.insert(ticket, InProgress { work, held: None });
    }

    /// Replies with the result of a command, as soon as there is one.
    pub(crate) fn follow(&mut self, now: Duration, ticket: Ticket, sender: Sender) {
        if let Some(command) = self.in_progress.get_mut(&ticket) {
            let until = now + HELD_MAX;
            let earlier = command.held.replace((sender, until));
            self.replies.extend(earlier.map(|(sender, _)| (sender, still_pending(command.work))));
            return self.holds.push_back((until, ticket));
        }
        let unknown = || {
            let why =
                "the scheduler does not know the command, for example because it has restarted";
            reply(CommandState::Unknown, why.to_owned())
        };
        self.replies.push((sender, self.results.get(&ticket).map_or_else(unknown, reply_of)));
    }

    pub(crate) fn end(&mut self, now: Duration, ticket: Ticket, result: Result<u32, String>) {
        let Some(command) = self.in_progress.remove(&ticket) else { return };
        self.deployments -= usize::from(command.work == Work::Deployment);
        self.replies.extend(command.held.map(|(sender, _)| (sender, reply_of(&result))));
        self.results_bytes += bytes_of(&result);
        self.results.insert(ticket, result);
        self.expiries.push_back((now + KEPT, ticket));
        self.forget_results(now);
    }

    fn forget_results(&mut self, now: Duration) {
        while let Some((_, ticket)) = self
            .expiries
            .pop_front_if(|(expiry, _)| *expiry <= now || self.results_bytes > RESULTS_BYTES_MAX)
        {
            self.results_bytes -= self.results.remove(&ticket).as_ref().map_or(0, bytes_of);
        }
    }

    /// Ends the waits that have lasted long enough.
    pub(crate) fn tick(&mut self, now: Duration) {
        while let Some(&(until, ticket)) = self.holds.front() {
            if let Some(command) = self.in_progress.get_mut(&ticket) {
                if now < until {
                    return;
                }
                let due = command.held.take_if(|(_, until)| *until <= now);
                self.replies.extend(due.map(|(sender, _)| (sender, still_pending(command.work))));
            }
            self.holds.pop_front();
        }
    }

    pub(crate) fn next_tick(&self) -> Option<Duration> {
        self.holds.front().map(|(until, _)| *until)
    }

    pub(crate) fn next_reply(&mut self) -> Option<(Sender, CommandReply)> {
        self.replies.pop()
    }
}

fn reply_of(result: &Result<u32, String>) -> CommandReply {
    match result {
        Ok(version) => CommandReply { version: *version, ..done() },
        Err(why) => failed(why),
    }
}

fn still_pending(work: Work) -> CommandReply {
    let what = match work {
        Work::Deployment => {
            "the scheduler waits for an executor to load the code, or for the store"
        }
        Work::Put => "the scheduler waits for a sidecar to store the value",
    };
    pending(what.to_owned())
}

fn bytes_of(result: &Result<u32, String>) -> usize {
    RESULT_BYTES + result.as_ref().err().map_or(0, String::len)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = [1; 16];

    fn replies(tickets: &mut Tickets<&'static str>) -> Vec<(&'static str, CommandState, u32)> {
        let replies = std::iter::from_fn(|| tickets.next_reply());
        replies.map(|(sender, reply)| (sender, reply.state(), reply.version)).collect()
    }

    #[test]
    fn each_request_gets_one_reply_and_the_result_stays() {
        let mut tickets = Tickets::new();
        tickets.follow(Duration::ZERO, TICKET, "early");
        assert_eq!(replies(&mut tickets), [("early", CommandState::Unknown, 0)]);
        tickets.begin(TICKET, Work::Deployment);
        tickets.follow(Duration::ZERO, TICKET, "first");
        tickets.follow(HELD_MAX / 2, TICKET, "second");
        tickets.tick(HELD_MAX);
        assert_eq!(replies(&mut tickets), [("first", CommandState::Pending, 0)]);
        tickets.tick(2 * HELD_MAX);
        assert_eq!(replies(&mut tickets), [("second", CommandState::Pending, 0)]);
        tickets.follow(2 * HELD_MAX, TICKET, "third");
        tickets.end(2 * HELD_MAX, TICKET, Ok(4));
        assert_eq!(replies(&mut tickets), [("third", CommandState::Done, 4)]);
        tickets.tick(2 * HELD_MAX);
        assert_eq!(tickets.next_tick(), None);
        tickets.follow(KEPT, TICKET, "late");
        assert_eq!(replies(&mut tickets), [("late", CommandState::Done, 4)]);
    }

    #[test]
    fn results_and_deployments_are_bounded() {
        let mut tickets: Tickets<()> = Tickets::new();
        let all: Vec<Ticket> = (0..DEPLOYMENTS_MAX as u8).map(|number| [number; 16]).collect();
        all.iter().for_each(|ticket| tickets.begin(*ticket, Work::Deployment));
        assert!(!tickets.has_room_for(Work::Deployment) && tickets.has_room_for(Work::Put));
        for ticket in &all {
            tickets.end(Duration::ZERO, *ticket, Err("x".repeat(RESULTS_BYTES_MAX / 8)));
        }
        assert!(tickets.has_room_for(Work::Deployment));
        assert_eq!(all.iter().filter(|ticket| tickets.knows(ticket)).count(), 7);
        assert!(!tickets.knows(&all[0]));
    }
}

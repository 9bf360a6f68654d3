//! Follows commands by their tickets, so that no reply is lost between two polls, and a repeated command takes effect once.

use std::collections::VecDeque;
use std::time::Duration;

use aft_calls::{CallResult, CommandReply, CommandState, FaultKind};
use foldhash::HashMap;
use prost::Message;

use super::shelf::Shelf;
use super::{HELD_MAX, Work, done, fault, pending, reply};

/// For how long a reply waits for a client that was between two polls, and the most memory of all such replies.
const UNSENT_KEPT: Duration = Duration::from_secs(60);
const UNSENT_BYTES_MAX: usize = 256 << 20;
/// The same for the sent replies of calls and writes, which a broken connection may have lost.
const SENT_KEPT: Duration = Duration::from_secs(10);
const SENT_BYTES_MAX: usize = 16 << 20;
/// The same for the sent replies of other changes. They are rare, and calls must not push them out.
const CHANGES_KEPT: Duration = Duration::from_secs(600);
const CHANGES_BYTES_MAX: usize = 16 << 20;
/// A larger result is not copied when it is sent. A fault is always smaller.
const COPIED_BYTES_MAX: usize = 64 << 10;

pub(crate) type Ticket = [u8; 16];

struct InProgress<Sender> {
    work: Work,
    /// Who waits for the reply, and until when.
    held: Option<(Sender, Duration)>,
}

/// `Sender` is the route of a reply. The limits of the scheduler and of the lobby bound the commands in progress.
pub(crate) struct Tickets<Sender> {
    in_progress: HashMap<Ticket, InProgress<Sender>>,
    /// The ends of the waits, in their order. The command of an entry may have got its reply since.
    holds: VecDeque<(Duration, Ticket)>,
    unsent: Shelf<(Work, Box<CommandReply>)>,
    /// These two have encoded replies, which keep no buffer of a larger message alive.
    sent: Shelf<Vec<u8>>,
    changes: Shelf<Vec<u8>>,
    replies: Vec<(Sender, Vec<u8>)>,
}

impl<Sender> Tickets<Sender> {
    pub(crate) fn new() -> Self {
        Self {
            in_progress: HashMap::default(),
            holds: VecDeque::new(),
            unsent: Shelf::new(UNSENT_KEPT, UNSENT_BYTES_MAX),
            sent: Shelf::new(SENT_KEPT, SENT_BYTES_MAX),
            changes: Shelf::new(CHANGES_KEPT, CHANGES_BYTES_MAX),
            replies: Vec::new(),
        }
    }

    pub(crate) fn knows(&self, ticket: &Ticket) -> bool {
        self.in_progress.contains_key(ticket)
            || self.unsent.get(ticket).is_some()
            || self.sent_reply(ticket).is_some()
    }

    fn sent_reply(&self, ticket: &Ticket) -> Option<&Vec<u8>> {
        self.sent.get(ticket).or_else(|| self.changes.get(ticket))
    }

    /// Whether a reply waits for its client's next poll.
    pub(crate) fn has_unsent(&self) -> bool {
        !self.unsent.is_empty()
    }

    /// Notes the command of an unknown ticket. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, ticket: Ticket, work: Work) {
        self.in_progress.insert(ticket, InProgress { work, held: None });
    }

    /// Sends the reply of a command, as soon as there is one.
    pub(crate) fn follow(&mut self, now: Duration, ticket: Ticket, sender: Sender) {
        if let Some(command) = self.in_progress.get_mut(&ticket) {
            let until = now + HELD_MAX;
            let earlier = command.held.replace((sender, until));
            self.replies.extend(earlier.map(|(sender, _)| (sender, still_pending(command.work))));
            return self.holds.push_back((until, ticket));
        }
        if let Some((work, reply)) = self.unsent.take(&ticket) {
            return self.send(now, ticket, work, sender, &reply);
        }
        self.replies.push((sender, self.sent_reply(&ticket).cloned().unwrap_or_else(unknown)));
    }

    pub(crate) fn end(&mut self, now: Duration, ticket: Ticket, reply: CommandReply) {
        let Some(InProgress { work, held }) = self.in_progress.remove(&ticket) else { return };
        match held {
            Some((sender, _)) => self.send(now, ticket, work, sender, &reply),
            // The client repeats this command, and the store has its result.
            None if work == Work::Await => {}
            None => {
                let bytes = size_of::<CommandReply>() + reply.encoded_len();
                self.unsent.put(now, ticket, (work, Box::new(reply)), bytes);
            }
        }
    }

    fn send(
        &mut self,
        now: Duration,
        ticket: Ticket,
        work: Work,
        to: Sender,
        reply: &CommandReply,
    ) {
        let body = reply.encode_to_vec();
        let shelf = match work {
            Work::Call | Work::Write => &mut self.sent,
            Work::Deployment | Work::Change => &mut self.changes,
            // These have no effect, so their clients can repeat them.
            Work::Await | Work::Read => return self.replies.push((to, body)),
        };
        let has_large_result = reply.result.is_some() && body.len() > COPIED_BYTES_MAX;
        let copy = if has_large_result { without_result(reply) } else { body.clone() };
        let bytes = copy.len();
        shelf.put(now, ticket, copy, bytes);
        self.replies.push((to, body));
    }

    /// Ends the waits that have lasted long enough, and forgets old replies.
    pub(crate) fn tick(&mut self, now: Duration) {
        self.unsent.forget_old(now);
        self.sent.forget_old(now);
        self.changes.forget_old(now);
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

    /// An encoded [`CommandReply`].
    pub(crate) fn next_reply(&mut self) -> Option<(Sender, Vec<u8>)> {
        self.replies.pop()
    }
}

fn unknown() -> Vec<u8> {
    let why = "the scheduler does not know the command, for example because it has restarted";
    reply(CommandState::Unknown, why.to_owned()).encode_to_vec()
}

/// What a client learns whose connection has lost a large result.
fn without_result(reply: &CommandReply) -> Vec<u8> {
    let why = "the call has taken effect, but its result was lost on the way to the client";
    let lost = Some(fault(FaultKind::ResultLost, why.to_owned()));
    let result = Some(CallResult { fault: lost, ..CallResult::default() });
    CommandReply { call_id: reply.call_id.clone(), result, ..done() }.encode_to_vec()
}

fn still_pending(work: Work) -> Vec<u8> {
    let what = match work {
        Work::Deployment => {
            "the scheduler waits for an executor to load the code, or for the store"
        }
        Work::Call | Work::Await => "the scheduler waits for the call, or for the store",
        Work::Change | Work::Write | Work::Read => "the scheduler waits for the store",
    };
    pending(what.to_owned()).encode_to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICKET: Ticket = [1; 16];

    fn next_reply(tickets: &mut Tickets<&'static str>) -> Option<(&'static str, CommandReply)> {
        let (sender, body) = tickets.next_reply()?;
        Some((sender, CommandReply::decode(body.as_slice()).unwrap()))
    }

    fn replies(tickets: &mut Tickets<&'static str>) -> Vec<(&'static str, CommandState, u32)> {
        let replies = std::iter::from_fn(|| next_reply(tickets));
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
        tickets.end(2 * HELD_MAX, TICKET, CommandReply { version: 4, ..done() });
        assert_eq!(replies(&mut tickets), [("third", CommandState::Done, 4)]);
        tickets.tick(CHANGES_KEPT);
        assert_eq!(tickets.next_tick(), None);
        tickets.follow(CHANGES_KEPT, TICKET, "late");
        assert_eq!(replies(&mut tickets), [("late", CommandState::Done, 4)]);
    }

    #[test]
    fn a_large_result_waits_for_the_next_poll_and_then_only_its_outcome_stays() {
        let mut tickets = Tickets::new();
        let large = CallResult { body: vec![7; COPIED_BYTES_MAX].into(), ..CallResult::default() };
        tickets.begin(TICKET, Work::Call);
        tickets.end(Duration::ZERO, TICKET, CommandReply { result: Some(large.clone()), ..done() });
        tickets.tick(SENT_KEPT);
        let mut poll = || {
            tickets.follow(SENT_KEPT, TICKET, "client");
            next_reply(&mut tickets).unwrap().1.result.unwrap()
        };
        assert_eq!(poll(), large);
        assert_eq!(poll().fault.unwrap().kind(), FaultKind::ResultLost);
        assert!(tickets.knows(&TICKET) && !tickets.has_unsent());
        tickets.tick(2 * SENT_KEPT);
        assert!(!tickets.knows(&TICKET));
    }

    #[test]
    fn the_wait_for_a_future_begins_anew_under_the_same_ticket() {
        let mut tickets = Tickets::new();
        for is_held in [false, true] {
            tickets.begin(TICKET, Work::Await);
            if is_held {
                tickets.follow(Duration::ZERO, TICKET, "client");
            }
            tickets.end(Duration::ZERO, TICKET, pending(String::new()));
            assert!(!tickets.knows(&TICKET));
            assert_eq!(replies(&mut tickets).len(), usize::from(is_held));
        }
    }
}

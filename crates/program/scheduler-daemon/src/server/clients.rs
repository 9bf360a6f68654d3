//! Admits the requests that have come as commands or over HTTP, and gives each one its reply.

use aft_calls::CommandReply;
use aft_scheduler::{Reply, Request};
use tokio::sync::oneshot;

use super::{CLIENT_MESSAGES_PER_ROUND, Requester, Server};
use crate::commands::{Ticket, Work, failed, unavailable};
use crate::ports::Service;

const NO_ROOM: &str = "the scheduler has too many requests that wait for the store or for an executor, so nothing has \
                       changed; retry later";
const BACKLOG_FULL: &str = "the call has not run, because the scheduler's backlog is full";
const FINISHING: &str = "the call has not run, because the command finish keeps new calls out";
const ANNA_ONLY: &str = "the call has not run, because this scheduler has the option --anna-only";

/// Who gets a [`CommandReply`].
pub(crate) enum Client {
    /// The sender of the command with this ticket.
    Ticket(Ticket),
    /// The same for `cancel`, whose reply describes the calls with this name.
    Canceller(Ticket, String),
    /// The task of a request over HTTP.
    Http(oneshot::Sender<CommandReply>),
}

impl Server {
    /// Hands a request of about this size to the scheduler, lets it wait, or refuses it.
    pub(crate) fn admit(&mut self, client: Client, request: Request, bytes: usize) {
        let work = Work::of(&request);
        if work == Work::Call {
            return self.admit_call(client, request, bytes);
        }
        // Their way in is never closed, so these clients cannot be made to wait like Cloudburst's.
        let begun = self.begun.get(&work).copied().unwrap_or(0);
        if !self.scheduler.takes_requests() || work.at_once_max().is_some_and(|max| begun >= max) {
            return self.answer(client, unavailable(NO_ROOM));
        }
        self.submit_for(client, work, request);
    }

    fn admit_call(&mut self, client: Client, call: Request, bytes: usize) {
        if !self.services.contains(&Service::Connect) {
            self.answer(client, failed(ANNA_ONLY));
        } else if self.lobby.is_empty() && self.takes_calls() {
            self.submit_for(client, Work::Call, call);
        } else if self.lobby.has_room() {
            self.lobby.enter(self.clock.elapsed(), (client, call), bytes);
        } else {
            self.turn_away(client);
        }
    }

    pub(super) fn serve_lobby(&mut self) {
        for _ in 0..CLIENT_MESSAGES_PER_ROUND {
            let Some((client, call)) = self.lobby.take_oldest() else { return };
            self.submit_for(client, Work::Call, call);
            if !self.takes_calls() {
                return;
            }
        }
    }

    /// Refuses a call that the scheduler has not seen.
    pub(super) fn turn_away(&mut self, client: Client) {
        let why = if self.calls_resume_at.is_some() { FINISHING } else { BACKLOG_FULL };
        self.answer(client, unavailable(why));
    }

    fn submit_for(&mut self, client: Client, work: Work, request: Request) {
        *self.begun.entry(work).or_default() += 1;
        self.submit(Requester::Client(client, work), request);
    }

    pub(super) fn reply_to_client(&mut self, client: Client, work: Work, reply: Reply) {
        self.begun.entry(work).and_modify(|begun| *begun -= 1);
        match (client, reply) {
            (Client::Canceller(ticket, name), Reply::Cancelled(cancellation)) => {
                self.end_cancel(ticket, &name, cancellation);
            }
            (client, reply) => self.answer(client, work.reply(reply)),
        }
    }

    pub(super) fn answer(&mut self, client: Client, reply: CommandReply) {
        match client {
            Client::Ticket(ticket) | Client::Canceller(ticket, _) => self.end_ticket(ticket, reply),
            // The client may have gone meanwhile.
            Client::Http(task) => drop(task.send(reply)),
        }
    }
}

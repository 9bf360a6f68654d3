//! Carries out the commands of our client and of operators.

use std::time::Duration;

use aft_calls::{CommandReply, CommandState};
use aft_scheduler::{Cancellation, Request};
use aft_transport::Envelope;
use bytes::Bytes;
use prost::Message;

use super::Server;
use super::clients::Client;
use super::stopping::{Phase, STOPPING};
use crate::commands::{
    Condition, Order, Ticket, Work, decode_order, done, failed, questions, unavailable,
};

/// For how long `finish` keeps new calls out. The command repeats itself, so calls resume soon after it has ended.
const FINISH_PAUSE: Duration = Duration::from_secs(5);

/// Who waits for a [`Condition`].
pub(super) enum Asker {
    Sender(Envelope),
    Ticket(Ticket),
}

impl Server {
    pub(super) fn serve_command(&mut self, sender: Envelope, message: Bytes) {
        let bytes = message.len();
        // An error here is any reply that is due at once.
        let condition = match decode_order(message) {
            Ok(Order::Request(ticket, request)) => {
                return self.begin(sender, ticket, request, bytes);
            }
            Ok(Order::Follow(ticket)) => return self.follow(sender, ticket),
            Ok(Order::Ping) => Err(self.ping().into()),
            Ok(Order::Calls(name)) => Err(questions::calls(&self.observer(), &name).into()),
            Ok(Order::Versions(name)) => Condition::catalog(name),
            Ok(Order::Wait(executors)) => Condition::ready(executors),
            Ok(Order::Drain(ip)) => self.drain(ip),
            Ok(Order::Finish) => Ok(self.finish()),
            Err(why) => {
                why.log();
                Err(failed(why).into())
            }
        };
        self.await_or_reply(Asker::Sender(sender), condition);
    }

    fn ping(&mut self) -> CommandReply {
        if self.phase != Phase::Serving {
            return unavailable(STOPPING);
        }
        self.last_done_at = Some(self.clock.elapsed());
        CommandReply { deduplicates: self.deduplicates, ..done() }
    }

    fn drain(&mut self, ip: String) -> Result<Condition, Box<CommandReply>> {
        self.scheduler.drain(self.clock.elapsed(), &ip);
        self.carry_out_outputs();
        Condition::drained(&self.observer(), ip)
    }

    fn finish(&mut self) -> Condition {
        // A scheduler that is stopping must answer the calls in its sockets.
        if self.phase == Phase::Serving {
            self.calls_resume_at = Some(self.clock.elapsed() + FINISH_PAUSE);
        }
        Condition::Finished
    }

    pub(super) fn end_cancel(&mut self, ticket: Ticket, name: &str, cancellation: Cancellation) {
        let condition = questions::after_cancel(&self.observer(), name, cancellation);
        self.await_or_reply(Asker::Ticket(ticket), condition);
    }

    fn await_or_reply(&mut self, asker: Asker, condition: Result<Condition, Box<CommandReply>>) {
        let observer = self.records.observer(&self.scheduler, self.clock.elapsed());
        let due = match condition {
            Ok(condition) => self.conditions.hold(&observer, asker, condition),
            Err(reply) => Some((asker, *reply)),
        };
        if let Some((asker, reply)) = due {
            self.reply_to_asker(asker, reply);
        }
    }

    fn reply_to_asker(&mut self, asker: Asker, reply: CommandReply) {
        match asker {
            Asker::Sender(sender) => self.sockets.reply(sender, reply.encode_to_vec()),
            Asker::Ticket(ticket) => self.end_ticket(ticket, reply),
        }
    }

    fn begin(&mut self, sender: Envelope, ticket: Ticket, request: Request, bytes: usize) {
        // A client may repeat its command if the reply is lost.
        if self.tickets.knows(&ticket) {
            return self.follow(sender, ticket);
        }
        self.tickets.begin(ticket, Work::of(&request));
        self.follow(sender, ticket);
        let client = match &request {
            Request::Cancel(name) => Client::Canceller(ticket, name.clone()),
            _ => Client::Ticket(ticket),
        };
        self.admit(client, request, bytes);
    }

    fn follow(&mut self, sender: Envelope, ticket: Ticket) {
        self.tickets.follow(self.clock.elapsed(), ticket, sender);
        self.send_ticket_replies();
    }

    pub(super) fn end_ticket(&mut self, ticket: Ticket, reply: CommandReply) {
        let now = self.clock.elapsed();
        if reply.state() == CommandState::Done {
            self.last_done_at = Some(now);
        }
        self.tickets.end(now, ticket, reply);
        self.send_ticket_replies();
    }

    fn send_ticket_replies(&mut self) {
        while let Some((sender, reply)) = self.tickets.next_reply() {
            self.sockets.reply(sender, reply);
        }
    }

    pub(super) fn tick_commands(&mut self) {
        let now = self.clock.elapsed();
        while let Some((client, _)) = self.lobby.take_overdue(now) {
            self.turn_away(client);
        }
        self.calls_resume_at.take_if(|at| *at <= now);
        self.tickets.tick(now);
        self.send_ticket_replies();
        if self.conditions.next_tick().is_some_and(|at| at <= now) {
            let observer = self.records.observer(&self.scheduler, now);
            for (asker, reply) in self.conditions.tick(&observer) {
                self.reply_to_asker(asker, reply);
            }
        }
    }

    pub(super) fn next_command_tick(&self) -> Option<Duration> {
        let ticks = [
            self.lobby.next_tick(),
            self.tickets.next_tick(),
            self.conditions.next_tick(),
            self.calls_resume_at,
        ];
        ticks.into_iter().flatten().min()
    }
}

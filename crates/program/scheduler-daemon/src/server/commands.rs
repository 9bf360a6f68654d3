//! Carries out the commands of the adapter's client and of operators.

use std::time::Duration;

use aft_calls::CommandReply;
use aft_calls::command::Command;
use aft_scheduler::Request;
use aft_transport::Envelope;
use bytes::Bytes;
use prost::Message;

use super::{Requester, Server};
use crate::commands::{
    Condition, Ticket, Work, decode_command, failed, questions, request_of_put, ticket_of,
};
use crate::decoding::BadMessage;

/// For how long `finish` keeps new calls out. The command repeats itself, so calls resume soon after it has ended.
const FINISH_PAUSE: Duration = Duration::from_secs(5);
const NO_ROOM: &str = "the scheduler has too many requests that wait for the store or for an executor, so nothing has \
                       changed; retry later";

/// What follows the arrival of a command.
enum Next {
    Reply(CommandReply),
    Await(Condition),
    Begin(Ticket, Work, Request),
    Follow(Ticket),
}

impl Next {
    fn await_or_reply(condition: Result<Condition, CommandReply>) -> Self {
        condition.map_or_else(Self::Reply, Self::Await)
    }
}

impl Server {
    pub(super) fn serve_command(&mut self, sender: Envelope, message: Bytes) {
        let next = self.interpret(message).unwrap_or_else(|why| {
            why.log();
            Next::Reply(failed(why))
        });
        match next {
            Next::Reply(reply) => self.sockets.reply(sender, reply.encode_to_vec()),
            Next::Await(condition) => {
                let observer = self.records.observer(&self.scheduler, self.clock.elapsed());
                if let Some((sender, reply)) = self.conditions.hold(&observer, sender, condition) {
                    self.sockets.reply(sender, reply.encode_to_vec());
                }
            }
            Next::Begin(ticket, work, request) => self.begin(sender, ticket, work, request),
            Next::Follow(ticket) => self.follow(sender, ticket),
        }
    }

    fn interpret(&mut self, message: Bytes) -> Result<Next, BadMessage> {
        let decoded = decode_command(message)?;
        let ticket = || ticket_of(&decoded.ticket);
        let now = self.clock.elapsed();
        Ok(match decoded.command.ok_or(BadMessage::UnknownCommand)? {
            Command::Deploy(release) => {
                Next::Begin(ticket()?, Work::Deployment, Request::Deploy(release))
            }
            Command::Rollback(rollback) => {
                Next::Begin(ticket()?, Work::Deployment, Request::Rollback(rollback))
            }
            Command::Put(put) => Next::Begin(ticket()?, Work::Put, request_of_put(put)?),
            Command::Follow(_) => Next::Follow(ticket()?),
            Command::Versions(name) => Next::await_or_reply(Condition::catalog(name)),
            Command::Calls(name) => Next::Reply(questions::calls(&self.observer(), &name)),
            Command::Cancel(name) => {
                let cancellation = self.scheduler.cancel(now, &name);
                self.carry_out_outputs();
                Next::await_or_reply(questions::after_cancel(&self.observer(), &name, cancellation))
            }
            Command::Wait(executors) => Next::await_or_reply(Condition::ready(executors.names)),
            Command::Drain(ip) => {
                self.scheduler.drain(now, &ip);
                self.carry_out_outputs();
                Next::await_or_reply(Condition::drained(&self.observer(), ip))
            }
            Command::Finish(_) => {
                self.calls_resume_at = Some(now + FINISH_PAUSE);
                Next::Await(Condition::Finished)
            }
        })
    }

    fn begin(&mut self, sender: Envelope, ticket: Ticket, work: Work, request: Request) {
        // A client repeats its command if the reply is lost.
        if self.tickets.knows(&ticket) {
            return self.follow(sender, ticket);
        }
        // The port of commands is always read, so its senders cannot be made to wait like the others.
        if !self.scheduler.takes_requests() || !self.tickets.has_room_for(work) {
            return self.sockets.reply(sender, failed(NO_ROOM).encode_to_vec());
        }
        self.tickets.begin(ticket, work);
        self.follow(sender, ticket);
        self.submit(Requester::Command(ticket), request);
    }

    fn follow(&mut self, sender: Envelope, ticket: Ticket) {
        self.tickets.follow(self.clock.elapsed(), ticket, sender);
        self.send_ticket_replies();
    }

    pub(super) fn send_ticket_replies(&mut self) {
        while let Some((sender, reply)) = self.tickets.next_reply() {
            self.sockets.reply(sender, reply.encode_to_vec());
        }
    }

    pub(super) fn tick_commands(&mut self) {
        let now = self.clock.elapsed();
        self.calls_resume_at.take_if(|at| *at <= now);
        self.tickets.tick(now);
        self.send_ticket_replies();
        if self.conditions.next_tick().is_some_and(|at| at <= now) {
            let observer = self.records.observer(&self.scheduler, now);
            for (sender, reply) in self.conditions.tick(&observer) {
                self.sockets.reply(sender, reply.encode_to_vec());
            }
        }
    }

    pub(super) fn next_command_tick(&self) -> Option<Duration> {
        let ticks = [self.tickets.next_tick(), self.conditions.next_tick(), self.calls_resume_at];
        ticks.into_iter().flatten().min()
    }
}

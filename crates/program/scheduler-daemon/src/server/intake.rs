//! Reads the ports of clients in turns, as far as the scheduler has room for their messages.

use aft_transport::{ClientMessage, Envelope};
use bytes::Bytes;

use super::{ANNA_PATIENCE, CLIENT_MESSAGES_PER_ROUND, Requester, Server};
use crate::anna::{self, Gathering};
use crate::cloudburst::Operation;
use crate::commands::command_in_registration;
use crate::decoding::BadMessage;
use crate::ports::Service;

impl Server {
    pub(super) fn serve_clients(&mut self) {
        let lobby = self.services.len();
        let first_port = self.first_port;
        for port in (first_port..=lobby).chain(0..first_port) {
            if !self.should_read(port) {
                continue;
            }
            if port == lobby {
                self.serve_lobby()
            } else {
                self.serve_port(port)
            }
            // The port that has taken the last room goes to the back, or it would starve the others.
            if !self.has_room(port) {
                self.first_port = (port + 1) % (lobby + 1);
            }
        }
    }

    pub(super) fn should_read(&self, port: usize) -> bool {
        let is_lobby = port == self.services.len();
        let has_more =
            if is_lobby { !self.lobby.is_empty() } else { self.sockets.may_have_more(port) };
        has_more && self.has_room(port)
    }

    fn has_room(&self, port: usize) -> bool {
        match self.services.get(port) {
            // These are answered at once, and leave nothing behind.
            Some(Service::Connect | Service::AnnaRouting) => true,
            // Operators need their commands most when the scheduler is full.
            Some(Service::Commands) => true,
            Some(Service::Cloudburst(Operation::Register)) => self.registrations.has_room(),
            Some(Service::Cloudburst(operation)) if operation.is_call() => self.takes_calls(),
            Some(Service::Cloudburst(_) | Service::AnnaStorage) => self.scheduler.takes_requests(),
            // The lobby.
            None => self.takes_calls(),
        }
    }

    pub(super) fn takes_calls(&self) -> bool {
        self.calls_resume_at.is_none() && self.scheduler.takes_calls()
    }

    fn serve_port(&mut self, port: usize) {
        for _ in 0..CLIENT_MESSAGES_PER_ROUND {
            let Some(message) = self.sockets.receive(port) else { return };
            if let Err(why) = self.serve_message(self.services[port], message) {
                why.log();
            }
            if !self.has_room(port) {
                return;
            }
        }
    }

    /// Fails if the message gives no way to answer it.
    fn serve_message(
        &mut self,
        service: Service,
        message: ClientMessage,
    ) -> Result<(), BadMessage> {
        let envelope = message.envelope.ok_or(BadMessage::NoEnvelope);
        match service {
            Service::Connect => {
                self.sockets.reply(envelope?, self.routing_address.clone().into_bytes());
            }
            Service::Cloudburst(operation) => self.serve_caller(operation, envelope?, message.body),
            Service::Commands => self.serve_command(envelope?, message.body),
            Service::AnnaRouting => {
                let response = anna::route(message.body, &self.storage_endpoint)?;
                self.push(response, ANNA_PATIENCE);
            }
            Service::AnnaStorage => self.serve_key_request(message.body)?,
        }
        Ok(())
    }

    fn serve_caller(&mut self, operation: Operation, envelope: Envelope, message: Bytes) {
        if operation == Operation::Register
            && let Some(command) = command_in_registration(&message)
        {
            return self.serve_command(envelope, command);
        }
        let bytes = message.len();
        match operation.request(message) {
            Ok(request) if operation == Operation::Register => {
                self.registrations.enter(self.clock.elapsed(), (envelope, request), bytes);
                self.admit_registrations();
            }
            Ok(request) => self.submit(Requester::Caller(envelope), request),
            Err(why) => {
                why.log();
                self.sockets.reply(envelope, operation.refusal(&why));
            }
        }
    }

    pub(super) fn admit_registrations(&mut self) {
        while self.scheduler.takes_requests()
            && let Some((envelope, request)) = self.registrations.take_oldest()
        {
            self.submit(Requester::Caller(envelope), request);
        }
    }

    fn serve_key_request(&mut self, message: Bytes) -> Result<(), BadMessage> {
        let (gathering, requests) = Gathering::begin(message)?;
        if gathering.is_complete() {
            self.push(gathering.into_response(), ANNA_PATIENCE);
            return Ok(());
        }
        let number = self.next_number();
        let (endpoint, request_id) = gathering.sender();
        self.restarts.begin(endpoint, request_id, number);
        self.gatherings.insert(number, gathering);
        for (index, request) in requests {
            self.submit(Requester::Tuple { gathering: number, index }, request);
        }
        Ok(())
    }
}

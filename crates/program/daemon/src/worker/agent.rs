//! Drives the agent: hands it the requests of executors and the messages of schedulers, and carries out its orders.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use prost::Message;

use super::Worker;
use crate::executor_checks::ExecutorChecks;
use crate::work;
use aft_agent::{Agent, Config, Liveness, Output, Ticket};
use aft_api::v1::TransactResponse;
use aft_calls::{ExecutorRequest, LINK_KIND, ToScheduler, ToSidecar};
use aft_cluster::channels::Channels;
use aft_node::Now;
use aft_transport::{ReplyTo, process_at};
use aft_unix_zeromq::{TransactRoute, refuse_executor, reply_to_executor};

const NO_KEY: &str = "the sidecar needs a cluster key to reach schedulers; make one with `aft keys new`, and start the \
                      sidecar and the schedulers with --cluster-key";

/// The agent, and what the worker needs to drive it.
pub(super) struct AgentDriver {
    agent: Agent<TransactRoute>,
    checks: ExecutorChecks,
    /// Opens the link to schedulers.
    channels: Channels,
}

impl AgentDriver {
    /// `None` for a sidecar without executors and schedulers.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        self.agent.next_deadline().into_iter().chain(self.checks.next_deadline()).min()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.agent.is_idle()
    }

    pub(super) fn responded(&mut self, now: Now, ticket: Ticket, response: TransactResponse) {
        self.agent.responded(now.elapsed, ticket, response);
    }
}

impl Worker {
    /// Lets the worker serve executors, and dial `schedulers` without any. `channels` must have a cluster key, and `node` is the
    /// address of this node.
    pub(crate) fn start_agent(
        &mut self,
        channels: Channels,
        node: String,
        schedulers: &[String],
        seed: u64,
    ) -> Result<(), String> {
        let mut agent = Agent::new(Config { node, idle_max: self.node.config().idle_max }, seed);
        agent.dial(schedulers)?;
        self.agent = Some(AgentDriver { agent, checks: ExecutorChecks::default(), channels });
        Ok(())
    }

    pub(super) fn take_from_executor(
        &mut self,
        now: Now,
        route: TransactRoute,
        request: ExecutorRequest,
    ) {
        self.work.add(work::MESSAGE);
        let Some(driver) = &mut self.agent else {
            return refuse_executor(&mut self.sockets, &route, NO_KEY.to_owned());
        };
        let ExecutorRequest { executor, sender, .. } = request;
        let is_watched = driver.checks.note_request(now.elapsed, sender, &route.reply_to);
        let new_route = (!is_watched).then(|| route.reply_to.clone());
        self.tell_agent(now, |agent| agent.request(now.elapsed, route, request));
        if let Some(reply_to) = new_route {
            self.watch_executor(now, executor, sender, reply_to);
        }
    }

    fn watch_executor(&mut self, now: Now, executor: u64, sender: u64, reply_to: ReplyTo) {
        // Only main processes and workers are watched. The end of a forked child or of a thread says nothing of its executor.
        let accepting =
            self.agent.as_mut().filter(|driver| driver.agent.has_process(executor, sender));
        let Some(driver) = accepting else { return };
        let process = match &reply_to {
            ReplyTo::Connection(handle) => self.sockets.process_of(*handle),
            ReplyTo::Endpoint(endpoint) => process_at(endpoint),
        };
        driver.checks.watch(now.elapsed, sender, reply_to, process);
    }

    /// Tells the agent of the processes that a closed connection has carried.
    pub(super) fn lose_executors(&mut self, now: Now, connection: u64) {
        let Some(driver) = &mut self.agent else { return };
        for sender in driver.checks.closed(connection) {
            self.tell_agent(now, |agent| agent.executor_is(now.elapsed, sender, Liveness::Gone));
        }
    }

    pub(super) fn serve_schedulers(&mut self) {
        self.begin_share();
        // The connection of a message does not matter: after a renewal, orders still arrive on the old one.
        while let Some(message) = self.sockets.scheduler_link().and_then(|link| link.receive()) {
            self.work.add(work::MESSAGE);
            let decoded = match message.kind {
                LINK_KIND => ToSidecar::decode(message.body).map_err(|why| why.to_string()),
                other => Err(format!("its kind is {other} instead of {LINK_KIND}")),
            };
            match decoded {
                Ok(message) => {
                    let now = self.clock.now();
                    self.tell_agent(now, |agent| agent.message(now.elapsed, message));
                }
                Err(why) => {
                    tracing::warn!(
                        event = "agent.message_invalid",
                        "ignored a bad message from a scheduler: {why:.400}"
                    );
                }
            }
            if !self.has_share() {
                break;
            }
        }
    }

    /// Checks the executors and lets the agent do its own work, as far as these are due.
    pub(super) fn tick_agent(&mut self, now: Now) {
        let Some(driver) = &mut self.agent else { return };
        let is_due = driver.agent.next_deadline().is_some_and(|due| due <= now.elapsed);
        for (sender, liveness) in driver.checks.check(now.elapsed) {
            self.tell_agent(now, |agent| agent.executor_is(now.elapsed, sender, liveness));
        }
        if !is_due {
            return;
        }
        let is_ready = self.drain_until.is_none() && self.obstacle().is_none();
        self.tell_agent(now, |agent| agent.tick(now.elapsed, is_ready));
        // An agent without a deadline has forgotten its last scheduler, and the link would keep waking the worker.
        if self.agent.as_ref().is_some_and(|driver| driver.agent.next_deadline().is_none()) {
            self.sockets.close_scheduler_link();
        }
    }

    fn tell_agent(&mut self, now: Now, tell: impl FnOnce(&mut Agent<TransactRoute>)) {
        self.guarded(|worker| {
            let Some(driver) = &mut worker.agent else { return };
            tell(&mut driver.agent);
            worker.serve_door(now);
        });
    }

    /// Carries out the orders of the agent. Its requests only enter the door, so the caller must serve the door afterwards.
    pub(super) fn serve_agent(&mut self, now: Now) {
        while let Some(output) = self.agent.as_mut().and_then(|driver| driver.agent.next_output()) {
            match output {
                Output::Reply { to, reply } => {
                    let copied = reply_to_executor(&mut self.sockets, &to, &reply);
                    self.work.add(work::of_bytes(copied));
                }
                Output::Transact { ticket, request } => self.enter_for_agent(now, ticket, request),
                Output::Send { to, message } => self.send_to_scheduler(now, to, &message),
            }
        }
    }

    /// The first message opens the link, so a sidecar without schedulers has none.
    fn send_to_scheduler(&mut self, now: Now, to: SocketAddr, message: &ToScheduler) {
        // After a failure, the next status tries again.
        if self.sockets.scheduler_link().is_none()
            && let Err(why) = self.open_scheduler_link(now)
        {
            tracing::error!(
                event = "agent.link_failed",
                "cannot open the link to schedulers, so executors get no calls: {why}"
            );
        }
        let Some(link) = self.sockets.scheduler_link() else { return };
        let body = message.encode_to_vec();
        self.work.add(work::MESSAGE + work::of_bytes(body.len()));
        link.send(to, LINK_KIND, body);
    }

    fn open_scheduler_link(&mut self, now: Now) -> Result<(), Box<dyn Error>> {
        let Some(driver) = &self.agent else { return Ok(()) };
        let mut link = driver.channels.dialer()?.ok_or(NO_KEY)?;
        // Without the present time, the first connection would look overdue.
        link.tick(now.elapsed);
        Ok(self.sockets.set_scheduler_link(link)?)
    }
}

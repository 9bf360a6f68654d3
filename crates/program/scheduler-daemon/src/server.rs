//! The scheduler's loop: one thread that owns the scheduler and all sockets.
//!
//! `intake` reads the ports, `commands` and `clients` serve our own client and HTTP, and `stopping` ends the loop.

mod clients;
mod commands;
mod intake;
mod stopping;

use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::time::Duration;

use aft_calls::{LINK_KIND, ToScheduler};
use aft_link::ConnectionId;
use aft_ops::admin::{Check, Readiness};
use aft_ops::clock::Clock;
use aft_ops::traces::Tracer;
use aft_scheduler::{Config, Link, Output, Reply, Request, RequestId, Scheduler};
use aft_transport::{Envelope, ServiceSockets};
use foldhash::HashMap;
use prost::Message;
use tokio::sync::mpsc;

use crate::anna::{Gathering, Restarts};
use crate::cloudburst;
use crate::commands::questions::CATALOG_UNREAD;
use crate::commands::{Conditions, Tickets, Work, takes_calls};
use crate::insight::{Observer, Records};
use crate::lobby::Lobby;
use crate::mailbox::Job;
use crate::overload::OverloadLog;
use crate::ports::{self, Service};
use crate::process::Options;
use crate::responses::{Response, Responses};
pub(crate) use clients::Client;
use commands::Asker;
use stopping::{Phase, STOPPING};

/// The most messages of one port in a round.
const CLIENT_MESSAGES_PER_ROUND: usize = 64;
/// The most messages of sidecars in a round. A call causes several of them, so this is the larger share.
const SIDECAR_MESSAGES_PER_ROUND: usize = 512;
/// For how long a round begins further jobs, so that many requests over HTTP cannot hold the other calls up.
const JOBS_TIME_PER_ROUND: Duration = Duration::from_micros(500);
/// How often the link is read at most before a tick. A steady stream of messages must not hold up the timers.
const READS_BEFORE_TICK_MAX: usize = 32;
/// For how long a response in Anna's protocol waits for its client. A client that restarts at the same address uses the
/// same request ids again, so the time is short.
const ANNA_PATIENCE: Duration = Duration::from_secs(5);

/// What the process sets up for the server.
pub(crate) struct Equipment {
    pub(crate) sockets: ServiceSockets,
    pub(crate) responses: Responses,
    pub(crate) jobs: mpsc::Receiver<Job>,
    pub(crate) tracer: Option<Tracer>,
    pub(crate) seed: u64,
}

/// Who waits for a reply of the scheduler.
enum Requester {
    /// A client on one of Cloudburst's ports.
    Caller(Envelope),
    /// One tuple of the gathering with this number.
    Tuple { gathering: u64, index: usize },
    /// The sender of a command, or of a request over HTTP.
    Client(Client, Work),
}

pub(crate) struct Server {
    scheduler: Scheduler,
    sockets: ServiceSockets,
    /// What each of the sockets' ports is for.
    services: Vec<Service>,
    responses: Responses,
    /// For how long a direct response waits for its client.
    response_patience: Duration,
    jobs: mpsc::Receiver<Job>,
    clock: Clock,
    routing_address: String,
    storage_endpoint: String,
    /// The limits of the scheduler bound both maps, because each request gets one reply.
    requesters: HashMap<RequestId, Requester>,
    gatherings: HashMap<u64, Gathering>,
    restarts: Restarts,
    /// The last number of a request or of a gathering.
    last_number: u64,
    /// The index of the port with which a round begins. The lobby has the index after that of the last port.
    first_port: usize,
    lobby: Lobby<(Client, Request)>,
    /// Those of Cloudburst's client that wait for room. They cannot stay in their socket, which also has commands.
    registrations: Lobby<(Envelope, Request)>,
    /// How many requests of each kind the scheduler has of such clients.
    begun: HashMap<Work, usize>,
    tickets: Tickets<Envelope>,
    conditions: Conditions<Asker>,
    /// Set while the command `finish` keeps new calls out.
    calls_resume_at: Option<Duration>,
    phase: Phase,
    /// When a client's command last succeeded.
    last_done_at: Option<Duration>,
    /// As in the scheduler's configuration.
    deduplicates: bool,
    records: Records,
    overload: OverloadLog,
}

impl Server {
    pub(crate) fn new(options: Options, equipment: Equipment) -> Self {
        let Equipment { sockets, responses, jobs, tracer, seed } = equipment;
        let clock = Clock::start();
        let now = clock.now();
        let epoch = Duration::from_nanos(now.wall_ns).saturating_sub(now.elapsed);
        Self {
            deduplicates: options.config.deduplicates,
            response_patience: options.config.deadline.max(ANNA_PATIENCE),
            scheduler: Scheduler::new(Config { epoch, ..options.config }, now.elapsed, seed),
            sockets,
            services: options.protocols.services(),
            responses,
            jobs,
            clock,
            storage_endpoint: ports::storage_endpoint(&options.routing_address),
            routing_address: options.routing_address,
            requesters: HashMap::default(),
            gatherings: HashMap::default(),
            restarts: Restarts::default(),
            last_number: 0,
            first_port: 0,
            lobby: Lobby::new(),
            registrations: Lobby::new(),
            begun: HashMap::default(),
            tickets: Tickets::new(),
            conditions: Conditions::new(),
            calls_resume_at: None,
            phase: Phase::Serving,
            last_done_at: None,
            records: Records::new(options.ip, epoch, tracer),
            overload: OverloadLog::default(),
        }
    }

    /// Serves until [`Self::shut_down`] has been called, and has done its work.
    pub(crate) fn run(mut self) {
        while !self.may_end() {
            // From here on, a job that `time_to_sleep` does not see ends the sleep.
            self.sockets.wake().may_sleep();
            self.sockets.wait(self.time_to_sleep());
            self.sockets.tick(self.clock.elapsed());
            // Sidecars come first, because their messages end calls and so make room for new ones.
            self.serve_sidecars();
            self.admit_registrations();
            self.serve_clients();
            self.tick_if_due();
            self.tick_commands();
            self.run_jobs();
            self.log_overload();
        }
        self.end();
    }

    fn run_jobs(&mut self) {
        let mut began_at = None;
        while let Ok(job) = self.jobs.try_recv() {
            let until = *began_at.get_or_insert_with(|| self.clock.elapsed()) + JOBS_TIME_PER_ROUND;
            job(self);
            if self.clock.elapsed() >= until {
                return;
            }
        }
    }

    pub(crate) fn observer(&self) -> Observer<'_> {
        self.records.observer(&self.scheduler, self.clock.elapsed())
    }

    pub(crate) fn readiness(&self) -> Readiness {
        let check =
            |name, holds: bool, why: &str| Check::of(name, (!holds).then(|| why.to_owned()));
        let mut checks = vec![
            check("running", self.phase == Phase::Serving, STOPPING),
            check("deployments", self.scheduler.versions().is_some(), CATALOG_UNREAD),
        ];
        if self.services.contains(&Service::Connect) {
            let has_executor = self.scheduler.executors().iter().any(takes_calls);
            checks.push(check("executors", has_executor, "no executor can take calls"));
            let is_open = self.calls_resume_at.is_none();
            checks.push(check("intake", is_open, "the command finish keeps new calls out"));
        }
        Readiness(checks)
    }

    /// Takes the address of a client's host name. `None` if there is none.
    pub(crate) fn resolved(&mut self, name: String, ip: Option<IpAddr>) {
        self.responses.resolved(&mut self.sockets, self.clock.elapsed(), name, ip);
    }

    fn has_input(&self) -> bool {
        !self.jobs.is_empty() || (0..=self.services.len()).any(|port| self.should_read(port))
    }

    fn time_to_sleep(&self) -> Duration {
        if self.has_input() {
            return Duration::ZERO;
        }
        let wake_at = self.scheduler.next_deadline().min(self.sockets.next_tick());
        let wake_at = self.next_command_tick().map_or(wake_at, |at| at.min(wake_at));
        wake_at.saturating_sub(self.clock.elapsed())
    }

    fn tick_if_due(&mut self) {
        if self.clock.elapsed() < self.scheduler.next_deadline() {
            return;
        }
        // If this process has stalled, the statuses that have arrived meanwhile show that no work is lost.
        for _ in 0..READS_BEFORE_TICK_MAX {
            let link = self.sockets.link();
            link.set_readable();
            link.tick(self.clock.elapsed());
            if self.serve_sidecars() == 0 {
                break;
            }
        }
        self.scheduler.tick(self.clock.elapsed());
        self.carry_out_outputs();
    }

    fn log_overload(&mut self) {
        if !self.scheduler.takes_calls() && self.phase == Phase::Serving {
            self.overload.note_full(self.clock.elapsed());
        }
        self.overload.note_drops(self.sockets.drops());
    }

    /// Returns the number of messages.
    fn serve_sidecars(&mut self) -> usize {
        for served in 0..SIDECAR_MESSAGES_PER_ROUND {
            let Some(message) = self.sockets.link().receive() else { return served };
            let link = Link(message.connection.0);
            match decode_from_sidecar(message) {
                Ok(message) => self.scheduler.message(self.clock.elapsed(), link, message),
                Err(why) => log_ignored(&why),
            }
            self.carry_out_outputs();
        }
        SIDECAR_MESSAGES_PER_ROUND
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn submit(&mut self, requester: Requester, request: Request) {
        let id = RequestId(self.next_number());
        self.requesters.insert(id, requester);
        self.scheduler.request(self.clock.elapsed(), id, request);
        self.carry_out_outputs();
    }

    fn carry_out_outputs(&mut self) {
        while let Some(output) = self.scheduler.next_output() {
            match output {
                Output::Reply { to, reply } => self.reply(to, reply),
                Output::Respond { address, response } => {
                    let response = Response { endpoint: address, body: response.encode_to_vec() };
                    self.push(response, self.response_patience);
                }
                Output::Ended(story) => self.records.add(*story),
                Output::Send { on, message } => {
                    let body = message.encode_to_vec();
                    self.sockets.link().reply(ConnectionId(on.0), LINK_KIND, body);
                }
            }
        }
    }

    fn reply(&mut self, to: RequestId, reply: Reply) {
        match self.requesters.remove(&to) {
            Some(Requester::Caller(envelope)) => {
                self.sockets.reply(envelope, cloudburst::encode(&reply));
            }
            Some(Requester::Tuple { gathering, index }) => self.gather(gathering, index, reply),
            Some(Requester::Client(client, work)) => self.reply_to_client(client, work, reply),
            None => {}
        }
    }

    fn gather(&mut self, number: u64, index: usize, reply: Reply) {
        let Entry::Occupied(mut gathering) = self.gatherings.entry(number) else { return };
        gathering.get_mut().add(index, reply);
        if gathering.get().is_complete() {
            let response = gathering.remove().into_response();
            if self.restarts.end(&response.endpoint, number) {
                self.push(response, ANNA_PATIENCE);
            }
        }
    }

    fn push(&mut self, response: Response, patience: Duration) {
        self.responses.push(&mut self.sockets, self.clock.elapsed(), response, patience);
    }
}

/// A sender has shown the cluster key, so its fields are not counted.
fn decode_from_sidecar(message: aft_link::Message) -> Result<ToScheduler, String> {
    if message.kind != LINK_KIND {
        return Err(format!("its kind is {}, which is not for a scheduler", message.kind));
    }
    ToScheduler::decode(message.body).map_err(|why| why.to_string())
}

fn log_ignored(why: &str) {
    tracing::warn!(
        event = "scheduler.sidecar_message_invalid",
        kind = "sidecar",
        "ignored a bad message from a sidecar: {why:.400}"
    );
}

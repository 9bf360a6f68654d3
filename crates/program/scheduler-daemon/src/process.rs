//! The start and the end of the process.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use aft_cluster::channels::{Channels, KeyOptions, LinkError};
use aft_grpc_http::{AdminAccess, AdminOptions, GatewayError};
use aft_ops::announce::announce;
use aft_ops::clock::random_seed;
use aft_ops::startup::{Process, SystemError, system};
use aft_ops::{signals, traces};
use aft_scheduler::Config;
use aft_transport::address::NodeAddress;
use aft_transport::{TooFewDescriptors, TransportError, check_descriptors};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::admin::Admin;
use crate::mailbox::Mailbox;
use crate::ports::{self, Protocols};
use crate::responses::Responses;
use crate::server::{Equipment, Server};

/// Options of a scheduler.
#[derive(Debug, Clone)]
pub struct Options {
    /// IP address at which clients and sidecars reach the scheduler.
    pub ip: IpAddr,
    /// IP address on which the scheduler listens.
    pub bind: IpAddr,
    /// Host that clients are told to use as Anna's routing tier.
    pub routing_address: String,
    /// The file that `aft keys` has written.
    pub cluster_key: PathBuf,
    /// Which clients it serves.
    pub protocols: Protocols,
    /// Address of the page and the metrics. `None` for no such endpoint.
    pub admin: Option<SocketAddr>,
    /// URL of a collector of traces. Without it, the variables of OpenTelemetry decide.
    pub otlp_endpoint: Option<String>,
    /// Share of the calls that are traced.
    pub otlp_share: f64,
    /// How calls are run.
    pub config: Config,
}

/// The reason why a scheduler did not start, or has stopped without a signal.
#[derive(Debug, thiserror::Error)]
pub enum SchedulerError {
    /// The cluster key cannot be used.
    #[error(transparent)]
    Key(LinkError),
    /// The port of the link cannot be opened.
    #[error(
        "cannot listen on {0}: {1}; sidecars connect to the scheduler there. Choose another --ip or --bind"
    )]
    LinkPort(SocketAddr, std::io::Error),
    /// One of Cloudburst's ports cannot be opened.
    #[error(
        "{0}; Cloudburst's clients speak to the scheduler there. Stop the program that has the port, or choose another --ip or --bind"
    )]
    CloudburstPort(TransportError),
    /// One of Anna's ports cannot be opened.
    #[error(
        "{0}; the scheduler answers Anna's protocol itself, so Anna needs another address. If Anna must stay here, pass --clients-use-anna with --routing-address, which sends clients to Anna directly"
    )]
    AnnaPort(TransportError),
    /// The port of the admin endpoint cannot be opened.
    #[error("cannot listen on {0}: {1}; choose another --admin")]
    AdminPort(SocketAddr, std::io::Error),
    /// The rule for the admin endpoint cannot be set up.
    #[error(transparent)]
    AdminAccess(#[from] GatewayError),
    /// The sockets cannot be set up.
    #[error(transparent)]
    Sockets(#[from] TransportError),
    /// The limit of open files is too low.
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    /// The operating system refused a resource.
    #[error(transparent)]
    System(#[from] SystemError),
    /// The thread that serves has panicked.
    #[error("the scheduler has stopped because of a fault of this program; the log has the cause")]
    Panicked,
}

impl From<LinkError> for SchedulerError {
    fn from(error: LinkError) -> Self {
        match error {
            // The link's own text advises an option that the scheduler does not have.
            LinkError::Listen(address, why) => Self::LinkPort(address, why),
            other => Self::Key(other),
        }
    }
}

/// Runs a scheduler until the process gets a signal to end.
pub fn run(options: Options) -> Result<(), SchedulerError> {
    tracing::info!(
        event = "daemon.starting",
        version = env!("CARGO_PKG_VERSION"),
        address = %options.ip,
        "starting"
    );
    // The scheduler opens no store.
    let Process { runtime, mut signals, hangup, prometheus } = Process::start(String::new())?;
    check_descriptors()?;
    let key = KeyOptions { file: Some(options.cluster_key.clone()), plain_peers: false };
    let channels = Channels::open(NodeAddress::new(options.bind, 0), &key)?;
    let sockets = ports::bind(options.bind, options.protocols, &channels)?;
    let (mailbox, jobs) = Mailbox::new(sockets.wake().clone());
    let mut ready = format!("ready address={} bind={}", options.ip, options.bind);
    if let Some(address) = options.admin {
        let access =
            AdminAccess::open(&AdminOptions { address, tokens: None, insecure_listen: false })?;
        let admin = Admin { ip: options.ip, mailbox: mailbox.clone(), prometheus, access };
        ready += &format!(" admin={}", serve_admin(&runtime, address, admin)?);
    }
    let tracer =
        traces::start(options.otlp_endpoint.as_deref(), options.otlp_share, options.ip.to_string());
    let equipment = Equipment {
        sockets,
        responses: Responses::new(runtime.handle().clone(), mailbox),
        jobs,
        tracer: tracer.map_err(system("a thread for traces"))?,
        seed: random_seed().map_err(system("random bytes"))?,
    };
    let stopped = serve_in_thread(options, equipment)?;
    announce(ready);
    let signal = runtime.block_on(async {
        signals::ignore_hangups(hangup);
        tokio::spawn(channels.follow_key());
        tokio::select! {
            signal = signals.termination() => Some(signal),
            _ = stopped => None,
        }
    });
    runtime.shutdown_background();
    let signal = signal.ok_or(SchedulerError::Panicked)?;
    tracing::info!(
        event = "daemon.ending",
        "{signal}: ending at once; the calls that have not ended get no result"
    );
    Ok(())
}

/// Returns the address, whose port the system has chosen if it was 0.
fn serve_admin(
    runtime: &Runtime,
    address: SocketAddr,
    admin: Admin,
) -> Result<SocketAddr, SchedulerError> {
    let cannot_listen = |why| SchedulerError::AdminPort(address, why);
    let listener = runtime.block_on(TcpListener::bind(address)).map_err(cannot_listen)?;
    let address = listener.local_addr().map_err(cannot_listen)?;
    runtime.spawn(async move { admin.serve(listener).await });
    Ok(address)
}

/// Returns a channel that closes if the thread panics. The scheduler's state may then be half changed, so the process
/// must end.
fn serve_in_thread(
    options: Options,
    equipment: Equipment,
) -> Result<oneshot::Receiver<()>, SystemError> {
    let (running, stopped) = oneshot::channel();
    let serve = move || {
        let _running = running;
        Server::new(options, equipment).run();
    };
    let thread = std::thread::Builder::new().name("aft-scheduler".into());
    thread.spawn(serve).map_err(system("a thread"))?;
    Ok(stopped)
}

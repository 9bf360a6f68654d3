//! The start and the end of the process.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use aft_cluster::channels::{Channels, KeyOptions, LinkError};
use aft_grpc_http::{AdminAccess, AdminOptions, GatewayError, Serving};
use aft_ops::announce::announce;
use aft_ops::clock::random_seed;
use aft_ops::signals::Signals;
use aft_ops::startup::{Process, SystemError, system};
use aft_ops::{signals, traces};
use aft_scheduler::Config;
use aft_transport::address::NodeAddress;
use aft_transport::{TooFewDescriptors, TransportError, check_descriptors};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::admin::Admin;
use crate::http::{self, Calls, HttpOptions};
use crate::mailbox::Mailbox;
use crate::ports::{self, Protocols};
use crate::responses::Responses;
use crate::server::{Equipment, Server};

/// The server stops much earlier, unless its thread is stuck.
const STOP_MAX: Duration = Duration::from_secs(20);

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
    /// The port for calls over HTTP. `None` for no such port.
    pub http: Option<HttpOptions>,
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
    /// The port of HTTP, its files, or the rule for the admin endpoint cannot be set up.
    #[error(transparent)]
    Gateway(#[from] GatewayError),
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
    /// The thread that serves has not ended after a signal.
    #[error("the scheduler has not stopped within {STOP_MAX:?}, and ends at once")]
    Stuck,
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
    let calls = Calls { mailbox: mailbox.clone(), deduplicates: options.config.deduplicates };
    let http = options.http.as_ref().map(|port| serve_http(&runtime, port, calls)).transpose()?;
    if let Some((address, _)) = &http {
        ready += &format!(" http={address}");
    }
    let tracer =
        traces::start(options.otlp_endpoint.as_deref(), options.otlp_share, options.ip.to_string());
    let equipment = Equipment {
        sockets,
        responses: Responses::new(runtime.handle().clone(), mailbox.clone()),
        jobs,
        tracer: tracer.map_err(system("a thread for traces"))?,
        seed: random_seed().map_err(system("random bytes"))?,
    };
    let stopped = serve_in_thread(options, equipment)?;
    announce(ready);
    let ended = runtime.block_on(async {
        signals::ignore_hangups(hangup);
        tokio::spawn(channels.follow_key());
        until_stopped(&mut signals, &mailbox, stopped, http.map(|(_, serving)| serving)).await
    });
    runtime.shutdown_background();
    ended
}

/// Waits for a signal, and then for the server to stop, or for a second signal.
async fn until_stopped(
    signals: &mut Signals,
    mailbox: &Mailbox,
    mut stopped: oneshot::Receiver<()>,
    http: Option<Serving>,
) -> Result<(), SchedulerError> {
    let signal = tokio::select! {
        signal = signals.termination() => signal,
        _ = &mut stopped => return Err(SchedulerError::Panicked),
    };
    tracing::info!(
        event = "daemon.ending",
        "{signal}: ending when the calls are finished or handed over"
    );
    let in_order = async {
        mailbox.run(Server::shut_down).await;
        stopped.await.map_err(|_| SchedulerError::Panicked)?;
        // The port has stayed open, because a refusal tells a caller more than a closed connection.
        if let Some(serving) = http {
            serving.end().await;
        }
        Ok(())
    };
    tokio::select! {
        ended = timeout(STOP_MAX, in_order) => ended.unwrap_or(Err(SchedulerError::Stuck)),
        signal = signals.termination() => {
            tracing::info!(event = "daemon.ending", "{signal} again: ending at once; direct calls get no result");
            Ok(())
        }
    }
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

/// Returns the address as [`serve_admin`] does.
fn serve_http(
    runtime: &Runtime,
    options: &HttpOptions,
    calls: Calls,
) -> Result<(SocketAddr, Serving), SchedulerError> {
    let gateway = options.open()?;
    let address = gateway.addresses().http.unwrap_or(options.address);
    let serving = gateway.serve_routes(runtime.handle(), calls.into_router(), http::PAGE);
    Ok((address, serving.map_err(system("the port of --http"))?))
}

/// Returns a channel that gets a message when the server has stopped in order, and that closes if the thread panics. The
/// scheduler's state may then be half changed, so the process must end.
fn serve_in_thread(
    options: Options,
    equipment: Equipment,
) -> Result<oneshot::Receiver<()>, SystemError> {
    let (running, stopped) = oneshot::channel();
    let serve = move || {
        Server::new(options, equipment).run();
        // After a second signal, nobody waits for this.
        let _ = running.send(());
    };
    let thread = std::thread::Builder::new().name("aft-scheduler".into());
    thread.spawn(serve).map_err(system("a thread"))?;
    Ok(stopped)
}

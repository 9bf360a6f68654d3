//! The start and the end of the process.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use aft_cluster::channels::{Channels, KeyOptions, LinkError};
use aft_ops::announce::announce;
use aft_ops::clock::random_seed;
use aft_ops::signals;
use aft_ops::startup::{Process, SystemError, system};
use aft_scheduler::Config;
use aft_transport::address::NodeAddress;
use aft_transport::{ServiceSockets, TooFewDescriptors, TransportError, check_descriptors};
use tokio::sync::oneshot;

use crate::ports;
use crate::server::Server;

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
        "{0}; the scheduler answers Anna's protocol itself, so Anna must not run on this address"
    )]
    AnnaPort(TransportError),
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
    let Process { runtime, mut signals, hangup, .. } = Process::start(String::new())?;
    check_descriptors()?;
    let key = KeyOptions { file: Some(options.cluster_key.clone()), plain_peers: false };
    let channels = Channels::open(NodeAddress::new(options.bind, 0), &key)?;
    let sockets = ports::bind(options.bind, &channels)?;
    let ready = format!("ready address={} bind={}", options.ip, options.bind);
    let stopped = serve_in_thread(options, sockets)?;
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

/// Returns a channel that closes if the thread panics. The scheduler's state may then be half changed, so the process
/// must end.
fn serve_in_thread(
    options: Options,
    sockets: ServiceSockets,
) -> Result<oneshot::Receiver<()>, SystemError> {
    let seed = random_seed().map_err(system("random bytes"))?;
    let (running, stopped) = oneshot::channel();
    let serve = move || {
        let _running = running;
        Server::new(options, sockets, seed).run();
    };
    let thread = std::thread::Builder::new().name("aft-scheduler".into());
    thread.spawn(serve).map_err(system("a thread"))?;
    Ok(stopped)
}

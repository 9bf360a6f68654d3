//! The socket by which the commands of operators reach a child. A child opens no port unless a command asks for one.
//!
//! Each request and each reply is one line of JSON. Only the child's user and root can connect.

use std::io::{self, BufRead, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::time::sleep;

use super::directory;
use crate::directory_files::DirectoryFiles;
use crate::endpoints::LazyEndpoints;
use crate::health::SidecarHealth;
use aft_core::Timestamp;
use aft_grpc_http::{AdminAccess, AdminOptions};
use aft_ops::store_health::{self, MonitoredStore};
use aft_storage::clock::wall_ns;
use aft_storage::horizon::Horizon;
use aft_storage::{Share, Sweep, Swept};
use aft_store_open::Store;

const SOCKET_FILE: &str = ".aft.control";
const REQUEST_BYTES_MAX: u64 = 16 << 10;
/// How long a command waits for a reply.
const REPLY_WAIT_MAX: Duration = Duration::from_secs(60);
/// Pause after the system had no descriptor for a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Pause between two check-ins for the readiness of a child that has no requests.
const CHECK_IN_PAUSE: Duration = Duration::from_secs(1);

#[derive(Serialize, Deserialize)]
enum Request {
    /// Serve an admin endpoint until this connection ends. The reply is its address.
    Admin {
        address: SocketAddr,
        tokens: Option<PathBuf>,
        insecure_listen: bool,
        #[serde(default)]
        shows_payloads: bool,
    },
    /// Take one step of a sweep.
    Sweep(SweepStep),
}

#[derive(Serialize, Deserialize)]
struct SweepStep {
    superseded_before_ns: u64,
    part: u32,
    parts: u32,
    entries_max: usize,
}

/// A command's connection to a child. Errors are texts for the user.
pub struct Control(io::BufReader<std::os::unix::net::UnixStream>);

impl Control {
    /// Connects to the child that serves a socket directory.
    pub fn open(directory: &Path) -> Result<Self, String> {
        let connect = || {
            let child = std::os::unix::net::UnixStream::connect(directory.join(SOCKET_FILE))?;
            child.set_read_timeout(Some(REPLY_WAIT_MAX))?;
            io::Result::Ok(Self(io::BufReader::new(child)))
        };
        let directory = directory.display();
        connect().map_err(|why| format!("the sidecar in {directory} takes no commands ({why})"))
    }

    /// Connects to the child that has an embedded store open, if there is one.
    pub fn of_store(store: &Store) -> Option<Self> {
        Self::open(&directory::choose(store).ok()?).ok()
    }

    /// Lets the child serve an admin endpoint, for as long as this value lives. Returns the address.
    pub fn open_admin(&mut self, options: &AdminOptions) -> Result<SocketAddr, String> {
        self.open_endpoint(options, false)
    }

    /// As [`open_admin`](Self::open_admin), and this user and root see the payloads of messages.
    pub fn open_page(&mut self, options: &AdminOptions) -> Result<SocketAddr, String> {
        self.open_endpoint(options, true)
    }

    fn open_endpoint(
        &mut self,
        options: &AdminOptions,
        shows_payloads: bool,
    ) -> Result<SocketAddr, String> {
        let tokens = options.tokens.as_ref().map(std::path::absolute).transpose();
        self.ask(&Request::Admin {
            address: options.address,
            tokens: tokens.map_err(|why| format!("--tokens: {why}"))?,
            insecure_listen: options.insecure_listen,
            shows_payloads,
        })
    }

    /// Lets the child take a step of a sweep. Outcomes and deleted keys stay: only the child's node knows which ones it needs.
    pub fn sweep(&mut self, sweep: &Sweep) -> Result<Swept, String> {
        self.ask(&Request::Sweep(SweepStep {
            superseded_before_ns: sweep.superseded_before.0,
            part: sweep.share.part,
            parts: sweep.share.of,
            entries_max: sweep.entries_max,
        }))
    }

    /// Waits until the child has ended.
    pub fn wait_for_end(mut self) {
        // An error is an end, too.
        let _ = self.0.get_ref().set_read_timeout(None);
        let _ = io::copy(&mut self.0, &mut io::sink());
    }

    fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, String> {
        let mut exchange = || {
            self.0.get_ref().write_all(line_of(request).as_bytes())?;
            let mut reply = String::new();
            self.0.read_line(&mut reply)?;
            io::Result::Ok(serde_json::from_str::<Result<T, String>>(&reply)?)
        };
        exchange().map_err(|why| format!("the sidecar has not answered: {why}"))?
    }
}

fn line_of(message: &impl Serialize) -> String {
    serde_json::to_string(message).unwrap_or_default() + "\n"
}

/// Serves the socket until the runtime ends, and binds it again if it is removed. Must be called within a runtime.
pub(super) fn start(
    directory: &Path,
    health: Arc<SidecarHealth>,
    endpoints: Arc<LazyEndpoints>,
    files: &mut DirectoryFiles,
) {
    let path = directory.join(SOCKET_FILE);
    // A killed child has left its socket.
    let _ = std::fs::remove_file(&path);
    let runtime = tokio::runtime::Handle::current();
    let listen = move |path: &Path| {
        let _entered = runtime.enter();
        let listener = UnixListener::bind(path)?;
        io::Result::Ok(tokio::spawn(accept(listener, health.clone(), endpoints.clone())))
    };
    let mut accepting = match listen(&path) {
        Ok(accepting) => accepting,
        Err(error) => {
            return tracing::warn!(
                event = "child.no_commands",
                "commands such as aft page cannot reach this sidecar: {error}"
            );
        }
    };
    files.keep(move || {
        if path.try_exists()? {
            return Ok(false);
        }
        // The commands that are connected have tasks of their own, which continue.
        std::mem::replace(&mut accepting, listen(&path)?).abort();
        Ok(true)
    });
}

async fn accept(listener: UnixListener, health: Arc<SidecarHealth>, endpoints: Arc<LazyEndpoints>) {
    loop {
        match listener.accept().await {
            // An error means that the command has gone.
            Ok((command, _)) => {
                drop(tokio::spawn(serve(command, health.clone(), endpoints.clone())))
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
    }
}

async fn serve(
    command: UnixStream,
    health: Arc<SidecarHealth>,
    endpoints: Arc<LazyEndpoints>,
) -> io::Result<()> {
    let mut command = BufReader::new(command);
    loop {
        let mut line = String::new();
        if (&mut command).take(REQUEST_BYTES_MAX).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let reply = match serde_json::from_str(&line) {
            Ok(Request::Sweep(step)) => line_of(&sweep(&health, &step).await),
            Ok(Request::Admin { address, tokens, insecure_listen, shows_payloads }) => {
                let options = AdminOptions { address, tokens, insecure_listen };
                return lend_admin(command, &options, shows_payloads, &health.store, &endpoints)
                    .await;
            }
            Err(why) => {
                line_of(&Err::<(), _>(format!("the sidecar does not know this request: {why}")))
            }
        };
        command.write_all(reply.as_bytes()).await?;
    }
}

async fn lend_admin(
    mut command: BufReader<UnixStream>,
    options: &AdminOptions,
    shows_payloads: bool,
    store: &MonitoredStore,
    endpoints: &LazyEndpoints,
) -> io::Result<()> {
    let (listener, access) = match listen(options).await {
        Ok(opened) => opened,
        Err(why) => return command.write_all(line_of(&Err::<(), _>(why)).as_bytes()).await,
    };
    command.write_all(line_of(&Ok::<_, String>(listener.local_addr()?)).as_bytes()).await?;
    tokio::select! {
        () = endpoints.get().serve(listener, access.showing_payloads(shows_payloads)) => {}
        () = probe(store) => {}
        _ = command.read_u8() => {}
    }
    Ok(())
}

async fn listen(options: &AdminOptions) -> Result<(TcpListener, AdminAccess), String> {
    let access = AdminAccess::open(options).map_err(|why| why.to_string())?;
    let address = options.address;
    let failed = |why| format!("cannot listen on {address}: {why}; choose another --admin");
    Ok((TcpListener::bind(address).await.map_err(failed)?, access))
}

/// Keeps the checks of the readiness current. A child asks its store only for requests.
async fn probe(store: &MonitoredStore) {
    let check_ins = async {
        while store.storage.profile().is_shared {
            store.health.note_log(&store.storage.check_in().await);
            sleep(CHECK_IN_PAUSE).await;
        }
    };
    tokio::join!(store_health::watch(store.clone()), check_ins);
}

async fn sweep(health: &SidecarHealth, step: &SweepStep) -> Result<Swept, String> {
    if step.part >= step.parts {
        return Err("the share of the sweep is not valid".to_owned());
    }
    let share = Share { part: step.part, of: step.parts };
    // Without a sure time and a time for deleted keys, a sweep deletes nothing that the node must learn of.
    let asking = health.worker.ask(move |node| {
        node.config().sweep(wall_ns(), None, Timestamp(0), share, &Horizon::default())
    });
    let usual = asking.await.ok_or("the sidecar is ending")?;
    let superseded_before = Timestamp(step.superseded_before_ns);
    let sweep = Sweep { superseded_before, entries_max: step.entries_max, ..usual };
    health.store.storage.sweep(&sweep).await.map_err(|why| why.to_string())
}

//! An ephemeral sidecar as the child of a client (`aft child`).
//!
//! The parent keeps the child's standard input open, so the kernel tells the child of the parent's end. Forked workers inherit
//! that pipe. Other processes may have joined the sidecar, so it ends only when no client is connected either.
//!
//! All children of one embedded store choose the same socket directory. One of them gets its lock, and the others join that one.
//! That child belongs to no parent: `holder` says when it gives way, and `control` serves the commands of operators.

pub mod control;
mod directory;
mod holder;
mod lapses;

use std::fs::File;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use self::holder::Holder;
use super::directory_files::DirectoryFiles;
use super::endpoints::LazyEndpoints;
use super::health::SidecarHealth;
use super::reload::Loaded;
use super::restores::Replacement;
use super::sidecar::{self, SidecarError};
use super::worker::{Command, Handle};
use aft_config::Config;
use aft_ops::startup::system;
use aft_storage::clock::since_boot;
use aft_store_open::{StorageKind, Store, StoreError};
use aft_unix_zeromq::{DirectoryError, SocketDirectory, UNIX_SOCKET_NAME};

/// How long a child waits for another sidecar that has locked the directory, and does not serve yet.
const JOIN_WAIT_MAX: Duration = Duration::from_secs(30);
/// Pause between two looks at that sidecar.
const JOIN_PAUSE: Duration = Duration::from_millis(10);
/// First and longest pause between two looks whether the last client has gone.
const ORPHAN_PAUSE: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(250));
/// Time for a step of the collector to end. Otherwise a series of short programs would never finish one.
const DRAIN_MAX: Duration = Duration::from_millis(500);
/// Tells a parent that waits for the end of its child that other clients keep the child alive.
const STAYS: &str = "stays for other clients";

/// The log of a child that stays without its parent, in the socket directory.
const LOG_FILE: &str = "sidecar.log";
/// The file that each embedded store has.
const FORMAT_FILE: &str = "format";

/// What the parent says of its child.
#[derive(Debug, Clone, Copy)]
pub struct Options {
    /// Whether `--ipc-dir` is given. Otherwise the child chooses its socket directory.
    pub has_directory: bool,
    /// Whether the parent is a command such as `aft get`, which does not know the flags of the application.
    pub is_for_command: bool,
    /// Whether the next start may get another address. The child then ends when the store refuses its login.
    pub renews_address: bool,
}

/// What makes a sidecar a child.
pub(super) struct Child {
    options: Options,
    holder: Holder,
    /// Ready when the parent has ended, or has closed its client.
    orphaned: oneshot::Receiver<()>,
}

impl Child {
    pub(super) fn is_for_command(&self) -> bool {
        self.options.is_for_command
    }

    /// Tells later children who serves the directory. This must happen before a client can connect.
    pub(super) fn with_open_store(mut self, config: &Config) -> Self {
        if config.store.kind == StorageKind::Embedded {
            self.holder.note(config);
        }
        self
    }

    /// Starts the tasks that only a child has. The result is for an embedded store.
    pub(super) fn start_tasks(
        self,
        runtime: &Runtime,
        loaded: &Loaded,
        health: &Arc<SidecarHealth>,
        endpoints: Arc<LazyEndpoints>,
        files: &mut DirectoryFiles,
    ) -> Option<Arc<Replacement>> {
        let config = &loaded.config;
        let directory = config.serving.ipc_dir.clone();
        let _entered = runtime.enter();
        control::start(&directory, health.clone(), endpoints, files);
        runtime.spawn(end_when_unused(self.orphaned, health.worker.clone(), directory));
        if config.store.kind == StorageKind::Embedded {
            self.holder.keep_note(&config.serving.ipc_dir, files);
            return Some(lapses::replacement(self.holder, config.store.data_dir.clone()));
        }
        if self.options.renews_address {
            runtime.spawn(lapses::end_when_refused(loaded.clone(), health.clone()));
        }
        None
    }
}

/// Serves until the parent and all other clients are gone, or joins the sidecar that serves the directory already.
pub fn run(mut loaded: Loaded, options: Options) -> Result<(), SidecarError> {
    let config = &mut loaded.config;
    refuse_to_create(&config.store)?;
    let is_embedded = config.store.kind == StorageKind::Embedded;
    // A client names the directory of its last child. Another store may have come to the path since.
    let is_shared =
        is_embedded && (!options.has_directory || directory::is_chosen(&config.serving.ipc_dir));
    if is_shared || !options.has_directory {
        config.serving.ipc_dir = directory::choose(&config.store)?;
    }
    if is_shared {
        // The child may outlast the working directory.
        let absolute = std::path::absolute(&config.store.data_dir);
        config.store.data_dir = absolute.map_err(system("the path of the store"))?;
        // Ctrl-Z on the parent's job must not stop the other clients. The call fails only if this process is a job itself.
        let _ = rustix::process::setsid();
    }
    let holder = Holder::of_this_process(config, options);
    let mut succession = holder.succession(config);
    let may_join = |sidecar: &UnixStream| !is_shared || succession.may_join(sidecar);
    let Some(locked) = lock_or_join(&config.serving.ipc_dir, may_join)? else {
        announce_joined(config);
        return Ok(());
    };
    let path = config.serving.ipc_dir.clone();
    let orphaned = watch_parent().map_err(system("a thread"))?;
    let ended = sidecar::serve(loaded, None, Some((locked, Child { options, holder, orphaned })));
    directory::tidy_up(&path);
    ended
}

/// A client that starts its child again must not go on with an empty store.
fn refuse_to_create(store: &Store) -> Result<(), StoreError> {
    let has_store = || store.data_dir.join(FORMAT_FILE).exists();
    if store.create || store.kind != StorageKind::Embedded || has_store() {
        return Ok(());
    }
    let path = store.data_dir.display();
    let why = "it may have been moved or deleted (a command makes an empty one with --create)";
    Err(StoreError::Unusable(format!("{path} holds no store; {why}")))
}

/// Locks the directory. Returns `None` if another sidecar serves there, and `may_join` accepts it.
// No runtime exists yet, and a lock of a file has no condition to wait for with a time limit.
#[allow(clippy::disallowed_methods)]
fn lock_or_join(
    path: &Path,
    mut may_join: impl FnMut(&UnixStream) -> bool,
) -> Result<Option<SocketDirectory>, DirectoryError> {
    let until = since_boot() + JOIN_WAIT_MAX;
    loop {
        let error = match SocketDirectory::lock(path) {
            Ok(locked) => return Ok(Some(locked)),
            Err(error) => error,
        };
        let may_pass = match &error {
            DirectoryError::InUse { .. } => true,
            // A sidecar that ends has just removed the directory.
            DirectoryError::Io { source, .. } => source.kind() == io::ErrorKind::NotFound,
            _ => false,
        };
        if may_pass
            && UnixStream::connect(path.join(UNIX_SOCKET_NAME)).is_ok_and(|to| may_join(&to))
        {
            return Ok(None);
        }
        if !may_pass || since_boot() >= until {
            return Err(error);
        }
        std::thread::sleep(JOIN_PAUSE);
    }
}

fn announce_joined(config: &Config) {
    tell_parent(&format!("{} joined", sidecar::ready(config, None, 0)));
}

fn tell_parent(line: &str) {
    // The parent may have gone.
    let _ = io::Write::write_all(&mut io::stdout(), format!("{line}\n").as_bytes());
}

fn watch_parent() -> io::Result<oneshot::Receiver<()>> {
    let (tell, orphaned) = oneshot::channel();
    std::thread::Builder::new().name("aft-parent".into()).spawn(move || {
        // A parent that closes its client sends a byte, because its forked workers keep the pipe open.
        let _ = io::Read::read_exact(&mut io::stdin(), &mut [0]);
        let _ = tell.send(());
    })?;
    Ok(orphaned)
}

/// The pause between two looks at the release of messages, and the number of looks.
const RELEASE_PAUSE: Duration = Duration::from_millis(10);
const RELEASE_LOOKS_MAX: usize = 300;

/// Ends the worker when the parent and all other clients are gone. No running transaction can finish then.
async fn end_when_unused(orphaned: oneshot::Receiver<()>, worker: Handle, directory: PathBuf) {
    let _ = orphaned.await;
    let mut pause = ORPHAN_PAUSE.0;
    while is_used(&worker).await {
        tokio::time::sleep(pause).await;
        let before = pause;
        pause = (pause * 2).min(ORPHAN_PAUSE.1);
        if before < pause && pause == ORPHAN_PAUSE.1 {
            leave_standard_error(&directory);
            tell_parent(STAYS);
        } else if pause == ORPHAN_PAUSE.1 && is_log_removed(&directory) {
            log_into(&directory.join(LOG_FILE));
        }
    }
    worker.send(Command::Drain(DRAIN_MAX));
}

/// The reader of a job's output waits until each process has closed it.
fn leave_standard_error(directory: &Path) {
    let path = directory.join(LOG_FILE);
    tracing::info!(event = "child.staying", log = %path.display(), "other clients use this sidecar, so it stays");
    log_into(&path);
}

/// A directory that is gone as well comes back with the sockets.
fn is_log_removed(directory: &Path) -> bool {
    directory.exists() && !directory.join(LOG_FILE).exists()
}

fn log_into(path: &Path) {
    // A client may have put a link in the place of the file.
    let _ = std::fs::remove_file(path);
    let log = File::create_new(path).or_else(|_| File::options().write(true).open("/dev/null"));
    if let Err(error) = log.and_then(|log| Ok(rustix::stdio::dup2_stderr(log)?)) {
        tracing::warn!(
            event = "child.output_kept",
            "cannot close the parent's standard error: {error}"
        );
    }
}

/// Whether a client is connected. Before a "no", the door gets the time to release the messages of killed consumers: that
/// takes a transaction, and none begins during a drain.
async fn is_used(worker: &Handle) -> bool {
    for _ in 0..RELEASE_LOOKS_MAX {
        match worker.status().await {
            Some((_, sockets)) if sockets.callers > 0 => return true,
            Some((_, sockets)) if sockets.serves_consumers => {
                tokio::time::sleep(RELEASE_PAUSE).await;
            }
            _ => break,
        }
    }
    false
}

//! An ephemeral sidecar as the child of a client (`aft child`).
//!
//! The parent keeps the child's standard input open, so the kernel tells the child of the parent's end. Forked workers inherit
//! that pipe. Other processes may have joined the sidecar, so it ends only when no client is connected either.
//!
//! All children of one embedded store choose the same socket directory. One of them gets its lock, and the others join that one.

mod directory;

use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use tokio::sync::oneshot;

use super::reload::Loaded;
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

/// The file that each embedded store has.
const FORMAT_FILE: &str = "format";

/// What makes a sidecar a child.
pub(super) struct Child {
    pub(super) directory: SocketDirectory,
    /// Ready when the parent has ended, or has closed its client.
    pub(super) orphaned: oneshot::Receiver<()>,
}

/// Serves until the parent and all other clients are gone, or joins the sidecar that serves the directory already. Without
/// `has_directory`, chooses the socket directory.
pub fn run(mut loaded: Loaded, has_directory: bool) -> Result<(), SidecarError> {
    let config = &mut loaded.config;
    refuse_to_create(&config.store)?;
    if !has_directory {
        config.serving.ipc_dir = directory::choose(&config.store)?;
    }
    let Some(locked) = lock_or_join(&config.serving.ipc_dir)? else {
        announce_joined(config);
        return Ok(());
    };
    let path = config.serving.ipc_dir.clone();
    let orphaned = watch_parent().map_err(system("a thread"))?;
    let ended = sidecar::serve(loaded, None, Some(Child { directory: locked, orphaned }));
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
    Err(StoreError::Unusable(format!("{path} holds no store; it may have been moved or deleted")))
}

/// Locks the directory. Returns `None` if another sidecar serves there.
// No runtime exists yet, and a lock of a file has no condition to wait for with a time limit.
#[allow(clippy::disallowed_methods)]
fn lock_or_join(path: &Path) -> Result<Option<SocketDirectory>, DirectoryError> {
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
        if may_pass && UnixStream::connect(path.join(UNIX_SOCKET_NAME)).is_ok() {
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
pub(super) async fn end_when_unused(orphaned: oneshot::Receiver<()>, worker: Handle) {
    let _ = orphaned.await;
    let mut pause = ORPHAN_PAUSE.0;
    while is_used(&worker).await {
        tokio::time::sleep(pause).await;
        let before = pause;
        pause = (pause * 2).min(ORPHAN_PAUSE.1);
        if before < pause && pause == ORPHAN_PAUSE.1 {
            tell_parent(STAYS);
        }
    }
    worker.send(Command::Drain(DRAIN_MAX));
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

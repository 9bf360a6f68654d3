//! A sidecar hands a snapshot of its embedded store to another process, which cannot open the store itself.
//!
//! The socket has an abstract name that follows from the data directory. So no file is left in the store, and the reader
//! reaches the sidecar of exactly this store. Every user can connect to such a name, or take it. Therefore each side checks that
//! the other one could also read the store's files: its user is root or the owner.
//!
//! The reader sends one line with its checkpoint. The sidecar replies with a `stream`. A daemon also tells its socket
//! directory, so that commands find it by its store.

use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::net::sockopt::socket_peercred;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use super::{Item, TransferError, stream};
use aft_storage::Storage;

/// The most snapshots at the same time. Each one takes a thread, and keeps garbage on the disk.
const SNAPSHOTS_MAX: usize = 2;
/// The connection ends if the other side neither sends nor takes anything for this time.
const SILENCE_MAX: Duration = Duration::from_secs(300);
const CHECKPOINT_BYTES_MAX: u64 = 256;
/// The line that asks for the socket directory. It also begins the reply, which an older sidecar's reply does not.
const DIRECTORY: &str = "socket directory\n";
/// How long a command waits for that reply.
const DIRECTORY_WAIT_MAX: Duration = Duration::from_secs(5);
const PATH_BYTES_MAX: u64 = 8 << 10;
const BUFFER_BYTES: usize = 256 << 10;
/// Pause after the system had no descriptor for a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The socket of a store, and the user who owns the store.
fn locate(data_dir: &Path) -> io::Result<(SocketAddr, u32)> {
    let directory = std::fs::metadata(data_dir)?;
    let name = format!("aft-store-{}-{}", directory.dev(), directory.ino());
    // The directory itself may belong to root, as a volume does.
    Ok((SocketAddr::from_abstract_name(name)?, std::fs::metadata(data_dir.join("lock"))?.uid()))
}

fn is_trusted(other: &UnixStream, owner: u32) -> bool {
    socket_peercred(other).is_ok_and(|other| other.uid.is_root() || other.uid.as_raw() == owner)
}

/// Serves snapshots until the runtime ends. `ipc_dir` is the socket directory of a daemon.
pub async fn serve(store: Arc<dyn Storage>, data_dir: PathBuf, ipc_dir: Option<PathBuf>) {
    let ipc_dir = ipc_dir.and_then(|path| std::path::absolute(path).ok()).unwrap_or_default();
    let bind = || {
        let (address, owner) = locate(&data_dir)?;
        let listener = UnixListener::bind_addr(&address)?;
        listener.set_nonblocking(true)?;
        io::Result::Ok((tokio::net::UnixListener::from_std(listener)?, owner))
    };
    let (listener, owner) = match bind() {
        Ok(bound) => bound,
        Err(error) => {
            return tracing::warn!(
                event = "backup.unavailable",
                "aft backup cannot reach this sidecar: {error}"
            );
        }
    };
    let places = Arc::new(Semaphore::new(SNAPSHOTS_MAX));
    loop {
        let Ok(reader) = listener.accept().await.and_then(|(reader, _)| reader.into_std()) else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        // An error means that the reader has gone. The reader then reports it.
        let _ = admit(reader, owner, &places, &store, ipc_dir.clone());
    }
}

fn admit(
    reader: UnixStream,
    owner: u32,
    places: &Arc<Semaphore>,
    store: &Arc<dyn Storage>,
    ipc_dir: PathBuf,
) -> io::Result<()> {
    let refuse = |why: String| send(&reader, [Err(TransferError::Source(why))].into_iter());
    if !is_trusted(&reader, owner) {
        return refuse("only the sidecar's user and root may read its store".into());
    }
    let Ok(place) = places.clone().try_acquire_owned() else {
        return refuse(format!(
            "{SNAPSHOTS_MAX} other commands are reading the store; try again later"
        ));
    };
    let store = store.clone();
    Handle::current().spawn_blocking(move || (hand_out(&reader, &*store, &ipc_dir), place).0);
    Ok(())
}

fn hand_out(mut reader: &UnixStream, store: &dyn Storage, ipc_dir: &Path) -> io::Result<()> {
    reader.set_nonblocking(false)?;
    reader.set_read_timeout(Some(SILENCE_MAX))?;
    reader.set_write_timeout(Some(SILENCE_MAX))?;
    let mut checkpoint = String::new();
    BufReader::new(reader.take(CHECKPOINT_BYTES_MAX)).read_line(&mut checkpoint)?;
    if checkpoint == DIRECTORY {
        return write!(reader, "{DIRECTORY}{}", ipc_dir.display());
    }
    tracing::info!(event = "backup.reading", "another process reads a snapshot of the store");
    match store.snapshot(checkpoint.trim()) {
        Some(Ok(items)) => send(reader, items.map(|item| item.map_err(TransferError::of_source))),
        Some(Err(error)) => send(reader, [Err(TransferError::of_source(error))].into_iter()),
        None => Ok(()),
    }
}

fn send(reader: &UnixStream, mut items: impl Iterator<Item = Item>) -> io::Result<()> {
    let mut stream = stream::Writer::begin(BufWriter::with_capacity(BUFFER_BYTES, reader))?;
    items.try_for_each(|item| stream.write(&item))?;
    stream.finish()
}

fn connect_to(data_dir: &Path) -> io::Result<UnixStream> {
    let (address, owner) = locate(data_dir)?;
    let sidecar = UnixStream::connect_addr(&address)?;
    if !is_trusted(&sidecar, owner) {
        return Err(io::Error::other("a process of another user has its socket"));
    }
    Ok(sidecar)
}

/// The socket directory of the daemon that uses the store in `data_dir`, if there is such a daemon.
pub fn daemon_of(data_dir: &Path) -> Option<PathBuf> {
    let mut sidecar = connect_to(data_dir).ok()?;
    sidecar.set_read_timeout(Some(DIRECTORY_WAIT_MAX)).ok()?;
    sidecar.write_all(DIRECTORY.as_bytes()).ok()?;
    let reply = io::read_to_string(sidecar.take(PATH_BYTES_MAX)).ok()?;
    reply.strip_prefix(DIRECTORY).filter(|path| !path.is_empty()).map(PathBuf::from)
}

/// Asks the sidecar that uses the store in `data_dir` for a snapshot.
pub(super) fn request(
    data_dir: &Path,
    checkpoint: &str,
) -> Result<impl Iterator<Item = Item> + use<>, TransferError> {
    let connect = || {
        let sidecar = connect_to(data_dir)?;
        sidecar.set_read_timeout(Some(SILENCE_MAX))?;
        // A sidecar that refuses the request does not read it. The reply says why.
        let _ = (&sidecar).write_all(format!("{checkpoint}\n").as_bytes());
        io::Result::Ok(sidecar)
    };
    let sidecar = connect().map_err(|why| {
        TransferError::Source(format!(
            "another process uses {}, but no sidecar hands out its data ({why}). Wait until the sidecar is ready, and run this \
             command in the sidecar's container, if it has one",
            data_dir.display()
        ))
    })?;
    stream::Reader::begin(BufReader::with_capacity(BUFFER_BYTES, sidecar))
}

//! Handles of a running server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::ServerError;
use super::cluster::Member;
use super::disk::{Disk, DiskError};
use super::faults::{Misbehaviour, MisbehaviourError};
use super::machine::{Server, Socket};
use super::placement::{NoSuchThread, NotAPeer};
use super::serve::Loop;
use super::status::Status;
use aft_transport::{Sockets, Wake};

/// Inspects and controls a running server from any thread. Clones are cheap.
#[derive(Clone)]
pub struct Control {
    server: Arc<Mutex<Server>>,
    wake: Arc<Wake>,
}

impl Control {
    /// Replaces the server's misbehaviour.
    pub fn misbehave(&self, misbehaviour: Misbehaviour) -> Result<(), MisbehaviourError> {
        misbehaviour.check()?;
        self.server.lock().misbehave(misbehaviour);
        self.wake.wake();
        Ok(())
    }

    /// Discards all values and the list of the keys that the server has seen, like a restart of Anna's memory tier.
    /// Replies that have not left yet are lost.
    pub fn forget(&self) {
        self.server.lock().forget();
        // Wake the server, so that it announces itself to the other servers again.
        self.wake.wake();
    }

    /// Moves keys with their values to the storage thread with this number.
    pub fn move_keys(&self, keys: &[String], to: usize) -> Result<(), NoSuchThread> {
        self.server.lock().move_keys(keys, to)
    }

    /// Moves all keys with their values from each storage thread to the thread `by` numbers after it.
    pub fn rotate(&self, by: usize) {
        self.server.lock().rotate(by);
    }

    /// Tells this server that another member of the cluster is gone for good. Routing does not name that member until
    /// it starts again.
    pub fn depart(&self, member: Member) -> Result<(), NotAPeer> {
        self.server.lock().depart(member)?;
        self.wake.wake();
        Ok(())
    }

    /// Lets this server leave its cluster in order. Call [`depart`](Self::depart) on the other members first.
    pub fn leave(&self) {
        self.server.lock().leave();
        self.wake.wake();
    }

    /// The server's present state and its counters.
    pub fn status(&self) -> Status {
        self.server.lock().status()
    }
}

/// A running server. The server stops when this handle is dropped.
pub struct Handle {
    control: Control,
    port_offset: u16,
    routing: Vec<String>,
    storage: Vec<String>,
    stop: Arc<AtomicBool>,
    wake: Arc<Wake>,
    thread: Option<JoinHandle<()>>,
    ended: oneshot::Receiver<Result<(), DiskError>>,
}

impl Handle {
    /// Runs a server in a new thread.
    pub(super) fn run(
        server: Server,
        disk: Option<Disk>,
        sockets: Sockets,
        kinds: Vec<Socket>,
        port_offset: u16,
    ) -> std::io::Result<Self> {
        let Status { routing, storage, .. } = server.status();
        let server = Arc::new(Mutex::new(server));
        let (stop, wake) = (Arc::new(AtomicBool::new(false)), sockets.waker());
        let (end, ended) = oneshot::channel();
        let serve = Loop { server: server.clone(), disk, sockets, kinds, stop: stop.clone() };
        let body = move || {
            // The receiver may be gone already.
            let _ = end.send(serve.run());
        };
        let thread = std::thread::Builder::new().name("anna-server".into()).spawn(body)?;
        let control = Control { server, wake: wake.clone() };
        Ok(Self { control, port_offset, routing, storage, stop, wake, thread: Some(thread), ended })
    }

    /// The control of this server.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// Number that the server adds to all of Anna's port numbers.
    pub fn port_offset(&self) -> u16 {
        self.port_offset
    }

    /// Endpoints of the routing threads.
    pub fn routing(&self) -> &[String] {
        &self.routing
    }

    /// Endpoints of the storage threads.
    pub fn storage(&self) -> &[String] {
        &self.storage
    }

    /// Waits until the server ends by itself, and returns the reason.
    pub async fn ended(&mut self) -> Result<(), ServerError> {
        match (&mut self.ended).await {
            Ok(ended) => Ok(ended?),
            Err(_) => Err(ServerError::Panicked),
        }
    }

    /// Stops the server after it has sent all replies that are due.
    pub fn stop(self) {}
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        self.wake.wake();
        if let Some(thread) = self.thread.take() {
            // A panic has already been printed.
            let _ = thread.join();
        }
    }
}

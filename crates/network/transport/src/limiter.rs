//! Keeps libzmq from accepting more connections than there are file descriptors for.
//!
//! libzmq accepts connections in its own thread for as long as there are descriptors. So the limiter thread counts the
//! connections from the monitor events of each bound socket. If there are too many, new clients cannot connect. They
//! retry by themselves:
//!
//! - A Unix socket's file is renamed until there is room. Its open connections stay.
//! - A TCP port is closed for a moment by the thread that owns the socket. Its connections end, and nodes connect
//!   again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crossbeam::queue::SegQueue;

use super::descriptors::DescriptorBudget;
use super::socket_file::SocketFile;
use super::{TransportError, Wake, failed};

/// How long a port stays closed.
const CLOSED: Duration = Duration::from_secs(1);
/// The most events of one socket that are counted before the events of the other sockets.
const EVENTS_PER_ROUND: usize = 256;
const ACCEPTED: u16 = zmq::SocketEvent::ACCEPTED as u16;
const DISCONNECTED: u16 = zmq::SocketEvent::DISCONNECTED as u16;

/// How new connections to a socket can be stopped.
#[derive(Clone)]
pub(super) enum Gate {
    File(Arc<SocketFile>),
    Port(Arc<PortGate>),
}

/// Through this, the limiter thread tells the owner of a socket to close the port for a moment.
#[derive(Default)]
pub(super) struct PortGate {
    is_over_limit: AtomicBool,
    /// The owner has closed the port, so all connections to the port have ended.
    was_closed: AtomicBool,
}

/// A port as the owner of its socket sees it.
pub(super) struct Port {
    endpoint: String,
    gate: Arc<PortGate>,
    open_at: Option<Duration>,
}

impl Port {
    pub(super) fn new(endpoint: String) -> Self {
        Self { endpoint, gate: Arc::default(), open_at: None }
    }

    pub(super) fn gate(&self) -> Gate {
        Gate::Port(self.gate.clone())
    }

    /// Closes the port if it has too many connections, and opens it again after `CLOSED`.
    pub(super) fn tick(&mut self, socket: &zmq::Socket, elapsed: Duration) {
        if self.gate.is_over_limit.swap(false, Ordering::SeqCst) && self.open_at.is_none() {
            let _ = socket.unbind(&self.endpoint);
            // libzmq reports no separate events for the connections that end with the port.
            self.gate.was_closed.store(true, Ordering::SeqCst);
            self.open_at = Some(elapsed + CLOSED);
        }
        if self.open_at.is_some_and(|at| at <= elapsed) {
            self.open_at = match socket.bind(&self.endpoint) {
                Ok(()) => None,
                // libzmq closes a port asynchronously, so the port may still be in use. Try again later.
                Err(_) => Some(elapsed + CLOSED),
            };
        }
    }

    pub(super) fn next_tick(&self) -> Option<Duration> {
        self.open_at
    }
}

/// Hands sockets to the limiter thread, and ends that thread when dropped.
pub(super) struct ConnectionLimiter {
    shared: Arc<Shared>,
    limits: DescriptorBudget,
    number: usize,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    new: SegQueue<MonitoredSocket>,
    wake: Wake,
    is_over: AtomicBool,
    connections: AtomicUsize,
    /// Wakes the owner of the sockets when a port must be closed.
    owner: Arc<Wake>,
}

impl ConnectionLimiter {
    pub(super) fn new(owner: Arc<Wake>, limits: DescriptorBudget) -> std::io::Result<Self> {
        let shared = Shared {
            new: SegQueue::new(),
            wake: Wake::new()?,
            is_over: AtomicBool::new(false),
            connections: AtomicUsize::new(0),
            owner,
        };
        Ok(Self { shared: Arc::new(shared), limits, number: 0, thread: None })
    }

    /// Starts to count the connections of a socket. Connections made before this call are not counted.
    pub(super) fn watch(
        &mut self,
        context: &zmq::Context,
        socket: &zmq::Socket,
        gate: Gate,
    ) -> Result<(), TransportError> {
        if self.thread.is_none() {
            let shared = self.shared.clone();
            let limiter_thread =
                LimiterThread { shared, limits: self.limits, watched: Vec::new(), is_full: false };
            let thread = std::thread::Builder::new().name("aft-doors".into());
            self.thread = Some(thread.spawn(move || limiter_thread.run())?);
        }
        self.number += 1;
        let endpoint = format!("inproc://door-{}", self.number);
        let told = i32::from(ACCEPTED | DISCONNECTED);
        socket.monitor(&endpoint, told).map_err(failed("watch", &endpoint))?;
        let events = context.socket(zmq::PAIR).map_err(failed("watch", &endpoint))?;
        events.set_linger(0).map_err(failed("watch", &endpoint))?;
        events.connect(&endpoint).map_err(failed("watch", &endpoint))?;
        self.shared.new.push(MonitoredSocket { events, gate, connections: 0 });
        self.shared.wake.wake();
        Ok(())
    }

    /// The number of open connections to all monitored sockets.
    pub(super) fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::Relaxed)
    }
}

impl Drop for ConnectionLimiter {
    fn drop(&mut self) {
        self.shared.is_over.store(true, Ordering::SeqCst);
        self.shared.wake.wake();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A bound socket whose connections are counted.
struct MonitoredSocket {
    events: zmq::Socket,
    gate: Gate,
    connections: usize,
}

impl MonitoredSocket {
    /// Counts connections from the waiting events. Returns whether more events may wait.
    fn count(&mut self) -> bool {
        if let Gate::Port(port) = &self.gate
            && port.was_closed.swap(false, Ordering::SeqCst)
        {
            self.connections = 0;
        }
        for _ in 0..EVENTS_PER_ROUND {
            let Ok(frames) = self.events.recv_multipart(zmq::DONTWAIT) else { return false };
            let event = frames.first().and_then(|frame| frame.first_chunk().copied());
            match event.map(u16::from_ne_bytes) {
                Some(ACCEPTED) => self.connections += 1,
                Some(DISCONNECTED) => self.connections = self.connections.saturating_sub(1),
                _ => {}
            }
        }
        true
    }

    fn is_file(&self) -> bool {
        matches!(self.gate, Gate::File(_))
    }
}

/// The state of the limiter thread.
struct LimiterThread {
    shared: Arc<Shared>,
    limits: DescriptorBudget,
    watched: Vec<MonitoredSocket>,
    /// Whether the socket files are hidden because there are too many connections.
    is_full: bool,
}

impl LimiterThread {
    fn run(mut self) {
        let mut may_have_more = false;
        loop {
            self.shared.wake.may_sleep();
            while let Some(new) = self.shared.new.pop() {
                self.watched.push(new);
                may_have_more = true;
            }
            if self.shared.is_over.load(Ordering::SeqCst) {
                return;
            }
            self.wait(if may_have_more { 0 } else { -1 });
            self.shared.wake.is_awake();
            may_have_more = false;
            for watched in &mut self.watched {
                may_have_more |= watched.count();
            }
            self.enforce_limits();
        }
    }

    fn wait(&self, millis: i64) {
        let mut items = vec![zmq::PollItem::from_fd(
            std::os::fd::AsRawFd::as_raw_fd(&std::os::fd::AsFd::as_fd(&self.shared.wake)),
            zmq::POLLIN,
        )];
        items.extend(self.watched.iter().map(|watched| watched.events.as_poll_item(zmq::POLLIN)));
        // An interrupted poll finds no event. The loop polls again.
        let _ = zmq::poll(&mut items, millis);
        if items.first().is_some_and(zmq::PollItem::is_readable) {
            self.shared.wake.clear();
        }
    }

    /// Hides the socket files, or closes a port, if there are too many connections. Shows the files again when more
    /// than a quarter of the allowed connections is free.
    fn enforce_limits(&mut self) {
        let count = |is_file| {
            let watched = self.watched.iter().filter(|watched| watched.is_file() == is_file);
            watched.map(|watched| watched.connections).sum::<usize>()
        };
        let (files, ports) = (count(true), count(false));
        self.shared.connections.store(files + ports, Ordering::Relaxed);
        let was_full = self.is_full;
        let room = self.limits.files - self.limits.files / 4;
        self.is_full = files >= if was_full { room } else { self.limits.files };
        if self.is_full && !was_full {
            tracing::warn!(
                event = "connections.waiting",
                code = "OVERLOADED",
                connections = files,
                "too many connections for the limit of open files; new clients wait"
            );
        }
        if self.is_full != was_full {
            for watched in &self.watched {
                if let Gate::File(file) = &watched.gate {
                    file.hide(self.is_full);
                }
            }
        }
        if ports >= self.limits.ports {
            self.close_port(ports);
        }
    }

    fn close_port(&self, connections: usize) {
        let ports = self.watched.iter().filter(|watched| !watched.is_file());
        if let Some(MonitoredSocket { gate: Gate::Port(port), .. }) =
            ports.max_by_key(|port| port.connections)
            && !port.is_over_limit.swap(true, Ordering::SeqCst)
        {
            tracing::warn!(
                event = "connections.port_closed",
                code = "OVERLOADED",
                connections,
                "too many connections for the limit of open files; a port is closed for {CLOSED:?}"
            );
            self.shared.owner.wake();
        }
    }
}

//! The loop that accepts the connections of all HTTP ports: those of the gateway, and the admin endpoints.
//!
//! If a port has too many connections, a new connection waits until it can replace an idle one. So a client that sends its
//! request at once gets a response, however many connections others hold open.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::time::sleep;

/// A connection cannot be replaced until it has been idle for this long. Its client may be about to send a request, or
/// a response may still be on its way.
pub const IDLE_AT_LEAST: Duration = Duration::from_millis(50);
/// How long the loop waits before it accepts again, after the system had no descriptor for a new connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How often a new connection checks whether an idle one can be replaced.
const ROOM_PAUSE: Duration = Duration::from_millis(5);

/// What is behind a port. It has the limit on connections, and speaks the protocol.
pub trait Server: Send + Sync {
    /// Makes room for one more connection, and closes an idle one if necessary. Returns false if none can be closed.
    fn make_room(&self) -> bool;

    /// Serves a connection in a task of its own, and counts it against the limit.
    fn start(self: Arc<Self>, stream: TcpStream, sender: SocketAddr);

    /// Logs why a connection could not be accepted. Log filters find the line under the server's module.
    fn log_failure(&self, error: &io::Error);
}

/// A server that runs until it is dropped. Each crate that awaits an `async fn` compiles its body again, here with all
/// of hyper's server. A box is compiled once.
pub type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Accepts connections, and hands each one to the server as soon as that has room.
pub fn accept_all(listener: TcpListener, server: Arc<dyn Server>) -> Serving {
    Box::pin(run(listener, server))
}

async fn run(listener: TcpListener, server: Arc<dyn Server>) {
    loop {
        let (stream, sender) = match listener.accept().await {
            Ok(accepted) => accepted,
            Err(error) => {
                server.log_failure(&error);
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        while !server.make_room() {
            sleep(ROOM_PAUSE).await;
        }
        server.clone().start(stream, sender);
    }
}

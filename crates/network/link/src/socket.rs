//! TCP sockets that never block.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};

/// The most connections that the kernel holds until they are accepted.
const BACKLOG: i32 = 1_024;
/// A connection ends when data stays unacknowledged for this time. Otherwise TCP's growing pauses would prolong a
/// partition after it has healed.
const UNACKNOWLEDGED_MAX_MS: u32 = 5_000;
/// Silence after which the kernel checks that the other machine is still there, and the time between two checks.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

fn open(address: SocketAddr) -> io::Result<OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    Ok(rustix::net::socket_with(family, SocketType::STREAM, flags, None)?)
}

pub(crate) fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = open(address)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    rustix::net::bind(&socket, &address)?;
    rustix::net::listen(&socket, BACKLOG)?;
    Ok(socket.into())
}

/// Begins to connect. The stream becomes writable when the attempt has ended.
pub(crate) fn dial(own: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = open(to)?;
    // The other side's log then names this daemon, also on a machine with several addresses.
    if own.is_ipv4() == to.is_ipv4() && own.is_loopback() == to.ip().is_loopback() {
        rustix::net::bind(&socket, &SocketAddr::new(own, 0))?;
    }
    match rustix::net::connect(&socket, &to) {
        Ok(()) | Err(Errno::INPROGRESS) => Ok(socket.into()),
        Err(error) => Err(error.into()),
    }
}

/// Sets the options of a dialed or accepted stream.
pub(crate) fn configure(stream: &TcpStream) -> io::Result<()> {
    stream.set_nonblocking(true)?;
    stream.set_nodelay(true)?;
    sockopt::set_tcp_user_timeout(stream, UNACKNOWLEDGED_MAX_MS)?;
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, KEEPALIVE_IDLE)?;
    Ok(sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL)?)
}

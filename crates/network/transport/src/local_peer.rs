//! Finds out who is at the other end of a Unix socket. Nothing here blocks.

use std::os::fd::{AsFd, OwnedFd};

use rustix::io::Errno;
use rustix::net::sockopt::socket_peercred;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType, socket_with};

/// Whether an address on this machine has no listener. A client binds its address before it sends a request, so a
/// client without a listener has ended.
pub fn has_no_listener(endpoint: &str) -> bool {
    matches!(connect(endpoint), Err(Errno::CONNREFUSED | Errno::NOENT))
}

/// The number of the process that has bound an address on this machine. `None` if this process cannot see it.
pub fn process_at(endpoint: &str) -> Option<u32> {
    process_of(connect(endpoint).ok()?)
}

/// The number of the process at the other end of a connection.
pub(crate) fn process_of(connection: impl AsFd) -> Option<u32> {
    let peer = socket_peercred(connection).ok()?;
    u32::try_from(peer.pid.as_raw_nonzero().get()).ok()
}

fn connect(endpoint: &str) -> Result<OwnedFd, Errno> {
    let path = endpoint.strip_prefix("ipc://").ok_or(Errno::AFNOSUPPORT)?;
    let address = SocketAddrUnix::new(path)?;
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn a_listener_tells_its_process() {
        let place = tempfile::tempdir().unwrap();
        let path = place.path().join("replies");
        let endpoint = format!("ipc://{}", path.display());
        assert!(has_no_listener(&endpoint));
        assert_eq!(process_at(&endpoint), None);
        let _listener = UnixListener::bind(&path).unwrap();
        assert!(!has_no_listener(&endpoint));
        assert_eq!(process_at(&endpoint), Some(std::process::id()));
    }
}

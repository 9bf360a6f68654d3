//! Asks the kernel which user of this machine has opened a TCP connection.
//!
//! The kernel answers for one socket through `sock_diag(7)`. Where it lacks that interface, as in some sandboxes, the
//! answer comes from its lists of all sockets in `/proc/net`, which take longer to read.

use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};

/// The bytes of an `nlmsghdr` with an `inet_diag_req_v2`.
const QUESTION_BYTES: u32 = 72;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const NLM_F_REQUEST: u16 = 1;
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const IPPROTO_TCP: u8 = 6;
const TCP_LISTEN: u8 = 10;
/// Where the fields are in an `nlmsghdr` with an `inet_diag_msg`.
const TYPE_AT: usize = 4;
const STATE_AT: usize = 17;
const USER_AT: usize = 80;
const INODE_AT: usize = 84;

/// Whether `sock_diag` has ever found a socket. Its error is the same for a missing socket and for missing support.
static KERNEL_ANSWERS: AtomicBool = AtomicBool::new(false);

/// The two ends of a TCP connection that this process has accepted.
#[derive(Debug, Clone, Copy)]
pub struct Ends {
    /// The address of the client.
    pub sender: SocketAddr,
    /// The address to which the client has connected.
    pub receiver: SocketAddr,
}

/// What the kernel knows of the client's socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ClientSocket {
    user: u32,
    /// Whether a process still has the socket. The kernel may name root as the user of a closed one.
    is_open: bool,
}

impl Ends {
    /// The id of the client's user. `None` unless the client has connected from loopback, and still has its socket open.
    pub(crate) fn sending_user(self) -> Option<u32> {
        let ends = Self { sender: canonical(self.sender), receiver: canonical(self.receiver) };
        if !ends.sender.ip().is_loopback() {
            return None;
        }
        let socket = match ask_kernel(ends) {
            Some(socket) => {
                KERNEL_ANSWERS.store(true, Ordering::Relaxed);
                socket
            }
            None if KERNEL_ANSWERS.load(Ordering::Relaxed) => return None,
            None => find_in_lists(ends)?,
        };
        socket.is_open.then_some(socket.user)
    }
}

/// A socket of IPv6 shows the addresses of IPv4 in a mapped form.
fn canonical(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
}

fn ask_kernel(ends: Ends) -> Option<ClientSocket> {
    let kernel = rustix::net::socket_with(
        AddressFamily::NETLINK,
        SocketType::DGRAM,
        SocketFlags::CLOEXEC,
        Some(netlink::SOCK_DIAG),
    );
    let kernel = kernel.ok()?;
    rustix::net::send(&kernel, &question(ends), SendFlags::empty()).ok()?;
    // The kernel has answered when the send returns.
    let mut buffer = [0_u8; 512];
    let (length, _) = rustix::net::recv(&kernel, &mut buffer[..], RecvFlags::DONTWAIT).ok()?;
    let answer = buffer.get(..length)?;
    let is_found = u16::from_ne_bytes(field(answer, TYPE_AT)?) == SOCK_DIAG_BY_FAMILY;
    // Without such a connection, the kernel names a socket that listens on the sender's port.
    if !is_found || *answer.get(STATE_AT)? == TCP_LISTEN {
        return None;
    }
    let user = u32::from_ne_bytes(field(answer, USER_AT)?);
    let inode = u32::from_ne_bytes(field(answer, INODE_AT)?);
    Some(ClientSocket { user, is_open: inode != 0 })
}

fn field<const N: usize>(answer: &[u8], at: usize) -> Option<[u8; N]> {
    answer.get(at..)?.first_chunk::<N>().copied()
}

fn question(ends: Ends) -> Vec<u8> {
    let family = if ends.sender.is_ipv4() { AF_INET } else { AF_INET6 };
    let mut bytes: Vec<u8> = Vec::new();
    bytes.extend_from_slice(&QUESTION_BYTES.to_ne_bytes());
    bytes.extend_from_slice(&SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend_from_slice(&NLM_F_REQUEST.to_ne_bytes());
    // No sequence number and no port id.
    bytes.extend_from_slice(&[0; 8]);
    bytes.extend_from_slice(&[family, IPPROTO_TCP, 0, 0]);
    // Any state.
    bytes.extend_from_slice(&[0xff; 4]);
    bytes.extend_from_slice(&ends.sender.port().to_be_bytes());
    bytes.extend_from_slice(&ends.receiver.port().to_be_bytes());
    for ip in [ends.sender.ip(), ends.receiver.ip()] {
        let mut padded = octets(ip);
        padded.resize(16, 0);
        bytes.extend_from_slice(&padded);
    }
    // Any interface and any cookie.
    bytes.extend_from_slice(&[0; 4]);
    bytes.extend_from_slice(&[0xff; 8]);
    bytes
}

fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

fn find_in_lists(ends: Ends) -> Option<ClientSocket> {
    let mapped = Ends { sender: as_ipv6(ends.sender), receiver: as_ipv6(ends.receiver) };
    let find = |path: &str, ends: Ends| find_in_list(&std::fs::read_to_string(path).ok()?, ends);
    find("/proc/net/tcp", ends).or_else(|| find("/proc/net/tcp6", mapped))
}

fn as_ipv6(address: SocketAddr) -> SocketAddr {
    match address.ip() {
        IpAddr::V4(ip) => SocketAddr::new(IpAddr::V6(ip.to_ipv6_mapped()), address.port()),
        IpAddr::V6(_) => address,
    }
}

fn find_in_list(list: &str, ends: Ends) -> Option<ClientSocket> {
    let wanted = format!(": {} {} ", as_listed(ends.sender), as_listed(ends.receiver));
    let row = list.lines().find(|row| row.contains(wanted.as_str()))?;
    let columns: Vec<&str> = row.split_whitespace().collect();
    let user = columns.get(7)?.parse::<u32>().ok()?;
    let inode = columns.get(9)?.parse::<u64>().ok()?;
    Some(ClientSocket { user, is_open: inode != 0 })
}

/// The lists show an address as words of 32 bits, in the byte order of the machine.
fn as_listed(address: SocketAddr) -> String {
    let octets = octets(address.ip());
    let (words, _) = octets.as_chunks::<4>();
    let words: Vec<String> =
        words.iter().map(|word| format!("{:08X}", u32::from_ne_bytes(*word))).collect();
    format!("{}:{:04X}", words.concat(), address.port())
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn only_an_open_connection_has_a_user() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver = listener.local_addr().unwrap();
        let client = TcpStream::connect(receiver).unwrap();
        let (_accepted, sender) = listener.accept().unwrap();
        let ends = Ends { sender, receiver };
        let user = rustix::process::geteuid().as_raw();
        assert_eq!(ends.sending_user(), Some(user));
        let mapped = Ends { sender: as_ipv6(sender), receiver: as_ipv6(receiver) };
        assert_eq!(mapped.sending_user(), Some(user));
        assert_eq!(Ends { sender: receiver, receiver }.sending_user(), None, "it only listens");
        drop(client);
        // A process that another test is starting may hold a copy of the socket for a moment.
        assert!((0..1_000_000).any(|_| ends.sending_user().is_none()));
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn a_list_names_the_user_of_a_connection_by_both_of_its_ends() {
        let list = "\
            2: 0100007F:863E 0100007F:0050 01 00000000:00000000 00:00000000 00000000 77 0 35241 2\n\
            3: 0100007F:863E 0100007F:0051 05 00000000:00000000 03:0000176F 00000000 0 0 0 3\n";
        let find = |port: u16| {
            let sender = SocketAddr::from(([127, 0, 0, 1], 0x863E));
            find_in_list(list, Ends { sender, receiver: SocketAddr::new(sender.ip(), port) })
        };
        assert_eq!(find(80), Some(ClientSocket { user: 77, is_open: true }));
        assert_eq!(find(81), Some(ClientSocket { user: 0, is_open: false }));
        assert_eq!(find(82), None);
    }
}

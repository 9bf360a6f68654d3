//! Lets a daemon without a key find out why a member is silent.
//!
//! A member that demands the key has closed its plain ports, so it looks dead. The daemon sends one byte to the port
//! of the member's link. The member logs the refusal and answers, and the daemon logs the answer.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::time::{sleep, timeout};

use super::{Channels, LINK_PORT};
use crate::members::Members;
use aft_link::KEY_DEMANDED;
use aft_node::Address;
use aft_transport::address::NodeAddress;

/// How often silent members are asked, and how long they must have been silent.
const ASK_EACH: Duration = Duration::from_secs(3);
/// The most members that are asked at once.
const ASKED_MAX: usize = 16;
/// The first byte of ZeroMQ's greeting, which no handshake of TLS begins with.
const QUESTION: u8 = 0xff;

/// Logs each member and manager that demands a key, once, until the runtime ends. Ends at once if there is a key.
pub async fn find_key_demands(channels: Channels, members: Members, manager: Option<Address>) {
    let mut logged = BTreeSet::new();
    while channels.key.is_none() {
        sleep(ASK_EACH).await;
        let mut silent: BTreeSet<_> = members.all().into_iter().chain(manager.clone()).collect();
        silent.retain(|peer| !channels.plain_peers.has_spoken_within(peer, ASK_EACH));
        logged.retain(|peer| silent.contains(peer));
        let asked: Vec<_> = silent.difference(&logged).take(ASKED_MAX).cloned().collect();
        let ask = |peer| timeout(ASK_EACH, demands_key(channels.own, peer));
        for (peer, answer) in asked.iter().zip(join_all(asked.iter().map(ask)).await) {
            if matches!(answer, Ok(Ok(true))) && logged.insert(peer.clone()) {
                tracing::warn!(
                    event = "link.refused",
                    peer = %peer,
                    "no link with this peer: it demands the cluster key, and this daemon has no --cluster-key"
                );
            }
        }
    }
}

async fn demands_key(own: NodeAddress, peer: &Address) -> io::Result<bool> {
    let address = NodeAddress::parse(peer).ok().and_then(|peer| peer.socket(LINK_PORT));
    let Some(address) = address else { return Ok(false) };
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(own.ip(), 0))?;
    let mut stream = socket.connect(address).await?;
    stream.write_u8(QUESTION).await?;
    let mut answer = [0; KEY_DEMANDED.len()];
    stream.read_exact(&mut answer).await?;
    Ok(answer == KEY_DEMANDED)
}

//! Asks a manager for its list of nodes: over the link, or on its plain port. Only for threads that may block.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::channels::{Channels, LINK_PORT, LinkError, kind};
use crate::peer::MEMBERS_PORT;
use aft_link::Link;
use aft_node::Address;
use aft_ops::clock::Clock;
use aft_transport::address::NodeAddress;
use aft_transport::{ReqClient, ReqError};

/// How long the manager may take to answer on one channel.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

pub(crate) struct ManagerClient {
    manager: Address,
    channels: Channels,
    link: Option<(Link, SocketAddr)>,
    plain: Option<ReqClient>,
    clock: Clock,
}

impl ManagerClient {
    pub(crate) fn new(manager: Address, channels: Channels) -> Result<Self, LinkError> {
        let address = NodeAddress::parse(&manager).ok();
        let endpoint = address.and_then(|address| address.endpoint(MEMBERS_PORT));
        let endpoint = endpoint.filter(|_| channels.has_plain());
        Ok(Self {
            link: channels.dialer()?.zip(address.and_then(|address| address.socket(LINK_PORT))),
            plain: endpoint.map(|endpoint| ReqClient::new(&endpoint, ANSWER_WITHIN)),
            manager,
            channels,
            clock: Clock::start(),
        })
    }

    /// The manager's answer, not yet decoded.
    pub(crate) fn ask(&mut self) -> Result<Bytes, ReqError> {
        let (answer, is_plain) = match (self.ask_over_link(), &mut self.plain) {
            (Some(answer), _) => (answer, false),
            (None, Some(plain)) => (plain.ask()?, true),
            (None, None) => return Err(ReqError::Silent(self.manager.to_string(), ANSWER_WITHIN)),
        };
        self.channels.heard(&self.manager, is_plain);
        Ok(answer)
    }

    fn ask_over_link(&mut self) -> Option<Bytes> {
        let (link, address) = self.link.as_mut()?;
        let until = self.clock.elapsed() + ANSWER_WITHIN;
        // The connection may have ended since the last request, and a late answer may wait.
        link.set_readable();
        link.tick(self.clock.elapsed());
        while link.receive().is_some() {}
        link.send(*address, kind::MEMBERS_REQUEST, Vec::new());
        loop {
            link.wait(until.checked_sub(self.clock.elapsed())?);
            link.tick(self.clock.elapsed());
            match link.receive() {
                Some(answer) if answer.kind == kind::MEMBERS_REPLY => return Some(answer.body),
                _ if link.has_failed(*address) => return None,
                _ => {}
            }
        }
    }
}

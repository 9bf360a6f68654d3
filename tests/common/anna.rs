//! Servers that speak Anna's protocol and store the same keys.

use std::time::Duration;

use aft_anna::server::{
    self, ClusterOptions, Control, Handle, Member, Options, PortOffset, ServerError,
};

use super::pause;

/// Storage threads of each server.
const THREADS: usize = 2;

/// The servers of one cluster. A test can stop each server and start it again with other options.
pub struct Servers {
    pub members: Vec<Member>,
    pub options: Vec<Options>,
    handles: Vec<Option<Handle>>,
}

impl Servers {
    /// Starts `count` servers on free ports. Returns when each server knows all others.
    pub fn start(count: u16, replication: usize, gossip_every: Duration) -> Self {
        let servers = std::iter::repeat_with(|| Self::try_start(count, replication, gossip_every));
        let servers = servers.flatten().next().unwrap();
        // A server sends its data to another server as soon as it learns of that server's start.
        let joins = |number| servers.control(number).status().counters.joins;
        while (0..servers.members.len()).any(|number| joins(number) != u64::from(count) - 1) {
            pause::block();
        }
        servers
    }

    /// Returns `None` if other programs use the ports.
    fn try_start(count: u16, replication: usize, gossip_every: Duration) -> Option<Self> {
        let ip = Options::default().ip;
        let first = fastrand::u16(2_000..20_000);
        let members: Vec<_> =
            (0..count).map(|n| Member { ip, port_offset: first + n * 7 }).collect();
        let cluster = ClusterOptions { members: members.clone(), replication, gossip_every };
        let options = members.iter().map(|member| Options {
            port_offset: PortOffset::Fixed(member.port_offset),
            threads: THREADS,
            cluster: cluster.clone(),
            ..Options::default()
        });
        let options: Vec<_> = options.collect();
        let handles = options.iter().map(|options| server::start(options.clone()).map(Some));
        match handles.collect() {
            Ok(handles) => Some(Self { members, options, handles }),
            Err(ServerError::Transport(_)) => None,
            Err(error) => panic!("{error}"),
        }
    }

    pub fn handle(&self, number: usize) -> &Handle {
        self.handles[number].as_ref().unwrap()
    }

    pub fn control(&self, number: usize) -> &Control {
        self.handle(number).control()
    }

    /// The addresses of the routing threads of all servers.
    pub fn routing(&self) -> Vec<String> {
        self.handles.iter().flatten().flat_map(|handle| handle.routing().to_vec()).collect()
    }

    /// Stops a server. Its data in memory is lost, as after `kill -9`: the server sends nothing before it ends.
    pub fn end(&mut self, number: usize) {
        self.handles[number] = None;
    }

    pub fn start_again(&mut self, number: usize) {
        self.handles[number] = Some(server::start(self.options[number].clone()).unwrap());
    }
}

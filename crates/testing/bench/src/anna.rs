//! The Anna under test: one that the user names, or an `aft anna-server` of the run.

use std::net::{IpAddr, Ipv4Addr};

use crate::BenchError;
use crate::run::{Process, Run};
use crate::sidecar::{StoreArgs, field};

/// An Anna that runs. Dropping it ends the run's own server.
pub(crate) struct Anna {
    /// The endpoint of the routing tier.
    pub(crate) routing: String,
    /// This machine, as the Anna sees it.
    pub(crate) ip: IpAddr,
    pub(crate) server: Option<Process>,
}

impl Anna {
    pub(crate) fn find(run: &Run, routing: Option<&str>, ip: IpAddr) -> Result<Self, BenchError> {
        if let Some(routing) = routing {
            return Ok(Self { routing: routing.to_owned(), ip, server: None });
        }
        let mut command = run.this_program()?;
        command.args(["anna-server", "--port-offset", "free", "--ip", "127.0.0.1"]);
        let server = run.spawn("anna", &mut command)?;
        let routing = field(&server.wait_for("ready")?, "routing");
        Ok(Self { routing, ip: Ipv4Addr::LOCALHOST.into(), server: Some(server) })
    }

    /// The options of a sidecar on this Anna.
    pub(crate) fn args(&self) -> StoreArgs {
        let ip = self.ip.to_string();
        let options = [
            ("--anna-routing", self.routing.as_str()),
            ("--ip", ip.as_str()),
            // The benchmarks measure the paper's coordination-free protocol.
            ("--anna-isolation", "false"),
            // Anna's own client waits for one replica, too, and the Anna may have no further one.
            ("--anna-durability", "any"),
        ];
        StoreArgs::new("anna", &options)
    }
}

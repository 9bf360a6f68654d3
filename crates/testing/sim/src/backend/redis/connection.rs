//! Connects the backend to the simulated server, over the simulated network.

use std::fmt;
use std::sync::Arc;

use aft_core::TransactionId;
use aft_store_redis::{Command, Connection, Fault, FaultKind, Reply, Script, Servers, Target};
use async_trait::async_trait;
use parking_lot::Mutex;

use super::Service;
use super::restriction::Restriction;
use crate::backend::{Request, Wire, WireFault};

/// The simulated server, as one incarnation of the backend reaches it.
#[derive(Clone)]
pub(super) struct Address {
    pub wire: Wire,
    pub service: Arc<Mutex<Service>>,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("simulated")
    }
}

impl fmt::Debug for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

#[async_trait]
impl Servers for Address {
    async fn connect(&self, _: Target) -> Result<Arc<dyn Connection>, Fault> {
        let request = Request::Read { kind: "connect", target: String::new() };
        let service = self.service.clone();
        let run = self.wire.call(request, move || service.lock().server.settings().run).await;
        let run = run.map_err(|fault| lost(&format!("{fault:?}")))?;
        Ok(Arc::new(Link { address: self.clone(), run }))
    }
}

/// A connection to one run of the server. It breaks when the server restarts or fails over.
struct Link {
    address: Address,
    run: u64,
}

#[async_trait]
impl Connection for Link {
    async fn send(&self, commands: &[Command]) -> Result<Vec<Reply>, Fault> {
        // The server may execute commands of other connections between two commands of this one.
        let is_interrupted = commands.len() > 1 && self.address.service.lock().rng.bool();
        let size = if is_interrupted { 1 } else { commands.len() };
        let mut replies = Vec::new();
        for part in commands.chunks(size) {
            replies.extend(self.exchange(part).await?);
        }
        Ok(replies)
    }
}

impl Link {
    async fn exchange(&self, commands: &[Command]) -> Result<Vec<Reply>, Fault> {
        let sent = match self.call(commands, None).await {
            Err(WireFault::Refused | WireFault::Throttled) => {
                let restriction = Restriction::draw(&mut self.address.service.lock().rng);
                self.call(commands, Some(restriction)).await
            }
            sent => sent,
        };
        let replies = sent.map_err(|fault| lost(&format!("{fault:?}")))?;
        replies.ok_or_else(|| lost("the server was replaced"))
    }

    /// Sends commands. The server executes them under the restriction. Returns `None` if the connection is broken.
    async fn call(
        &self,
        commands: &[Command],
        restriction: Option<Restriction>,
    ) -> Result<Option<Vec<Reply>>, WireFault> {
        let Address { wire, service } = self.address.clone();
        let (run, clock, sent) = (self.run, wire.clone(), commands.to_vec());
        let execute = move || {
            let service = &mut *service.lock();
            let is_connected = service.server.settings().run == run;
            is_connected.then(|| service.execute(&sent, clock.service_time_ns(), restriction))
        };
        wire.call(request(commands), execute).await
    }
}

fn lost(why: &str) -> Fault {
    Fault::new(FaultKind::Unanswered, why)
}

/// What the simulator needs to know of these commands.
fn request(commands: &[Command]) -> Request {
    let target = commands.iter().map(|command| match (command.script, decided_id(command)) {
        (Some(script), Some(id)) => format!("{script:?} {id}"),
        (Some(script), None) => format!("{script:?}"),
        (None, _) => {
            let words: Vec<_> = command.words().take(2).map(String::from_utf8_lossy).collect();
            words.join(" ")
        }
    });
    let target = target.collect::<Vec<_>>().join("; ");
    let may_decide = commands.iter().filter_map(decided_id).collect();
    Request::Write { kind: "send", target, may_decide }
}

/// The transaction id whose outcome this script may store.
fn decided_id(command: &Command) -> Option<TransactionId> {
    if !matches!(command.script, Some(Script::Commit | Script::Guarded | Script::Settle)) {
        return None;
    }
    let mut words = command.words().skip(2).map(String::from_utf8_lossy);
    let keys: usize = words.next()?.parse().ok()?;
    TransactionId::parse(&words.nth(keys)?).ok()
}

//! One interface to a single server and to a cluster.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::future::{Either, select, try_join_all};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::fault_log::Logged;
use super::guard::ServerConditions;
use super::link::Link;
use super::{
    Command, Connection, Fault, FaultKind, FromReply, NAMES_MAX, Purpose, RedisOptions, Reply,
    Result, Route, Script, Target, Topology,
};

/// Larger requests, in bytes, use a separate connection, so that small requests do not wait behind them.
pub(super) const LARGE_BYTES: usize = 1 << 20;
/// Number of connections for writes that wait for replicas. `WAIT` blocks all later requests on its connection.
const WAITING_LINKS: usize = 8;

/// See the [module documentation](self).
pub(super) struct Server {
    pub topology: Topology,
    pub options: RedisOptions,
    pub logged: Logged,
    /// Number of times that the store read an entry that cannot be decoded.
    pub damaged: AtomicU64,
    /// The result of the last check whether the servers keep committed data.
    pub conditions: Mutex<ServerConditions>,
    /// The hash of each script, in the order of [`Script::ALL`].
    pub hashes: Vec<String>,
    writes: Vec<Link>,
    next: AtomicUsize,
    large_writes: Link,
    reads: Link,
    /// `None` unless the server is a cluster and the option `replica_reads` is set.
    replica_reads: Option<Link>,
}

impl Server {
    /// Connects and loads the scripts.
    pub async fn open(
        options: &RedisOptions,
        topology: Topology,
        changed: &Arc<Notify>,
    ) -> Result<Self> {
        let link = |purpose| {
            Link::open(options, Target { topology, purpose, timeout: options.timeout }, changed)
        };
        let waits = options.always_waits() && topology == Topology::One;
        let replica_reads = options.replica_reads && topology == Topology::Cluster;
        let writes = 0..if waits { WAITING_LINKS } else { 1 };
        let mut server = Self {
            topology,
            options: options.clone(),
            logged: Mutex::default(),
            damaged: AtomicU64::new(0),
            conditions: Mutex::default(),
            hashes: Vec::new(),
            writes: writes.map(|_| link(Purpose::Write)).collect(),
            next: AtomicUsize::new(0),
            large_writes: link(Purpose::WriteLarge),
            reads: link(Purpose::Read),
            replica_reads: replica_reads.then(|| link(Purpose::ReadReplicas)),
        };
        for script in Script::ALL {
            let load = Command::new("SCRIPT").arg("LOAD").arg(script.text());
            let hash = server.ask(load).await?;
            server.hashes.push(hash);
        }
        Ok(server)
    }

    /// A single server that gets all requests on one connection. The caller must [load the scripts](Self::load_scripts).
    pub fn on_one_connection(
        options: &RedisOptions,
        target: Target,
        connection: Arc<dyn Connection>,
    ) -> Self {
        let link = Link::ephemeral(options, target, connection);
        Self {
            topology: Topology::One,
            options: options.clone(),
            logged: Mutex::default(),
            damaged: AtomicU64::new(0),
            conditions: Mutex::default(),
            hashes: Vec::new(),
            writes: vec![link.clone()],
            next: AtomicUsize::new(0),
            large_writes: link.clone(),
            reads: link,
            replica_reads: None,
        }
    }

    /// Loads all scripts in one round trip, and returns their hashes.
    pub async fn load_scripts(&self) -> Result<Vec<String>> {
        let load = |script: Script| Command::new("SCRIPT").arg("LOAD").arg(script.text());
        self.ask_each(Script::ALL.into_iter().map(load)).await
    }

    /// A call of a script with these keys. The caller can add arguments.
    pub fn call(&self, script: Script, keys: &[&str]) -> Command {
        let call = Command::new("EVALSHA").calling(script);
        call.arg(&self.hashes[script as usize]).number(keys.len() as u64).args(keys)
    }

    /// Sends a command or a script call that writes nothing, or nothing that an acknowledgement depends on.
    pub async fn ask<T: FromReply>(&self, command: Command) -> Result<T> {
        self.noted(self.request(&self.reads, vec![command], None).await.and_then(T::of))
    }

    /// Sends commands that write nothing to a single server, in order and in one request. Returns all replies, also errors.
    pub async fn ask_together(&self, commands: &[Command]) -> Result<Vec<Reply>> {
        self.noted(self.reads.send(commands, 0, &mut false).await)
    }

    /// Sends several commands at the same time, each as by [`ask`](Self::ask).
    pub async fn ask_each<T: FromReply>(
        &self,
        commands: impl Iterator<Item = Command>,
    ) -> Result<Vec<T>> {
        try_join_all(commands.map(|command| self.ask(command))).await
    }

    /// Sends a command to each master. Returns each reply with the master's address.
    pub async fn ask_masters<T: FromReply>(&self, command: Command) -> Result<Vec<(String, T)>> {
        match self.topology {
            Topology::One => Ok(vec![(String::new(), self.ask(command).await?)]),
            Topology::Cluster => self.ask(command.to(Route::EachMaster)).await,
        }
    }

    /// Sends a command or a script call that writes, and waits for replicas if that is enabled.
    pub async fn write<T: FromReply>(&self, command: Command) -> Result<T> {
        self.write_all(vec![command], 0).await
    }

    /// Sends commands that write, in order on one connection. Returns the reply to the last one, which must check
    /// whether the others took effect. `at_once` is the size in bytes of all requests that are sent together.
    pub async fn write_all<T: FromReply>(
        &self,
        commands: Vec<Command>,
        at_once: usize,
    ) -> Result<T> {
        let is_large = commands.iter().map(Command::size).sum::<usize>() > LARGE_BYTES;
        let next = self.next.fetch_add(1, Ordering::Relaxed) % self.writes.len();
        let link = if is_large { &self.large_writes } else { &self.writes[next] };
        self.noted(self.request(link, commands, Some(at_once)).await.and_then(T::of))
    }

    /// Sends commands in order. Returns the reply to the last one. `writes` is the size of all requests that are sent
    /// together, or `None` for reads.
    async fn request(
        &self,
        mut link: &Link,
        mut commands: Vec<Command>,
        writes: Option<usize>,
    ) -> Result<Reply> {
        let last = commands.len() - 1;
        let mut script = commands[last].script;
        let wanted = if writes.is_some() { self.replicas_awaited() as u64 } else { 0 };
        if wanted > 0 {
            let within = self.options.wait_within;
            commands.push(Command::new("WAIT").number(wanted).number(within.as_millis() as u64));
        }
        let mut may_be_done = false;
        let mut may_redirect = writes.is_some() && self.topology == Topology::Cluster;
        loop {
            let replies = link.send(&commands, writes.unwrap_or(0), &mut may_be_done).await?;
            let fault = match self.last_reply(replies, last, wanted) {
                Ok(reply) => return Ok(reply),
                Err(fault) => fault,
            };
            if fault.kind == FaultKind::NoScript
                && let Some(script) = script.take()
            {
                let eval = Command::new("EVAL").arg(script.text());
                let eval = eval.args(commands[last].words().skip(2));
                commands[last] = eval.calling(script);
            } else if fault.kind == FaultKind::Redirected && may_redirect {
                // This connection's client follows the redirection, and may repeat the request while doing so.
                (link, may_be_done, may_redirect) = (&self.reads, true, false);
            } else {
                return Err(fault.after(may_be_done));
            }
        }
    }

    /// The reply at the place `last`. Unless `wanted` is 0, the reply to `WAIT` for so many replicas follows.
    fn last_reply(&self, replies: Vec<Reply>, last: usize, wanted: u64) -> Result<Reply> {
        let earlier = replies.iter().take(last).find_map(Reply::fault);
        let mut replies = replies.into_iter().skip(last);
        let too_few = || Reply::Error("ERR there are fewer replies than commands".to_owned());
        let mut next = || Reply::of(replies.next().unwrap_or_else(too_few));
        let reply = match (next(), earlier) {
            // Either the script has found that an earlier command had no effect, or the script did not run.
            (Err(Fault { kind: FaultKind::Refused | FaultKind::NoScript, .. }), Some(earlier)) => {
                return Err(Fault { kind: FaultKind::Refused, ..earlier });
            }
            (reply, _) => reply?,
        };
        if wanted == 0 {
            return Ok(reply);
        }
        let within = self.options.wait_within;
        let why = match next().and_then(u64::of) {
            Ok(acks) if acks >= wanted => return Ok(reply),
            Ok(acks) => {
                format!("only {acks} of {wanted} replicas confirmed the write within {within:?}")
            }
            Err(fault) => format!("WAIT failed: {}", fault.why),
        };
        // The master has the write in any case.
        Err(Fault::new(FaultKind::Unanswered, why))
    }

    /// Does work whose [questions](Self::ask) must all reach one server. The work ends with its connection, because a question
    /// that is sent again might reach a replica that has taken over.
    pub async fn on_one_server<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        // The connection is polled first, so the work sends nothing on the next one.
        match select(pin!(self.reads.until_broken()), pin!(work)).await {
            Either::Left(_) => Err(Fault::new(FaultKind::Unanswered, "the connection broke")),
            Either::Right((done, _)) => done,
        }
    }

    /// Replaces all connections, because another server may be the master by now.
    pub fn reconnect(&self) {
        let all = self.writes.iter().chain([&self.large_writes, &self.reads]);
        all.chain(&self.replica_reads).for_each(Link::reconnect);
    }

    /// Reads fields of hashes, in the order of `wanted`. Each item is the key of a hash and the name of a field. One
    /// command reads all fields of the same hash, up to a limit.
    pub async fn fields(&self, wanted: &[(&str, &str)]) -> Result<Vec<Option<Bytes>>> {
        let mut places: Vec<_> = (0..wanted.len()).collect();
        places.sort_by_key(|&place| wanted[place].0);
        let same_hash = |a: &usize, b: &usize| wanted[*a].0 == wanted[*b].0;
        let slices = places.chunk_by(same_hash).flat_map(|places| places.chunks(NAMES_MAX));
        let found = slices.map(async |places| {
            let fields: Vec<_> = places.iter().map(|&place| wanted[place].1).collect();
            self.list(&self.reads, Command::new("HMGET").arg(wanted[places[0]].0), &fields).await
        });
        let found = try_join_all(found).await?.into_iter().flatten();
        let mut found: Vec<_> = places.iter().zip(found).collect();
        found.sort_by_key(|(place, _)| **place);
        Ok(found.into_iter().map(|(_, value)| value).collect())
    }

    /// Reads the strings of these keys: from replicas if that is enabled, and from masters if a replica does not have
    /// the string (yet) or does not answer.
    pub async fn strings(&self, names: &[String]) -> Result<Vec<Option<Bytes>>> {
        let mut found = vec![None; names.len()];
        if let Some(link) = &self.replica_reads {
            found = self.list(link, Command::new("MGET"), names).await.unwrap_or(found);
        }
        let missing = names.iter().zip(&found).filter(|(_, found)| found.is_none());
        let missing: Vec<_> = missing.map(|(name, _)| name).collect();
        if !missing.is_empty() {
            let more = self.list(&self.reads, Command::new("MGET"), &missing).await?;
            let open = found.iter_mut().filter(|value| value.is_none());
            open.zip(more).for_each(|(value, found)| *value = found);
        }
        Ok(found)
    }

    /// Like [`strings`](Self::strings), for strings that may be large. Other reads do not wait behind them.
    pub async fn large_strings(&self, names: &[String]) -> Result<Vec<Option<Bytes>>> {
        match self.topology {
            Topology::One => self.list(&self.large_writes, Command::new("MGET"), names).await,
            // Only the connection for reads follows redirections.
            Topology::Cluster => self.strings(names).await,
        }
    }

    /// Sends a command with these names. Its reply must be a list with a string or nothing for each name.
    async fn list<N: AsRef<[u8]>>(
        &self,
        link: &Link,
        command: Command,
        names: &[N],
    ) -> Result<Vec<Option<Bytes>>> {
        let reply = self.request(link, vec![command.args(names)], None).await;
        let list = reply.and_then(Vec::of);
        self.noted(list.and_then(|list| match (list.len(), names.len()) {
            (found, wanted) if found == wanted => Ok(list),
            (found, wanted) => Err(Fault::new(
                FaultKind::Mismatch,
                format!("expected {wanted} strings, got {found}"),
            )),
        }))
    }
}

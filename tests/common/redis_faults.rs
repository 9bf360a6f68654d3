//! A proxy in front of a Redis server. It replaces the answers to some requests, with or without the
//! request's effect.

use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::OwnedReadHalf;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};

/// How the proxy treats a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// The proxy does not pass the request on, and sends this answer.
    Instead(&'static str),
    /// The proxy passes the request on, and sends this answer.
    Behind(&'static str),
    /// The proxy does not pass the request on, and closes the connection.
    CutBefore,
    /// The proxy passes the request on, and closes the connection.
    CutBehind,
}

/// The next `times` requests of this kind have this fate. [`kind_of`] lists the kinds.
#[derive(Debug, Clone, Copy)]
pub struct Rule {
    pub kind: &'static str,
    pub fate: Fate,
    pub times: usize,
}

/// A proxy that stops when it is dropped.
pub struct FaultyRedis {
    /// The address on which the proxy listens.
    pub address: SocketAddr,
    rules: Rules,
    task: JoinHandle<()>,
}

type Rules = Arc<Mutex<Vec<Rule>>>;

impl FaultyRedis {
    /// Starts a proxy that passes requests on to this port.
    pub async fn start(port: u16) -> Self {
        Self::start_on(TcpListener::bind("127.0.0.1:0").await.expect("a port"), port)
    }

    /// The same, on a port that the test has chosen.
    pub fn start_on(listener: TcpListener, port: u16) -> Self {
        let address = listener.local_addr().expect("an address");
        let rules = Rules::default();
        let task = tokio::spawn(serve(listener, port, rules.clone()));
        Self { address, rules, task }
    }

    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Sets the rules, from now on. The first rule for a kind that has times left counts.
    pub fn set(&self, rules: &[Rule]) {
        *self.rules.lock() = rules.to_vec();
    }

    /// Sum of the times that are left of all rules.
    pub fn left(&self) -> usize {
        self.rules.lock().iter().map(|rule| rule.times).sum()
    }
}

impl Drop for FaultyRedis {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The kind of a request: its command, or the purpose of the script that it calls.
pub fn kind_of(words: &[Vec<u8>]) -> String {
    let text = |place: usize| {
        String::from_utf8_lossy(words.get(place).map_or(&[][..], |w| w)).into_owned()
    };
    let command = text(0).to_uppercase();
    if command != "EVALSHA" && command != "EVAL" {
        return command;
    }
    let keys: usize = text(2).parse().unwrap_or(0);
    let arguments = words.len().saturating_sub(3 + keys);
    let kind = match (keys, arguments) {
        _ if text(5).ends_with(":sequence") => "commit",
        (2, 4) => "page",
        (7, 7) if text(14).ends_with("RANGEBYLEX") => "list",
        (2, 3) if text(4).ends_with(":log") => "forget",
        _ if text(3).ends_with(":heads") => "raise",
        _ if text(3).ends_with("-told") => "touch",
        (1, _) => "settle",
        _ => "script",
    };
    kind.to_owned()
}

async fn serve(listener: TcpListener, port: u16, rules: Rules) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        connections.spawn(pass(client, port, rules.clone()));
    }
}

/// Passes one request after the other, until the client or the server ends.
async fn pass(client: TcpStream, port: u16, rules: Rules) -> Option<()> {
    let server = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let _ = (client.set_nodelay(true), server.set_nodelay(true));
    let (from_client, mut to_client) = client.into_split();
    let (from_server, mut to_server) = server.into_split();
    let (mut from_client, mut from_server) =
        (BufReader::new(from_client), BufReader::new(from_server));
    loop {
        let (request, words) = read_request(&mut from_client).await?;
        let fate = fate_of(&rules, &kind_of(&words));
        let is_passed = !matches!(fate, Some(Fate::Instead(_) | Fate::CutBefore));
        let mut answer = Vec::new();
        if is_passed {
            to_server.write_all(&request).await.ok()?;
            answer = read_answer(&mut from_server).await?;
        }
        match fate {
            None => {}
            Some(Fate::Instead(other) | Fate::Behind(other)) => answer = other.into(),
            Some(Fate::CutBefore | Fate::CutBehind) => return None,
        }
        to_client.write_all(&answer).await.ok()?;
    }
}

fn fate_of(rules: &Rules, kind: &str) -> Option<Fate> {
    let mut rules = rules.lock();
    let rule = rules.iter_mut().find(|rule| rule.kind == kind && rule.times > 0)?;
    rule.times -= 1;
    Some(rule.fate)
}

type Reader = BufReader<OwnedReadHalf>;

/// Reads a request. Returns its bytes and its words.
async fn read_request(from: &mut Reader) -> Option<(Vec<u8>, Vec<Vec<u8>>)> {
    let mut bytes = Vec::new();
    let count = read_line(from, &mut bytes).await?;
    let mut words = Vec::new();
    for _ in 0..count {
        let length = usize::try_from(read_line(from, &mut bytes).await?).ok()?;
        let begin = bytes.len();
        bytes.resize(begin + length + 2, 0);
        from.read_exact(&mut bytes[begin..]).await.ok()?;
        words.push(bytes[begin..begin + length].to_vec());
    }
    Some((bytes, words))
}

/// Reads an answer and returns its bytes.
async fn read_answer(from: &mut Reader) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut values = 1;
    while values > 0 {
        let begin = bytes.len();
        let number = read_line(from, &mut bytes).await?;
        values -= 1;
        match bytes[begin] {
            b'*' => values += number.max(0),
            b'$' if number >= 0 => {
                let begin = bytes.len();
                bytes.resize(begin + usize::try_from(number).ok()? + 2, 0);
                from.read_exact(&mut bytes[begin..]).await.ok()?;
            }
            _ => {}
        }
    }
    Some(bytes)
}

/// Reads a line and returns the number in it. A line without a number counts as 0.
async fn read_line(from: &mut Reader, into: &mut Vec<u8>) -> Option<i64> {
    let begin = into.len();
    let count = from.read_until(b'\n', into).await.ok()?;
    if count < 3 {
        return None;
    }
    let line = std::str::from_utf8(&into[begin + 1..into.len() - 2]).ok();
    Some(line.and_then(|number| number.parse().ok()).unwrap_or(0))
}

//! Compares the simulator's model of Redis with a real server: both execute the same random commands and scripts.

use aft_sim::redis::Server;
use aft_storage::clock;
use aft_store_redis::{
    Address, Command, Connection, Purpose, Reply, Script, Servers, Target, Topology,
};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};
use tokio::runtime::Runtime;

use crate::common::redis::RedisServer;

/// One step of a test: its kind, and numbers that select keys, fields and values.
type Step = (u8, [u8; 4]);

/// The first kinds of steps are commands.
const COMMANDS: u8 = 24;
/// Number of the last kind of step. Two kinds change the settings, and one kind calls each script.
const KINDS: u8 = COMMANDS + 1 + Script::ALL.len() as u8;

fn key(number: u8) -> String {
    format!("key{}", number % 6)
}

fn field(number: u8) -> String {
    format!("field{}", number % 4)
}

/// Numbers, timestamps of 20 digits, commit records, and other texts.
fn value(number: u8) -> String {
    match number % 6 {
        0 => (i64::from(number) - 100).to_string(),
        1 => format!("{number:020}/attempt{number}"),
        2 => format!("{:020}", u64::MAX - u64::from(number)),
        3 => "9223372036854775807".to_owned(),
        // The fields of a `TransactionRecord`: id, timestamp, write set.
        4 => format!("writer-1\n\u{3}a.b\u{10}{}*\u{6}{}", char::from(number / 2), field(number)),
        _ => format!("writer-1{number}"),
    }
}

/// The words of a command. `None` for steps that are no commands.
fn command(kind: u8, [a, b, c, d]: [u8; 4]) -> Option<Vec<String>> {
    let (k, l, f, g, v, w) = (key(a), key(b), field(b), field(c), value(c), value(d));
    let score = |number: u8| (f64::from(number) / 2.0).to_string();
    let words: &[&str] = match kind {
        0 if d < 64 => &["SET", &k, &v, "XX"],
        0 => &["SET", &k, &v],
        1 => &["MSET", &k, &v, &l, &w],
        2 => &["MGET", &k, &l],
        3 => &["STRLEN", &k],
        4 => &["INCR", &k],
        5 => &["EXISTS", &k, &l, &k],
        6 => &["TYPE", &k],
        7 => &["UNLINK", &k, &l],
        8 => &["DBSIZE"],
        9 => &["HSET", &k, &f, &v, &g, &w],
        10 => &["HSETNX", &k, &f, &v],
        11 => &["HGET", &k, &f],
        12 => &["HMGET", &k, &f, &g],
        13 => &["HGET", &l, &g],
        14 => &["HLEN", &k],
        15 => &["HDEL", &k, &f, &g],
        16 if d < 64 => &["ZADD", &k, "XX", "INCR", "0", &f],
        16 => &["ZADD", &k, &score(c), &f],
        17 => &["ZREM", &k, &f, &g],
        18 => &["ZCARD", &k],
        19 => &["ZRANGEBYSCORE", &k, &format!("({}", score(b)), "+inf", "WITHSCORES"],
        20 => &["ZRANGEBYSCORE", &k, "-inf", &score(c), "LIMIT", "1", "2"],
        21 => &["SCAN", "0", "MATCH", "key*", "COUNT", "1000"],
        22 => &["HSCAN", &k, "0", "COUNT", "1000"],
        23 => &["ZRANGEBYLEX", "keys", &format!("({f}"), &format!("[{g}"), "LIMIT", "0", "2"],
        COMMANDS.. => return None,
    };
    Some(words.iter().map(|word| (*word).to_owned()).collect())
}

fn owned(words: &[&str]) -> Vec<String> {
    words.iter().map(|word| (*word).to_owned()).collect()
}

/// The keys and the arguments of a script call.
fn call(script: Script, [a, b, c, d]: [u8; 4]) -> (Vec<String>, Vec<String>) {
    let (outcomes, log, sequence, late, heads) = ("outcomes", "log", "sequence", "late", "heads");
    let summaries = "summaries";
    let (f, g, v, w) = (field(a), field(b), value(c), value(d));
    let time = format!("{:020}", u64::from(a) * 3);
    let read = if d < 128 { "" } else { &w };
    let exact = if b < 64 { "1" } else { "0" };
    let (version, since) = (key(b), if d < 128 { "" } else { "1000" });
    let (keys, args): (&[&str], &[&str]) = match script {
        Script::Commit => (
            &[outcomes, log, sequence, late, "floors", &version],
            &[&f, &v, &time, "1000", exact, "0", "ready:2:", "hints:", "7 1", &w, "1"],
        ),
        Script::Guarded => (
            &[outcomes, log, sequence, late, "floors", heads, "keys", "indexed", "key", &version]
                [..9 + usize::from(c % 2)],
            if c < 128 {
                &[
                    &f, &v, &time, "1000", "2", "3", "", &w, "1", "0", exact, &f, &g, read, exact,
                    "0", "ready:2:", "", "", "0",
                ]
            } else {
                &[
                    &f, &v, &time, "1000", "2", "3", since, &w, "0", "1", "2", "-", "+", &g, "",
                    "0", "0", "", "", "", "0",
                ]
            },
        ),
        Script::Claim => (
            &[heads, "keys"],
            &[&f, if a % 2 == 0 { "" } else { &v }, if b % 3 == 0 { "" } else { &w }, exact],
        ),
        Script::Settle if d < 128 => (&[outcomes], &[&f, &v]),
        Script::Settle => {
            (&[outcomes, late, "horizon"][..2 + usize::from(c % 2)], &[&f, &v, &time])
        }
        Script::Horizon => (
            &["horizon", late],
            &[v.as_str(), time.as_str(), ["0", "1"][usize::from(a % 2)], w.as_str()]
                [..3 + usize::from(c % 2)],
        ),
        Script::WriteValue => (&[version.as_str()], &[&v, if c < 128 { "0" } else { "9" }, exact]),
        Script::LatestVersions => {
            let counter = ["", "0", "1"][usize::from(c % 3)];
            let keys: &[&str] = match counter {
                "" => &[heads, outcomes, "key"],
                _ => &[heads, sequence, "keys"][..2 + usize::from(d % 2)],
            };
            return (owned(keys), owned(&[counter, &f, &v, &f, &g, &w, &g]));
        }
        Script::Replace => (&[heads], &[&f, &v, &w]),
        Script::ForgetKeys if c < 128 => (&[heads, sequence], &[&f, &v, &g, &w]),
        Script::ForgetKeys => (&[heads, "keys", "floors"], &[&f, &v, &g, &w]),
        Script::Pick => (
            &[
                outcomes, log, heads, "keys", "indexed", "key", sequence, "ready:2:", summaries,
                "ready:",
            ],
            &[
                "2",
                &f,
                "t",
                "g",
                ["take", "inspect", "drop"][usize::from(c % 3)],
                exact,
                "9",
                "2",
                "99",
                "0",
                "1",
                "2",
                "12",
                &g,
            ],
        ),
        Script::List if a % 2 == 0 => (
            &[outcomes, log, heads, "keys", "indexed", "key", summaries],
            &["2", "-", &format!("[{f}"), "3", "ZRANGEBYLEX", "2", "12"],
        ),
        Script::List => (
            &[outcomes, log, heads, "keys", "indexed", "key", summaries],
            &["2", &format!("({f}"), "-", "3", "ZREVRANGEBYLEX", "0", "0"],
        ),
        Script::Page => (&[outcomes, log], &[&(a % 3).to_string(), "3", "30", "writer-1"]),
        Script::Expire => (&[outcomes, late], &[&time, &f, &v, &g, &w]),
        Script::Forget => (&[outcomes, log], &[&f, &v, "w", &g, &w, "v"]),
        Script::Touch => (&[&key(a), outcomes], &[&f]),
        Script::Values => (&[&key(a), &version, log], &[&(c % 40).to_string(), "12"]),
        Script::AddVersions => (&[outcomes, log, "keys", "indexed", "key"], &["2"]),
        Script::RemoveVersions => (&["keys", late, &version], &[&time, &f, &g]),
        Script::Discard => (&[outcomes, &version, &key(a)], &[&f, &v]),
        Script::Latest => (
            &[outcomes, log, heads, "keys", "indexed", "key", summaries][..6 + usize::from(c % 2)],
            &[&(a % 3).to_string(), "12", &f, &g],
        ),
        Script::Summarize => (
            &[outcomes, log, heads, "keys", "indexed", "key", summaries],
            &["2", &v, if d < 128 { "1 9" } else { "" }, &f, &time],
        ),
        Script::ReadSummaries => (&[summaries], &[&f, &v, &g, &w]),
        Script::DropSummaries => (&[outcomes, summaries], &[&v, &w]),
        Script::Survey => (
            &[heads, "keys", summaries],
            &[&(c % 4).to_string(), "1", "1", &v, "-", &format!("[{f}"), &g],
        ),
    };
    (owned(keys), owned(args))
}

/// The same reply without parts that may differ: the place of an error in a script, and the order of a scan.
fn normal(reply: Reply) -> Reply {
    match reply {
        Reply::Error(text) => {
            let text = text.split(" script: ").next().unwrap_or_default();
            // The texts of syntax errors differ.
            Reply::Error(if text.starts_with("ERR") { "ERR" } else { text }.to_owned())
        }
        Reply::List(parts) => match &parts[..] {
            [Reply::Bytes(cursor), Reply::List(found)] if &cursor[..] == b"0" => {
                let mut found: Vec<_> = found.iter().map(|name| format!("{name:?}")).collect();
                found.sort();
                Reply::Status(found.concat())
            }
            _ => Reply::List(parts.into_iter().map(normal).collect()),
        },
        reply => reply,
    }
}

/// Both servers.
struct Pair {
    runtime: Runtime,
    real: std::sync::Arc<dyn Connection>,
    _server: RedisServer,
    model: Server,
}

impl Pair {
    fn start() -> Self {
        let server = RedisServer::start(&[]);
        let runtime = Runtime::new().expect("a runtime");
        let address = Address::parse(&server.url(), "").expect("an address");
        let timeout = std::time::Duration::from_secs(5);
        let to = Target { topology: Topology::One, purpose: Purpose::Read, timeout };
        let connecting = address.connect(to);
        let real = runtime.block_on(connecting).expect("a connection");
        Self { runtime, real, _server: server, model: Server::default() }
    }

    fn on_real(&self, words: &[String]) -> Reply {
        let command = Command::default().args(words);
        let replies = self.runtime.block_on(self.real.send(&[command]));
        replies.expect("replies").pop().expect("a reply")
    }

    /// Executes a command that only the real server knows.
    fn set_up(&self, words: &[&str]) {
        let reply = self.on_real(&words.iter().map(ToString::to_string).collect::<Vec<_>>());
        assert!(!matches!(reply, Reply::Error(_)), "{words:?}: {reply:?}");
    }

    fn on_model(&mut self, words: &[String]) -> Reply {
        self.model.execute(words.iter().map(String::as_bytes))
    }

    /// Executes a command on both servers, and compares the replies.
    fn both(&mut self, words: &[String]) -> Result<(), TestCaseError> {
        let (real, model) = (self.on_real(words), self.on_model(words));
        prop_assert_eq!(normal(model), normal(real), "{:?}", words);
        Ok(())
    }

    fn step(&mut self, (kind, numbers): Step) -> Result<(), TestCaseError> {
        if let Some(words) = command(kind, numbers) {
            return self.both(&words);
        }
        let is_on = numbers[0] < 100;
        match kind {
            COMMANDS => {
                self.model.settings().is_full = is_on;
                self.set_up(&["CONFIG", "SET", "maxmemory", if is_on { "1" } else { "0" }]);
            }
            kind if kind == COMMANDS + 1 => {
                self.model.settings().is_replica = is_on;
                let master = if is_on { ["127.0.0.1", "1"] } else { ["NO", "ONE"] };
                self.set_up(&["REPLICAOF", master[0], master[1]]);
            }
            _ => {
                let script = Script::ALL[usize::from(kind) % Script::ALL.len()];
                let (keys, args) = call(script, numbers);
                let mut words = vec!["EVAL".to_owned(), script.text().to_owned()];
                words.push(keys.len().to_string());
                words.extend(keys.into_iter().chain(args));
                self.both(&words)?;
            }
        }
        Ok(())
    }

    /// Compares all data.
    fn compare(&mut self) -> Result<(), TestCaseError> {
        let names = ["outcomes", "log", "sequence", "late", "heads", "keys", "indexed"];
        let names = names.map(str::to_owned);
        for name in names.into_iter().chain((0..6).map(key)) {
            for words in [
                vec!["TYPE", &name],
                vec!["MGET", &name],
                vec!["HSCAN", &name, "0", "COUNT", "1000"],
                vec!["ZRANGEBYSCORE", &name, "-inf", "+inf", "WITHSCORES"],
            ] {
                let words: Vec<_> = words.into_iter().map(str::to_owned).collect();
                self.both(&words)?;
            }
        }
        self.both(&["DBSIZE".to_owned()])
    }

    fn clear(&mut self) {
        self.set_up(&["REPLICAOF", "NO", "ONE"]);
        self.set_up(&["CONFIG", "SET", "maxmemory", "0"]);
        self.set_up(&["FLUSHALL"]);
        self.model = Server::default();
        self.model.settings().wall_ns = clock::wall_ns();
    }
}

#[test]
fn the_model_behaves_as_a_real_server() {
    let mut pair = Pair::start();
    let steps = prop::collection::vec((0..=KINDS, any::<[u8; 4]>()), 1..80);
    let pair = std::cell::RefCell::new(&mut pair);
    let mut runner =
        TestRunner::new(Config { cases: 300, failure_persistence: None, ..Config::default() });
    let result = runner.run(&steps, |steps| {
        let pair = &mut **pair.borrow_mut();
        pair.clear();
        steps.into_iter().try_for_each(|step| pair.step(step))?;
        pair.compare()
    });
    result.unwrap_or_else(|why| panic!("{why}"));
}

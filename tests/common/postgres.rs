//! Real PostgreSQL servers for tests, each on a free port and in a directory of its own.

// A test measures its timeout by the real clock, and can only wait for the server by asking it.
#![allow(clippy::disallowed_methods)]

use std::io::{BufRead, BufReader, Lines, Write};
use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getuid, kill_process};
use tempfile::TempDir;

use super::ports::free_port;

/// Interval between two checks of a condition.
const LOOK_EACH: Duration = Duration::from_millis(10);
/// Time within which a server must reach any condition.
const PATIENCE: Duration = Duration::from_secs(60);
/// What a session prints behind the answers to its statements.
const DONE: &str = "-- done --";
/// The user without rights, and its group.
const UNPRIVILEGED: (u32, u32) = (65_534, 65_534);

/// A server that ends when this guard is dropped.
pub struct PostgresServer {
    pub port: u16,
    directory: TempDir,
    options: Vec<String>,
    child: Option<Child>,
}

impl PostgresServer {
    /// Starts a server with further settings, such as `max_connections=20`.
    pub fn start(settings: &[&str]) -> Self {
        let directory = TempDir::new().expect("a directory");
        if let Some((user, group)) = other_user() {
            chown(directory.path(), Some(user), Some(group)).expect("the directory of the server");
        }
        let mut initdb = command("initdb");
        initdb.args(["--no-sync", "--auth=trust", "--username=postgres", "--encoding=UTF8"]);
        initdb.args(["--no-locale", "--wal-segsize=1", "--no-instructions", "--pgdata"]);
        let made = initdb.arg(directory.path().join("data")).stdout(Stdio::null()).status();
        assert!(made.expect("initdb runs").success(), "initdb makes the directory of the server");
        Self::run_in(directory, settings)
    }

    /// Starts a standby that follows this server.
    pub fn start_standby(&self, settings: &[&str]) -> Self {
        let directory = TempDir::new().expect("a directory");
        if let Some((user, group)) = other_user() {
            chown(directory.path(), Some(user), Some(group)).expect("the directory of the server");
        }
        let mut backup = command("pg_basebackup");
        backup.args([
            "--dbname",
            &self.url(),
            "--no-sync",
            "--checkpoint=fast",
            "--write-recovery-conf",
        ]);
        let copied = backup.arg("--pgdata").arg(directory.path().join("data")).status();
        assert!(copied.expect("pg_basebackup runs").success(), "the standby gets a copy");
        Self::run_in(directory, settings)
    }

    fn run_in(directory: TempDir, settings: &[&str]) -> Self {
        let options = settings.iter().map(|setting| (*setting).to_owned()).collect();
        let mut server = Self { port: 0, directory, options, child: None };
        // Another test may take a port between the check and the start.
        for _ in 0..20 {
            server.port = free_port();
            if server.run() {
                return server;
            }
        }
        panic!("postgres did not start: {}", server.log());
    }

    /// The URL of the database `postgres`, for the superuser.
    pub fn url(&self) -> String {
        format!("postgres://postgres@127.0.0.1:{}/postgres", self.port)
    }

    /// Starts the process, also after it was killed. Returns `false` if it cannot use its port.
    pub fn run(&mut self) -> bool {
        let began = Instant::now();
        loop {
            self.spawn();
            while self
                .child
                .as_mut()
                .is_some_and(|child| child.try_wait().expect("a state").is_none())
            {
                if self.is_ready() {
                    return true;
                }
                assert!(began.elapsed() < PATIENCE, "postgres is not ready: {}", self.log());
                std::thread::sleep(LOOK_EACH);
            }
            if self.log().contains("could not bind") {
                return false;
            }
            // The processes of a killed server may need a moment to end.
            assert!(began.elapsed() < PATIENCE, "postgres ended: {}", self.log());
            std::thread::sleep(LOOK_EACH);
        }
    }

    fn spawn(&mut self) {
        let mut postgres = command("postgres");
        postgres.arg("-D").arg(self.directory.path().join("data"));
        postgres.args(["-p", &self.port.to_string()]);
        // `fsync` makes no difference for a process that is killed, and the disk of a test machine is slow.
        let settings = ["listen_addresses=127.0.0.1", "unix_socket_directories=", "fsync=off"];
        for setting in settings.into_iter().chain(self.options.iter().map(String::as_str)) {
            postgres.args(["-c", setting]);
        }
        let log = std::fs::File::create(self.log_path()).expect("a log");
        self.child = Some(postgres.stderr(log).spawn().expect("postgres runs"));
    }

    /// Whether this process serves its port. Another test's server may have taken the port.
    fn is_ready(&self) -> bool {
        let pid = self.child.as_ref().map(Child::id);
        let file = std::fs::read_to_string(self.directory.path().join("data/postmaster.pid"));
        let file = file.unwrap_or_default();
        let mut lines = file.lines().map(str::trim);
        lines.next().and_then(|line| line.parse().ok()) == pid && lines.next_back() == Some("ready")
    }

    fn log_path(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// What the server has logged since its last start.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Runs statements as the superuser. Returns the rows as lines, with `|` between columns.
    pub fn sql(&self, statements: &str) -> String {
        let (text, is_done) = self.try_sql(statements);
        assert!(is_done, "{statements}: {text}");
        text
    }

    /// Like [`sql`](Self::sql). Returns the error text and `false` if a statement fails.
    pub fn try_sql(&self, statements: &str) -> (String, bool) {
        let mut psql = Command::new("psql");
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", &self.url(), "-c", statements]);
        let output = psql.output().expect("psql runs");
        let text = [output.stdout, output.stderr].concat();
        (String::from_utf8_lossy(&text).trim_end().to_owned(), output.status.success())
    }

    /// Opens a session that can hold a transaction open.
    pub fn session(&self) -> Session {
        let mut psql = Command::new("psql");
        psql.args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", &self.url()]);
        let mut child =
            psql.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("psql runs");
        let answers = BufReader::new(child.stdout.take().expect("an output")).lines();
        Session { child, answers }
    }

    /// Kills the server without a warning. Its other processes end by themselves.
    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            child.kill().expect("kill");
            child.wait().expect("wait");
        }
    }

    /// Kills one process of the server, and waits until the server has recovered. The server keeps its start time.
    pub fn crash_a_backend(&self) {
        let query = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'";
        let victim = self.sql(query);
        let pid = victim.parse().ok().and_then(Pid::from_raw).expect("a process id");
        kill_process(pid, Signal::KILL).expect("kill");
        let began = Instant::now();
        while !matches!(self.try_sql(query), (pid, true) if !pid.is_empty() && pid != victim) {
            assert!(began.elapsed() < PATIENCE, "postgres does not recover: {}", self.log());
            std::thread::sleep(LOOK_EACH);
        }
    }

    /// Copies a schema with its data to another server, as an operator does.
    pub fn copy_to(&self, other: &Self, schema: &str) {
        let mut dump = Command::new("pg_dump");
        dump.args(["--schema", schema, "--dbname", &self.url()]).stdout(Stdio::piped());
        let mut dump = dump.spawn().expect("pg_dump runs");
        let mut psql = Command::new("psql");
        psql.args(["-Xq", "-v", "ON_ERROR_STOP=1", "-d", &other.url()]).stdout(Stdio::null());
        let copied = psql.stdin(dump.stdout.take().expect("an output")).status();
        assert!(copied.expect("psql runs").success(), "the schema is copied");
        assert!(dump.wait().expect("pg_dump ends").success(), "the schema is read");
    }
}

/// A session of another program, as the superuser.
pub struct Session {
    child: Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Session {
    /// Runs statements, and waits for their end. The transaction stays open if they leave it open.
    pub fn run(&mut self, statements: &str) {
        let input = self.child.stdin.as_mut().expect("an input");
        writeln!(input, "{statements};\n\\echo {DONE}").expect("psql reads");
        let is_done = self.answers.by_ref().any(|line| line.expect("an answer") == DONE);
        assert!(is_done, "psql ended");
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.child.kill().expect("kill");
        self.child.wait().expect("wait");
    }
}

impl Drop for PostgresServer {
    /// Ends all processes of the server before its directory is removed.
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = kill_process(Pid::from_child(&child), Signal::QUIT);
            let _ = child.wait();
        }
    }
}

/// A program of PostgreSQL. `scripts/setup.sh` puts it on the path.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    if let Some((user, group)) = other_user() {
        command.uid(user).gid(group);
    }
    command.current_dir("/");
    command
}

/// The ids of the user and the group that run the server if this user is root, which PostgreSQL refuses.
fn other_user() -> Option<(u32, u32)> {
    if !getuid().is_root() {
        return None;
    }
    let users = std::fs::read_to_string("/etc/passwd").expect("a list of users");
    let ids = users.lines().find_map(|line| {
        let mut fields = line.strip_prefix("postgres:")?.split(':').skip(1).map(str::parse::<u32>);
        Some((fields.next()?.ok()?, fields.next()?.ok()?))
    });
    Some(ids.unwrap_or(UNPRIVILEGED))
}

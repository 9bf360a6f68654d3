//! A server for DynamoDB and S3 (ministack) in a directory of its own. It ends when its guard is dropped.
//!
//! `AFT_TEST_DYNAMODB=URL` and `AFT_TEST_S3=URL` name servers to use instead. Tests that stop the server, and
//! most tests with a proxy, still start their own.

// A test measures its timeout by the real clock.
#![allow(clippy::disallowed_methods)]

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::pause;
use super::ports::free_port;

const START_MAX: Duration = Duration::from_secs(60);
const LIST_BUCKETS: &str = "GET / HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n";
const LIST_TABLES: &str = "POST / HTTP/1.1\r\nHost: 127.0.0.1\r\n\
    X-Amz-Target: DynamoDB_20120810.ListTables\r\nContent-Length: 2\r\n\r\n{}";

/// The server.
pub struct Server {
    pub port: u16,
    child: Child,
    directory: TempDir,
    keeps_objects: bool,
}

impl Server {
    /// Starts a server on a free port. It keeps its tables when it is stopped and started again.
    pub fn start() -> Self {
        Self::begin(false)
    }

    /// The same, but the server keeps its objects, too. This makes it slower.
    pub fn start_keeping_objects() -> Self {
        Self::begin(true)
    }

    fn begin(keeps_objects: bool) -> Self {
        let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let port = free_port();
        let child = spawn(directory.path(), port, keeps_objects);
        let server = Self { port, child, directory, keeps_objects };
        server.wait();
        server
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Stops the server with SIGTERM, so that it saves its state first.
    pub fn stop(&mut self) {
        self.signal(Signal::TERM);
        self.child.wait().unwrap();
    }

    pub fn start_again(&mut self) {
        self.child = spawn(self.directory.path(), self.port, self.keeps_objects);
        self.wait();
    }

    pub fn signal(&self, signal: Signal) {
        let pid = Pid::from_child(&self.child);
        kill_process(pid, signal).unwrap();
    }

    /// The server loads a service with its first request. On a busy machine that takes longer than a store waits.
    fn wait(&self) {
        let began = Instant::now();
        for request in [LIST_BUCKETS, LIST_TABLES] {
            while let Err(error) = self.ask(request) {
                assert!(began.elapsed() < START_MAX, "ministack on port {}: {error}", self.port);
                pause::block();
            }
        }
    }

    fn ask(&self, request: &str) -> io::Result<()> {
        let mut connection = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        connection.set_read_timeout(Some(START_MAX))?;
        connection.write_all(request.as_bytes())?;
        let mut status = [0; 12];
        connection.read_exact(&mut status)?;
        match &status {
            b"HTTP/1.1 200" => Ok(()),
            _ => Err(io::Error::other(String::from_utf8_lossy(&status))),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn spawn(directory: &Path, port: u16, keeps_objects: bool) -> Child {
    let log = std::fs::File::create(directory.join("log")).unwrap();
    Command::new(program())
        .env("BIND_HOST", "127.0.0.1")
        .env("GATEWAY_PORT", port.to_string())
        .env("SERVICES", "dynamodb,s3")
        .env("PERSIST_STATE", "1")
        .env("STATE_DIR", directory.join("state"))
        .env("S3_PERSIST", if keeps_objects { "1" } else { "0" })
        .env("S3_DATA_DIR", directory.join("s3"))
        .env("LOG_LEVEL", "WARNING")
        // A killed server leaves a pid file there, which keeps other users from its port.
        .env("TMPDIR", directory)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap_or_else(|error| {
            panic!(
                "cannot start ministack, a server of DynamoDB and S3 for tests ({error}): \
                 scripts/test installs it, or: pip install ministack"
            )
        })
}

/// The program's path: where scripts/setup.sh installs it, or else a name to find on the PATH.
fn program() -> PathBuf {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let installed = target.join("venv/bin/ministack");
    if installed.exists() { installed } else { "ministack".into() }
}

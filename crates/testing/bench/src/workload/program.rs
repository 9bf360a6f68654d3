//! Runs transactions in another program, so that one counter of anomalies judges systems without a client in Rust, too.
//!
//! `scripts/bench/rivals.py` is such a program, and describes the protocol.

use std::io::{BufRead, BufReader, Write};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;

use super::session::Session;
use crate::messages::key;
use crate::{BenchError, cannot};

/// How long the program may take for its start, and for each step.
const REPLY_MAX: Duration = Duration::from_secs(120);

/// One process of the program. Dropping the session kills the process.
pub(super) struct ProgramSession {
    child: Child,
    stream: BufReader<UnixStream>,
}

impl ProgramSession {
    /// Starts a process, and waits until it is ready.
    pub(super) fn start(command: &str) -> Result<Self, BenchError> {
        let spawn = || -> std::io::Result<Self> {
            // Unlike a pipe, a socket has time-outs.
            let (stream, theirs) = UnixStream::pair()?;
            stream.set_read_timeout(Some(REPLY_MAX))?;
            stream.set_write_timeout(Some(REPLY_MAX))?;
            let (input, output) = (OwnedFd::from(theirs.try_clone()?), OwnedFd::from(theirs));
            let mut shell = Command::new("sh");
            shell.arg("-c").arg(format!("exec {command}")).stdin(input).stdout(output);
            Ok(Self { child: shell.spawn()?, stream: BufReader::new(stream) })
        };
        let mut session = spawn().map_err(cannot("start --program"))?;
        session.reply()?;
        Ok(session)
    }

    fn ask(&mut self, mut request: String) -> Result<String, BenchError> {
        request.push('\n');
        let sent = self.stream.get_mut().write_all(request.as_bytes());
        sent.map_err(cannot("write to --program"))?;
        self.reply()
    }

    /// The text after "ok".
    fn reply(&mut self) -> Result<String, BenchError> {
        let mut line = String::new();
        self.stream.read_line(&mut line).map_err(cannot("read from --program"))?;
        let line = line.trim_end();
        match line.split_once(' ').unwrap_or((line, "")) {
            ("ok", rest) => Ok(rest.to_owned()),
            ("refused", why) => Err(BenchError::Refused(why.to_owned())),
            ("", _) => Err(BenchError::Failed("--program has ended without a reply".to_owned())),
            _ => Err(BenchError::Failed(format!("--program replies {line:.200}"))),
        }
    }
}

impl Session for ProgramSession {
    fn begin(&mut self, id: &str) -> Result<(), BenchError> {
        self.ask(format!("begin {id}")).map(drop)
    }

    fn read(&mut self, number: usize) -> Result<Bytes, BenchError> {
        let value = BASE64_STANDARD.decode(self.ask(format!("read {}", key(number)))?);
        value.map(Bytes::from).map_err(cannot("read a value from --program"))
    }

    fn write(&mut self, number: usize, value: &Bytes) -> Result<(), BenchError> {
        self.ask(format!("write {} {}", key(number), BASE64_STANDARD.encode(value))).map(drop)
    }

    fn commit(&mut self) -> Result<(), BenchError> {
        self.ask("commit".to_owned()).map(drop)
    }

    fn shows_writes_at_once(&self) -> bool {
        false
    }
}

impl Drop for ProgramSession {
    fn drop(&mut self) {
        // Processes that the program has started see the end of their input.
        let _ = self.stream.get_ref().shutdown(Shutdown::Both);
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

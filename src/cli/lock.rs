//! `aft lock`: runs a command under a lock.

use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::time::Duration;

use aft_client::{Error, ErrorCode, Lock, LockOptions};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use super::connect::Common;
use super::output;

const NOT_TAKEN: u8 = 75;
const LOST: u8 = 76;

/// Run a command under a lock.
///
/// Waits for the lock, runs the command, and releases the lock. The command gets AFT_LOCK_NAME, and the fencing token in
/// AFT_LOCK_TOKEN. SIGTERM, SIGINT and SIGHUP are passed on to it. If the lock is lost, it gets SIGTERM, and later SIGKILL.
///
/// The exit status is that of the command, 75 if the wait has ended without the lock, or 76 if the lock was lost.
#[derive(Args)]
pub struct LockArgs {
    /// Name of the lock
    name: String,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
    /// Length of the lease, which is renewed while the command runs
    #[arg(long, value_name = "TIME", default_value = "30s", value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Longest wait for the lock, such as 0s or 5m [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    wait: Option<Duration>,
    /// Time between SIGTERM and SIGKILL after the lock is lost
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = humantime::parse_duration)]
    kill_after: Duration,
    #[command(flatten)]
    common: Common,
}

pub fn run(args: &LockArgs) -> ExitCode {
    args.common.run(async |client| {
        args.common.outlasting(|| client.limits()).await?;
        let mut signals = Signals::listen().map_err(internal)?;
        let options = LockOptions::default().ttl(args.ttl).wait(args.wait.unwrap_or(Duration::MAX));
        let taken = tokio::select! {
            taken = client.lock(args.name.as_str(), &options) => taken,
            signal = signals.next() => return Ok(killed_by(signal.as_raw())),
        };
        let lock = match taken {
            Err(error) if error.code == ErrorCode::LockHeld => {
                output::print_error(format_args!("{}: {}.", error.code, error.detail));
                return Ok(NOT_TAKEN.into());
            }
            taken => taken?,
        };
        let status = supervise(args, &lock, &mut signals).await;
        if let Err(error) = lock.release().await {
            let why = error.detail;
            output::print_error(format_args!("the lock stays until its lease ends: {why}"));
        }
        status.map_err(internal)
    })
}

fn internal(error: io::Error) -> Error {
    Error::new(ErrorCode::Internal, format!("the command cannot be supervised: {error}"))
}

/// Runs the command until it ends, or until the lock is lost.
async fn supervise(args: &LockArgs, lock: &Lock, signals: &mut Signals) -> io::Result<ExitCode> {
    let mut job = match Job::start(&args.command, lock) {
        Ok(job) => job,
        Err(error) => {
            output::print_error(format_args!("cannot run {:?}: {error}", args.command[0]));
            // The statuses of a shell.
            return Ok(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }.into());
        }
    };
    loop {
        tokio::select! {
            biased;
            () = lock.lost() => break,
            status = job.ended() => return status.map(exit_code),
            // A terminal sends its interrupt to the command, too.
            signal = signals.next() => if job.has_group || signal != Signal::INT {
                job.signal(signal);
            },
        }
    }
    let name = &args.name;
    output::print_error(format_args!("LOCK_LOST: the lock {name:?} is lost; stopping the command"));
    job.signal(Signal::TERM);
    let has_ended = timeout(args.kill_after, job.ended()).await.is_ok();
    // The children of a command that has ended must not go on either.
    if !has_ended || job.has_group {
        job.signal(Signal::KILL);
    }
    job.ended().await?;
    Ok(LOST.into())
}

fn exit_code(status: ExitStatus) -> ExitCode {
    match status.code() {
        Some(code) => u8::try_from(code).unwrap_or(u8::MAX).into(),
        None => killed_by(status.signal().unwrap_or_default()),
    }
}

fn killed_by(signal: i32) -> ExitCode {
    u8::try_from(128 + signal).unwrap_or(u8::MAX).into()
}

/// The running command.
struct Job {
    child: Child,
    /// It leads a process group, so signals reach its children. Such a group could not read from a terminal.
    has_group: bool,
    exits: unix::Signal,
}

impl Job {
    fn start(words: &[OsString], lock: &Lock) -> io::Result<Self> {
        let (exits, has_group) = (unix::signal(SignalKind::child())?, !io::stdin().is_terminal());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]);
        command.env("AFT_LOCK_NAME", lock.name()).env("AFT_LOCK_TOKEN", lock.token().to_string());
        if has_group {
            command.process_group(0);
        }
        Ok(Self { child: command.spawn()?, has_group, exits })
    }

    async fn ended(&mut self) -> io::Result<ExitStatus> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Ok(status);
            }
            self.exits.recv().await;
        }
    }

    fn signal(&self, signal: Signal) {
        let send = if self.has_group { kill_process_group } else { kill_process };
        // A command that has just ended needs no signal.
        let _ = send(Pid::from_child(&self.child), signal);
    }
}

/// The signals that ask this process to end.
struct Signals([unix::Signal; 3]);

impl Signals {
    fn listen() -> io::Result<Self> {
        let kinds = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::hangup()];
        let [terminate, interrupt, hangup] = kinds.map(unix::signal);
        Ok(Self([terminate?, interrupt?, hangup?]))
    }

    async fn next(&mut self) -> Signal {
        let [terminate, interrupt, hangup] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => Signal::TERM,
            _ = interrupt.recv() => Signal::INT,
            _ = hangup.recv() => Signal::HUP,
        }
    }
}

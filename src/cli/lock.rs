//! `aft lock`: runs a command under a lock.
//!
//! This process holds the lock. A second one, the `guard`, stops the command's `family` if this one dies, stalls or loses the lock.

mod family;
mod guard;

use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, IsTerminal};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, ExitStatus};
use std::task::Poll;
use std::time::Duration;

use aft_client::{Error, ErrorCode, Lock, LockOptions};
use clap::Args;
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::signal::unix::{self, SignalKind};
use tokio::time::timeout;

use super::connect::Common;
use super::output;
use super::started::Access;
use guard::{Guard, Order};

const NOT_TAKEN: u8 = 75;
const LOST: u8 = 76;

/// Run a command under a lock.
///
/// Waits for the lock, runs the command, and releases the lock. The command gets AFT_LOCK_NAME, and the fencing token in
/// AFT_LOCK_TOKEN. SIGTERM, SIGINT, SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are passed on to it.
///
/// The command and its children get SIGTERM, and later SIGKILL, if the lock is lost, or if this process is killed or cannot renew
/// the lease. So do the children that the command leaves behind, before the lock is released.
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
    /// Time between SIGTERM and SIGKILL. The end of the lease cuts it short
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = humantime::parse_duration)]
    kill_after: Duration,
    /// Be the guard of the command whose processes have this mark
    #[arg(long, hide = true, value_name = "MARK")]
    guard: Option<String>,
    #[command(flatten)]
    common: Common,
}

pub fn run(args: &LockArgs) -> ExitCode {
    if let Some(mark) = &args.guard {
        return guard::run(mark, args).unwrap_or_else(|error| super::fail(&error, 1));
    }
    args.common.run(Access::Write, async |client| {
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

/// Runs the command, until it and its children have ended.
async fn supervise(args: &LockArgs, lock: &Lock, signals: &mut Signals) -> io::Result<ExitCode> {
    let mut exits = unix::signal(SignalKind::child())?;
    let mut guard = Guard::start(args, lock)?;
    let mut job = match Job::start(&args.command, lock, guard.mark()) {
        Ok(job) => job,
        Err(error) => {
            output::print_error(format_args!("cannot run {:?}: {error}", args.command[0]));
            // The statuses of a shell.
            return Ok(if error.kind() == io::ErrorKind::NotFound { 127 } else { 126 }.into());
        }
    };
    guard.tell(Order::Watch(Pid::from_child(&job.child).as_raw_pid()));
    let mut is_signalled = false;
    let has_lapsed = loop {
        if lock.is_lost() {
            guard.tell(Order::StopAll);
        } else if let Some(status) = job.child.try_wait()? {
            let is_cut_short = is_signalled || status.signal().is_some();
            guard.tell(if is_cut_short { Order::StopAll } else { Order::StopLeftovers });
        }
        // Without a guard, the command must not go on.
        if let Some(has_lapsed) = guard.keep().inspect_err(|_| job.signal(Signal::KILL))? {
            break has_lapsed;
        }
        tokio::select! {
            () = lock.lost(), if !lock.is_lost() => {}
            _ = timeout(guard.renewed_each(), exits.recv()) => {}
            signal = signals.next() => {
                is_signalled = true;
                job.pass_on(signal)?;
            }
        }
    };
    let is_lost = has_lapsed || lock.is_lost();
    if is_lost {
        let name = &args.name;
        output::print_error(format_args!(
            "LOCK_LOST: the lock {name:?} is lost; the command is stopped"
        ));
    }
    // The guard cannot stop a command of another user.
    loop {
        match job.child.try_wait()? {
            Some(_) if is_lost => return Ok(LOST.into()),
            Some(status) => return Ok(exit_code(status)),
            None => drop(exits.recv().await),
        }
    }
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
}

impl Job {
    fn start(words: &[OsString], lock: &Lock, mark: &str) -> io::Result<Self> {
        let has_group = !io::stdin().is_terminal();
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env(mark, "1");
        command.env("AFT_LOCK_NAME", lock.name()).env("AFT_LOCK_TOKEN", lock.token().to_string());
        if has_group {
            command.process_group(0);
        }
        Ok(Self { child: command.spawn()?, has_group })
    }

    fn pass_on(&mut self, signal: Signal) -> io::Result<()> {
        // A terminal sends these two to the command, too.
        let has_it = !self.has_group && [Signal::INT, Signal::QUIT].contains(&signal);
        if !has_it && self.child.try_wait()?.is_none() {
            self.signal(signal);
        }
        Ok(())
    }

    fn signal(&self, signal: Signal) {
        let send = if self.has_group { kill_process_group } else { kill_process };
        // A command that has just ended needs no signal.
        let _ = send(Pid::from_child(&self.child), signal);
    }
}

/// The signals that would end this process, and that users send.
struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    fn listen() -> io::Result<Self> {
        let all =
            [Signal::TERM, Signal::INT, Signal::HUP, Signal::QUIT, Signal::USR1, Signal::USR2];
        let listen = |one: Signal| Ok((one, unix::signal(SignalKind::from_raw(one.as_raw()))?));
        all.into_iter().map(listen).collect::<io::Result<_>>().map(Self)
    }

    async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            let mut all = self.0.iter_mut();
            let sent =
                all.find_map(|(signal, it)| it.poll_recv(context).is_ready().then_some(*signal));
            sent.map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

//! The guard: a process that ends the command before its lease ends, also if `aft lock` dies or stalls.
//!
//! The guard has a process group of its own, so no signal for `aft lock` or for the command reaches it. It reads orders and the
//! end of each lease from a pipe. The end of the pipe says that `aft lock` has died, and silence that it stalls.
#![allow(clippy::disallowed_methods)] // The guard is no part of the simulated protocol.

use std::io::{self, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Child, Command, ExitCode, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use aft_client::Lock;
use rustix::process::{Pid, Signal, kill_process};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use super::family::{self, Family};
use super::{LOST, LockArgs, Signals};

/// The pause between two looks at the processes that must end.
const LOOK_EACH: Duration = Duration::from_millis(20);
/// The time that the children of an ended command get before SIGTERM: to write their last output, or to become daemons.
const GRACE: Duration = Duration::from_millis(500);
/// SIGKILL comes at most this long before the end of the lease.
const MARGIN_MAX: Duration = Duration::from_millis(200);
/// The time that SIGKILL gets to take effect on a busy machine, if the lease is long enough.
const RESERVE: Duration = Duration::from_secs(3);

/// What `aft lock` tells its guard, as one line of JSON.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Order {
    /// By the monotonic clock, which all processes share.
    LeaseEnds(Duration),
    /// The command has this process id.
    Watch(i32),
    /// The command has ended by itself. A daemon that it has started on purpose stays.
    StopLeftovers,
    StopAll,
}

fn now() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
}

/// The guard, as `aft lock` sees it.
pub(super) struct Guard<'a> {
    args: &'a LockArgs,
    lock: &'a Lock,
    mark: String,
    process: Child,
    /// The orders so far, for a guard that replaces a killed one.
    orders: Vec<Order>,
}

impl<'a> Guard<'a> {
    pub(super) fn start(args: &'a LockArgs, lock: &'a Lock) -> io::Result<Self> {
        let mark = family::new_mark()?;
        let mut guard = Self { args, lock, process: spawn(args, &mark)?, mark, orders: Vec::new() };
        guard.send_lease();
        Ok(guard)
    }

    /// The command must have this variable, with the value 1.
    pub(super) fn mark(&self) -> &str {
        &self.mark
    }

    /// The longest pause between two calls of [`keep`](Self::keep).
    pub(super) fn renewed_each(&self) -> Duration {
        self.args.ttl / 10
    }

    pub(super) fn tell(&mut self, order: Order) {
        if !self.orders.contains(&order) {
            self.orders.push(order);
            self.send(order);
        }
    }

    /// Tells the guard the end of the lease. If the guard has done its work, returns whether a missing renewal was the reason.
    pub(super) fn keep(&mut self) -> io::Result<Option<bool>> {
        match self.process.try_wait()? {
            None => {}
            Some(status) if status.success() => return Ok(Some(false)),
            Some(status) if status.code() == Some(LOST.into()) => return Ok(Some(true)),
            Some(status) if status.signal().is_some() => {
                self.process = spawn(self.args, &self.mark)?;
                self.orders.clone().into_iter().for_each(|order| self.send(order));
            }
            Some(status) => return Err(io::Error::other(format!("its guard has ended: {status}"))),
        }
        self.send_lease();
        Ok(None)
    }

    fn send_lease(&mut self) {
        // The clock comes first, so a pause in between shortens the lease.
        let (at, left) = (now(), self.lock.lease_left());
        if !left.is_zero() {
            self.send(Order::LeaseEnds(at + left));
        }
    }

    fn send(&mut self, order: Order) {
        if let (Some(pipe), Ok(line)) = (&mut self.process.stdin, serde_json::to_string(&order)) {
            // The next `keep` notices a guard that has ended.
            let _ = pipe.write_all(format!("{line}\n").as_bytes());
        }
    }
}

fn spawn(args: &LockArgs, mark: &str) -> io::Result<Child> {
    let time = |time| humantime::format_duration(time).to_string();
    // With another name, the guard outlives a signal for all processes that are called aft.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("guard").args(["lock", "--guard", mark]);
    command.args(["--ttl", &time(args.ttl), "--kill-after", &time(args.kill_after)]);
    command.args(["name", "--", "command"]);
    command.stdin(Stdio::piped()).stdout(Stdio::null()).process_group(0).spawn()
}

/// The guard's own state.
struct Watch {
    family: Family,
    orders: Receiver<Order>,
    lease_ends: Duration,
    spares_daemons: bool,
}

pub(super) fn run(mark: &str, args: &LockArgs) -> io::Result<ExitCode> {
    // A supervisor may signal all processes of a service. The handlers stay without their runtime.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _signals = runtime.block_on(async { Signals::listen() })?;
    let family = Family::with_mark(mark)?;
    let (orders, lease_ends) = (read_orders(), now() + args.ttl);
    let mut watch = Watch { family, orders, lease_ends, spares_daemons: false };
    let margin = (args.ttl / 10).min(MARGIN_MAX);
    // A renewal is due after a third of the lease, and has another third to succeed.
    let has_lapsed = watch.wait(args.kill_after.saturating_add(RESERVE).min(args.ttl / 3));
    watch.stop(args.kill_after, margin)?;
    Ok(if has_lapsed { LOST.into() } else { ExitCode::SUCCESS })
}

fn read_orders() -> Receiver<Order> {
    let (sender, orders) = mpsc::channel();
    thread::spawn(move || {
        let lines = io::stdin().lines().map_while(Result::ok);
        lines.filter_map(|line| serde_json::from_str(&line).ok()).try_for_each(|it| sender.send(it))
    });
    orders
}

impl Watch {
    /// Waits until the family must end. Returns whether the reason is that only `notice` is left of the lease.
    fn wait(&mut self, notice: Duration) -> bool {
        loop {
            match self.orders.recv_timeout(self.lease_ends.saturating_sub(now() + notice)) {
                Ok(order) if self.obey(order) => return false,
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => return true,
                Err(RecvTimeoutError::Disconnected) => {
                    // A command that is just starting does not show its mark yet.
                    thread::sleep(LOOK_EACH);
                    return false;
                }
            }
        }
    }

    /// Returns whether the family must end.
    fn obey(&mut self, order: Order) -> bool {
        match order {
            Order::LeaseEnds(at) => self.lease_ends = at,
            Order::Watch(pid) => self.family.command = Pid::from_raw(pid),
            Order::StopLeftovers => self.spares_daemons = true,
            Order::StopAll => {}
        }
        matches!(order, Order::StopLeftovers | Order::StopAll)
    }

    /// Sends SIGTERM, and SIGKILL after `kill_after` or `margin` before the end of the lease.
    fn stop(&mut self, kill_after: Duration, margin: Duration) -> io::Result<()> {
        let grace = if self.spares_daemons { GRACE } else { Duration::ZERO };
        let mut term_at = Some(now() + grace);
        let kill_at = (now() + grace).saturating_add(kill_after);
        loop {
            while let Ok(order) = self.orders.try_recv() {
                if let Order::LeaseEnds(at) = order {
                    self.lease_ends = at;
                }
            }
            let members = self.family.members(self.spares_daemons)?;
            if term_at.take_if(|at| now() >= *at).is_some() {
                send(&members, Signal::TERM);
            }
            let is_late = now() >= kill_at.min(self.lease_ends.saturating_sub(margin));
            if members.is_empty() || is_late && !send(&members, Signal::KILL) {
                break;
            }
            thread::sleep(LOOK_EACH);
        }
        Ok(())
    }
}

/// Returns `false` if all of the processes belong to other users.
fn send(pids: &[Pid], signal: Signal) -> bool {
    let is_allowed = |pid: &&Pid| kill_process(**pid, signal) != Err(rustix::io::Errno::PERM);
    pids.iter().filter(is_allowed).count() > 0
}

//! Processes that outlive the command that has started them.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use serde::{Deserialize, Serialize};

use super::state::Member;
use super::{Failure, Result};

/// The file for a daemon's standard output, which has the line "ready".
pub(super) const READY_FILE: &str = "ready";
/// Redis has no such line, and writes its log to standard output.
const REDIS_READY: &str = "Ready to accept connections";
pub(super) const LOG_FILE: &str = "log";
/// How long a daemon may take to start. A sidecar itself waits up to 30 s for its store.
pub(super) const READY_WITHIN: Duration = Duration::from_secs(90);
/// How long a daemon may take to end after a signal. A scheduler needs up to 15 s.
const ENDED_WITHIN: Duration = Duration::from_secs(30);
const POLL_EACH: Duration = Duration::from_millis(20);
/// Number of lines of a log that an error quotes.
const QUOTED_LINES: usize = 5;
/// The numbers of the process group and the start time in proc_pid_stat(5).
const GROUP_FIELD: usize = 5;
const START_FIELD: usize = 22;

/// A process. The system reuses process ids, so the start time is a part of the identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Process {
    pub(super) pid: u32,
    /// Clock ticks from the start of the machine to the start of the process. `None` if the process had ended already.
    start_ticks: Option<u64>,
}

impl Process {
    pub(super) fn is_running(&self) -> bool {
        self.start_ticks.is_some() && start_ticks(self.pid) == self.start_ticks
    }

    /// Kills the process, and waits for its end.
    fn kill(self) -> Result<()> {
        self.signal(Signal::KILL);
        if wait_until(ENDED_WITHIN, || !self.is_running()) {
            return Ok(());
        }
        Err(Failure(format!("the process {} does not end after SIGKILL", self.pid)))
    }

    /// Kills the process and those that it has started, such as the children of a function, and waits for their end.
    pub(super) fn kill_group(self, place: &Path) -> Result<()> {
        // Once the leader has exited, its id may name a stranger's group, which does not work in `place`.
        let works_in_place =
            |pid| fs::read_link(format!("/proc/{pid}/cwd")).is_ok_and(|at| at.starts_with(place));
        let is_ours = self.is_running() || group_members(self.pid).any(works_in_place);
        let Some(group) = self.id().filter(|_| is_ours) else { return Ok(()) };
        // The wait below notices a signal that was not delivered.
        let _ = kill_process_group(group, Signal::KILL);
        if wait_until(ENDED_WITHIN, || group_members(self.pid).next().is_none()) {
            return self.kill();
        }
        Err(Failure(format!("the process group {} does not end after SIGKILL", self.pid)))
    }

    /// Makes a sidecar read its peers again.
    pub(super) fn reload(self) {
        self.signal(Signal::HUP);
    }

    fn id(self) -> Option<Pid> {
        i32::try_from(self.pid).ok().and_then(Pid::from_raw)
    }

    fn signal(self, signal: Signal) {
        if let Some(pid) = self.id().filter(|_| self.is_running()) {
            // The caller waits for the end, so it notices a signal that was not delivered.
            let _ = kill_process(pid, signal);
        }
    }

    /// Ends the process in order, or kills it if the end takes too long.
    pub(super) fn stop(self) -> Result<()> {
        self.signal(Signal::TERM);
        wait_until(ENDED_WITHIN, || !self.is_running());
        self.kill()
    }
}

/// The running processes of a process group.
fn group_members(group: u32) -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(move |&pid| stat_field(pid, GROUP_FIELD) == Some(group.into()))
}

fn start_ticks(pid: u32) -> Option<u64> {
    stat_field(pid, START_FIELD)
}

/// Reads a number from proc_pid_stat(5). `None` if all threads of the process have ended.
fn stat_field(pid: u32, wanted: usize) -> Option<u64> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The program's name may contain spaces. The first field after the name is number 3.
    let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
    let field = |number: usize| fields.get(number - 3).copied();
    let state = field(3)?;
    let threads = field(20)?;
    // The main thread may be a zombie while other threads still hold the sockets.
    let has_ended = matches!(state, "Z" | "X") && matches!(threads, "0" | "1");
    field(wanted)?.parse().ok().filter(|_| !has_ended)
}

/// Starts a daemon whose output goes to files in `place`.
pub(super) fn spawn(mut command: Command, member: Member, place: &Path) -> Result<Process> {
    let started = fs::create_dir_all(place).and_then(|()| {
        // A writer that appends leaves no hole in a file that has been trimmed.
        let open = |name: &str| File::options().create(true).append(true).open(place.join(name));
        let log = open(LOG_FILE)?;
        let output = match member {
            Member::Store | Member::Node(_) => {
                let ready = open(READY_FILE)?;
                ready.set_len(0)?;
                ready
            }
            // Nobody reads the announcements of the others, and what functions print belongs in the log.
            _ => log.try_clone()?,
        };
        command
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(log)
            // Ctrl-C in the terminal must not reach the daemon.
            .process_group(0)
            .spawn()
    });
    let failed = |why| Failure(format!("cannot start a process in {}: {why}", place.display()));
    let pid = started.map_err(failed)?.id();
    Ok(Process { pid, start_ticks: start_ticks(pid) })
}

/// Waits until the daemon in `place` has announced that it serves.
pub(super) fn await_ready(
    member: Member,
    is_running: impl Fn() -> bool,
    place: &Path,
) -> Result<()> {
    let is_settled = wait_until(READY_WITHIN, || ready_line(place).is_some() || !is_running());
    let what = match (is_settled, is_running()) {
        (true, true) => return Ok(()),
        (_, false) => "has ended before it was ready".to_owned(),
        (false, true) => format!("is not ready after {} s", READY_WITHIN.as_secs()),
    };
    Err(failure(member, &what, place))
}

/// Says what has happened to a member, and quotes its log.
pub(super) fn failure(member: Member, what: &str, place: &Path) -> Failure {
    let log = [LOG_FILE, READY_FILE]
        .map(|name| fs::read_to_string(place.join(name)).unwrap_or_default())
        .concat();
    let lines: Vec<&str> = log.lines().collect();
    let last = lines[lines.len().saturating_sub(QUOTED_LINES)..].join("\n");
    Failure(format!("{member} {what}. The end of its log:\n{last}"))
}

fn ready_line(place: &Path) -> Option<String> {
    let text = fs::read_to_string(place.join(READY_FILE)).ok()?;
    ((text.starts_with("ready") && text.ends_with('\n')) || text.contains(REDIS_READY))
        .then_some(text)
}

/// The value of a word such as `admin=127.0.0.1:9464` in the line "ready" of the daemon in `place`.
pub(super) fn announced(place: &Path, name: &str) -> Option<String> {
    let line = ready_line(place)?;
    let value = line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
    value.map(str::to_owned)
}

/// Polls a condition. Returns `false` if the time is over first.
#[allow(clippy::disallowed_methods, reason = "processes of earlier commands can only be polled")]
pub(super) fn wait_until(within: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = Instant::now() + within;
    while !condition() {
        if Instant::now() >= deadline {
            return false;
        }
        std::thread::sleep(POLL_EACH);
    }
    true
}

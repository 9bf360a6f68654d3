//! Finds the processes of a command in `/proc`, also those that have left its process group or have lost their parent.

use std::collections::BTreeSet;
use std::{fs, io};

use rustix::process::{Pid, getpid};

const MARK_PREFIX: &str = "_AFT_LOCK_";

/// The command, its process group, the processes with its mark in their environment, and the descendants of all these.
pub(super) struct Family {
    /// The entry of the environment.
    marked_by: Vec<u8>,
    /// No member is older than this, in clock ticks since the boot.
    since: u64,
    pub(super) command: Option<Pid>,
    /// Each member that a search has found, with its start. Its parent may have ended since.
    known: BTreeSet<(i32, u64)>,
}

/// A line of `/proc/PID/stat`.
struct Process {
    pid: i32,
    is_dead: bool,
    parent: i32,
    group: i32,
    session: i32,
    started: u64,
}

impl Process {
    fn read(pid: i32) -> Option<Self> {
        let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The name before may contain any character.
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        Some(Self {
            pid,
            // The first thread of a process that goes on can be a zombie.
            is_dead: matches!(*fields.first()?, "Z" | "X") && *fields.get(17)? <= "1",
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            started: fields.get(19)?.parse().ok()?,
        })
    }
}

/// The name of a variable that only the commands of this process get.
pub(super) fn new_mark() -> io::Result<String> {
    let own = Process::read(getpid().as_raw_pid());
    let own = own.ok_or_else(|| io::Error::other("/proc does not show this process"))?;
    Ok(format!("{MARK_PREFIX}{}_{}", own.pid, own.started))
}

impl Family {
    pub(super) fn with_mark(mark: &str) -> io::Result<Self> {
        let since =
            mark.strip_prefix(MARK_PREFIX).and_then(|rest| rest.split_once('_')?.1.parse().ok());
        let since = since.ok_or_else(|| io::Error::other("this is no mark of aft lock"))?;
        Ok(Self {
            marked_by: format!("{mark}=1").into(),
            since,
            command: None,
            known: BTreeSet::new(),
        })
    }

    /// The members that run. `spares_daemons` leaves out those that have begun a session of their own.
    pub(super) fn members(&mut self, spares_daemons: bool) -> io::Result<Vec<Pid>> {
        let pids =
            fs::read_dir("/proc")?.filter_map(|one| one.ok()?.file_name().to_str()?.parse().ok());
        let young = pids.filter_map(Process::read).filter(|one| one.started >= self.since);
        let (mut members, mut others): (Vec<_>, Vec<_>) = young.partition(|one| self.has(one));
        let mut next = 0;
        while let Some(parent) = members.get(next).map(|member| member.pid) {
            members.extend(others.extract_if(.., |one| one.parent == parent));
            next += 1;
        }
        self.known.extend(members.iter().map(|one| (one.pid, one.started)));
        let session = if spares_daemons { Self::own_session() } else { None };
        members.retain(|one| !one.is_dead && session.is_none_or(|own| own == one.session));
        Ok(members.iter().filter_map(|one| Pid::from_raw(one.pid)).collect())
    }

    /// The guard has the session of `aft lock`, as the command has.
    fn own_session() -> Option<i32> {
        Process::read(getpid().as_raw_pid()).map(|own| own.session)
    }

    fn has(&self, process: &Process) -> bool {
        let command = self.command.map(Pid::as_raw_pid);
        [Some(process.pid), Some(process.group)].contains(&command)
            || self.known.contains(&(process.pid, process.started))
            || self.is_marked(process)
    }

    fn is_marked(&self, process: &Process) -> bool {
        let environment = fs::read(format!("/proc/{}/environ", process.pid)).unwrap_or_default();
        environment.split(|byte| *byte == 0).any(|entry| entry == self.marked_by)
    }
}

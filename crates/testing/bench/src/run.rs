//! One run of a benchmark: its directory and its processes, which do not outlive the run.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish};
use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::{BenchError, cannot};

const READY_MAX: Duration = Duration::from_secs(30);
/// What a shell reports for a program that SIGINT has ended.
const EXIT_INTERRUPTED: i32 = 130;

/// The options that all benchmarks share.
#[derive(Debug, Clone, Args)]
pub(crate) struct RunOptions {
    /// Directory for sockets, logs and stores. Use a real disk, or commits are too fast
    /// [default: the directory for temporary files]
    #[arg(long, visible_alias = "data-dir", value_name = "DIR")]
    work_dir: Option<PathBuf>,
    /// Keep the stores and logs after the run
    #[arg(long)]
    keep: bool,
    /// Print JSON instead of tables
    #[arg(long)]
    pub(crate) json: bool,
}

/// A directory and the processes that work in it. Dropping the run removes the directory.
pub(crate) struct Run {
    dir: TempDir,
    keeps: bool,
    pids: Arc<Mutex<BTreeSet<u32>>>,
    progress: ProgressBar,
}

impl Run {
    pub(crate) fn begin(options: &RunOptions) -> Result<Self, BenchError> {
        let parent = options.work_dir.clone().unwrap_or_else(std::env::temp_dir);
        let mut dir = tempfile::Builder::new()
            .prefix("aft-bench-")
            .tempdir_in(&parent)
            .map_err(cannot(format!("create a directory in {}", parent.display())))?;
        dir.disable_cleanup(options.keep);
        let progress = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
        progress.enable_steady_tick(Duration::from_millis(100));
        let run = Self { dir, keeps: options.keep, pids: Arc::default(), progress };
        run.watch_signals()?;
        Ok(run)
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Shows on a terminal what the benchmark does now.
    pub(crate) fn step(&self, what: impl Into<String>) {
        self.progress.set_message(what.into());
    }

    /// This program, with other arguments.
    pub(crate) fn this_program(&self) -> Result<Command, BenchError> {
        std::env::current_exe().map(Command::new).map_err(cannot("find this program's own file"))
    }

    /// Starts a process. Its standard error goes to a log in the directory.
    pub(crate) fn spawn(&self, name: &str, command: &mut Command) -> Result<Process, BenchError> {
        for (variable, _) in std::env::vars_os() {
            // The configuration of another sidecar must not configure this one.
            if variable.to_string_lossy().starts_with("AFT_") {
                command.env_remove(variable);
            }
        }
        let log = self.path(&format!("{name}.log"));
        let errors = std::fs::File::create(&log).map_err(cannot("create a log"))?;
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors);
        // Locked until the process is listed, so that a signal ends this process, too.
        let mut pids = self.pids.lock();
        let mut child = command.spawn().map_err(cannot(format!("start {name}")))?;
        pids.insert(child.id());
        let (sender, lines) = channel();
        let output = child.stdout.take().map(BufReader::new);
        // Reads to the end, so that the process never waits for a reader.
        std::thread::spawn(move || {
            for line in output.into_iter().flat_map(BufRead::lines).map_while(Result::ok) {
                let _ = sender.send(line);
            }
        });
        let log = LogFile { path: log, is_kept: self.keeps };
        Ok(Process { name: name.to_owned(), log, child, lines, pids: self.pids.clone() })
    }

    /// On SIGINT and SIGTERM, ends the processes, removes the directory, and exits.
    fn watch_signals(&self) -> Result<(), BenchError> {
        use tokio::signal::unix::{SignalKind, signal};
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build();
        let runtime = runtime.map_err(cannot("watch for signals"))?;
        let (pids, keeps, path) = (self.pids.clone(), self.keeps, self.dir.path().to_owned());
        std::thread::spawn(move || {
            let signalled = runtime.block_on(async {
                let mut terminate = signal(SignalKind::terminate())?;
                tokio::select! {
                    interrupted = tokio::signal::ctrl_c() => interrupted,
                    _ = terminate.recv() => Ok(()),
                }
            });
            if signalled.is_err() {
                return;
            }
            // Locked until the exit, so that no other process starts.
            let pids = pids.lock();
            pids.iter().for_each(|pid| kill(*pid));
            if !keeps {
                let _ = std::fs::remove_dir_all(path);
            }
            std::process::exit(EXIT_INTERRUPTED);
        });
        Ok(())
    }
}

/// A process of the run. Dropping it kills the process.
pub(crate) struct Process {
    name: String,
    log: LogFile,
    child: Child,
    lines: Receiver<String>,
    pids: Arc<Mutex<BTreeSet<u32>>>,
}

struct LogFile {
    path: PathBuf,
    is_kept: bool,
}

impl Process {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Waits for a line on standard output that contains `text`.
    pub(crate) fn wait_for(&self, text: &str) -> Result<String, BenchError> {
        let until = Instant::now() + READY_MAX;
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) if line.contains(text) => return Ok(line),
                Ok(_) => {}
                Err(RecvTimeoutError::Timeout) => {
                    return Err(self.failed(format!("is not ready after {READY_MAX:?}")));
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(self.failed(format!("has ended: {}", self.log.last_line())));
                }
            }
        }
    }

    pub(crate) fn failed(&self, what: impl std::fmt::Display) -> BenchError {
        let log = self.log.is_kept.then(|| format!(" (log: {})", self.log.path.display()));
        BenchError::Failed(format!("{} {what}{}", self.name, log.unwrap_or_default()))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let mut pids = self.pids.lock();
        // The system may give the process id to another process after the wait.
        let _ = self.child.wait();
        pids.remove(&self.child.id());
    }
}

impl LogFile {
    fn last_line(&self) -> String {
        let text = std::fs::read_to_string(&self.path).unwrap_or_default();
        text.trim().lines().last().unwrap_or("its log is empty").to_owned()
    }
}

fn kill(pid: u32) {
    if let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) {
        let _ = kill_process(pid, Signal::KILL);
    }
}

/// Differs from the names that other runs have left in a store.
pub(crate) fn new_name() -> String {
    format!("aft-bench-{:016x}", fastrand::u64(..))
}

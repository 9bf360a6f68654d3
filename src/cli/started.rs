//! The sidecar of a command with `--store`. As `aft.start` does, the command runs a child, or joins that of an embedded store.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use aft_config::Parsed;
use aft_store_open::{StorageKind, StoreAddress};
use aft_tools::transfer::handout;
use parking_lot::Mutex;

use super::child::{FOR_COMMAND, ONLY_READS};
use super::{EXIT_USAGE, output};

/// Pause between two starts of a child that has ended.
const RESTART_PAUSE: Duration = Duration::from_millis(100);
/// The headings of the options that a command passes on to its child.
const PASSED_ON: [&str; 4] = ["Redis", "PostgreSQL", "Transactions", "Garbage"];

/// Why a command has no sidecar.
#[derive(Debug, thiserror::Error)]
#[error("{why}")]
pub(super) struct NotStarted {
    why: String,
    /// Whether the address or an option is wrong.
    pub(super) is_usage: bool,
}

/// What a command does with its store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// A sidecar that serves for as long as this value lives.
pub(super) struct Started {
    directory: PathBuf,
    /// `None` if a daemon has the embedded store open.
    running: Option<Arc<Mutex<Running>>>,
}

#[derive(Default)]
struct Running {
    /// `None` if the command has joined another process's child.
    child: Option<Child>,
    /// Keeps the sidecar alive, and ends with it.
    connection: Option<UnixStream>,
    is_over: bool,
}

/// What a start needs.
struct Launcher {
    address: String,
    flags: Vec<String>,
}

impl Started {
    /// Starts or finds the sidecar of a store. `flags` are options of `aft sidecar`.
    pub(super) fn new(
        address: &str,
        creates: bool,
        access: Access,
        mut flags: Vec<String>,
    ) -> Result<Self, NotStarted> {
        let wrong = |why: &str| NotStarted { why: format!("--store: {why}"), is_usage: true };
        let store = StoreAddress::parse(address).map_err(wrong)?;
        if address.trim().contains(['\r', '\n']) {
            return Err(wrong("the address has a carriage return or a line feed"));
        }
        if store.kind == StorageKind::Embedded {
            let data_dir =
                aft_options::paths::expanded(store.value.0.into()).map_err(|why| wrong(&why))?;
            if let Some(directory) = handout::daemon_of(&data_dir) {
                return Ok(Self { directory, running: None });
            }
        } else if !flags.iter().any(|flag| flag.starts_with("--collect-garbage")) {
            // The command does not know how long the application needs versions and outcomes.
            flags.push("--collect-garbage=false".to_owned());
            // The child of an embedded store may come to serve the application, too.
            flags.extend((access == Access::Read && !creates).then(|| format!("--{ONLY_READS}")));
        }
        let launcher = Launcher { address: address.to_owned(), flags };
        let (child, directory) = launcher.launch(&[format!("--create={creates}")])?;
        let running = Arc::new(Mutex::new(Running { child, ..Running::default() }));
        let started = Self { directory: directory.clone(), running: Some(running.clone()) };
        let keeper = std::thread::Builder::new().name("aft-child".into());
        keeper.spawn(move || launcher.keep(&directory, &running)).map_err(failed)?;
        Ok(started)
    }

    /// Starts the sidecar for a command that only reads, and takes the options of a sidecar.
    pub(super) fn with_options(address: &str, parsed: &Parsed) -> Result<Self, NotStarted> {
        let values = parsed.values.iter().filter(|value| value.is_given && !value.is_secret);
        let values = values.filter(|value| PASSED_ON.contains(&&*value.group));
        let flags = values.map(|value| format!("--{}={}", value.name, value.texts.join(",")));
        let creates =
            parsed.values.iter().any(|value| value.name == "create" && value.texts == ["true"]);
        Self::new(address, creates, Access::Read, flags.collect())
    }

    /// The directory of the sidecar's sockets.
    pub(super) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Whether the sidecar is a daemon, and no child.
    pub(super) fn is_daemon(&self) -> bool {
        self.running.is_none()
    }
}

impl Drop for Started {
    /// Waits for the end of the child, so that the next command finds the store closed.
    fn drop(&mut self) {
        let Some(running) = &self.running else { return };
        let mut running = running.lock();
        running.is_over = true;
        running.connection.iter().for_each(|connection| drop(connection.shutdown(Shutdown::Both)));
        running.end_child();
    }
}

impl Running {
    fn end_child(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        child.stdin.take();
        // A child that stays for other clients says so.
        let stays = child.stdout.take().is_some_and(|mut out| out.read_exact(&mut [0]).is_ok());
        if !stays {
            let _ = child.wait();
        }
    }
}

impl Launcher {
    /// Returns the child, unless it has joined another one, and the socket directory.
    fn launch(&self, further: &[String]) -> Result<(Option<Child>, PathBuf), NotStarted> {
        let mut command = Command::new(std::env::current_exe().map_err(failed)?);
        command.args(["child", &format!("--{FOR_COMMAND}")]).args(&self.flags).args(further);
        let mut child =
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().map_err(failed)?;
        // No process list shows the input. A child that has ended already tells the cause in its output.
        child.stdin.iter_mut().for_each(|input| drop(writeln!(input, "{}", self.address)));
        let mut line = String::new();
        if let Some(out) = &mut child.stdout {
            // Without a buffer, the next line stays in the pipe.
            BufReader::with_capacity(1, out).read_line(&mut line).map_err(failed)?;
        }
        let ready = line.strip_prefix("ready ipc=").and_then(|rest| rest.split_once(" storage="));
        match ready.map(|(directory, _)| PathBuf::from(directory)) {
            Some(directory) if !line.ends_with(" joined\n") => Ok((Some(child), directory)),
            Some(directory) => child.wait().map(|_| (None, directory)).map_err(failed),
            None => {
                let ended = child.wait_with_output().map_err(failed)?;
                let why = line + &String::from_utf8_lossy(&ended.stdout);
                let why = if why.is_empty() {
                    format!("the sidecar has ended with {}", ended.status)
                } else {
                    why
                };
                let is_usage = ended.status.code() == Some(EXIT_USAGE.into());
                Err(NotStarted { why: why.trim_end().to_owned(), is_usage })
            }
        }
    }

    /// Starts a sidecar whenever the last one has ended, as after a deployment.
    // This thread has no runtime.
    #[allow(clippy::disallowed_methods)]
    fn keep(&self, directory: &Path, running: &Mutex<Running>) {
        let again = ["--create=false".to_owned(), format!("--ipc-dir={}", directory.display())];
        let mut reported = None;
        loop {
            let mut locked = running.lock();
            if locked.is_over {
                return;
            }
            if let Ok(mut connection) = UnixStream::connect(directory.join("call")) {
                locked.connection = connection.try_clone().ok();
                drop(locked);
                let _ = io::copy(&mut connection, &mut io::sink());
            } else {
                locked.end_child();
                match self.launch(&again) {
                    Ok((child, _)) => locked.child = child,
                    Err(error) if reported.as_ref() == Some(&error.why) => {}
                    Err(error) => output::print_error(reported.insert(error.why)),
                }
                drop(locked);
            }
            std::thread::sleep(RESTART_PAUSE);
        }
    }
}

fn failed(error: io::Error) -> NotStarted {
    NotStarted { why: format!("cannot start a sidecar: {error}"), is_usage: false }
}

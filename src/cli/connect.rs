//! What the commands for data share: the way to the sidecar, the wait for a restart, and the form of errors.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use aft_client::{Address, Client, Error, ErrorCode};
use clap::{ArgAction, Args};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::output;
use super::started::{Access, Started};

/// How long a command waits for a sidecar that drains or restarts.
const RESTART_WITHIN: Duration = Duration::from_secs(30);
/// Pause between two looks for the next sidecar.
const RESTART_PAUSE: Duration = Duration::from_millis(150);
/// A directory has this file if a sidecar has run there.
pub(super) const LOCK_FILE: &str = ".aft.lock";

/// The options that all commands for data have.
#[derive(Args)]
pub(super) struct Common {
    /// Address of the sidecar: the directory of its sockets, a URL, or HOST:PORT of its HTTP port. Over the network, AFT_TOKEN has the token [default: /requests, or else the directory of aft dev]
    #[arg(long, env = "AFT_IPC_DIR", value_name = "ADDRESS")]
    ipc_dir: Option<OsString>,
    /// Work on this store without a daemon, as aft.start does: postgres://…, redis://…, or a directory. If both AFT_STORE and AFT_IPC_DIR are set, choose one of them with its flag
    #[arg(long, env = "AFT_STORE", value_name = "URL", hide_env_values = true)]
    store: Option<String>,
    /// With --store: create the store if it does not exist
    #[arg(long, value_name = "BOOL", default_value = "false", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", action = ArgAction::Set)]
    create: bool,
    /// The socket directory of the sidecar that the command has started.
    #[arg(skip)]
    started_in: OnceLock<PathBuf>,
    /// Print one JSON object on each line, also for an error. A value that is not UTF-8 is in the member value_base64
    #[arg(long)]
    pub(super) json: bool,
}

impl Common {
    /// Runs `work` with a client of the sidecar, and prints its error.
    pub(super) fn run(
        &self,
        access: Access,
        work: impl AsyncFnOnce(&Client) -> Result<ExitCode, Error>,
    ) -> ExitCode {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return super::fail(&error, 1),
        };
        let done = self.start(access).and_then(|started| {
            let done = runtime.block_on(async { work(&Client::at(&self.address()?)?).await });
            // The child ends when the client's connections have ended.
            runtime.shutdown_background();
            drop(started);
            done
        });
        done.unwrap_or_else(|error| {
            let (code, advice) = (error.code.name(), advice(&error));
            if self.json {
                let error = json!({ "code": code, "reason": error.reason(), "detail": error.detail, "advice": advice });
                output::print_line(json!({ "error": error }));
            } else {
                output::print_error(format_args!("{code}: {}. {advice}.", error.detail));
            }
            ExitCode::FAILURE
        })
    }

    /// Starts a sidecar if the command is to work on a store.
    fn start(&self, access: Access) -> Result<Option<Started>, Error> {
        let Some(store) = self.store.as_deref() else { return Ok(None) };
        if is_flag("--store") && is_flag("--ipc-dir") {
            return Err(invalid("give --store or --ipc-dir, and not both".to_owned()));
        }
        if !is_flag("--store") && self.ipc_dir.as_ref().is_some_and(|given| !given.is_empty()) {
            if is_flag("--ipc-dir") {
                return Ok(None);
            }
            // The two variables may mean different data, and a write to the wrong store would look like a success.
            let why = "both AFT_IPC_DIR and AFT_STORE are set, so nothing was read or written; unset one of them, or \
                       choose with --ipc-dir or --store";
            return Err(invalid(why.to_owned()));
        }
        let started = Started::new(store, self.create, access, Vec::new()).map_err(|error| {
            let code =
                if error.is_usage { ErrorCode::Invalid } else { ErrorCode::StoreUnavailable };
            Error::new(code, error.to_string())
        })?;
        self.started_in.get_or_init(|| started.directory().to_owned());
        Ok(Some(started))
    }

    fn address(&self) -> Result<Address, Error> {
        if let Some(directory) = self.started_in.get() {
            return Ok(Address::Directory(directory.clone()));
        }
        let Some(given) = self.ipc_dir.as_ref().filter(|given| !given.is_empty()) else {
            return Ok(Address::of_this_machine());
        };
        // Only a directory can have a name that is not UTF-8.
        let Some(text) = given.to_str() else { return Ok(Address::Directory(given.into())) };
        text.parse().map_err(|why| invalid(format!("{why}")))
    }

    /// Runs `step`, and runs it again while a restart of the sidecar leaves it without effect.
    pub(super) async fn outlasting<T, S>(&self, step: impl Fn() -> S) -> Result<T, Error>
    where
        S: Future<Output = Result<T, Error>>,
    {
        let until = Instant::now() + RESTART_WITHIN;
        let mut is_reported = false;
        loop {
            let error = match step().await {
                Err(error) if self.is_restart(&error) && Instant::now() < until => error,
                done => return done,
            };
            if !is_reported {
                let (why, seconds) = (error.detail, RESTART_WITHIN.as_secs());
                output::print_error(format_args!("{why}; trying again for up to {seconds} s"));
                is_reported = true;
            }
            sleep(RESTART_PAUSE).await;
        }
    }

    /// Whether an error can come from a restart. A sidecar that has never run is not waited for.
    fn is_restart(&self, error: &Error) -> bool {
        match error.code {
            ErrorCode::SidecarUnavailable if error.reason() == "draining" => true,
            ErrorCode::SidecarUnavailable if error.detail.contains("Permission denied") => false,
            ErrorCode::SidecarUnavailable if self.started_in.get().is_some() => true,
            ErrorCode::SidecarUnavailable => {
                matches!(self.address(), Ok(Address::Directory(it)) if it.join(LOCK_FILE).exists())
            }
            // The next sidecar does not know the transactions of the last one.
            ErrorCode::Aborted => true,
            _ => false,
        }
    }
}

/// Whether the command line has an option. Its parsed value may also come from a variable.
fn is_flag(option: &str) -> bool {
    let mut words = std::env::args_os().take_while(|word| word != "--");
    words.any(|word| word.to_string_lossy().split('=').next() == Some(option))
}

/// What the user of a command can do about an error.
fn advice(error: &Error) -> &'static str {
    match error.code {
        ErrorCode::Invalid => "Correct the cause, and run the command again",
        ErrorCode::Unauthenticated => "Set AFT_TOKEN to a token that the sidecar accepts",
        ErrorCode::SidecarUnavailable => {
            "Start a sidecar (aft dev), or name its address with --ipc-dir or AFT_IPC_DIR, or a store with --store. \
             Your user must own its directory, or be in its group"
        }
        ErrorCode::OutcomeUnknown => {
            "Repeat the command if it has an --id. Otherwise read the keys to learn the outcome"
        }
        ErrorCode::StoreUnavailable => {
            "Nothing took effect. Run the command again when the store is there"
        }
        code => code.advice_for(error.reason()),
    }
}

pub(super) fn invalid(detail: String) -> Error {
    Error::new(ErrorCode::Invalid, detail)
}

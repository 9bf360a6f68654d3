//! `aft get`, `aft put`, `aft delete` and `aft scan`: one transaction each, on the sidecar of this machine.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_client::{Begun, Change, Client, Error, ErrorCode, Options, Scan, SessionToken};
use aft_gateway::reserved;
use aft_ops::units::seconds;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::output;
use super::text::escaped;

/// A key of `aft get` has no value. Status 1 stands for failures, and 2 for a wrong command line.
const EXIT_MISSING: u8 = 3;
/// Number of keys that one request of a scan asks for.
const PAGE_KEYS: u32 = 1000;
/// How long a command waits for a sidecar that drains or restarts.
const RESTART_WITHIN: Duration = Duration::from_secs(30);
/// Pause between two looks for the next sidecar.
const RESTART_PAUSE: Duration = Duration::from_millis(150);
/// The refusal of a sidecar that drains begins with this text.
const DRAINING: &str = "this sidecar is shutting down";
/// A directory has this file if a sidecar has run there.
const LOCK_FILE: &str = ".aft.lock";

/// The options that all four commands have.
#[derive(Args)]
struct Common {
    /// Directory of the sidecar's sockets
    #[arg(long, env = "AFT_IPC_DIR", value_name = "DIR", default_value = "/requests")]
    ipc_dir: PathBuf,
    /// Print one JSON object on each line, also for an error. A value that is not UTF-8 is in the member value_base64
    #[arg(long)]
    json: bool,
}

/// Read keys in one transaction.
///
/// The command prints each value and a line feed, in the order of the keys. If a key has no value, its line is empty, and
/// the exit status is 3.
#[derive(Args)]
pub struct GetArgs {
    /// Keys to read
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,
    /// Print only the bytes of the values, without line feeds
    #[arg(long, conflicts_with = "json")]
    raw: bool,
    #[command(flatten)]
    common: Common,
}

/// Write keys in one transaction.
///
/// All values become visible together, and are durable when the command ends with status 0. With only a key, the command
/// reads the value from standard input.
#[derive(Args)]
#[command(after_long_help = PUT_EXAMPLES)]
pub struct PutArgs {
    /// Each key, followed by its value
    #[arg(value_name = "KEY VALUE", required = true, allow_negative_numbers = true)]
    pairs: Vec<OsString>,
    /// Time after which the values expire [default: never]
    #[arg(long, value_name = "DURATION", value_parser = seconds(0.001..=1e9))]
    ttl: Option<Duration>,
    /// Transaction id. A repeated command with the same id takes effect once
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    common: Common,
}

const PUT_EXAMPLES: &str = "Examples:
  aft put alice 90 bob 110
  aft put logo < logo.png
  aft put --ttl 10m session/17 open";

/// Delete keys in one transaction.
///
/// A key without a value is no error.
#[derive(Args)]
pub struct DeleteArgs {
    /// Keys to delete
    #[arg(value_name = "KEY", required = true)]
    keys: Vec<String>,
    /// Transaction id. A repeated command with the same id takes effect once
    #[arg(long, value_name = "ID")]
    id: Option<String>,
    #[command(flatten)]
    common: Common,
}

/// List keys in one transaction.
///
/// The command prints one line for each key, in the order of the keys' bytes. Backslashes, control characters and bytes
/// that are not UTF-8 are escaped. The clients' own keys, such as those below "_aft.results/", are listed only if the
/// prefix begins with "_aft.".
#[derive(Args)]
pub struct ScanArgs {
    /// List only keys that begin with this text [default: all keys]
    prefix: Option<String>,
    /// Also print each value, after a tab
    #[arg(long)]
    values: bool,
    /// Begin after this key
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Largest number of keys to list [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    common: Common,
}

pub fn get(args: &GetArgs) -> ExitCode {
    args.common.run(async |client| {
        let keys: Vec<&str> = args.keys.iter().map(String::as_str).collect();
        let values = args.common.outlasting(|| client.get(None, &keys)).await?;
        for (key, value) in keys.iter().zip(&values) {
            let bytes = value.as_ref().map(|value| &value.bytes[..]);
            if args.common.json {
                output::print_line(entry(key, bytes));
                continue;
            }
            output::print_bytes(bytes.unwrap_or_default());
            output::print(if args.raw { "" } else { "\n" });
            if bytes.is_none() {
                output::print_error(format_args!("the key {key:?} has no value"));
            }
        }
        let is_missing = values.iter().any(Option::is_none);
        Ok(if is_missing { ExitCode::from(EXIT_MISSING) } else { ExitCode::SUCCESS })
    })
}

pub fn put(args: &PutArgs) -> ExitCode {
    args.common.run(async |client| {
        let mut changes = Vec::new();
        for pair in args.pairs.chunks(2) {
            let key = &pair[0];
            let value = match pair.get(1) {
                Some(value) => value.as_bytes().to_vec(),
                None if args.pairs.len() == 1 => {
                    read_input(args.common.outlasting(|| client.limits()).await?.value_bytes)?
                }
                None => return Err(invalid(format!("no value follows the key {key:?}"))),
            };
            let key =
                key.to_str().ok_or_else(|| invalid(format!("the key {key:?} is not UTF-8")))?;
            let change = match args.ttl {
                Some(ttl) => Change::ValueFor(value.into(), ttl),
                None => Change::Value(value.into()),
            };
            changes.push((key.to_owned(), change));
        }
        commit(client, args.id.clone(), &changes, &args.common).await
    })
}

pub fn delete(args: &DeleteArgs) -> ExitCode {
    args.common.run(async |client| {
        let changes: Vec<_> = args.keys.iter().map(|key| (key.clone(), Change::Delete)).collect();
        commit(client, args.id.clone(), &changes, &args.common).await
    })
}

pub fn scan(args: &ScanArgs) -> ExitCode {
    args.common.run(async |client| {
        let options = Options::default();
        let transaction = args.common.outlasting(|| client.begin(&options)).await?;
        let mut scan = Scan {
            prefix: args.prefix.clone().unwrap_or_default(),
            start_after: args.after.clone(),
            keys_max: PAGE_KEYS,
            with_values: args.values,
        };
        let shows_reserved = scan.prefix.starts_with(reserved::STEM);
        let mut left = args.limit.unwrap_or(u64::MAX);
        while left > 0 {
            scan.keys_max = u32::try_from(left).map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS));
            let page = transaction.scan(&scan).await?;
            for (key, value) in &page.keys {
                if shows_reserved || reserved::prefix_of(key).is_none() {
                    output::print_line(scanned(key, value, args));
                    left = left.saturating_sub(1);
                }
            }
            let Some(next) = page.next else { break };
            scan.start_after = Some(next);
        }
        transaction.commit().await?;
        Ok(ExitCode::SUCCESS)
    })
}

impl Common {
    /// Runs `work` with a client of the sidecar, and prints its error.
    fn run(&self, work: impl AsyncFnOnce(&Client) -> Result<ExitCode, Error>) -> ExitCode {
        let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => runtime,
            Err(error) => return super::fail(&error, 1),
        };
        runtime.block_on(work(&Client::new(&self.ipc_dir))).unwrap_or_else(|error| {
            let (code, advice) = (error.code.name(), advice(error.code));
            if self.json {
                let error = json!({ "code": code, "detail": error.detail, "advice": advice });
                output::print_line(json!({ "error": error }));
            } else {
                output::print_error(format_args!("{code}: {}. {advice}.", error.detail));
            }
            ExitCode::FAILURE
        })
    }

    /// Runs `step`, and runs it again while a restart of the sidecar leaves it without effect.
    async fn outlasting<T, S>(&self, step: impl Fn() -> S) -> Result<T, Error>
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
            ErrorCode::StoreUnavailable => error.detail.starts_with(DRAINING),
            ErrorCode::SidecarUnavailable => {
                self.ipc_dir.join(LOCK_FILE).exists() && !error.detail.contains("Permission denied")
            }
            // The next sidecar does not know the transactions of the last one.
            ErrorCode::Aborted => true,
            _ => false,
        }
    }
}

/// What the user of a command can do about an error.
fn advice(code: ErrorCode) -> &'static str {
    match code {
        ErrorCode::SidecarUnavailable => {
            "Start a sidecar (aft dev), or name its directory with --ipc-dir or AFT_IPC_DIR. \
             Your user must own that directory, or be in its group"
        }
        ErrorCode::OutcomeUnknown => {
            "Repeat the command if it has an --id. Otherwise read the keys to learn the outcome"
        }
        code => code.advice(),
    }
}

fn invalid(detail: String) -> Error {
    Error::new(ErrorCode::Invalid, detail)
}

/// Reads standard input, but never much more than the sidecar accepts.
fn read_input(bytes_max: u64) -> Result<Vec<u8>, Error> {
    let mut value = Vec::new();
    let read = std::io::stdin().take(bytes_max.saturating_add(1)).read_to_end(&mut value);
    let bytes = read.map_err(|why| invalid(format!("cannot read standard input: {why}")))?;
    if bytes as u64 > bytes_max {
        let why = format!("standard input has more than {bytes_max} bytes (--value-bytes-max)");
        return Err(Error::new(ErrorCode::TooLarge, why));
    }
    Ok(value)
}

async fn commit(
    client: &Client,
    id: Option<String>,
    changes: &[(String, Change)],
    common: &Common,
) -> Result<ExitCode, Error> {
    let options = Options { id, ..Options::default() };
    let (token, is_repeated) = common.outlasting(|| commit_once(client, &options, changes)).await?;
    if common.json {
        let token = token.map(|token| token.to_string());
        output::print_line(json!({ "committed": true, "repeated": is_repeated, "token": token }));
    } else if is_repeated {
        output::print_error("this id has taken effect before, so nothing was changed now");
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the session token of the commit, and whether the id had taken effect before.
async fn commit_once(
    client: &Client,
    options: &Options,
    changes: &[(String, Change)],
) -> Result<(Option<SessionToken>, bool), Error> {
    match client.begin_or_find(options).await? {
        Begun::Running(transaction) => {
            transaction.change(changes.to_vec()).await?;
            Ok((transaction.commit().await?, false))
        }
        Begun::Committed(token) => Ok((token, true)),
    }
}

/// A key with its value, as JSON.
fn entry(key: &str, value: Option<&[u8]>) -> Value {
    let Some(bytes) = value else { return json!({ "key": key, "value": null }) };
    match std::str::from_utf8(bytes) {
        Ok(text) => json!({ "key": key, "value": text }),
        Err(_) => json!({ "key": key, "value_base64": BASE64_STANDARD.encode(bytes) }),
    }
}

/// The line of one key of a scan.
fn scanned(key: &str, value: &[u8], args: &ScanArgs) -> String {
    match (args.common.json, args.values) {
        (true, true) => entry(key, Some(value)).to_string(),
        (true, false) => json!({ "key": key }).to_string(),
        (false, true) => format!("{}\t{}", escaped(key.as_bytes()), escaped(value)),
        (false, false) => escaped(key.as_bytes()),
    }
}

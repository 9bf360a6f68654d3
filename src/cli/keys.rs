//! `aft get`, `aft put`, `aft delete` and `aft scan`: one transaction each.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::process::ExitCode;
use std::time::Duration;

use aft_client::{Change, Client, Error, ErrorCode, Once, Options, Range, SessionToken};
use aft_options::units::seconds;
use base64::prelude::{BASE64_STANDARD, Engine};
use clap::Args;
use serde_json::{Value, json};

use super::connect::{Common, invalid};
use super::output;
use super::started::Access;
use super::text::escaped;

/// A key of `aft get` has no value. Status 1 stands for failures, and 2 for a wrong command line.
const EXIT_MISSING: u8 = 3;
/// Number of keys that one request of a scan asks for.
const PAGE_KEYS: u32 = 1000;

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
    /// See each commit that any node has acknowledged so far. This costs a question to the store
    #[arg(long)]
    fresh: bool,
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
    /// List only keys after this one
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// List only keys before this one
    #[arg(long, value_name = "KEY")]
    before: Option<String>,
    /// List the greatest key first. --after and --before keep their meaning
    #[arg(long)]
    reverse: bool,
    /// Largest number of keys to list [default: no limit]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// See each commit that any node has acknowledged so far. This costs a question to the store
    #[arg(long)]
    fresh: bool,
    #[command(flatten)]
    common: Common,
}

pub fn get(args: &GetArgs) -> ExitCode {
    args.common.run(Access::Read, async |client| {
        let client = if args.fresh { client.fresh() } else { client.clone() };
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
    args.common.run(Access::Write, async |client| {
        // `alice=90` as the only word is a key if a value comes on standard input.
        let assigned: Option<Vec<_>> = args.pairs.iter().map(assignment).collect();
        if let Some(pairs) = &assigned
            && (pairs.len() > 1 || std::io::stdin().is_terminal())
        {
            return Err(refuse_assignments(pairs));
        }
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
            if let Some(pairs) = assigned.as_ref().filter(|_| value.is_empty()) {
                return Err(refuse_assignments(pairs));
            }
            let key =
                key.to_str().ok_or_else(|| invalid(format!("the key {key:?} is not UTF-8")))?;
            let change = match args.ttl {
                Some(ttl) => Change::ValueFor(value.into(), ttl),
                None => Change::Value(value.into()),
            };
            changes.push((key.to_owned(), change));
        }
        commit(client, args.id.as_deref(), &changes, &args.common).await
    })
}

pub fn delete(args: &DeleteArgs) -> ExitCode {
    args.common.run(Access::Write, async |client| {
        let changes: Vec<_> = args.keys.iter().map(|key| (key.clone(), Change::Delete)).collect();
        commit(client, args.id.as_deref(), &changes, &args.common).await
    })
}

pub fn scan(args: &ScanArgs) -> ExitCode {
    args.common.run(Access::Read, async |client| {
        let client = if args.fresh { client.fresh() } else { client.clone() };
        let options = Options::default();
        let transaction = args.common.outlasting(|| client.begin(&options)).await?;
        let mut range = range_of(args);
        let mut left = args.limit.unwrap_or(u64::MAX);
        while left > 0 {
            range = range.limit(u32::try_from(left).map_or(PAGE_KEYS, |left| left.min(PAGE_KEYS)));
            let page = transaction.scan_range(&range).await?;
            for (key, value) in &page.keys {
                output::print_line(scanned(key, value, args));
                left = left.saturating_sub(1);
            }
            let Some(rest) = range.rest(&page) else { break };
            range = rest;
        }
        transaction.commit().await?;
        Ok(ExitCode::SUCCESS)
    })
}

fn range_of(args: &ScanArgs) -> Range {
    let text = |given: &Option<String>| given.clone().unwrap_or_default();
    let range = Range::prefix(text(&args.prefix));
    let range = range.start_after(text(&args.after)).end_before(text(&args.before));
    let range = if args.reverse { range.reverse() } else { range };
    if args.values { range.with_values() } else { range }
}

/// The two sides of a word such as `alice=90`.
fn assignment(word: &OsString) -> Option<(&str, &str)> {
    let (key, value) = word.to_str()?.split_once('=')?;
    (!key.is_empty() && !value.is_empty() && !value.contains('=')).then_some((key, value))
}

fn refuse_assignments(pairs: &[(&str, &str)]) -> Error {
    let first = pairs.first().map(|(key, value)| format!("{key}={value}")).unwrap_or_default();
    let words: String = pairs.iter().map(|(key, value)| format!(" {key} {value}")).collect();
    invalid(format!(
        "{first:?} would be the key; write: aft put{}. For a key with =, give the value on standard input",
        escaped(words.as_bytes())
    ))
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
    id: Option<&str>,
    changes: &[(String, Change)],
    common: &Common,
) -> Result<ExitCode, Error> {
    // Scripts know a refusal at a limit of the sidecar by this code. Its reason names the limit.
    let as_released = |error: Error| match error.code {
        ErrorCode::TooLarge => Error { code: ErrorCode::Invalid, ..error },
        _ => error,
    };
    let done = common.outlasting(|| commit_once(client, id, changes)).await;
    let (token, is_repeated) = done.map_err(as_released)?;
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
    id: Option<&str>,
    changes: &[(String, Change)],
) -> Result<(Option<SessionToken>, bool), Error> {
    let Some(id) = id else {
        let transaction = client.begin(&Options::default()).await?;
        transaction.change(changes.to_vec()).await?;
        return Ok((transaction.commit().await?, false));
    };
    // Only for a single request can the sidecar tell a retry from other changes under the same id. The client must not
    // retry by itself, because it would also wait for a sidecar that has never run.
    let once = Once::new(id).within(Duration::ZERO);
    let done = client.change_once(&once, changes.to_vec()).await?;
    Ok((done.token, done.replayed))
}

/// A key with its value, as JSON.
pub(super) fn entry(key: &str, value: Option<&[u8]>) -> Value {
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

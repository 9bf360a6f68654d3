//! `aft load`: writes the keys of a file, or of a Redis server, into a running sidecar.
//!
//! The command reads its source twice: first to check all rows, then to write them. `batches` writes the rows and keeps
//! the progress. `json_lines`, `csv` with `records`, and `redis` read the sources.

mod batches;
mod csv;
mod file;
mod json_lines;
mod records;
#[cfg(feature = "redis")]
mod redis;
#[cfg(feature = "redis")]
mod sorted;
mod utf16;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use aft_api::reserved;
use aft_client::{Change, Error, Limits};
use aft_core::Key;
use clap::{Args, ValueEnum};
use serde_json::json;

use super::connect::{Common, invalid};
use super::output;
use super::started::Access;
use batches::Loader;

/// The most invalid rows that the command names.
const NAMED_MAX: u64 = 20;
/// Room in a request for all that is no key and no value, in bytes.
const REQUEST_HEAD_BYTES: u64 = 1024;
/// The longest lifetime that a sidecar accepts.
const LIFETIME_MAX: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Write the keys of a file, or of a Redis server, into a running sidecar.
///
/// The command checks the whole source before it writes anything. It then writes in batches, each one a transaction. After
/// an interruption, run the same command again: it goes on after the last batch. A finished load that runs again writes all
/// rows again.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct LoadArgs {
    /// A file with JSON lines or CSV, - for standard input, or the URL of a Redis server
    source: PathBuf,
    /// Format of the file [default: jsonl if the file begins with { or its name ends with .jsonl or .ndjson, else csv]
    #[arg(long, ignore_case = true)]
    format: Option<Format>,
    /// CSV: name of the column with the keys; an empty name stands for a first column without a name [default: key]
    #[arg(long, value_name = "NAME")]
    key_column: Option<String>,
    /// CSV: name of the column with the values [default: the column value if there is no further one, else all other columns as a JSON object]
    #[arg(long, value_name = "NAME")]
    value_column: Option<String>,
    /// Redis: load only keys that begin with this text [default: all keys]
    #[arg(long, value_name = "TEXT")]
    prefix: Option<String>,
    /// Text to put before each key
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    add_prefix: String,
    /// Leave invalid rows out, instead of refusing the source
    #[arg(long)]
    skip_invalid: bool,
    /// Begin with the first row, although a load of this source was interrupted
    #[arg(long)]
    again: bool,
    /// Largest number of keys in one transaction
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = clap::value_parser!(u64).range(1..=100_000))]
    batch: u64,
    #[command(flatten)]
    common: Common,
}

const EXAMPLES: &str = "Examples:
  aft load accounts.jsonl
  aft load --key-column id --add-prefix customer/ customers.csv
  aft load --prefix session: redis://localhost:6379";

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// One object on each line, with the members key and value
    Jsonl,
    /// A table with a header
    Csv,
    /// A table with a header, in which quotes are ordinary text
    Unquoted,
}

/// A key of a source with its value.
struct Row {
    key: String,
    change: Change,
    /// A number that changes when the source changes the end of the key's lifetime. 0 for a key without a lifetime.
    expiry: u64,
}

/// Keys with values, in a fixed order.
trait Source {
    /// Reads the whole source, and gives each row to the checker.
    fn check(&mut self, checker: &mut Checker) -> Result<(), Error>;

    /// Tells this source from all others. Valid after [`check`](Self::check).
    fn identity(&self) -> String;

    /// All rows from the first one on, without those that have no key or no value.
    fn rows(&mut self) -> Result<Box<dyn Iterator<Item = Result<Row, Error>> + '_>, Error>;
}

/// Finds the rows that the sidecar would refuse, and counts all rows.
struct Checker {
    prefix: String,
    limits: Limits,
    valid: u64,
    invalid: u64,
    /// The length of the largest value in a valid row, and the key of that row in the sidecar.
    largest: (u64, String),
}

impl Checker {
    /// The key in the sidecar, or why the sidecar would refuse the row.
    fn stored_key(&self, key: &str, value_bytes: u64) -> Result<String, String> {
        Key::parse(key).map_err(|why| why.to_string())?;
        let key = format!("{}{key}", self.prefix);
        Key::parse(&key).map_err(|why| why.to_string())?;
        if reserved::prefix_of(&key).is_some() || key == "TRANSACTION_ID" {
            return Err("the sidecar keeps this key for itself".to_owned());
        }
        let Limits { value_bytes: value_max, message_bytes: message_max, .. } = self.limits;
        if value_bytes > value_max {
            return Err(format!("the value has more than {value_max} bytes (--value-bytes-max)"));
        }
        if key.len() as u64 + value_bytes + REQUEST_HEAD_BYTES > message_max {
            return Err(format!(
                "the row needs more than {message_max} bytes (--message-bytes-max)"
            ));
        }
        Ok(key)
    }

    /// Counts a row, which is a key with the length of its value, or a fault. Returns whether the row is valid.
    fn note(&mut self, place: impl FnOnce() -> String, row: Result<(&str, u64), &str>) -> bool {
        let sized = |(key, bytes): (&str, u64)| self.stored_key(key, bytes).map(|key| (bytes, key));
        let checked = row.map_err(str::to_owned).and_then(sized);
        let why = match checked {
            Ok(found) => {
                self.valid += 1;
                if found.0 > self.largest.0 {
                    self.largest = found;
                }
                return true;
            }
            Err(why) => why,
        };
        self.invalid += 1;
        if self.invalid <= NAMED_MAX {
            output::print_error(format_args!("{}: {why}", place()));
        }
        false
    }
}

/// Refuses a lifetime that the sidecar would refuse.
fn check_lifetime(lifetime: Duration) -> Result<(), String> {
    match lifetime <= LIFETIME_MAX {
        true => Ok(()),
        false => {
            Err("its lifetime is longer than 100 years; shorten it, or remove it with PERSIST"
                .to_owned())
        }
    }
}

pub fn run(args: &LoadArgs) -> ExitCode {
    args.common.run(Access::Write, async |client| {
        let limits = args.common.outlasting(|| client.limits()).await?;
        let mut source = open(args, &limits)?;
        let (prefix, largest) = (args.add_prefix.clone(), (0, String::new()));
        let mut checker = Checker { prefix, limits, valid: 0, invalid: 0, largest };
        source.check(&mut checker)?;
        let Checker { valid, invalid: skipped, .. } = checker;
        if skipped > 0 && !args.skip_invalid {
            let all = valid + skipped;
            let why = format!("{skipped} of {all} rows are invalid, so nothing was written");
            return Err(invalid(format!("{why}; --skip-invalid leaves these rows out")));
        }
        if valid + skipped == 0 {
            output::print_error("the source has no rows");
        }
        let loader = Loader::new(client, &source.identity(), &checker, args.batch);
        if std::env::var_os("AFT_TOKEN").is_some_and(|token| !token.is_empty()) {
            loader.rehearse(&mut *source).await?;
        }
        loader.rehearse_largest().await?;
        let (written, earlier) = loader.load(&mut *source, args.again).await?;
        if args.common.json {
            output::print_line(
                json!({ "written": written, "earlier": earlier, "skipped": skipped }),
            );
            return Ok(ExitCode::SUCCESS);
        }
        output::print_line(format_args!(
            "{written} rows written, {earlier} written by an earlier run, {skipped} skipped"
        ));
        Ok(ExitCode::SUCCESS)
    })
}

fn open(args: &LoadArgs, limits: &Limits) -> Result<Box<dyn Source>, Error> {
    let url = args.source.to_str().filter(|text| text.contains("://") && !args.source.exists());
    let has_columns = args.key_column.is_some() || args.value_column.is_some();
    match url {
        None if args.prefix.is_some() => Err(invalid(
            "--prefix selects keys of Redis; --add-prefix puts a text before each key".to_owned(),
        )),
        None => Ok(Box::new(file::FileSource::open(args, limits)?)),
        Some(_) if has_columns || args.format.is_some() => {
            Err(invalid("--format, --key-column and --value-column are for files".to_owned()))
        }
        #[cfg(feature = "redis")]
        Some(url) => {
            Ok(Box::new(redis::RedisSource::open(url, args.prefix.as_deref().unwrap_or_default())?))
        }
        #[cfg(not(feature = "redis"))]
        Some(_) => Err(invalid("this program was built without the feature redis".to_owned())),
    }
}

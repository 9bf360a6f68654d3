//! `aft child`: the sidecar that `aft.start` of the clients runs.

use std::ffi::OsString;
use std::io::{BufRead, Read};
use std::path::Path;
use std::process::ExitCode;

use aft_config::{CommandLine, ParseError};
use aft_daemon::child;
use aft_daemon::reload::Loaded;
use aft_daemon::sidecar::SidecarError;
use aft_ops::logging;
use clap::{Args, FromArgMatches};

use super::sidecar::{self, SidecarArgs};
use super::{EXIT_USAGE, output};

/// Longest URL, in bytes.
const URL_BYTES_MAX: u64 = 64 << 10;
/// Variables that name another sidecar for clients and for commands such as `aft health`. A child ignores them.
const OF_OTHER_SIDECARS: [&str; 2] = ["AFT_IPC_DIR", "AFT_ADMIN"];

/// Why the child does not serve, and its exit status.
struct Failure(String, u8);

fn usage(why: impl ToString) -> Failure {
    Failure(why.to_string(), EXIT_USAGE)
}

/// The options of the command, unless the arguments name another command or ask for help.
pub fn given_options() -> Option<Vec<OsString>> {
    let mut arguments = std::env::args_os().skip(1);
    let options: Vec<_> =
        arguments.next().filter(|name| name == "child").map(|_| arguments)?.collect();
    (!options.iter().any(|option| option == "-h" || option == "--help")).then_some(options)
}

/// Runs the command. A function waits for it, so it does not build the descriptions of all other commands.
pub fn run(options: Vec<OsString>) -> ExitCode {
    match serve(options) {
        Ok(()) => ExitCode::SUCCESS,
        Err(Failure(why, status)) => {
            // The parent makes an exception of this text.
            output::print_line(why.trim_end());
            ExitCode::from(status)
        }
    }
}

fn serve(options: Vec<OsString>) -> Result<(), Failure> {
    let own = ["aft", "child", "--ephemeral"].map(str::to_owned);
    let own = own.into_iter().chain(store_options(&read_url()?)?).map(OsString::from);
    let child = SidecarArgs::augment_args(clap::Command::new("child"))
        .mut_arg("create", |create| create.default_value("true"));
    let line = CommandLine::new(clap::Command::new("aft").subcommand(child), own.chain(options));
    let parsed =
        line.without_variables(&OF_OTHER_SIDECARS).parse().map_err(|error| match error {
            ParseError::Usage(error) => usage(error.to_string().lines().next().unwrap_or_default()),
            ParseError::Config(error) => usage(error),
        })?;
    let given = parsed.matches.subcommand_matches("child").unwrap_or(&parsed.matches);
    let args = SidecarArgs::from_arg_matches(given).map_err(usage)?;
    if !args.serves() {
        return Err(usage("--check-config and --print-config are options of aft sidecar"));
    }
    let config = sidecar::checked(args.config).map_err(usage)?;
    let _log = logging::init(&config.logs.filter, config.logs.format).map_err(usage)?;
    parsed.doubts.log();
    let has_directory = parsed.is_given("ipc-dir");
    child::run(Loaded { config, values: parsed.values }, has_directory).map_err(|error| match error
    {
        SidecarError::Descriptors(_) | SidecarError::Directory(_) => usage(error),
        _ => Failure(error.to_string(), 1),
    })
}

fn read_url() -> Result<String, Failure> {
    let mut line = String::new();
    let read = std::io::stdin().lock().take(URL_BYTES_MAX).read_line(&mut line);
    read.map_err(|error| usage(format!("cannot read the URL of the store: {error}")))?;
    match line.strip_suffix('\n') {
        Some(url) if !url.is_empty() => Ok(url.to_owned()),
        _ => Err(usage(
            "the first line of standard input must be the URL of a store, or a directory",
        )),
    }
}

/// Whether a path ends like `HOST:PORT`, and does not exist.
fn is_host_and_port(path: &Path) -> bool {
    let parts = path.file_name().and_then(|name| name.to_str()?.rsplit_once(':'));
    parts.is_some_and(|(_, port)| port.parse::<u16>().is_ok()) && !path.exists()
}

/// The options that a URL stands for. No error repeats the URL, which may hold a password.
fn store_options(url: &str) -> Result<[String; 2], Failure> {
    let options =
        |kind, name, value| Ok([format!("--storage={kind}"), format!("--{name}={value}")]);
    let Some((scheme, rest)) = url.split_once("://") else {
        // The clients make a path absolute. A mistyped URL must not become a directory with a password in its name.
        let has_password =
            |part: &str| part.contains(':') && part.contains('@') || part.contains("password=");
        if url.split('/').any(has_password) || Path::new(url).ancestors().any(is_host_and_port) {
            return Err(usage(
                "this looks like the address of a server, but has no scheme such as postgres://",
            ));
        }
        return options("embedded", "data-dir", url);
    };
    match scheme.to_ascii_lowercase().as_str() {
        "postgres" | "postgresql" => options("postgres", "postgres-url", url),
        "redis" | "rediss" | "valkey" | "valkeys" | "unix" | "redis+unix" => {
            options("redis", "redis-url", url)
        }
        "file" if rest.starts_with('/') => options("embedded", "data-dir", rest),
        "http" | "https" | "grpc" | "grpcs" => Err(usage(
            "this URL names a sidecar and no store; give it to the constructor of a client",
        )),
        // Such as the URLs of SQLAlchemy and JDBC, or one in quotes. The text before :// may hold a password.
        other if other.contains("postgres") => Err(usage(
            "the URL must begin with postgres:// or postgresql://, without quotes, jdbc: or the name of a driver such as +psycopg2",
        )),
        other if other.starts_with(['"', '\'']) => Err(usage("the URL must not be in quotes")),
        _ => Err(usage(
            "a store is postgres://…, redis://…, or a directory. DynamoDB, S3, Anna and a Redis cluster need a permanent \
             aft sidecar with --grpc or --http; give its URL to the constructor of a client",
        )),
    }
}

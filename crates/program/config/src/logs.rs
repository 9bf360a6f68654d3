//! What the sidecar logs and records.

use std::path::PathBuf;

use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use aft_options::LogFormat;

/// What the sidecar logs and records.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Logs")]
pub struct Logs {
    /// What to log: error, warn, info, debug, trace, or directives such as aft=debug,warn
    ///
    /// The command aft log-level changes the filter of a running daemon.
    #[arg(id = "log", long = "log", value_name = "FILTER", default_value = "warn")]
    pub filter: String,
    /// Form of the log lines
    #[arg(
        id = "log-format",
        long = "log-format",
        value_name = "FORMAT",
        value_enum,
        default_value = "text"
    )]
    pub format: LogFormat,
    /// File that records what committed transactions read and wrote, for isolation checkers
    ///
    /// Each line is one operation: r(key,value,session,txn) or w(…). An isolation level above read-atomic is a fifth field.
    #[arg(long, value_name = "FILE", value_parser = OsStringValueParser::new().map(PathBuf::from))]
    pub history: Option<PathBuf>,
}

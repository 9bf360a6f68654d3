//! The common part of commands that work on a store. These commands accept a sidecar's configuration, and their help
//! shows the options that matter to a store.

use std::path::PathBuf;

use aft_config::{Config, ConfigError};
use aft_ops::logging::{self, Log};
use clap::{Arg, Args};

/// Headings of the options that matter to a store.
const HEADINGS: [&str; 7] = ["Storage", "Anna", "Redis", "PostgreSQL", "DynamoDB", "S3", "Garbage"];
/// Single options that matter as well.
const NAMES: [&str; 6] = ["ip", "clock-bound", "txn-lifetime", "retry-window", "log", "log-format"];
/// Options that tell a sidecar when and whether to collect garbage.
const SIDECAR_ONLY: [&str; 2] = ["collect-garbage", "collect-each"];

/// The configuration of a sidecar. The commands accept all of its options, so that they can use its file and
/// environment.
#[derive(Args)]
pub struct StoreArgs {
    #[command(flatten)]
    pub(super) config: Config,
    /// TOML file with options. The file of a sidecar can be used
    #[arg(
        id = "config",
        long = "config",
        env = "AFT_CONFIG",
        value_name = "FILE",
        help_heading = "Configuration"
    )]
    _file: Option<PathBuf>,
}

impl StoreArgs {
    /// Checks the configuration, and starts the log. Returns the configuration without the other nodes. The log ends
    /// when the caller drops it.
    pub fn start(self) -> Result<(Config, Log), ConfigError> {
        let config = self.config.without_nodes().checked()?;
        let log = logging::init(&config.logs.filter, config.logs.format)?;
        Ok((config, log))
    }
}

/// Hides the options that do not matter to a store.
pub fn hide_unrelated(arg: Arg) -> Arg {
    let name = arg.get_long().unwrap_or_default();
    let is_unrelated = match arg.get_help_heading() {
        // Options of the command itself.
        None | Some("Configuration" | "Work") => false,
        Some(heading) => {
            SIDECAR_ONLY.contains(&name) || !(HEADINGS.contains(&heading) || NAMES.contains(&name))
        }
    };
    if is_unrelated { arg.hide(true) } else { arg }
}

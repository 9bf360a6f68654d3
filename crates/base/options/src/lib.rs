//! What the options of all commands share: [`units`], [`paths`], and the errors of a configuration.
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod paths;
pub mod units;

use clap::ValueEnum;

/// Why a configuration is refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", path.display())]
    Read {
        /// Path of the file.
        path: std::path::PathBuf,
        /// Error of the operating system.
        source: std::io::Error,
    },
    /// The file is not valid.
    #[error("the configuration file {} is not valid: {why}", path.display())]
    Parse {
        /// Path of the file.
        path: std::path::PathBuf,
        /// Line, option and fault.
        why: String,
    },
    /// The file sets an option that does not exist.
    #[error("the configuration file {} sets {name:?}, which is not an option{}", path.display(), hint(nearest))]
    Unknown {
        /// Path of the file.
        path: std::path::PathBuf,
        /// The unknown name.
        name: String,
        /// The most similar option, if one is similar.
        nearest: Option<String>,
    },
    /// The value of an option cannot be used.
    #[error("--{name}: {why}")]
    Value {
        /// Name of the option.
        name: String,
        /// What is wrong and what would be right.
        why: String,
    },
}

fn hint(nearest: &Option<String>) -> String {
    nearest.as_ref().map(|name| format!("; did you mean {name:?}?")).unwrap_or_default()
}

/// The error for an option whose value cannot be used.
pub fn refused(name: &str, why: impl std::fmt::Display) -> ConfigError {
    ConfigError::Value { name: name.to_owned(), why: why.to_string() }
}

/// Form of the log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// One JSON object per line
    Json,
}

//! `aft dev`: a sidecar for the first five minutes.

use std::path::Path;
use std::process::ExitCode;

use aft_client::Address;
use aft_config::{CommandLine, Parsed};

use super::output;
use super::sidecar::{self, SidecarArgs};

/// Replaces the defaults of `aft sidecar` that need special rights.
pub fn with_defaults(command: clap::Command) -> clap::Command {
    command.mut_args(|arg| match arg.get_long() {
        Some("storage") => arg.default_value("memory"),
        // The directory stays the same, so the exported variable is still right after a restart.
        Some("ipc-dir") => arg
            .default_value(Address::dev_directory().into_os_string())
            .hide_default_value(true)
            .help("Directory of the IPC sockets [default: aft-dev-UID in TMPDIR or /tmp]")
            .long_help(None::<&str>),
        _ => arg,
    })
}

pub fn run(args: SidecarArgs, parsed: Parsed, line: CommandLine) -> ExitCode {
    if let (true, Ok(directory)) =
        (args.serves(), sidecar::socket_directory(&args.config.serving.ipc_dir))
    {
        output::print_line(export_line(&directory));
    }
    sidecar::run(args, parsed, line)
}

/// The shell command that points clients in any working directory to a sidecar.
pub(super) fn export_line(ipc_dir: &Path) -> String {
    let absolute = std::path::absolute(ipc_dir).unwrap_or_else(|_| ipc_dir.to_owned());
    export("AFT_IPC_DIR", &absolute.to_string_lossy())
}

/// The shell command that sets a variable.
pub(super) fn export(name: &str, value: &str) -> String {
    if value.chars().all(|c| c.is_ascii_alphanumeric() || "/._-:".contains(c)) {
        return format!("export {name}={value}");
    }
    format!("export {name}='{}'", value.replace('\'', r"'\''"))
}

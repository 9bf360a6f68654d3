//! `aft completions` and `aft man`: files for shells and for `man`, generated from the options.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use clap_complete::Shell;

use super::output;

/// Print the script that lets a shell complete the commands and options of aft.
#[derive(Args)]
#[command(after_long_help = EXAMPLES)]
pub struct CompletionsArgs {
    /// Shell that reads the script
    shell: Shell,
}

const EXAMPLES: &str = "Examples:
  source <(aft completions bash)
  aft completions fish > ~/.config/fish/completions/aft.fish";

/// Write a manual page for each command.
#[derive(Args)]
pub struct ManArgs {
    /// Directory for the pages, such as ~/.local/share/man/man1. The command creates a missing directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

pub fn completions(args: &CompletionsArgs) -> ExitCode {
    // The generator panics if it cannot write, so it writes to memory.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut super::command(), "aft", &mut script);
    output::print_bytes(&script);
    ExitCode::SUCCESS
}

pub fn man(args: &ManArgs) -> ExitCode {
    // Manual pages are for all users, unlike the other files of this program.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let written = std::fs::create_dir_all(&args.directory)
        .and_then(|()| clap_mangen::generate_to(super::command(), &args.directory));
    if let Err(error) = written {
        let directory = args.directory.display();
        output::print_error(format_args!("cannot write manual pages to {directory}: {error}"));
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

//! The `aft` command.

mod cli;

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: aft_allocator::Allocator = aft_allocator::Allocator;

fn main() -> ExitCode {
    cli::run()
}

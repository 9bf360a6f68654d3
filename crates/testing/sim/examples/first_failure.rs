//! Runs seeds until one fails, and prints that seed and its failure. `scripts/testing/mutants` uses this program, because it
//! builds in a fraction of the time that `aft sim` needs.

use std::panic::catch_unwind;

use aft_sim::Options;
use clap::Parser;

#[derive(Parser)]
struct Arguments {
    /// The first seed
    first: u64,
    /// The last seed
    last: u64,
    #[command(flatten)]
    options: Options,
}

fn main() {
    let Arguments { first, last, options } = Arguments::parse();
    let failure = |seed| match catch_unwind(|| aft_sim::run(seed, &options)) {
        Ok(report) => report.violations.first().map(|broken| format!("{seed} {}", broken.promise)),
        Err(_) => Some(format!("{seed} a panic")),
    };
    if let Some(found) = (first..=last).find_map(failure) {
        println!("{found}");
    }
}

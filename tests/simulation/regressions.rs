//! The seeds of `regression-seeds.txt`, which a search has found.

use aft_sim::Options;
use clap::Parser;

#[derive(Parser)]
#[command(no_binary_name = true)]
struct Find {
    seed: u64,
    #[command(flatten)]
    options: Options,
}

#[test]
fn no_seed_that_has_failed_fails_again() {
    let lines = include_str!("regression-seeds.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Find { seed, options } = Find::try_parse_from(line.split_whitespace()).unwrap();
        assert_eq!(aft_sim::run(seed, &options).violations, [], "{line}");
    }
}

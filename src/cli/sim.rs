//! `aft sim`: runs the simulator with one seed or with many.

use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use aft_sim::{Options, Report};
use clap::Args;
use parking_lot::Mutex;

use super::{EXIT_USAGE, output};

/// Simulate a cluster with faults, and check the results against the promises.
///
/// The nodes are real. The store, the network, the clocks and the clients are simulated. The same seed always
/// gives the same run: repeat a failed seed with --seed.
#[derive(Args)]
pub struct SimArgs {
    /// Run only this seed
    #[arg(long, value_name = "SEED", conflicts_with = "seeds")]
    seed: Option<u64>,
    /// Number of seeds to run
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    seeds: u64,
    /// First seed to run
    #[arg(long, value_name = "SEED", default_value_t = 0)]
    from: u64,
    #[command(flatten)]
    options: Options,

    /// Stop at the first seed that fails
    #[arg(long)]
    until_failed: bool,
    /// Print how often each kind of fault, event, effect and answer occurred
    #[arg(long)]
    counts: bool,
    /// Print everything that happens, in order
    #[arg(long, requires = "seed")]
    trace: bool,
}

pub fn run(args: SimArgs) -> ExitCode {
    if let Err(why) = args.options.check() {
        output::print_error(why);
        return ExitCode::from(EXIT_USAGE);
    }
    let seeds = match args.seed {
        Some(seed) => seed..seed.saturating_add(1),
        None => args.from..args.from.saturating_add(args.seeds),
    };
    let options = Options { trace: args.trace, ..args.options };
    let how = Run { counts: args.counts, until_failed: args.until_failed };
    let failed = run_all(seeds, &options, how);
    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// What to do beside running the seeds.
struct Run {
    /// Whether to print how often each kind of event occurred.
    counts: bool,
    /// Whether to stop at the first seed that fails.
    until_failed: bool,
}

fn run_all(seeds: Range<u64>, options: &Options, how: Run) -> u64 {
    let Run { counts, until_failed } = how;
    let next = AtomicU64::new(seeds.start);
    let total = Mutex::new((Report::default(), 0_u64, 0_u64));
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        break;
                    }
                    let report = aft_sim::run(seed, options);
                    let (sum, ran, failed) = &mut *total.lock();
                    *ran += 1;
                    for violation in &report.violations {
                        output::print_line(format_args!("seed {seed}: {violation}"));
                    }
                    *failed += u64::from(!report.violations.is_empty());
                    if until_failed && *failed > 0 {
                        next.store(seeds.end, Ordering::Relaxed);
                    }
                    sum.add(&report);
                }
            });
        }
    });
    let (sum, ran, failed) = total.into_inner();
    output::print_line(format_args!(
        "{ran} seeds, {failed} failed: {} attempts, {} commits ({} on several nodes), {} reads ({} gone, {} refused in vain, {} after an eviction), {} messages, {} crashes, at most {} steps for one event, fingerprint {:016x}",
        sum.attempts,
        sum.commits,
        sum.spread_commits,
        sum.reads,
        sum.gone,
        sum.refused,
        sum.forgot,
        sum.messages,
        sum.crashes,
        sum.steps_most,
        sum.fingerprint
    ));
    if counts {
        for (kind, count) in sum.counts.iter() {
            output::print_line(format_args!("{count:>12} {kind}"));
        }
    }
    failed
}

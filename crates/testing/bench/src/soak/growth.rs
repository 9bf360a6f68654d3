//! Whether figures still grow after the warm-up: fits a line to the second half of the samples.

use serde::Serialize;

use super::sample::Sample;
use crate::report::Table;

/// A figure is flat if it rises by less than this part of its mean over the second half.
const FLAT: f64 = 0.05;

type Figure = (&'static str, fn(&Sample) -> u64);

const FIGURES: [Figure; 6] = [
    ("memory, bytes", |sample| sample.resident_bytes),
    ("disk, bytes", |sample| sample.disk_bytes),
    ("versions in the index", |sample| sample.index_versions),
    ("versions in the store", |sample| sample.store_versions),
    ("entries in the log", |sample| sample.log_entries),
    ("outcomes", |sample| sample.outcomes),
];

#[derive(Debug, Serialize)]
pub(super) struct Growth {
    transactions: u64,
    transactions_per_s: f64,
    fits: Vec<Fit>,
}

/// One figure over the second half of the samples.
#[derive(Debug, Serialize)]
struct Fit {
    figure: &'static str,
    mean: f64,
    /// Growth in a million transactions.
    per_million: f64,
    /// Growth over the second half, as a part of the mean.
    rise: f64,
    is_flat: bool,
}

impl Growth {
    pub(super) fn of(samples: &[Sample]) -> Self {
        let (transactions, seconds) =
            samples.last().map_or((0, 0.0), |last| (last.transactions, last.seconds));
        let half = &samples[samples.len() / 2..];
        Self {
            transactions,
            transactions_per_s: transactions as f64 / seconds.max(1e-9),
            fits: FIGURES.into_iter().map(|figure| Fit::of(figure, half)).collect(),
        }
    }

    pub(super) fn render(&self) -> String {
        let head = ["second half", "mean", "growth per million transactions", "rise", ""];
        let mut table = Table::new(&head);
        for fit in &self.fits {
            let verdict = if fit.is_flat { "flat" } else { "NOT FLAT" };
            let (mean, per_million) =
                (format!("{:.0}", fit.mean), format!("{:+.0}", fit.per_million));
            let rise = format!("{:+.1} %", 100.0 * fit.rise);
            table.row(fit.figure, [mean, per_million, rise, verdict.to_owned()]);
        }
        let Self { transactions, transactions_per_s, .. } = self;
        format!("{transactions} transactions, {transactions_per_s:.0}/s\n{}", table.render())
    }
}

impl Fit {
    fn of((figure, read): Figure, samples: &[Sample]) -> Self {
        let millions = |sample: &Sample| sample.transactions as f64 / 1e6;
        let mean = |value: &dyn Fn(&Sample) -> f64| {
            samples.iter().map(value).sum::<f64>() / samples.len().max(1) as f64
        };
        let (mean_x, mean_y) = (mean(&millions), mean(&|sample| read(sample) as f64));
        // The slope of the line with the least squares.
        let covariance =
            mean(&|sample| (millions(sample) - mean_x) * (read(sample) as f64 - mean_y));
        let variance = mean(&|sample| (millions(sample) - mean_x).powi(2));
        let slope = if variance > 0.0 { covariance / variance } else { 0.0 };
        let span = match samples {
            [first, .., last] => millions(last) - millions(first),
            _ => 0.0,
        };
        let rise = slope * span / mean_y.max(1e-9);
        Self { figure, mean: mean_y, per_million: slope, rise, is_flat: rise < FLAT }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fit(read: fn(u64) -> u64) -> Fit {
        let samples = (0..40).map(|n| Sample {
            transactions: 1_000_000 + n * 1_000,
            disk_bytes: read(n),
            ..Sample::default()
        });
        Fit::of(FIGURES[1], &samples.collect::<Vec<_>>())
    }

    #[test]
    fn steady_growth_is_told_from_ups_and_downs() {
        let grows = fit(|n| 1_000 + 10 * n);
        assert!(!grows.is_flat && (grows.per_million - 10_000.0).abs() < 1e-3, "{grows:?}");
        let saw = fit(|n| 1_000 + 100 * (n % 5));
        assert!(saw.is_flat, "{saw:?}");
        let constant = fit(|_| 7);
        assert!(constant.is_flat && constant.per_million == 0.0, "{constant:?}");
    }
}

//! How all benchmarks print their results.

use std::fmt::Write;

use serde::Serialize;

use crate::{BenchError, cannot};

/// The results of a benchmark.
pub(crate) trait Results: Serialize {
    /// The results as tables, for people.
    fn render(&self) -> String;
}

/// What the JSON of every benchmark contains.
#[derive(Serialize)]
struct Report<'a, O, R> {
    version: &'static str,
    cpus: usize,
    options: &'a O,
    #[serde(flatten)]
    results: &'a R,
}

/// The text that the benchmark prints.
pub(crate) fn report(
    json: bool,
    options: &impl Serialize,
    results: &impl Results,
) -> Result<String, BenchError> {
    let version = env!("CARGO_PKG_VERSION");
    let cpus = std::thread::available_parallelism().map_or(0, usize::from);
    if json {
        let report = Report { version, cpus, options, results };
        let text = serde_json::to_string_pretty(&report).map_err(cannot("print the results"))?;
        return Ok(text + "\n");
    }
    let options = serde_json::to_string(options).map_err(cannot("print the options"))?;
    Ok(format!("aft {version} on {cpus} CPUs, {options}\n\n{}", results.render()))
}

/// Rows of text. The first column is aligned to the left, all others to the right.
pub(crate) struct Table(Vec<Vec<String>>);

impl Table {
    pub(crate) fn new(head: &[&str]) -> Self {
        Self(vec![head.iter().map(|&text| text.to_owned()).collect()])
    }

    pub(crate) fn row(&mut self, name: impl Into<String>, cells: impl IntoIterator<Item = String>) {
        self.0.push(std::iter::once(name.into()).chain(cells).collect());
    }

    pub(crate) fn render(&self) -> String {
        let columns = self.0.iter().map(Vec::len).max().unwrap_or(0);
        let width = |column| {
            let cells = self.0.iter().filter_map(|row| row.get(column));
            cells.map(|cell: &String| cell.chars().count()).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..columns).map(width).collect();
        let mut text = String::new();
        for row in &self.0 {
            for (column, (cell, width)) in row.iter().zip(&widths).enumerate() {
                // Writing to a string does not fail.
                let _ = match column {
                    0 => write!(text, "{cell:<width$}"),
                    _ => write!(text, "  {cell:>width$}"),
                };
            }
            text.push('\n');
        }
        text
    }
}

/// A time in microseconds, in a unit that people can read.
pub(crate) fn micros(value: f64) -> String {
    match value {
        v if v < 1_000.0 => format!("{v:.1} us"),
        v if v < 1_000_000.0 => format!("{:.2} ms", v / 1_000.0),
        v => format!("{:.2} s", v / 1_000_000.0),
    }
}

pub(crate) fn per_second(value: f64) -> String {
    format!("{value:.0}/s")
}

/// How many times as large as the baseline a figure is.
pub(crate) fn ratio(figure: f64, baseline: f64) -> String {
    if baseline > 0.0 { format!("{:.2}x", figure / baseline) } else { String::new() }
}

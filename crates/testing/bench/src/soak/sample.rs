//! The samples of memory, disk and counts during a soak.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::Serialize;

use crate::sidecar::Sidecar;
use crate::{BenchError, cannot, process};

/// The bytes of a block, as `stat` counts blocks.
const BLOCK_BYTES: u64 = 512;

/// One sample. The fields are the columns of the file.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Sample {
    /// Time since the clients started.
    pub(super) seconds: f64,
    /// Transactions committed since the clients started.
    pub(super) transactions: u64,
    /// Transactions per second since the last sample.
    pub(super) transactions_per_s: f64,
    /// Memory of the sidecar.
    pub(super) resident_bytes: u64,
    /// Blocks of the store's files.
    pub(super) disk_bytes: u64,
    /// Versions in the sidecar's index.
    pub(super) index_versions: u64,
    /// Versions in the store.
    pub(super) store_versions: u64,
    /// Entries in the store's log.
    pub(super) log_entries: u64,
    /// Outcomes in the store.
    pub(super) outcomes: u64,
}

impl Sample {
    pub(super) fn take(
        sidecar: &Sidecar,
        store: &Path,
        seconds: f64,
        transactions: u64,
    ) -> Result<Self, BenchError> {
        let found = sidecar.inspect()?;
        let uncounted = || sidecar.process.failed("does not count its versions");
        let (usage, node) = (found.usage.ok_or_else(uncounted)?, found.node.ok_or_else(uncounted)?);
        Ok(Self {
            seconds,
            transactions,
            transactions_per_s: 0.0,
            resident_bytes: process::resident_bytes(sidecar.process.pid()),
            disk_bytes: disk_bytes(store),
            index_versions: node.versions as u64,
            store_versions: usage.versions,
            log_entries: usage.log_entries,
            outcomes: usage.outcomes,
        })
    }
}

/// The disk space of all files below a directory. Files may disappear while they are counted.
pub(super) fn disk_bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(found) if found.is_dir() => disk_bytes(&entry.path()),
        Ok(found) => found.blocks() * BLOCK_BYTES,
        Err(_) => 0,
    });
    bytes.sum()
}

/// All samples, in memory and in a file of comma-separated values.
#[derive(Serialize)]
pub(super) struct Samples {
    #[serde(skip)]
    file: Option<File>,
    /// In the order of time.
    pub(super) taken: Vec<Sample>,
}

impl Samples {
    pub(super) fn begin(path: Option<&Path>) -> Result<Self, BenchError> {
        let create =
            |path: &Path| File::create(path).map_err(cannot(format!("create {}", path.display())));
        Ok(Self { file: path.map(create).transpose()?, taken: Vec::new() })
    }

    pub(super) fn add(&mut self, mut sample: Sample) -> Result<(), BenchError> {
        let (seconds, transactions) =
            self.taken.last().map_or((0.0, 0), |last| (last.seconds, last.transactions));
        let more = (sample.transactions - transactions) as f64;
        sample.transactions_per_s = more / (sample.seconds - seconds).max(1e-9);
        if let Some(file) = &mut self.file {
            let fields = serde_json::to_value(&sample).map_err(cannot("write a sample"))?;
            let fields = fields.as_object().into_iter().flatten();
            let (names, values): (Vec<_>, Vec<_>) =
                fields.map(|(name, value)| (name.as_str(), value.to_string())).unzip();
            let head = if self.taken.is_empty() { names.join(",") + "\n" } else { String::new() };
            writeln!(file, "{head}{}", values.join(",")).map_err(cannot("write a sample"))?;
        }
        self.taken.push(sample);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_has_a_head_and_a_line_for_each_sample() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let mut samples = Samples::begin(Some(file.path())).unwrap();
        for (seconds, transactions) in [(1.0, 50), (3.0, 250)] {
            samples.add(Sample { seconds, transactions, ..Sample::default() }).unwrap();
        }
        assert_eq!(samples.taken[1].transactions_per_s, 100.0);
        let text = fs::read_to_string(file.path()).unwrap();
        let lines: Vec<Vec<&str>> = text.lines().map(|line| line.split(',').collect()).collect();
        assert_eq!(lines.len(), 3);
        let column = lines[0].iter().position(|name| *name == "transactions").unwrap();
        assert_eq!(lines[2][column], "250");
    }
}

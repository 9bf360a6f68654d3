//! Sorts more keys than the memory holds: sorted runs go to temporary files, and are merged when they are read.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Seek};

use serde_json::Deserializer;

/// The memory for the keys of one run, in bytes.
const RUN_BYTES_MAX: usize = 8 << 20;

/// A key with the length of its value.
pub(super) type SizedKey = (String, u64);

#[derive(Default)]
pub(super) struct SortedKeys {
    runs: Vec<File>,
    unsorted: Vec<SizedKey>,
    unsorted_bytes: usize,
}

impl SortedKeys {
    pub(super) fn push(&mut self, key: SizedKey) -> io::Result<()> {
        self.unsorted_bytes += key.0.len() + size_of::<SizedKey>();
        self.unsorted.push(key);
        if self.unsorted_bytes > RUN_BYTES_MAX { self.end_run() } else { Ok(()) }
    }

    fn end_run(&mut self) -> io::Result<()> {
        let mut run = BufWriter::new(tempfile::tempfile()?);
        self.unsorted.sort_unstable();
        self.unsorted.drain(..).try_for_each(|key| serde_json::to_writer(&mut run, &key))?;
        self.unsorted_bytes = 0;
        self.runs.push(run.into_inner()?);
        Ok(())
    }

    /// All keys in order, each one once. The next call ends the use of this iterator, because both share their files.
    pub(super) fn sorted(
        &mut self,
    ) -> io::Result<impl Iterator<Item = io::Result<SizedKey>> + use<>> {
        self.end_run()?;
        let (mut runs, mut heads) = (Vec::new(), BinaryHeap::new());
        for (at, file) in self.runs.iter().enumerate() {
            let mut file = file.try_clone()?;
            file.rewind()?;
            let mut run = Deserializer::from_reader(BufReader::new(file)).into_iter::<SizedKey>();
            heads.extend(run.next().transpose()?.map(|key| Reverse((key, at))));
            runs.push(run);
        }
        let mut last = String::new();
        let mut next = move || {
            while let Some(Reverse((key, at))) = heads.pop() {
                heads.extend(runs[at].next().transpose()?.map(|key| Reverse((key, at))));
                if key.0 > last {
                    last.clone_from(&key.0);
                    return Ok(Some(key));
                }
            }
            io::Result::Ok(None)
        };
        Ok(std::iter::from_fn(move || next().transpose()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_several_runs_come_in_order_and_once() {
        let mut keys = SortedKeys::default();
        for run in [&["d", "a", "c\n"][..], &["e", "b", "d"], &[]] {
            run.iter().for_each(|key| keys.push(((*key).to_owned(), 1)).unwrap());
            keys.end_run().unwrap();
        }
        for _ in 0..2 {
            let sorted: Vec<_> = keys.sorted().unwrap().map(|key| key.unwrap().0).collect();
            assert_eq!(sorted, ["a", "b", "c\n", "d", "e"]);
        }
    }
}

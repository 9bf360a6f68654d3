//! Reads values up to a number of bytes, for [`Storage::versions_within`](super::Storage::versions_within).

use bytes::Bytes;

/// Most values that one step reads if their sizes are not known.
const STEP_MAX: usize = 128;

/// The total size of values in bytes.
pub fn total(values: &[Option<Bytes>]) -> usize {
    values.iter().flatten().map(Bytes::len).sum()
}

/// How many of the first sizes add up to at most `bytes_max`.
pub fn fitting(sizes: impl Iterator<Item = usize>, bytes_max: usize) -> usize {
    let room = sizes.scan(bytes_max, |room, size| {
        *room = room.checked_sub(size)?;
        Some(())
    });
    room.count()
}

/// The first values, as many as fit into `bytes_max`.
pub fn first_within(mut values: Vec<Option<Bytes>>, bytes_max: usize) -> Vec<Option<Bytes>> {
    let sizes = values.iter().map(|value| value.as_ref().map_or(0, Bytes::len));
    values.truncate(fitting(sizes, bytes_max));
    values
}

/// Sizes the steps of a store that learns the size of a value only by reading it. Each step assumes that its values are as large
/// as the largest one so far.
#[derive(Debug)]
pub struct Steps {
    /// Bytes that may still be read. `None` if the values have exceeded the limit.
    room: Option<usize>,
    largest: usize,
    /// Most values in the next step.
    count_max: usize,
}

impl Steps {
    /// Steps for at most `bytes_max`. The first one reads `first` values.
    pub fn new(bytes_max: usize, first: usize) -> Self {
        Self { room: Some(bytes_max), largest: 0, count_max: first }
    }

    /// Number of values for the next step. `None` if the limit is exceeded.
    pub fn count(&self) -> Option<usize> {
        let fitting = self.room?.checked_div(self.largest).unwrap_or(usize::MAX);
        Some(fitting.clamp(1, self.count_max))
    }

    /// Counts values that were read.
    pub fn note(&mut self, values: &[Option<Bytes>]) {
        self.room = self.room.and_then(|room| room.checked_sub(total(values)));
        self.largest = values.iter().flatten().map(Bytes::len).fold(self.largest, usize::max);
    }

    /// Lets the next step be larger, because the last one has shown what sizes to expect.
    pub fn grow(&mut self) {
        self.count_max = (self.count_max * 4).min(STEP_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_shrink_as_the_limit_comes_near() {
        let (mut steps, mut counts) = (Steps::new(100, 2), Vec::new());
        while let Some(count) = steps.count() {
            counts.push(count);
            steps.note(&vec![Some(Bytes::from_static(b"7 bytes")); count]);
            steps.grow();
        }
        assert_eq!(counts, [2, 8, 4, 1]);
    }
}

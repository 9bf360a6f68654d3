//! The values that the workload writes. Each value tells which transaction wrote it, and which keys that transaction writes.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use crate::BenchError;

/// Number of a transaction. 0 stands for the values that the keys have at first.
pub(super) type TransactionNumber = u64;

/// Bytes of a value before the list of keys.
const HEAD_BYTES: usize = 12;
const KEY_BYTES: usize = 4;

/// What a value tells about its transaction.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Mark {
    pub(super) writer: TransactionNumber,
    /// All keys that the transaction writes.
    pub(super) written: Vec<usize>,
}

/// The smallest value that can name `keys` keys, in bytes.
pub(super) fn smallest(keys: usize) -> usize {
    HEAD_BYTES + KEY_BYTES * keys
}

impl Mark {
    /// A value of `length` bytes, or more if the mark needs them.
    pub(super) fn encode(&self, length: usize) -> Bytes {
        let mut value = BytesMut::with_capacity(length.max(smallest(self.written.len())));
        value.put_u64(self.writer);
        value.put_u32(self.written.len() as u32);
        self.written.iter().for_each(|key| value.put_u32(*key as u32));
        value.resize(value.len().max(length), b'.');
        value.freeze()
    }

    pub(super) fn decode(mut value: &[u8]) -> Result<Self, BenchError> {
        let foreign = || BenchError::Failed("a key has a value of another program".to_owned());
        let writer = value.try_get_u64().map_err(|_| foreign())?;
        let count = value.try_get_u32().map_err(|_| foreign())? as usize;
        if value.len() / KEY_BYTES < count {
            return Err(foreign());
        }
        let written = (0..count).map(|_| value.get_u32() as usize).collect();
        Ok(Self { writer, written })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_come_back() {
        let mark = Mark { writer: 7, written: vec![3, 900_000] };
        for length in [0, 20, 4096] {
            let value = mark.encode(length);
            assert_eq!(value.len(), length.max(smallest(2)));
            assert_eq!(Mark::decode(&value).unwrap(), mark);
        }
        for foreign in [&b""[..], b"short", &[0xff; 100]] {
            assert!(Mark::decode(foreign).is_err());
        }
    }
}

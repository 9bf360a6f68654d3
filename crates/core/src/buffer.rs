//! The write buffer: what a running transaction has written so far. Other transactions do not see these writes before
//! the commit.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Key, Timestamp};

/// A value that a transaction writes to a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Write {
    /// The value. Empty if the write deletes the key.
    pub value: Bytes,
    /// From this time on, the key reads as missing. [`Timestamp::NEVER`] if the value stays. 0 if the write deletes the
    /// key.
    pub expires: Timestamp,
}

impl From<Bytes> for Write {
    /// A value that does not expire.
    fn from(value: Bytes) -> Self {
        Self { value, expires: Timestamp::NEVER }
    }
}

/// The buffered writes of one attempt: the last write of each key.
#[derive(Debug, Default)]
pub struct WriteBuffer {
    writes: BTreeMap<Key, Write>,
    bytes: usize,
}

impl WriteBuffer {
    /// The attempt's last write of `key`.
    pub fn get(&self, key: &Key) -> Option<&Write> {
        self.writes.get(key)
    }

    /// Buffers a write of `key`, and replaces an earlier one.
    pub fn put(&mut self, key: Key, write: Write) {
        self.bytes = self.bytes_after(&key, &write.value);
        self.writes.insert(key, write);
    }

    /// Size that the buffer would have after a [`put`](Self::put), in bytes.
    pub fn bytes_after(&self, key: &Key, value: &Bytes) -> usize {
        match self.writes.get(key) {
            Some(old) => self.bytes - old.value.len() + value.len(),
            None => self.bytes + key.as_str().len() + value.len(),
        }
    }

    /// Size of the buffered keys and values in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The written keys, in key order.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.writes.keys()
    }

    /// Number of written keys.
    pub fn key_count(&self) -> usize {
        self.writes.len()
    }

    /// Whether the attempt has written nothing.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// The writes, in key order.
    pub fn into_writes(self) -> impl Iterator<Item = (Key, Write)> {
        self.writes.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_what_it_holds() {
        let key = Key::parse("key").expect("valid");
        let mut buffer = WriteBuffer::default();
        for value in ["a long value", "", "short"] {
            let value = Bytes::from(value);
            let expected = buffer.bytes_after(&key, &value);
            buffer.put(key.clone(), value.clone().into());
            assert_eq!(buffer.bytes(), expected);
            assert_eq!(buffer.bytes(), 3 + value.len());
            assert_eq!(buffer.get(&key).map(|write| &write.value), Some(&value));
        }
    }
}

//! A message in parts, so that the thread that serves requests does not copy large values.

use bytes::Bytes;

/// The parts of one message, in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageParts {
    parts: Vec<Bytes>,
    len: usize,
    /// Bytes of the parts that were added without a copy.
    shared: usize,
}

impl MessageParts {
    /// Adds a part at the end.
    pub fn push(&mut self, part: impl Into<Bytes>) {
        let part = part.into();
        if !part.is_empty() {
            self.len += part.len();
            self.parts.push(part);
        }
    }

    /// Adds a part at the end without copying its bytes.
    pub fn share(&mut self, part: &Bytes) {
        self.shared += part.len();
        self.push(part.clone());
    }

    /// Bytes that were copied into the message.
    pub fn copied(&self) -> usize {
        self.len - self.shared
    }

    /// Bytes of all parts.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the message has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether the message has several parts.
    pub(super) fn is_in_parts(&self) -> bool {
        self.parts.len() > 1
    }

    /// The parts that remain after the first `skipped` bytes.
    pub(super) fn rest(&self, mut skipped: usize) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().filter_map(move |part| {
            let from = skipped.min(part.len());
            skipped -= from;
            part.get(from..).filter(|rest| !rest.is_empty())
        })
    }

    /// The whole message in one piece. Copies the bytes if there are several parts.
    pub fn into_vec(self) -> Vec<u8> {
        match <[Bytes; 1]>::try_from(self.parts) {
            Ok([only]) => only.into(),
            Err(parts) => {
                let mut whole = Vec::with_capacity(self.len);
                parts.iter().for_each(|part| whole.extend_from_slice(part));
                whole
            }
        }
    }
}

impl From<Vec<u8>> for MessageParts {
    fn from(whole: Vec<u8>) -> Self {
        let mut parts = Self::default();
        parts.push(whole);
        parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_of_a_message_begins_anywhere() {
        let mut parts = MessageParts::from(b"abc".to_vec());
        parts.push(Bytes::new());
        parts.push(&b"de"[..]);
        for skipped in 0..=5 {
            let rest: Vec<u8> = parts.rest(skipped).flatten().copied().collect();
            assert_eq!(rest, b"abcde"[skipped..], "{skipped}");
        }
        assert_eq!((parts.len(), parts.into_vec()), (5, b"abcde".to_vec()));
    }
}

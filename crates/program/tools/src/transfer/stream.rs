//! The items of a store as bytes: the format of an export, and of the socket for backups. docs/formats.md describes it.
//!
//! ```text
//! stream = "aft export 1\n" frame* end
//! frame  = kind:u8 length:u64 payload checksum:u64       (numbers big endian)
//! ```
//!
//! The checksum is XXH3 of the payload, with the checksum of the frame before plus the kind as its seed. So a frame that is
//! changed, lost or repeated is noticed before its item is used.

use std::io::{self, BufRead, ErrorKind, Read, Write};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Item, TransferError};
use aft_core::{Timestamp, TransactionId};
use aft_storage::horizon::Horizon;
use aft_storage::snapshot::SnapshotItem;
use aft_storage::{CommitBatch, VALUE_BYTES_MAX, codec};

const TITLE: &str = "aft export ";
const FORMAT: u64 = 1;
/// The longest first line that is read, in bytes.
const HEAD_BYTES_MAX: u64 = 40;

/// A `TransactionRecord`. One frame `VALUE` follows for each of its keys.
const COMMIT: u8 = b'C';
const VALUE: u8 = b'V';
/// A `TransactionRecord` without values.
const RECEIVED: u8 = b'R';
/// The name of a transaction id.
const ABORTED: u8 = b'A';
/// A time in nanoseconds since the Unix epoch, in decimal digits.
const FORGOTTEN_BEFORE: u8 = b'T';
/// A checkpoint, or [`TIMES`] and the record of a horizon without marks. An import before 0.6.0 passes over this kind.
const NOTE: u8 = b'P';
const TIMES: &str = "times ";
/// The text of [`TransferError::Damaged`], and that of an error which ends the stream.
const DAMAGED: u8 = b'D';
const FAILED: u8 = b'F';
const END: u8 = b'E';

/// Writes a stream. A stream is complete only after [`finish`](Self::finish).
pub(super) struct Writer<W> {
    out: W,
    checksum: u64,
}

impl<W: Write> Writer<W> {
    pub(super) fn begin(mut out: W) -> io::Result<Self> {
        writeln!(out, "{TITLE}{FORMAT}")?;
        Ok(Self { out, checksum: 0 })
    }

    pub(super) fn write(&mut self, item: &Item) -> io::Result<()> {
        match item {
            Ok(SnapshotItem::Commit(batch)) => {
                self.frame(COMMIT, &codec::encode_commit(&batch.commit))?;
                batch.values.iter().try_for_each(|value| self.frame(VALUE, value))
            }
            Ok(SnapshotItem::Received(commit)) => {
                self.frame(RECEIVED, &codec::encode_commit(commit))
            }
            Ok(SnapshotItem::Aborted(id)) => self.frame(ABORTED, id.as_str().as_bytes()),
            Ok(SnapshotItem::ForgottenBefore(time)) => {
                self.frame(FORGOTTEN_BEFORE, time.0.to_string().as_bytes())
            }
            Ok(SnapshotItem::Checkpoint(text)) => self.frame(NOTE, text.as_bytes()),
            Ok(SnapshotItem::Times(retention)) => {
                let record = Horizon { retention: *retention, ..Horizon::default() }.encode();
                self.frame(NOTE, &[TIMES.as_bytes(), &record].concat())
            }
            Err(TransferError::Damaged(what)) => self.frame(DAMAGED, what.as_bytes()),
            Err(TransferError::Source(why)) => self.frame(FAILED, why.as_bytes()),
            Err(error) => self.frame(FAILED, error.to_string().as_bytes()),
        }
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.frame(END, &[])?;
        self.out.flush()
    }

    fn frame(&mut self, kind: u8, payload: &[u8]) -> io::Result<()> {
        self.checksum = checksum(self.checksum, kind, payload);
        self.out.write_all(&[kind])?;
        self.out.write_all(&(payload.len() as u64).to_be_bytes())?;
        self.out.write_all(payload)?;
        self.out.write_all(&self.checksum.to_be_bytes())
    }
}

fn checksum(before: u64, kind: u8, payload: &[u8]) -> u64 {
    xxh3_64_with_seed(payload, before.wrapping_add(kind.into()))
}

/// Reads a stream. The items end without an error only if the stream is complete.
pub(super) struct Reader<R> {
    input: R,
    checksum: u64,
    frames: u64,
    has_ended: bool,
}

impl<R: BufRead> Reader<R> {
    pub(super) fn begin(mut input: R) -> Result<Self, TransferError> {
        let mut head = Vec::new();
        (&mut input).take(HEAD_BYTES_MAX).read_until(b'\n', &mut head).map_err(unreadable)?;
        let line = String::from_utf8_lossy(&head);
        let format = line.strip_prefix(TITLE).and_then(|rest| rest.strip_suffix('\n'));
        let why = match format.and_then(|format| format.parse().ok()) {
            Some(FORMAT) => return Ok(Self { input, checksum: 0, frames: 0, has_ended: false }),
            Some(other) => format!(
                "the export has format {other}, and this aft reads format {FORMAT}; use the version of aft that wrote it"
            ),
            None if head.is_empty() => {
                "the export is empty; the command that wrote it has failed".into()
            }
            None => {
                "the input is not an export; give the output of aft export, without compression"
                    .into()
            }
        };
        Err(TransferError::Stream(why))
    }

    fn item(&mut self) -> Result<Option<SnapshotItem>, TransferError> {
        let (kind, payload) = self.frame()?;
        let text = || String::from_utf8_lossy(&payload).into_owned();
        Ok(Some(match kind {
            COMMIT => {
                let commit = codec::decode_commit(payload).map_err(|why| self.damaged(why))?;
                let values = commit.keys.iter().map(|_| self.value()).collect::<Result<_, _>>()?;
                SnapshotItem::Commit(CommitBatch {
                    commit,
                    values,
                    fast_ballot: false,
                    guards: None,
                })
            }
            RECEIVED => SnapshotItem::Received(
                codec::decode_commit(payload).map_err(|why| self.damaged(why))?,
            ),
            ABORTED => SnapshotItem::Aborted(
                TransactionId::parse(&text()).map_err(|why| self.damaged(why))?,
            ),
            FORGOTTEN_BEFORE => SnapshotItem::ForgottenBefore(Timestamp(
                text().parse().map_err(|why| self.damaged(why))?,
            )),
            NOTE => match payload.strip_prefix(TIMES.as_bytes()).map(Horizon::decode) {
                Some(Some(horizon)) => SnapshotItem::Times(horizon.retention),
                Some(None) => return Err(self.damaged("its times cannot be read")),
                None => SnapshotItem::Checkpoint(text()),
            },
            DAMAGED => return Err(TransferError::Damaged(text())),
            FAILED => return Err(TransferError::Source(text())),
            END if self.input.fill_buf().map_err(unreadable)?.is_empty() => return Ok(None),
            END => {
                let why = "more bytes follow the end of the export; a store takes one export, so do not join exports";
                return Err(TransferError::Stream(why.into()));
            }
            _ => return Err(self.damaged("its kind is unknown")),
        }))
    }

    fn value(&mut self) -> Result<Bytes, TransferError> {
        match self.frame()? {
            (VALUE, value) => Ok(value),
            _ => Err(self.damaged("a value is missing")),
        }
    }

    fn frame(&mut self) -> Result<(u8, Bytes), TransferError> {
        self.frames += 1;
        let [kind] = self.bytes()?;
        let length = u64::from_be_bytes(self.bytes()?);
        if length > VALUE_BYTES_MAX as u64 {
            return Err(self.damaged("it is too long"));
        }
        // The buffer grows with the bytes that arrive, so a wrong length takes no memory.
        let mut payload = Vec::new();
        (&mut self.input).take(length).read_to_end(&mut payload).map_err(unreadable)?;
        self.checksum = checksum(self.checksum, kind, &payload);
        if u64::from_be_bytes(self.bytes()?) != self.checksum {
            return Err(self.damaged("its checksum is wrong"));
        }
        Ok((kind, payload.into()))
    }

    fn bytes<const N: usize>(&mut self) -> Result<[u8; N], TransferError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(unreadable)?;
        Ok(bytes)
    }

    fn damaged(&self, why: impl std::fmt::Display) -> TransferError {
        TransferError::Stream(format!("frame {} of the export is damaged: {why}", self.frames))
    }
}

impl<R: BufRead> Iterator for Reader<R> {
    type Item = Item;

    fn next(&mut self) -> Option<Item> {
        if self.has_ended {
            return None;
        }
        let item = self.item().transpose();
        self.has_ended = !matches!(item, Some(Ok(_) | Err(TransferError::Damaged(_))));
        item
    }
}

fn unreadable(error: io::Error) -> TransferError {
    TransferError::Stream(match error.kind() {
        ErrorKind::UnexpectedEof => {
            "the data ends too early: its writer has stopped, or the file is cut off".into()
        }
        _ => format!("cannot read the data: {error}"),
    })
}

/// Reads bytes as an export, with and without its first line. For the fuzzers.
pub fn parse(bytes: &[u8]) {
    Reader::begin(bytes).into_iter().flatten().for_each(drop);
    // Random bytes have no valid checksum, so they also become the payload of a valid frame.
    let Some((kind, payload)) = bytes.split_first() else { return };
    let mut writer = Writer { out: Vec::new(), checksum: 0 };
    if writer.frame(*kind, payload).is_ok() {
        Reader { input: &writer.out[..], checksum: 0, frames: 0, has_ended: false }.for_each(drop);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use aft_core::{AttemptId, Commit, Key, Version, WrittenKey};
    use aft_storage::horizon::Retention;

    use super::*;

    fn items() -> Vec<Item> {
        let version = Version { timestamp: Timestamp(7), writer: AttemptId::parse("a.0").unwrap() };
        let keys = ["k", "l"].map(|key| WrittenKey::new(Key::parse(key).unwrap(), false));
        let commit = Arc::new(Commit::new(version, keys.to_vec(), "127.0.0.1".into()));
        let values = vec![Bytes::from("value"), Bytes::new()];
        let batch =
            CommitBatch { commit: commit.clone(), values, fast_ballot: false, guards: None };
        let retry_window = std::time::Duration::from_secs(9);
        vec![
            Ok(SnapshotItem::Times(Retention { retry_window, ..Retention::default() })),
            Ok(SnapshotItem::Checkpoint("here".into())),
            Ok(SnapshotItem::Commit(batch)),
            Ok(SnapshotItem::Received(commit)),
            Ok(SnapshotItem::ForgottenBefore(Timestamp(5))),
            Ok(SnapshotItem::Aborted(TransactionId::of("b").unwrap())),
        ]
    }

    fn written() -> Vec<u8> {
        let mut bytes = Vec::new();
        let mut writer = Writer::begin(&mut bytes).unwrap();
        items().iter().for_each(|item| writer.write(item).unwrap());
        writer.finish().unwrap();
        bytes
    }

    /// The items before the first error, and whether there was an error.
    fn read(bytes: &[u8]) -> (Vec<String>, bool) {
        let Ok(reader) = Reader::begin(bytes) else { return (Vec::new(), true) };
        let (good, bad): (Vec<_>, Vec<_>) = reader.partition(Result::is_ok);
        (good.iter().map(|item| format!("{item:?}")).collect(), !bad.is_empty())
    }

    #[test]
    fn each_cut_and_each_changed_bit_is_noticed_before_its_item_is_used() {
        let expected: Vec<_> = items().iter().map(|item| format!("{item:?}")).collect();
        let whole = written();
        assert_eq!(read(&whole), (expected.clone(), false));
        let cuts = (0..whole.len()).map(|length| whole[..length].to_vec());
        let changes = (0..8 * whole.len()).map(|bit| {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            bytes
        });
        for bytes in cuts.chain(changes).chain([[&whole[..], &whole].concat()]) {
            let (items, has_error) = read(&bytes);
            assert!(has_error && expected.starts_with(&items), "{bytes:?}");
        }
    }
}

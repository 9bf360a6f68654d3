//! The data files of the simulated engine, and how a new one takes the place of the old one.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Result};

use aft_store_embedded::fjall_format::CURRENT;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_128;

use super::drive::{Drive, in_folder};

type Rows = BTreeMap<Vec<u8>, Bytes>;

pub(super) fn read(drive: &Drive, path: &str) -> Result<Vec<u8>> {
    drive.look(|disk| {
        let file = disk.find(path).ok_or(ErrorKind::NotFound)?;
        let mut bytes = vec![0; usize::try_from(disk.len(file)?).unwrap_or_default()];
        disk.read(file, 0, &mut bytes)?;
        Ok(bytes)
    })
}

fn write_synced(drive: &Drive, path: &str, content: &[u8]) -> Result<()> {
    let file = drive.change(|disk| match disk.find(path) {
        Some(file) => disk.set_len(file, 0).map(|()| file),
        None => disk.create(path),
    })?;
    drive.write(file, 0, content)?;
    drive.sync(file)
}

/// Writes a data file, and names it in `current`. A crash on the way leaves the old file valid.
pub(super) fn write(drive: &Drive, folder: &str, number: u64, content: &[u8]) -> Result<()> {
    write_synced(drive, &in_folder(folder, &format!("v{number}")), content)?;
    drive.sync_folder(folder)?;
    let checksum = xxh3_128(content).to_le_bytes();
    let current = [&number.to_le_bytes()[..], &checksum, &[0]].concat();
    let (draft, path) = (in_folder(folder, "draft"), in_folder(folder, CURRENT));
    write_synced(drive, &draft, &current)?;
    drive.change(|disk| disk.rename(&draft, &path))?;
    drive.sync_folder(folder)
}

pub(super) fn encode(flushed: u64, rows: &Rows) -> Vec<u8> {
    let mut bytes = flushed.to_le_bytes().to_vec();
    for part in rows.iter().flat_map(|(key, value)| [&key[..], value]) {
        bytes.extend((part.len() as u64).to_le_bytes());
        bytes.extend(part);
    }
    bytes
}

/// The last batch in a data file, and its rows.
pub(super) fn decode(mut bytes: &[u8]) -> Option<(u64, Rows)> {
    let flushed = number(&mut bytes)?;
    let mut rows = Rows::new();
    while !bytes.is_empty() {
        let key = part(&mut bytes)?.to_vec();
        rows.insert(key, Bytes::copy_from_slice(part(&mut bytes)?));
    }
    Some((flushed, rows))
}

fn number(bytes: &mut &[u8]) -> Option<u64> {
    bytes.split_off(..8)?.try_into().ok().map(u64::from_le_bytes)
}

fn part<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = usize::try_from(number(bytes)?).ok()?;
    bytes.split_off(..length)
}

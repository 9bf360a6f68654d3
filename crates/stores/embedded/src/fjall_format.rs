//! Everything that this crate knows of fjall's private file formats, as of version `VERSION`.
//!
//! Cargo.toml pins that version. A newer version may write other files; the tests below fail then.
//!
//! A database is a directory with a file `version`, journals and a folder `keyspaces`. A journal is a file
//! `<number>.jnl`. The numbers are consecutive. fjall writes to the journal with the greatest number, and keeps the others
//! until their content is in data files. A file holds batches, and then zeros that were allocated in advance. All numbers
//! are little endian:
//!
//! ```text
//! batch  = start item* end
//! start  = 1 count:u32 engine_sequence:u64
//! item   = 2 kind:u8 compression:u8 keyspace:u64 key_len:u16 value_len:u32 stored_len:u32 key value
//! end    = 3 xxh3 of the items:u64 "FJL" 3
//! ```
//!
//! Each keyspace has a folder with a file `current`. This file holds the number of the valid manifest (u64), its checksum
//! (u128, XXH3) and the kind of the checksum (u8). The manifest `v<number>` lists the data files of the keyspace. These
//! lie in the folders `tables` and `blobs`.

/// The version of fjall whose formats these are.
#[cfg(test)]
const VERSION: &str = "3.1.14";

/// First byte of a batch.
pub const START: u8 = 1;
/// First byte of an item.
pub const ITEM: u8 = 2;
/// First byte of the end of a batch.
pub const END: u8 = 3;
/// Last bytes of a batch.
pub const TRAILER: &[u8; 4] = b"FJL\x03";
/// Distance from the beginning of a batch to the key of its first item: the start, and the head of the item.
pub const FIRST_KEY: u64 = 13 + 21;
/// File of a database that holds fjall's own format number.
pub const DATABASE_VERSION: &str = "version";
/// Folder of a database with one folder for each keyspace.
pub const KEYSPACES: &str = "keyspaces";
/// File of a keyspace that names the valid manifest.
pub const CURRENT: &str = "current";
/// Folders of a keyspace with its data files. fjall only reads such a file after it has written the file once.
pub const DATA_FOLDERS: [&str; 2] = ["tables", "blobs"];

/// The name of a journal.
pub fn journal_name(number: u64) -> String {
    format!("{number}.jnl")
}

/// The number in the name of a journal, as text. `None`: the file is not a journal.
pub fn journal_number(name: &str) -> Option<&str> {
    name.strip_suffix(".jnl")
}

/// The length of the key and of the stored value that follow the 21 bytes of an item's head.
pub fn item_content(head: &[u8; 21]) -> (u64, u64) {
    let key_len = u16::from_le_bytes([head[11], head[12]]);
    let stored_len = u32::from_le_bytes([head[17], head[18], head[19], head[20]]);
    (u64::from(key_len), u64::from(stored_len))
}

/// The name of a keyspace's valid manifest and its checksum, from the bytes of [`CURRENT`].
pub fn manifest(current: &[u8]) -> Option<(String, u128)> {
    let (number, rest) = current.split_first_chunk()?;
    let (checksum, kind) = rest.split_first_chunk()?;
    let name = format!("v{}", u64::from_le_bytes(*number));
    (kind == [0]).then(|| (name, u128::from_le_bytes(*checksum)))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use fjall::{Database, KeyspaceCreateOptions, PersistMode};
    use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

    use super::*;

    #[test]
    fn the_locked_version_is_the_described_one() {
        let lock = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../Cargo.lock");
        let lock = fs::read_to_string(lock).unwrap();
        let (_, package) = lock.split_once("name = \"fjall\"\nversion = \"").unwrap();
        let (version, _) = package.split_once('"').unwrap();
        assert_eq!(
            version, VERSION,
            "compare fjall's file formats with this module, then change VERSION"
        );
    }

    /// Writes with fjall, and reads the files as this module describes them.
    #[test]
    fn fjall_writes_the_described_format() {
        let place = tempfile::tempdir().unwrap();
        let db = Database::builder(place.path()).open().unwrap();
        let keyspace = db.keyspace("some", KeyspaceCreateOptions::default).unwrap();
        let mut batch = db.batch();
        batch.insert(&keyspace, b"key", b"value");
        batch.insert(&keyspace, b"other key", b"");
        batch.commit().unwrap();
        db.persist(PersistMode::SyncAll).unwrap();

        let journals = fs::read_dir(place.path()).unwrap().map(|entry| entry.unwrap().file_name());
        let journals: Vec<_> = journals.filter_map(|name| name.into_string().ok()).collect();
        let journal = journals.iter().find(|name| journal_number(name).is_some()).unwrap();
        let number = journal_number(journal).unwrap().parse().unwrap();
        assert_eq!(*journal, journal_name(number));
        let bytes = fs::read(place.path().join(journal)).unwrap();
        let (start, rest) = bytes.split_at(13);
        assert_eq!((start[0], u32::from_le_bytes(start[1..5].try_into().unwrap())), (START, 2));
        let mut items = 0;
        for expected in [(3, 5), (9, 0)] {
            let head = rest[items..items + 21].try_into().unwrap();
            assert_eq!((rest[items], item_content(head)), (ITEM, expected));
            items += 21 + (expected.0 + expected.1) as usize;
        }
        let (content, end) = rest.split_at(items);
        assert_eq!(end[0], END);
        assert_eq!(u64::from_le_bytes(end[1..9].try_into().unwrap()), xxh3_64(content));
        assert_eq!(end[9..13], TRAILER[..]);

        assert!(place.path().join(DATABASE_VERSION).exists());
        let keyspaces = fs::read_dir(place.path().join(KEYSPACES)).unwrap();
        let mut manifests = 0;
        for folder in keyspaces.map(|entry| entry.unwrap().path()).filter(|path| path.is_dir()) {
            let (name, checksum) = manifest(&fs::read(folder.join(CURRENT)).unwrap()).unwrap();
            assert_eq!(xxh3_128(&fs::read(folder.join(name)).unwrap()), checksum);
            manifests += 1;
        }
        assert!(manifests > 0);
    }
}

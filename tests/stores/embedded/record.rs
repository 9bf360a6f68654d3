//! Reads the record that `recorder.c` makes of a process, and repeats it on a simulated disk.

use std::collections::BTreeMap;
use std::path::Path;

use aft_sim::disk::{Disk, FileId};

/// The record of a process.
pub struct Record(Vec<u8>);

/// What a process did next.
pub enum Step {
    /// It changed or synced a file or folder.
    Disk,
    /// It wrote to its standard output.
    Output(String),
}

/// A disk on which a record is repeated step by step.
pub struct Replay<'a> {
    pub disk: Disk,
    /// The files that the process has opened, by their inode.
    files: BTreeMap<u64, FileId>,
    rest: &'a [u8],
}

struct Event<'a> {
    kind: u64,
    inode: u64,
    offset: u64,
    path: &'a str,
    data: &'a [u8],
}

impl Record {
    pub fn read(path: &Path) -> Self {
        Self(std::fs::read(path).unwrap())
    }

    /// Number of steps.
    pub fn steps(&self) -> usize {
        let mut rest = &self.0[..];
        std::iter::from_fn(|| Event::take(&mut rest)).count()
    }

    /// Begins to repeat the record. `disk` is what the process found.
    pub fn replay(&self, disk: Disk) -> Replay<'_> {
        Replay { disk, files: BTreeMap::new(), rest: &self.0 }
    }
}

impl<'a> Event<'a> {
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let mut number = || {
            let (number, behind) = rest.split_first_chunk()?;
            *rest = behind;
            Some(u64::from_ne_bytes(*number))
        };
        let [kind, inode, offset] = [number()?, number()?, number()?];
        let lengths = [number()?, number()?];
        let mut bytes = |length| {
            let (bytes, behind) = rest.split_at(usize::try_from(length).unwrap());
            *rest = behind;
            bytes
        };
        let path = std::str::from_utf8(bytes(lengths[0])).unwrap();
        Some(Self { kind, inode, offset, path, data: bytes(lengths[1]) })
    }
}

impl Replay<'_> {
    /// Repeats the next step. Returns `None` at the end of the record.
    pub fn step(&mut self) -> Option<Step> {
        let event = Event::take(&mut self.rest)?;
        let disk = &mut self.disk;
        let file = self.files.get(&event.inode).copied();
        // The same numbers are in `recorder.c`.
        match event.kind {
            0 => drop(self.files.insert(event.inode, disk.find(event.path).unwrap())),
            1 => drop(self.files.insert(event.inode, disk.create(event.path).unwrap())),
            2 => drop(self.files.insert(event.inode, disk.create_folder(event.path).unwrap())),
            3 => disk.write(file.unwrap(), event.offset, event.data).unwrap(),
            4 => disk.set_len(file.unwrap(), event.offset).unwrap(),
            5 => disk.sync(file.unwrap()),
            6 => disk.fail_sync(file.unwrap()),
            7 => disk.remove(event.path).unwrap(),
            8 => disk.rename(event.path, std::str::from_utf8(event.data).unwrap()).unwrap(),
            9 => return Some(Step::Output(String::from_utf8_lossy(event.data).into_owned())),
            kind => panic!("the recorder knows no kind {kind}"),
        }
        Some(Step::Disk)
    }
}

//! A simulated disk that shows what a power failure leaves.
//!
//! A [`Disk`] holds files and folders. Programs read what they wrote. [`Disk::after_power_failure`] returns the disk as
//! it may look when the power comes back. A seed chooses among all states that the rules allow:
//!
//! - **Files.** A successful sync makes the content and the length of a file durable. Without a sync, each sector of
//!   512 bytes has its new content, its old one, or one in between. The sectors and the length do not depend on each
//!   other, so writes may be torn and reordered.
//! - **Failed syncs.** A failed sync leaves the same choice for each sector. The kernel then takes the pages for
//!   written. So a later sync does not write a page that nothing has changed since.
//! - **Folders.** A sync of a folder makes its entries durable. Without a sync, the disk has the first changes of a
//!   folder and lacks the others. Folders do not depend on each other.
//! - **New names.** A successful sync of a file or folder makes its own name durable, too. POSIX does not promise this,
//!   but the file systems of Linux do it. [`Disk::posix`] leaves this rule out.
//!
//! The store's code runs on this disk in simulations. Tests of the real engine replay a record of its system calls here.

use std::collections::BTreeMap;
use std::io::{Error, ErrorKind, Result};
use std::path::Path;

use fastrand::Rng;

use content::Content;
use folder::Folder;

mod content;
mod folder;

/// Names a file or folder for as long as the disk exists, also after the file was renamed or removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct FileId(u64);

const ROOT: FileId = FileId(0);

#[derive(Debug, Clone)]
enum Entry {
    File(Content),
    Folder(Folder),
}

/// A disk. See the [module's documentation](self). Paths are relative to its root and separated by `/`.
#[derive(Debug, Clone)]
pub struct Disk {
    entries: BTreeMap<FileId, Entry>,
    /// The folder of each file or folder.
    parents: BTreeMap<FileId, FileId>,
    is_posix: bool,
}

impl Default for Disk {
    fn default() -> Self {
        let entries = BTreeMap::from([(ROOT, Entry::Folder(Folder::default()))]);
        Self { entries, parents: BTreeMap::new(), is_posix: false }
    }
}

impl Disk {
    /// An empty disk that promises no more than POSIX does: a file's name is durable only after a sync of its folder.
    pub fn posix() -> Self {
        Self { is_posix: true, ..Self::default() }
    }

    /// The file or folder at a path.
    pub fn find(&self, path: &str) -> Option<FileId> {
        let mut found = ROOT;
        for name in path.split('/').filter(|name| !name.is_empty()) {
            found = self.folder(found).ok()?.find(name)?;
        }
        Some(found)
    }

    /// Creates an empty file.
    ///
    /// # Errors
    ///
    /// The name exists, or its folder does not exist.
    pub fn create(&mut self, path: &str) -> Result<FileId> {
        self.add(path, Entry::File(Content::default()))
    }

    /// Creates an empty folder.
    ///
    /// # Errors
    ///
    /// The name exists, or its folder does not exist.
    pub fn create_folder(&mut self, path: &str) -> Result<FileId> {
        self.add(path, Entry::Folder(Folder::default()))
    }

    fn add(&mut self, path: &str, entry: Entry) -> Result<FileId> {
        let (parent, name) = self.place(path)?;
        let last = self.entries.last_key_value().map_or(0, |(id, _)| id.0);
        let id = FileId(last + 1);
        if self.folder(parent)?.find(name).is_some() {
            return Err(ErrorKind::AlreadyExists.into());
        }
        self.folder_mut(parent)?.add(name, id);
        self.entries.insert(id, entry);
        self.parents.insert(id, parent);
        Ok(id)
    }

    /// Removes a file or an empty folder.
    ///
    /// # Errors
    ///
    /// The path does not exist, or names a folder with entries.
    pub fn remove(&mut self, path: &str) -> Result<()> {
        let (parent, name) = self.place(path)?;
        let id = self.folder(parent)?.find(name).ok_or(ErrorKind::NotFound)?;
        if self.folder(id).is_ok_and(|folder| folder.names().next().is_some()) {
            return Err(ErrorKind::DirectoryNotEmpty.into());
        }
        self.folder_mut(parent)?.remove(name);
        Ok(())
    }

    /// Gives a file another name in the same folder. Replaces the file that has this name.
    ///
    /// # Errors
    ///
    /// The file does not exist, or the new name is in another folder.
    pub fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let (parent, old) = self.place(from)?;
        let (new_parent, new) = self.place(to)?;
        if parent != new_parent {
            return Err(ErrorKind::CrossesDevices.into());
        }
        self.folder_mut(parent)?.rename(old, new)
    }

    /// The names in a folder, in order, with the files and folders that have them.
    ///
    /// # Errors
    ///
    /// The path does not name a folder.
    pub fn names(&self, path: &str) -> Result<Vec<(String, FileId)>> {
        let folder = self.folder(self.find(path).ok_or(ErrorKind::NotFound)?)?;
        Ok(folder.names().map(|(name, id)| (name.to_owned(), id)).collect())
    }

    /// Whether this is a folder.
    pub fn is_folder(&self, id: FileId) -> bool {
        matches!(self.entries.get(&id), Some(Entry::Folder(_)))
    }

    /// The length of a file in bytes.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn len(&self, id: FileId) -> Result<u64> {
        Ok(self.file(id)?.len())
    }

    /// Number of changes of a file since it was created.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn changes(&self, id: FileId) -> Result<u64> {
        Ok(self.file(id)?.changes())
    }

    /// Bytes that all files take.
    pub fn used_bytes(&self) -> u64 {
        self.used_by(ROOT)
    }

    fn used_by(&self, id: FileId) -> u64 {
        match self.entries.get(&id) {
            Some(Entry::File(content)) => content.used_bytes(),
            Some(Entry::Folder(folder)) => folder.names().map(|(_, id)| self.used_by(id)).sum(),
            None => 0,
        }
    }

    /// Bytes that a write to a file would take in addition.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn bytes_for(&self, id: FileId, offset: u64, count: usize) -> Result<u64> {
        Ok(self.file(id)?.bytes_for(offset, count))
    }

    /// Reads from a file. Returns the number of bytes, which is smaller than the buffer at the end of the file.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn read(&self, id: FileId, offset: u64, bytes: &mut [u8]) -> Result<usize> {
        Ok(self.file(id)?.read(offset, bytes))
    }

    /// Writes to a file, which grows if necessary.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn write(&mut self, id: FileId, offset: u64, bytes: &[u8]) -> Result<()> {
        self.file_mut(id)?.write(offset, bytes);
        Ok(())
    }

    /// Truncates a file, or extends it with zeros.
    ///
    /// # Errors
    ///
    /// This is a folder.
    pub fn set_len(&mut self, id: FileId, len: u64) -> Result<()> {
        self.file_mut(id)?.set_len(len);
        Ok(())
    }

    /// Makes a file or folder durable.
    pub fn sync(&mut self, id: FileId) {
        match self.entries.get_mut(&id) {
            Some(Entry::File(content)) => content.sync(),
            Some(Entry::Folder(folder)) => folder.sync(),
            None => return,
        }
        if !self.is_posix
            && let Some(parent) = self.parents.get(&id).copied()
            && let Ok(folder) = self.folder_mut(parent)
        {
            folder.sync_name(id);
        }
    }

    /// A sync that fails. The disk may or may not have what was written before.
    pub fn fail_sync(&mut self, id: FileId) {
        if let Some(Entry::File(content)) = self.entries.get_mut(&id) {
            content.fail_sync();
        }
    }

    /// The disk after a power failure at this moment. What it holds is durable.
    #[must_use]
    pub fn after_power_failure(&self, rng: &mut Rng) -> Self {
        let mut left = Self { is_posix: self.is_posix, ..Self::default() };
        left.entries.clear();
        self.copy_what_is_left(ROOT, &mut left, rng);
        left
    }

    fn copy_what_is_left(&self, id: FileId, to: &mut Self, rng: &mut Rng) {
        let entry = match self.entries.get(&id) {
            Some(Entry::File(content)) => Entry::File(content.after_power_failure(rng)),
            Some(Entry::Folder(folder)) => {
                let folder = folder.after_power_failure(rng);
                for (_, child) in folder.names() {
                    to.parents.insert(child, id);
                    self.copy_what_is_left(child, to, rng);
                }
                Entry::Folder(folder)
            }
            None => return,
        };
        to.entries.insert(id, entry);
    }

    /// Writes all files and folders below an empty directory of the real file system.
    ///
    /// # Errors
    ///
    /// The real file system reports an error.
    pub fn export(&self, to: &Path) -> Result<()> {
        self.export_folder(ROOT, to)
    }

    fn export_folder(&self, id: FileId, to: &Path) -> Result<()> {
        for (name, id) in self.folder(id)?.names() {
            let path = to.join(name);
            if self.is_folder(id) {
                std::fs::create_dir(&path)?;
                self.export_folder(id, &path)?;
            } else {
                self.file(id)?.export(&path)?;
            }
        }
        Ok(())
    }

    /// The folder of a path, and the last part of the path.
    fn place<'a>(&self, path: &'a str) -> Result<(FileId, &'a str)> {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok((self.find(folder).ok_or(ErrorKind::NotFound)?, name))
    }

    fn folder(&self, id: FileId) -> Result<&Folder> {
        match self.entries.get(&id) {
            Some(Entry::Folder(folder)) => Ok(folder),
            _ => Err(Error::from(ErrorKind::NotADirectory)),
        }
    }

    fn folder_mut(&mut self, id: FileId) -> Result<&mut Folder> {
        match self.entries.get_mut(&id) {
            Some(Entry::Folder(folder)) => Ok(folder),
            _ => Err(Error::from(ErrorKind::NotADirectory)),
        }
    }

    fn file(&self, id: FileId) -> Result<&Content> {
        match self.entries.get(&id) {
            Some(Entry::File(content)) => Ok(content),
            _ => Err(Error::from(ErrorKind::IsADirectory)),
        }
    }

    fn file_mut(&mut self, id: FileId) -> Result<&mut Content> {
        match self.entries.get_mut(&id) {
            Some(Entry::File(content)) => Ok(content),
            _ => Err(Error::from(ErrorKind::IsADirectory)),
        }
    }
}

#[cfg(test)]
mod tests;

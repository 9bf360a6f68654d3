//! Keeps the files of a store with their owner while root writes to the store.
//!
//! Only the user who makes a file can read it. So one file of root would stop the next start of the owner's sidecar.

use std::fs::{self, File};
use std::io::{self, PipeReader, PipeWriter};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::Path;
use std::thread::JoinHandle;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::fs::{Dir, Mode, OFlags, openat};
use rustix::io::Errno;

/// The user and the group to whom a store belongs.
#[derive(Debug, Clone, Copy)]
pub struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// The owner of a store, or of the directory for a new store. `None` unless this process is root, and the owner is not.
    pub fn other_than_root(directory: &Path) -> Option<Self> {
        // The directory itself may belong to root, as a volume does.
        let found =
            fs::metadata(directory.join("lock")).or_else(|_| fs::metadata(directory)).ok()?;
        let is_other = rustix::process::geteuid().is_root() && found.uid() != 0;
        is_other.then_some(Self { user: found.uid(), group: found.gid() })
    }

    /// Gives a directory to this owner, with all files of root in it.
    ///
    /// # Errors
    ///
    /// The operating system reports an error. Some files may still belong to root.
    pub fn give(self, directory: &Path) -> io::Result<()> {
        self.give_open(&File::open(directory)?, None)
    }

    fn give_open(self, file: &File, watch: Option<&OwnedFd>) -> io::Result<()> {
        let found = file.metadata()?;
        if found.is_dir() {
            self.give_entries(file, watch)?;
        }
        // The owner could have made a hard link to a file outside of the store.
        let is_inside = found.is_dir() || (found.is_file() && found.nlink() == 1);
        if found.uid() == 0 && is_inside {
            fchown(file, Some(self.user), Some(self.group))?;
        }
        Ok(())
    }

    /// Works with descriptors and follows no link, because the owner can rename the entries meanwhile. `watch` becomes
    /// readable when a directory gets another entry.
    fn give_entries(self, directory: &File, watch: Option<&OwnedFd>) -> io::Result<()> {
        if let Some(watch) = watch {
            let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
            // Without a watch, new files get their owner when the store closes.
            let _ = inotify::add_watch(watch, path, WatchFlags::CREATE | WatchFlags::MOVED_TO);
        }
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        for entry in Dir::read_from(directory)? {
            let entry = entry?;
            if matches!(entry.file_name().to_bytes(), b"." | b".." | b"lost+found") {
                continue;
            }
            match openat(directory, entry.file_name(), flags, Mode::empty()) {
                Ok(file) => self.give_open(&file.into(), watch)?,
                // A file that the engine has deleted, a symbolic link, or a socket.
                Err(Errno::NOENT | Errno::LOOP | Errno::NXIO) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }
}

/// Gives each new file in a directory to the owner at once, so that a kill leaves no files of root either.
#[derive(Debug)]
pub(super) struct OwnerKeeper {
    stop: Option<PipeWriter>,
    thread: Option<JoinHandle<()>>,
}

impl OwnerKeeper {
    pub fn start(owner: Owner, root: &Path) -> io::Result<Self> {
        let (directory, root) = (File::open(root)?, root.to_owned());
        let (stopped, stop) = io::pipe()?;
        let keep = move || {
            if let Ok(watch) = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK) {
                while owner.give_entries(&directory, Some(&watch)).is_ok()
                    && has_news(&watch, &stopped)
                {}
            }
            // The read ends when the store closes.
            let _ = io::copy(&mut &stopped, &mut io::sink());
            if let Err(error) = owner.give_entries(&directory, None) {
                let path = root.display();
                tracing::warn!(event = "embedded.owner_not_kept", %path, %error, "some files of the store belong to root; give them to the sidecar's user with chown -R");
            }
        };
        let thread = std::thread::Builder::new().name("aft-store-owner".into()).spawn(keep)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

/// Waits for a new entry in a watched directory. Returns `false` if the store closes first.
fn has_news(watch: &OwnedFd, stopped: &PipeReader) -> bool {
    let mut sources = [PollFd::new(watch, PollFlags::IN), PollFd::new(stopped, PollFlags::IN)];
    let is_woken = matches!(poll(&mut sources, None), Ok(_) | Err(Errno::INTR));
    while rustix::io::read(watch, &mut [0; 4096]).is_ok() {}
    is_woken && sources[1].revents().is_empty()
}

impl Drop for OwnerKeeper {
    fn drop(&mut self) {
        self.stop.take();
        // The handler of panics has logged a panic of the thread.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

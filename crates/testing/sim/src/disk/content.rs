//! The content of a file, and the earlier contents that the disk may still have.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use fastrand::Rng;

const PAGE_BYTES: usize = 4096;
/// A disk writes a sector as a whole or not at all.
const SECTOR_BYTES: usize = 512;
const ZEROS: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

type Page = Arc<[u8; PAGE_BYTES]>;

#[derive(Debug, Clone, Default)]
pub(super) struct Content {
    len: u64,
    /// Number of changes since the file was created.
    changes: u64,
    /// What programs read. A page that is not here holds zeros.
    pages: BTreeMap<u64, Page>,
    doubtful: BTreeMap<u64, Doubtful>,
    /// The lengths that the file had since its last sync.
    earlier_lens: Vec<u64>,
    /// The file before it was truncated, if it was not synced since.
    untruncated: Option<Box<Self>>,
}

/// A page that the disk may lack.
#[derive(Debug, Clone, Default)]
struct Doubtful {
    /// What the page held before, oldest first. The disk has the oldest content or a newer one.
    earlier: Vec<Page>,
    /// Whether the next sync writes the page.
    is_dirty: bool,
}

/// What the disk has of the doubtful pages of a file.
#[derive(Debug, Clone, Copy)]
enum Left {
    Old,
    New,
    /// The new pages up to this one, half of this one, and the old ones behind it.
    UpTo(u64),
    /// A random content for each sector.
    Mixed,
}

impl Content {
    pub fn len(&self) -> u64 {
        self.len
    }

    pub fn changes(&self) -> u64 {
        self.changes
    }

    /// Bytes that the content takes on the disk. Holes take none.
    pub fn used_bytes(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES) as u64
    }

    /// Bytes that a write would take on the disk in addition.
    pub fn bytes_for(&self, offset: u64, count: usize) -> u64 {
        let new = parts(offset, count).filter(|part| !self.pages.contains_key(&part.page));
        (new.count() * PAGE_BYTES) as u64
    }

    pub fn read(&self, offset: u64, bytes: &mut [u8]) -> usize {
        let left = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = bytes.len().min(left);
        for part in parts(offset, count) {
            let page = self.pages.get(&part.page).map_or(&ZEROS, |page| &**page);
            bytes[part.at..][..part.bytes].copy_from_slice(&page[part.from..][..part.bytes]);
        }
        count
    }

    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.changes += 1;
        self.grow(offset + bytes.len() as u64);
        for part in parts(offset, bytes.len()) {
            let new = &bytes[part.at..][..part.bytes];
            self.change_page(part.page, |page| {
                page[part.from..][..part.bytes].copy_from_slice(new);
            });
        }
    }

    fn change_page(&mut self, number: u64, change: impl FnOnce(&mut [u8; PAGE_BYTES])) {
        let page = self.pages.entry(number).or_insert_with(|| Arc::new(ZEROS));
        let doubtful = self.doubtful.entry(number).or_default();
        doubtful.earlier.push(page.clone());
        doubtful.is_dirty = true;
        change(Arc::make_mut(page));
    }

    fn grow(&mut self, len: u64) {
        if len > self.len {
            self.earlier_lens.push(self.len);
            self.len = len;
        }
    }

    pub fn set_len(&mut self, len: u64) {
        self.changes += 1;
        if len >= self.len {
            return self.grow(len);
        }
        self.untruncated = Some(Box::new(self.clone()));
        self.earlier_lens.clear();
        self.cut(len);
    }

    fn cut(&mut self, len: u64) {
        self.len = len;
        let (page, from) = place(len);
        self.pages.split_off(&(page + u64::from(from > 0)));
        self.doubtful.split_off(&(page + u64::from(from > 0)));
        if from > 0 && self.pages.contains_key(&page) {
            self.change_page(page, |page| page[from..].fill(0));
        }
    }

    pub fn sync(&mut self) {
        self.untruncated = None;
        self.earlier_lens.clear();
        self.doubtful.retain(|_, page| !page.is_dirty);
    }

    pub fn fail_sync(&mut self) {
        self.doubtful.values_mut().for_each(|page| page.is_dirty = false);
    }

    pub fn after_power_failure(&self, rng: &mut Rng) -> Self {
        if let Some(untruncated) = &self.untruncated
            && rng.bool()
        {
            return untruncated.after_power_failure(rng);
        }
        let mut left = Self {
            len: self.len,
            changes: self.changes,
            pages: self.pages.clone(),
            ..Self::default()
        };
        let how = self.what_is_left(rng);
        for (number, doubtful) in &self.doubtful {
            let page = doubtful.after_power_failure(*number, &self.pages[number], how, rng);
            left.pages.insert(*number, page);
        }
        let len = match (how, &self.earlier_lens[..]) {
            (Left::New, _) | (_, []) => self.len,
            (Left::Old, [oldest, ..]) => *oldest,
            (_, earlier) => earlier.get(rng.usize(..=earlier.len())).copied().unwrap_or(self.len),
        };
        left.cut(len);
        left.doubtful.clear();
        left
    }

    fn what_is_left(&self, rng: &mut Rng) -> Left {
        let pages: Vec<u64> = self.doubtful.keys().copied().collect();
        match rng.u32(..4) {
            0 => Left::Old,
            1 => Left::New,
            2 => rng.choice(pages).map_or(Left::New, Left::UpTo),
            _ => Left::Mixed,
        }
    }

    /// Writes the content to a file of the real file system. Pages of zeros become holes.
    pub fn export(&self, path: &Path) -> Result<()> {
        let file = File::create_new(path)?;
        file.set_len(self.len)?;
        for (number, page) in self.pages.iter().filter(|(_, page)| ***page != ZEROS) {
            let offset = number * PAGE_BYTES as u64;
            let bytes =
                usize::try_from(self.len - offset).map_or(PAGE_BYTES, |n| n.min(PAGE_BYTES));
            file.write_all_at(&page[..bytes], offset)?;
        }
        Ok(())
    }
}

impl Doubtful {
    fn after_power_failure(&self, number: u64, new: &Page, how: Left, rng: &mut Rng) -> Page {
        let old = &self.earlier[0];
        match how {
            Left::New => new.clone(),
            Left::UpTo(last) if number < last => new.clone(),
            Left::Old => old.clone(),
            Left::UpTo(last) if number > last => old.clone(),
            Left::UpTo(_) => {
                let torn = rng.usize(..=PAGE_BYTES / SECTOR_BYTES) * SECTOR_BYTES;
                let mut page = **old;
                page[..torn].copy_from_slice(&new[..torn]);
                Arc::new(page)
            }
            Left::Mixed => {
                let mut page = **new;
                for (n, sector) in page.as_chunks_mut::<SECTOR_BYTES>().0.iter_mut().enumerate() {
                    if let Some(earlier) = self.earlier.get(rng.usize(..=self.earlier.len())) {
                        sector.copy_from_slice(&earlier[n * SECTOR_BYTES..][..SECTOR_BYTES]);
                    }
                }
                Arc::new(page)
            }
        }
    }
}

/// The page with this offset, and the place in the page.
fn place(offset: u64) -> (u64, usize) {
    let bytes = PAGE_BYTES as u64;
    (offset / bytes, usize::try_from(offset % bytes).unwrap_or_default())
}

/// The part of a read or write that lies in one page.
struct Part {
    page: u64,
    /// Where the part begins in the page.
    from: usize,
    /// Where the part begins in the caller's buffer.
    at: usize,
    bytes: usize,
}

fn parts(offset: u64, count: usize) -> impl Iterator<Item = Part> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let (page, from) = place(offset + at as u64);
        let part = Part { page, from, at, bytes: (count - at).min(PAGE_BYTES - from) };
        at += part.bytes;
        (part.bytes > 0).then_some(part)
    })
}

//! Limits the size of a cluster's logs.
//!
//! The daemons write straight to their files, so none of them blocks or fails when the trimming process is gone.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;
use std::time::Duration;

use super::Result;
use super::process::{LOG_FILE, READY_FILE};
use super::state::Cluster;

const LOG_BYTES_MAX: u64 = 16 << 20;
/// Redis writes its log to the file that says that it is ready, so the beginning of that file must stay.
const READY_BYTES_KEPT: u64 = 64 << 10;
const TRIM_EACH: Duration = Duration::from_secs(1);

/// Trims the logs until the cluster's state file is gone.
#[allow(clippy::disallowed_methods, reason = "the sizes of files can only be polled")]
pub(super) fn keep_trimming(path: &Path) -> Result<()> {
    while let Some(cluster) = Cluster::open_to_read(path)? {
        for member in cluster.members() {
            let place = cluster.place(member);
            // A member may not have these files, and the next round repeats what has failed.
            let _ = trim(&place.join(LOG_FILE), 0);
            let _ = trim(&place.join(READY_FILE), READY_BYTES_KEPT);
        }
        std::thread::sleep(TRIM_EACH);
    }
    Ok(())
}

/// Moves the end of a file that is too large to `NAME.1`. Its writer appends, and so continues at the new end.
fn trim(path: &Path, kept_bytes: u64) -> io::Result<()> {
    let size = fs::metadata(path)?.len();
    if size <= LOG_BYTES_MAX {
        return Ok(());
    }
    let mut file = File::options().read(true).write(true).open(path)?;
    file.seek(SeekFrom::Start(size - LOG_BYTES_MAX))?;
    let mut end = Vec::new();
    // The writer may be faster than this read.
    (&file).take(2 * LOG_BYTES_MAX).read_to_end(&mut end)?;
    // Truncating first loses fewer lines, and makes room on a full disk.
    file.set_len(kept_bytes)?;
    fs::write(path.with_extension("1"), end)
}

//! The version numbers of stored formats. `docs/formats.md` lists all formats, and says when a number is raised.

/// The error for a store that a newer version of aft wrote.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the store in {place} was written by a newer aft (format {found}, this aft reads {reads}); upgrade this aft"
)]
pub struct NewerFormat {
    /// The place of the store: a directory, a table, a bucket or the address of a server.
    pub place: String,
    /// The number of the store's format.
    pub found: u64,
    /// The number of the newest format that this program reads.
    pub reads: u64,
}

/// Refuses a store whose format is newer than `reads`.
///
/// # Errors
/// [`NewerFormat`], with the place of the store as `place` returns it.
pub fn refuse_newer(
    found: u64,
    reads: u64,
    place: impl FnOnce() -> String,
) -> Result<(), NewerFormat> {
    if found > reads { Err(NewerFormat { place: place(), found, reads }) } else { Ok(()) }
}

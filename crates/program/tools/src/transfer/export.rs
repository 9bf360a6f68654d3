//! `aft export`: writes the contents of a store as a stream.

use std::io::Write;

use super::source::Source;
use super::{Totals, TransferError, stream};
use aft_config::Config;
use aft_storage::snapshot::SnapshotItem;

/// Writes the contents of the configured store to `out`. After an error, the stream has no end, so no import accepts it.
pub fn export(
    config: &Config,
    commits_only: bool,
    out: impl Write,
    mut progress: impl FnMut(&Totals),
) -> Result<Totals, TransferError> {
    let source = Source::to_copy(config, "", commits_only)?;
    let mut stream = stream::Writer::begin(out).map_err(TransferError::Output)?;
    let mut totals = Totals::default();
    for item in source {
        let item = item?;
        if !matches!(item, SnapshotItem::Checkpoint(_)) {
            totals.add(&item);
            stream.write(&Ok(item)).map_err(TransferError::Output)?;
            progress(&totals);
        }
    }
    stream.finish().map_err(TransferError::Output)?;
    Ok(totals)
}

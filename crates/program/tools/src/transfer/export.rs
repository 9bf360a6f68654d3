//! `aft export`: writes the contents of a store as a stream.

use std::io::Write;

use super::source::Source;
use super::{Copied, CopyOptions, Totals, TransferError, stream};
use aft_config::Config;
use aft_storage::snapshot::SnapshotItem;

/// Writes the contents of the configured store to `out`. After an error, the stream has no end, so no import accepts it.
pub fn export(
    config: &Config,
    options: &CopyOptions,
    out: impl Write,
    mut progress: impl FnMut(&Totals),
) -> Result<Copied, TransferError> {
    let mut source = Source::to_copy(config, "", options)?;
    let mut stream = stream::Writer::begin(out).map_err(TransferError::Output)?;
    let mut totals = Totals::default();
    for item in &mut source {
        let item = item?;
        if !matches!(item, SnapshotItem::Checkpoint(_)) {
            totals.add(&item);
            stream.write(&Ok(item)).map_err(TransferError::Output)?;
            progress(&totals);
        }
    }
    stream.finish().map_err(TransferError::Output)?;
    Ok(Copied { totals, gaps: source.into_gaps() })
}

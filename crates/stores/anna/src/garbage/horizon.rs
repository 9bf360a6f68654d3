//! The record of the [horizon](aft_storage::horizon). Anna has no clock, so the record has only the times.
//!
//! Anna has no conditional write either. So the object's timestamp ranks the records: of two that are written at the same
//! time, the one with the longer retry window stays. The other times cause no wrong answer, and each sidecar adds them again.

use bytes::Bytes;

use crate::kv::KeyValue;
use crate::names;
use crate::objects::lww;
use aft_storage::StorageError;
use aft_storage::horizon::Horizon;
use aft_wire::lattice::Lattice;

/// The lowest bits of the timestamp count the changes that have left the retry window as it was.
const CHANGE_BITS: u32 = 20;
/// The next bits are the retry window in seconds. The bits above them count how often an operator has lowered it.
const WINDOW_BITS: u32 = 30;
const WINDOW_MAX: u64 = (1 << WINDOW_BITS) - 1;

/// The stored record with its timestamp. The record is empty if there is none.
pub(crate) async fn read(kv: &dyn KeyValue) -> Result<(u64, Bytes), StorageError> {
    Ok(lww(kv.get_newest(names::HORIZON).await?)?.unwrap_or_default())
}

/// Returns whether the stored record was `old`, and is `new` afterwards.
pub(crate) async fn replace(
    kv: &dyn KeyValue,
    old: &Bytes,
    new: &Horizon,
) -> Result<bool, StorageError> {
    let (timestamp, stored) = read(kv).await?;
    if stored != old {
        return Ok(false);
    }
    let timestamp = next_timestamp(timestamp, new.retention.retry_window.as_secs());
    kv.put(names::HORIZON, Lattice::Lww { timestamp, value: new.encode() }).await?;
    Ok(read(kv).await?.1 == new.encode())
}

fn next_timestamp(old: u64, window_s: u64) -> u64 {
    let lowerings = old >> (CHANGE_BITS + WINDOW_BITS);
    let ranked =
        |lowerings: u64| (lowerings << WINDOW_BITS | window_s.min(WINDOW_MAX)) << CHANGE_BITS;
    match window_s.min(WINDOW_MAX).cmp(&(old >> CHANGE_BITS & WINDOW_MAX)) {
        std::cmp::Ordering::Greater => ranked(lowerings),
        std::cmp::Ordering::Equal => old + 1,
        std::cmp::Ordering::Less => ranked(lowerings + 1),
    }
}

#[cfg(test)]
mod tests {
    use super::next_timestamp;

    #[test]
    fn a_longer_window_outranks_all_changes_of_a_shorter_one() {
        let (short, long) = (next_timestamp(0, 60), next_timestamp(0, 61));
        assert!(next_timestamp(short, 60) > short);
        assert!(long > next_timestamp(short, 60));
        assert!(next_timestamp(long, 5) > long, "an operator can lower the window");
    }
}

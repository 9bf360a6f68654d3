//! Encodes how far a reader has read the logs, for a caller that keeps this position between two calls.

use serde::Serialize;
use serde::de::DeserializeOwned;

use aft_storage::{LogPosition, StorageError};

/// Decodes a position. An empty one is the beginning of the log.
pub(crate) fn decode<P: DeserializeOwned + Default>(
    position: &LogPosition,
) -> Result<P, StorageError> {
    if position.0.is_empty() {
        return Ok(P::default());
    }
    serde_json::from_slice(&position.0).map_err(|_| {
        StorageError::Refused(
            "this log position belongs to another store; read the log from its beginning".into(),
        )
    })
}

pub(crate) fn encode(position: &impl Serialize) -> Result<LogPosition, StorageError> {
    let bytes = serde_json::to_vec(position)
        .map_err(|error| StorageError::Refused(format!("a log position: {error}")))?;
    Ok(LogPosition(bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_positions_of_this_store_are_decoded() {
        assert_eq!(decode(&encode(&7).unwrap()), Ok(7));
        assert_eq!(decode(&LogPosition::default()), Ok(0));
        let other = LogPosition(bytes::Bytes::from_static(b"\0\x01"));
        assert!(matches!(decode::<u64>(&other), Err(StorageError::Refused(_))));
    }
}

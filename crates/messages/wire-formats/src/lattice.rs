//! Lattice values as Anna's messages carry them: a type and a payload.
//!
//! Anna merges concurrent writes of a key by the rules of the key's lattice type. The first write of a key sets its
//! type (Wu et al., "Anna: A KVS For Any Scale", ICDE 2018).

use bytes::Bytes;
use prost::Message;

use crate::anna::{
    LatticeType, LwwValue, MultiKeyCausalValue, PriorityValue, SetValue, SingleKeyCausalValue,
};

/// Value of a key in Anna.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Lattice {
    /// The last writer wins: Anna keeps the value with the greater timestamp. Of two values with the same timestamp,
    /// Anna keeps the one that arrives later.
    Lww {
        /// Orders the writes of a key; a greater timestamp is newer. All writers of the key must use the same clock or
        /// counter.
        timestamp: u64,
        /// The value. Anna treats an empty value as a missing one.
        value: Bytes,
    },
    /// A set of values. Anna merges two sets into their union.
    Set(Vec<Bytes>),
    /// A value of any other type. Its payload is not decoded.
    Opaque {
        /// Lattice type of the payload.
        kind: LatticeType,
        /// The serialized value.
        payload: Bytes,
    },
}

/// A payload that cannot be decoded as a value of its lattice type.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the payload is not a valid {} value: {reason}", kind.as_str_name())]
pub struct LatticeError {
    /// The lattice type that the message names.
    pub kind: LatticeType,
    /// The decoder's error message.
    pub reason: String,
}

/// Checks that a payload is a value of the given type.
pub fn check(kind: LatticeType, payload: &Bytes) -> Result<(), LatticeError> {
    let payload = payload.clone();
    let parsed = match kind {
        LatticeType::None => {
            return Err(LatticeError { kind, reason: "a value cannot have this type".to_owned() });
        }
        LatticeType::Lww => LwwValue::decode(payload).map(drop),
        LatticeType::Set | LatticeType::OrderedSet => SetValue::decode(payload).map(drop),
        LatticeType::SingleCausal => SingleKeyCausalValue::decode(payload).map(drop),
        LatticeType::MultiCausal => MultiKeyCausalValue::decode(payload).map(drop),
        LatticeType::Priority => PriorityValue::decode(payload).map(drop),
    };
    parsed.map_err(|error| LatticeError { kind, reason: error.to_string() })
}

impl Lattice {
    /// The lattice type, which tells Anna how to merge the value.
    pub fn kind(&self) -> LatticeType {
        match self {
            Self::Lww { .. } => LatticeType::Lww,
            Self::Set(_) => LatticeType::Set,
            Self::Opaque { kind, .. } => *kind,
        }
    }

    /// Merges the values of two replicas. Keeps `self` if the types differ or the type is opaque.
    pub fn merge(self, other: Self) -> Self {
        match (self, other) {
            (Self::Lww { timestamp: one, .. }, newer @ Self::Lww { timestamp, .. })
                if timestamp > one =>
            {
                newer
            }
            (Self::Set(mut values), Self::Set(others)) => {
                values.extend(others);
                values.sort();
                values.dedup();
                Self::Set(values)
            }
            (one, _) => one,
        }
    }

    /// Encodes the value as the payload of a tuple.
    pub fn to_payload(&self) -> Bytes {
        match self {
            Self::Lww { timestamp, value } => {
                LwwValue { timestamp: *timestamp, value: value.clone() }.encode_to_vec().into()
            }
            Self::Set(values) => SetValue { values: values.clone() }.encode_to_vec().into(),
            Self::Opaque { payload, .. } => payload.clone(),
        }
    }

    /// Decodes the payload of a tuple.
    pub fn from_payload(kind: LatticeType, payload: Bytes) -> Result<Self, LatticeError> {
        let bad = |error: prost::DecodeError| LatticeError { kind, reason: error.to_string() };
        Ok(match kind {
            LatticeType::Lww => {
                let LwwValue { timestamp, value } = LwwValue::decode(payload).map_err(bad)?;
                Self::Lww { timestamp, value }
            }
            LatticeType::Set => Self::Set(SetValue::decode(payload).map_err(bad)?.values),
            kind => Self::Opaque { kind, payload },
        })
    }
}

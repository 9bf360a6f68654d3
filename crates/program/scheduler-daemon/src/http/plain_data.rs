//! Reads a result that consists of the types which JSON has, too. It runs no code of a pickle.
//!
//! The reader of `serde-pickle` does not fit: it turns an instance of a class into its attributes or into an empty dict, it
//! takes a dict that occurs twice for a cycle, and it has no limit on depth or memory.

use aft_calls::{CallResult, Encoding};
use dashu_int::IBig;
use foldhash::HashMap;
use serde::ser::Error as _;
use serde::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::DEPTH_MAX;

/// Bounds the memory and the time of a read. A value takes one or two opcodes.
const OPCODES_MAX: usize = 2_000_000;

/// The opcodes of the protocols 2 to 5 that plain data needs, by their names in Python's module `pickle`.
mod opcode {
    pub(super) const APPEND: u8 = b'a';
    pub(super) const APPENDS: u8 = b'e';
    pub(super) const BINFLOAT: u8 = b'G';
    pub(super) const BINGET: u8 = b'h';
    pub(super) const BININT: u8 = b'J';
    pub(super) const BININT1: u8 = b'K';
    pub(super) const BININT2: u8 = b'M';
    pub(super) const BINPUT: u8 = b'q';
    pub(super) const BINUNICODE: u8 = b'X';
    pub(super) const EMPTY_DICT: u8 = b'}';
    pub(super) const EMPTY_LIST: u8 = b']';
    pub(super) const EMPTY_TUPLE: u8 = b')';
    pub(super) const FRAME: u8 = 0x95;
    pub(super) const LONG1: u8 = 0x8a;
    pub(super) const LONG_BINGET: u8 = b'j';
    pub(super) const LONG_BINPUT: u8 = b'r';
    pub(super) const MARK: u8 = b'(';
    pub(super) const MEMOIZE: u8 = 0x94;
    pub(super) const NEWFALSE: u8 = 0x89;
    pub(super) const NEWTRUE: u8 = 0x88;
    pub(super) const NONE: u8 = b'N';
    pub(super) const PROTO: u8 = 0x80;
    pub(super) const SETITEM: u8 = b's';
    pub(super) const SETITEMS: u8 = b'u';
    pub(super) const SHORT_BINUNICODE: u8 = 0x8c;
    pub(super) const STOP: u8 = b'.';
    pub(super) const TUPLE: u8 = b't';
    pub(super) const TUPLE1: u8 = 0x85;
    pub(super) const TUPLE2: u8 = 0x86;
    pub(super) const TUPLE3: u8 = 0x87;
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NotPlain {
    #[error(
        "it has a value that is not exactly a dict, list, tuple, str, int, float, bool or None, such as bytes, a set or a Decimal"
    )]
    OtherType,
    #[error("it has too many values, about a million or more")]
    TooManyValues,
}

/// The index of a node. A pickle names a repeated value only once, so nodes are shared, and may form cycles.
type NodeIndex = usize;

enum Node<'a> {
    None,
    Bool(bool),
    Int(IBig),
    Float(f64),
    Text(&'a str),
    /// A list or a tuple.
    Sequence(Vec<NodeIndex>),
    /// Keys and values in turns.
    Dict(Vec<NodeIndex>),
}

/// A result. Its serialization fails where JSON has no such number or key.
pub(super) struct PlainData<'a> {
    nodes: Vec<Node<'a>>,
    root: NodeIndex,
}

impl<'a> PlainData<'a> {
    pub(super) fn read(result: &'a CallResult) -> Result<Self, NotPlain> {
        match (Encoding::try_from(result.encoding), &*result.body) {
            (Ok(Encoding::String), body) => {
                let text = str::from_utf8(body).map_err(|_| NotPlain::OtherType)?;
                Ok(Self { nodes: vec![Node::Text(text)], root: 0 })
            }
            // A function's own bytes have this encoding, too.
            (Ok(Encoding::Default), [opcode::PROTO, 2..=5, rest @ ..]) => {
                Reader { rest, ..Reader::default() }.read()
            }
            _ => Err(NotPlain::OtherType),
        }
    }
}

/// Pickle's stack machine. Its methods give `None` for anything but plain data.
#[derive(Default)]
struct Reader<'a> {
    rest: &'a [u8],
    nodes: Vec<Node<'a>>,
    stack: Vec<NodeIndex>,
    /// The heights of the stack at the open marks.
    marks: Vec<usize>,
    memo: HashMap<usize, NodeIndex>,
}

impl<'a> Reader<'a> {
    fn read(mut self) -> Result<PlainData<'a>, NotPlain> {
        for _ in 0..OPCODES_MAX {
            if let ([opcode::STOP], &[root]) = (self.rest, &*self.stack) {
                return Ok(PlainData { nodes: self.nodes, root });
            }
            self.step().ok_or(NotPlain::OtherType)?;
        }
        Err(NotPlain::TooManyValues)
    }

    fn step(&mut self) -> Option<()> {
        let [code] = self.array()?;
        match code {
            opcode::FRAME => self.take(8).map(drop)?,
            opcode::MARK => self.marks.push(self.stack.len()),
            opcode::MEMOIZE => self.remember(self.memo.len())?,
            opcode::BINPUT | opcode::LONG_BINPUT => {
                let place = self.number(code == opcode::LONG_BINPUT)?;
                self.remember(place)?;
            }
            opcode::BINGET | opcode::LONG_BINGET => {
                let place = self.number(code == opcode::LONG_BINGET)?;
                self.stack.push(*self.memo.get(&place)?);
            }
            opcode::APPEND | opcode::APPENDS | opcode::SETITEM | opcode::SETITEMS => {
                self.add_items(code)?
            }
            _ => {
                let node = self.new_node(code)?;
                self.stack.push(self.nodes.len());
                self.nodes.push(node);
            }
        }
        Some(())
    }

    fn new_node(&mut self, code: u8) -> Option<Node<'a>> {
        Some(match code {
            opcode::NONE => Node::None,
            opcode::NEWTRUE | opcode::NEWFALSE => Node::Bool(code == opcode::NEWTRUE),
            opcode::BININT1 => Node::Int(u8::from_le_bytes(self.array()?).into()),
            opcode::BININT2 => Node::Int(u16::from_le_bytes(self.array()?).into()),
            opcode::BININT => Node::Int(i32::from_le_bytes(self.array()?).into()),
            opcode::LONG1 => Node::Int(IBig::from_le_bytes(self.counted(false)?)),
            opcode::BINFLOAT => Node::Float(f64::from_be_bytes(self.array()?)),
            opcode::SHORT_BINUNICODE | opcode::BINUNICODE => {
                Node::Text(str::from_utf8(self.counted(code == opcode::BINUNICODE)?).ok()?)
            }
            opcode::EMPTY_DICT => Node::Dict(Vec::new()),
            opcode::EMPTY_LIST | opcode::EMPTY_TUPLE => Node::Sequence(Vec::new()),
            _ => Node::Sequence(self.pop_items(code)?),
        })
    }

    fn add_items(&mut self, code: u8) -> Option<()> {
        let items = self.pop_items(code)?;
        match (self.nodes.get_mut(*self.stack.last()?)?, code) {
            (Node::Sequence(known), opcode::APPEND | opcode::APPENDS) => known.extend(items),
            (Node::Dict(known), opcode::SETITEM | opcode::SETITEMS) if items.len() % 2 == 0 => {
                known.extend(items)
            }
            _ => return None,
        }
        Some(())
    }

    /// The items that an opcode takes from the stack.
    fn pop_items(&mut self, code: u8) -> Option<Vec<NodeIndex>> {
        let count = match code {
            opcode::APPEND | opcode::TUPLE1 => 1,
            opcode::SETITEM | opcode::TUPLE2 => 2,
            opcode::TUPLE3 => 3,
            opcode::APPENDS | opcode::SETITEMS | opcode::TUPLE => {
                self.stack.len().checked_sub(self.marks.pop()?)?
            }
            _ => return None,
        };
        let first = self.stack.len().checked_sub(count)?;
        Some(self.stack.drain(first..).collect())
    }

    fn remember(&mut self, place: usize) -> Option<()> {
        self.memo.insert(place, *self.stack.last()?);
        Some(())
    }

    /// The bytes that follow their number.
    fn counted(&mut self, is_long: bool) -> Option<&'a [u8]> {
        let count = self.number(is_long)?;
        self.take(count)
    }

    /// A number of four bytes, or of one.
    fn number(&mut self, is_long: bool) -> Option<usize> {
        if is_long {
            return u32::from_le_bytes(self.array()?).try_into().ok();
        }
        Some(u8::from_le_bytes(self.array()?).into())
    }

    fn array<const BYTES: usize>(&mut self) -> Option<[u8; BYTES]> {
        self.take(BYTES)?.try_into().ok()
    }

    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.rest.split_off(..bytes)
    }
}

impl Serialize for PlainData<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Part { nodes: &self.nodes, index: self.root, depth: 0, is_key: false }.serialize(serializer)
    }
}

/// A node at one of the places where it occurs.
struct Part<'a> {
    nodes: &'a [Node<'a>],
    index: NodeIndex,
    /// The number of containers around it.
    depth: usize,
    is_key: bool,
}

impl Serialize for Part<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let inner =
            |index, is_key| Part { nodes: self.nodes, index, depth: self.depth + 1, is_key };
        match &self.nodes[self.index] {
            Node::Text(text) => serializer.serialize_str(text),
            Node::Int(integer) if self.is_key => serializer.collect_str(integer),
            _ if self.is_key => Err(S::Error::custom("it has a key that is no str and no int")),
            Node::None => serializer.serialize_unit(),
            Node::Bool(truth) => serializer.serialize_bool(*truth),
            Node::Int(integer) => match i64::try_from(integer) {
                Ok(small) => serializer.serialize_i64(small),
                Err(_) => RawValue::from_string(integer.to_string())
                    .map_err(S::Error::custom)?
                    .serialize(serializer),
            },
            Node::Float(float) if float.is_finite() => serializer.serialize_f64(*float),
            // The library would write null.
            Node::Float(float) => Err(S::Error::custom(format_args!("it has the number {float}"))),
            Node::Sequence(_) | Node::Dict(_) if self.depth == DEPTH_MAX => Err(S::Error::custom(
                format_args!("it has a cycle, or more than {DEPTH_MAX} levels"),
            )),
            Node::Sequence(items) => {
                serializer.collect_seq(items.iter().map(|item| inner(*item, false)))
            }
            Node::Dict(items) => {
                let (pairs, _) = items.as_chunks::<2>();
                serializer.collect_map(
                    pairs.iter().map(|[key, value]| (inner(*key, true), inner(*value, false))),
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use fastrand::Rng;

    use super::*;
    use crate::damage::damaged;

    /// `row = {"k": (1, -2.5)}; pickle.dumps([row, row, 2**64, None], 3)`
    const SHARED_ROW: &[u8] =
        b"\x80\x03]q\x00(}q\x01X\x01\x00\x00\x00kq\x02K\x01G\xc0\x04\0\0\0\0\0\0\x86q\x03sh\x01\
                                \x8a\x09\0\0\0\0\0\0\0\0\x01Ne.";

    fn json_of(body: Bytes) -> Option<String> {
        let result = CallResult { body, ..CallResult::default() };
        serde_json::to_string(&PlainData::read(&result).ok()?).ok()
    }

    #[test]
    fn a_shared_value_is_written_at_each_place() {
        let expected = r#"[{"k":[1,-2.5]},{"k":[1,-2.5]},18446744073709551616,null]"#;
        assert_eq!(json_of(SHARED_ROW.into()).unwrap(), expected);
    }

    #[test]
    fn a_deep_pickle_does_not_exhaust_the_stack() {
        let deep = [&b"\x80\x04N"[..], &[opcode::TUPLE1; 100_000], b"."].concat();
        assert_eq!(json_of(deep.into()), None);
    }

    #[test]
    fn any_bytes_give_valid_json_or_none() {
        let mut random = Rng::with_seed(1);
        let converted = (0..20_000).filter_map(|_| json_of(damaged(&mut random, SHARED_ROW)));
        let checked = converted.map(|json| RawValue::from_string(json).unwrap());
        assert!((1..20_000).contains(&checked.count()));
    }
}

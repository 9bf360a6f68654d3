//! Finds the values that JSON would change in silence.
//!
//! JSON writes `null` for `None`, for `Some` of a value that is `null` itself, and for a float that is not finite.

use serde::Serialize;
use serde::ser::{self, Error as _, Serializer};
use serde_json::Error;

/// Whether the JSON of a value reads back as an equal value, as far as its serialization tells.
pub(crate) fn survives_json<T: Serialize>(value: &T) -> bool {
    value.serialize(Probe).is_ok()
}

/// What JSON makes of a value.
enum Written {
    Null,
    Other,
}

/// A serializer that writes nothing, and fails at a value that JSON would change.
struct Probe;

type Probed = Result<Written, Error>;

macro_rules! plain {
    ($($method:ident($($argument:ty),*) -> $result:ty = $value:expr;)*) => {$(
        fn $method(self, $(_: $argument),*) -> Result<$result, Error> {
            Ok($value)
        }
    )*};
}

macro_rules! scalars {
    ($($method:ident: $scalar:ty),*) => {
        plain! { $($method($scalar) -> Written = Written::Other;)* }
    };
}

impl Serializer for Probe {
    type Ok = Written;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8],
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128
    }

    plain! {
        serialize_none() -> Written = Written::Null;
        serialize_unit() -> Written = Written::Null;
        serialize_unit_struct(&'static str) -> Written = Written::Null;
        serialize_unit_variant(&'static str, u32, &'static str) -> Written = Written::Other;
        serialize_seq(Option<usize>) -> Self = Self;
        serialize_tuple(usize) -> Self = Self;
        serialize_tuple_struct(&'static str, usize) -> Self = Self;
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> Self = Self;
        serialize_map(Option<usize>) -> Self = Self;
        serialize_struct(&'static str, usize) -> Self = Self;
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> Self = Self;
    }

    fn serialize_f32(self, number: f32) -> Probed {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Probed {
        if number.is_finite() { Ok(Written::Other) } else { Err(Error::custom("not finite")) }
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Probed {
        match value.serialize(self)? {
            Written::Null => Err(Error::custom("reads back as None")),
            Written::Other => Ok(Written::Other),
        }
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Probed {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        value: &T,
    ) -> Probed {
        value.serialize(self).map(|_| Written::Other)
    }
}

macro_rules! compounds {
    ($($compound:ident: $($method:ident($($name:ty)?)),*;)*) => {$(
        impl ser::$compound for Probe {
            type Ok = Written;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> Result<(), Error> {
                part.serialize(Self).map(|_| ())
            })*

            fn end(self) -> Probed {
                Ok(Written::Other)
            }
        }
    )*};
}

compounds! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key(), serialize_value();
    SerializeStruct: serialize_field(&'static str);
    SerializeStructVariant: serialize_field(&'static str);
}

//! Finds the parts of a value that a codec would accept, but read back as something else.

use std::fmt::Display;

use serde::de::value::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

type Checked = Result<(), Error>;

/// Fails if JSON would write `null` for a number.
pub(super) fn check_json(value: &impl Serialize) -> Checked {
    value.serialize(Check { is_json: true })
}

/// Fails if a field is omitted. Bincode has no field names, so it would read the following bytes as that field.
pub(super) fn check_bincode(value: &impl Serialize) -> Checked {
    value.serialize(Check { is_json: false })
}

/// A serializer that writes nothing.
#[derive(Clone, Copy)]
struct Check {
    is_json: bool,
}

/// Defines the methods of a serializer that accept any arguments.
macro_rules! accept {
    ($($method:ident($($argument:ty),*)),*) => {
        $(fn $method(self, $(_: $argument),*) -> Checked {
            Ok(())
        })*
    };
}

/// Defines the methods of a serializer that begin a value with several parts.
macro_rules! begin {
    ($($method:ident($($argument:ty),*) -> $parts:ident),*) => {
        $(type $parts = Self;

        fn $method(self, $(_: $argument),*) -> Result<Self, Error> {
            Ok(self)
        })*
    };
}

type Name = &'static str;

impl Serializer for Check {
    type Ok = ();
    type Error = Error;

    accept! {
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_unit(), serialize_none(), serialize_unit_struct(Name), serialize_unit_variant(Name, u32, Name)
    }

    begin! {
        serialize_seq(Option<usize>) -> SerializeSeq,
        serialize_map(Option<usize>) -> SerializeMap,
        serialize_tuple(usize) -> SerializeTuple,
        serialize_tuple_struct(Name, usize) -> SerializeTupleStruct,
        serialize_tuple_variant(Name, u32, Name, usize) -> SerializeTupleVariant,
        serialize_struct(Name, usize) -> SerializeStruct,
        serialize_struct_variant(Name, u32, Name, usize) -> SerializeStructVariant
    }

    fn serialize_f32(self, number: f32) -> Checked {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Checked {
        if self.is_json && !number.is_finite() {
            return Err(Error::custom("JSON has no NaN or infinity; use the codec `Bincode`"));
        }
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Checked {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Checked {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: Name,
        _: u32,
        _: Name,
        value: &T,
    ) -> Checked {
        value.serialize(self)
    }

    fn collect_str<T: Display + ?Sized>(self, _: &T) -> Checked {
        Ok(())
    }

    fn is_human_readable(&self) -> bool {
        self.is_json
    }
}

/// Implements the traits through which a serializer receives the parts of a value.
macro_rules! check_parts {
    ($($parts:ident: $($method:ident($($name:ty)?)),+ $(and $skip:ident)?;)*) => {
        $(impl ser::$parts for Check {
            type Ok = ();
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $(_: $name,)? part: &T) -> Checked {
                part.serialize(*self)
            })+

            $(fn $skip(&mut self, field: Name) -> Checked {
                if self.is_json {
                    return Ok(());
                }
                Err(Error::custom(format!("Bincode cannot omit the field `{field}`; remove `skip_serializing_if`")))
            })?

            fn end(self) -> Checked {
                Ok(())
            }
        })*
    };
}

check_parts! {
    SerializeSeq: serialize_element();
    SerializeMap: serialize_key(), serialize_value();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeStruct: serialize_field(Name) and skip_field;
    SerializeStructVariant: serialize_field(Name) and skip_field;
}

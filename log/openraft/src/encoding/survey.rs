//! A serializer that writes nothing, and records what MessagePack would lose of a value.

use std::hash::{BuildHasher, Hash};

use foldhash::quality::FixedState;
use rmp_serde::encode::Error;
use serde::ser::{self, Error as _, Serialize, Serializer};

pub(super) struct Survey {
    /// A hash of all that the value shows to serde, including the names of its types and the widths of its numbers.
    ///
    /// It ignores the order of elements, which differs between equal hash maps, and which no encoding changes.
    pub(super) fingerprint: u64,
    /// For each nil in the value's encoding, the number of `Some`s around it.
    pub(super) some_counts: Vec<u8>,
}

impl Survey {
    /// Surveys `value`. Fails if it has more than `max_depth` levels of collections, structs and variants.
    pub(super) fn of(value: &impl Serialize, max_depth: usize) -> Result<Self, Error> {
        let mut some_counts = Vec::new();
        let root = Node { some_counts: &mut some_counts, somes: 0, levels_left: max_depth };
        let fingerprint = value.serialize(root)?;
        Ok(Self { fingerprint, some_counts })
    }
}

/// Surveys one value, and returns its fingerprint.
struct Node<'a> {
    some_counts: &'a mut Vec<u8>,
    /// The number of `Some`s that are directly around the value.
    somes: u8,
    levels_left: usize,
}

/// Surveys the children of a value.
struct Children<'a> {
    some_counts: &'a mut Vec<u8>,
    levels_left: usize,
    /// The sum of the children's fingerprints, and of one for the parent's type.
    sum: u64,
    /// The fingerprint of the map key whose value is next.
    key: u64,
}

fn hash(value: impl Hash) -> u64 {
    FixedState::default().hash_one(value)
}

impl<'a> Node<'a> {
    fn nil(self, kind: &str) -> u64 {
        self.some_counts.push(self.somes);
        hash(kind)
    }

    fn children(self, kind: impl Hash) -> Result<Children<'a>, Error> {
        let levels_left = self.levels_left.checked_sub(1).ok_or_else(too_deep)?;
        Ok(Children { some_counts: self.some_counts, levels_left, sum: hash(kind), key: 0 })
    }
}

impl Children<'_> {
    fn survey<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<u64, Error> {
        value.serialize(Node { some_counts: self.some_counts, somes: 0, levels_left: self.levels_left })
    }

    fn add<T: Serialize + ?Sized>(&mut self, key: impl Hash, value: &T) -> Result<(), Error> {
        let fingerprint = self.survey(value)?;
        self.sum = self.sum.wrapping_add(hash((key, fingerprint)));
        Ok(())
    }
}

fn too_deep() -> Error {
    Error::custom("it is nested too deeply")
}

macro_rules! hash_primitives {
    ($($method:ident($type:ty),)*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            Ok(hash((stringify!($type), value)))
        }
    )*};
}

impl<'a> Serializer for Node<'a> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Children<'a>;
    type SerializeTuple = Children<'a>;
    type SerializeTupleStruct = Children<'a>;
    type SerializeTupleVariant = Children<'a>;
    type SerializeMap = Children<'a>;
    type SerializeStruct = Children<'a>;
    type SerializeStructVariant = Children<'a>;

    hash_primitives! {
        serialize_bool(bool),
        serialize_i8(i8),
        serialize_i16(i16),
        serialize_i32(i32),
        serialize_i64(i64),
        serialize_i128(i128),
        serialize_u8(u8),
        serialize_u16(u16),
        serialize_u32(u32),
        serialize_u64(u64),
        serialize_u128(u128),
        serialize_char(char),
        serialize_str(&str),
        serialize_bytes(&[u8]),
    }

    fn serialize_f32(self, value: f32) -> Result<u64, Error> {
        Ok(hash(("f32", value.to_bits())))
    }

    fn serialize_f64(self, value: f64) -> Result<u64, Error> {
        Ok(hash(("f64", value.to_bits())))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(self.nil("none"))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(self.nil("unit"))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        let somes = self.somes.checked_add(1).ok_or_else(too_deep)?;
        Ok(hash(("some", value.serialize(Self { somes, ..self })?)))
    }

    /// Passes the `Some`s on, because a newtype is encoded as its contents.
    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        Ok(hash((name, value.serialize(self)?)))
    }

    /// Counts no nil, because a unit struct is encoded as an empty array.
    fn serialize_unit_struct(self, name: &'static str) -> Result<u64, Error> {
        Ok(hash(name))
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, _: &'static str) -> Result<u64, Error> {
        Ok(hash((name, index)))
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        let mut children = self.children((name, index))?;
        children.add((), value)?;
        Ok(children.sum)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Children<'a>, Error> {
        self.children("seq")
    }

    fn serialize_tuple(self, _: usize) -> Result<Children<'a>, Error> {
        self.children("tuple")
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Children<'a>, Error> {
        self.children(name)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Children<'a>, Error> {
        self.children((name, index))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Children<'a>, Error> {
        self.children("map")
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Children<'a>, Error> {
        self.children(name)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        _: &'static str,
        _: usize,
    ) -> Result<Children<'a>, Error> {
        self.children((name, index))
    }
}

/// Implements the traits whose children have a name, or no key at all.
macro_rules! add_children {
    ($($trait:ident::$method:ident($($name:ident)?),)*) => {$(
        impl ser::$trait for Children<'_> {
            type Ok = u64;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Result<(), Error> {
                self.add(($($name,)?), value)
            }

            fn end(self) -> Result<u64, Error> {
                Ok(self.sum)
            }
        }
    )*};
}

add_children! {
    SerializeSeq::serialize_element(),
    SerializeTuple::serialize_element(),
    SerializeTupleStruct::serialize_field(),
    SerializeTupleVariant::serialize_field(),
    SerializeStruct::serialize_field(name),
    SerializeStructVariant::serialize_field(name),
}

impl ser::SerializeMap for Children<'_> {
    type Ok = u64;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.key = self.survey(key)?;
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.add(self.key, value)
    }

    fn end(self) -> Result<u64, Error> {
        Ok(self.sum)
    }
}

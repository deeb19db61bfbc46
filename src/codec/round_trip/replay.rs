//! A deserializer that replays a [`Trace`], and fails where `Deserialize` requests something other
//! than what `Serialize` wrote.
//!
//! It offers elements exactly as bincode does, by the reader's count for tuples and structs and by
//! the writer's for sequences and maps.

use std::hash::{DefaultHasher, Hash, Hasher};

use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, SeqAccess, Visitor,
};

use super::tokens::{Mismatch, SerdeToken, Trace, TraceCursor};

/// Checks that `T` reads `trace` as it was written.
///
/// The list of names that an enum passes to a deserializer includes aliases, so it does not reveal
/// which variant an index selects. The trace is therefore replayed twice, identifying variants
/// first by index, as bincode does, and then by name. Both must select the same variants.
pub(super) fn check<T: DeserializeOwned>(trace: &Trace) -> Result<(), Mismatch> {
    let mut replay = TraceReplay {
        cursor: trace.cursor(),
        identify: IdentifyVariants::ByIndex(Vec::new()),
    };
    let by_index = T::deserialize(&mut replay).map(drop);

    // Misread variants often fail later with a vaguer error, so compare them even after a failure.
    if let IdentifyVariants::ByIndex(selected) = replay.identify
        && !selected.is_empty()
    {
        T::deserialize(&mut TraceReplay {
            cursor: trace.cursor(),
            identify: IdentifyVariants::ByName(selected.into_iter()),
        })?;
    }

    by_index
}

/// How a replay identifies enum variants. `ByIndex` records a hash of the discriminant of each
/// identifier that `Deserialize` selects, and `ByName` compares against those hashes.
enum IdentifyVariants {
    ByIndex(Vec<u64>),
    ByName(std::vec::IntoIter<u64>),
}

fn discriminant_hash<T>(identifier: &T) -> u64 {
    let mut hasher = DefaultHasher::new();
    std::mem::discriminant(identifier).hash(&mut hasher);
    hasher.finish()
}

struct TraceReplay<'de> {
    cursor: TraceCursor<'de>,
    identify: IdentifyVariants,
}

impl<'de> TraceReplay<'de> {
    fn expect(&mut self, token: SerdeToken) -> Result<(), Mismatch> {
        self.cursor.skip(token).ok_or(Mismatch::Shape)
    }

    fn bytes(&mut self) -> Result<&'de [u8], Mismatch> {
        match self.cursor.next()? {
            SerdeToken::Bytes(len) => Ok(self.cursor.bytes(len)),
            _ => Err(Mismatch::Shape),
        }
    }

    /// Skips omitted fields, which is harmless unless the reader expects one of them.
    fn skip_omitted(&mut self, expected: &[&str]) -> Result<(), Mismatch> {
        while let Some(SerdeToken::Omitted(name)) = self.cursor.peek() {
            if expected.contains(&name) {
                return Err(Mismatch::OmittedField(name));
            }
            self.cursor.next()?;
        }
        Ok(())
    }

    /// Lets `visit` read up to `len` parts, and checks that it has left none unread.
    fn parts<T>(
        &mut self,
        len: usize,
        fields: Option<&'static [&'static str]>,
        visit: impl FnOnce(ReplayedParts<'_, 'de>) -> Result<T, Mismatch>,
    ) -> Result<T, Mismatch> {
        let value = visit(ReplayedParts {
            replay: self,
            remaining: len,
            fields,
            next_field: 0,
        })?;

        self.skip_omitted(&[])?;
        self.expect(SerdeToken::End)?;
        Ok(value)
    }
}

macro_rules! scalars {
    ($($method:ident: $token:pat => $visit:ident($value:expr);)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
            match self.cursor.next()? {
                $token => visitor.$visit($value),
                _ => Err(Mismatch::Shape),
            }
        }
    )+};
}

fn narrow<Wide, Narrow: TryFrom<Wide>>(number: Wide) -> Result<Narrow, Mismatch> {
    Narrow::try_from(number).map_err(|_| Mismatch::Shape)
}

impl<'de> Deserializer<'de> for &mut TraceReplay<'de> {
    type Error = Mismatch;

    scalars! {
        deserialize_bool: SerdeToken::Bool(value) => visit_bool(value);
        deserialize_u8: SerdeToken::U8(value) => visit_u8(value);
        deserialize_u16: SerdeToken::Unsigned(value) => visit_u16(narrow(value)?);
        deserialize_u32: SerdeToken::Unsigned(value) => visit_u32(narrow(value)?);
        deserialize_u64: SerdeToken::Unsigned(value) => visit_u64(narrow(value)?);
        deserialize_u128: SerdeToken::Unsigned(value) => visit_u128(value);
        deserialize_i8: SerdeToken::I8(value) => visit_i8(value);
        deserialize_i16: SerdeToken::Signed(value) => visit_i16(narrow(value)?);
        deserialize_i32: SerdeToken::Signed(value) => visit_i32(narrow(value)?);
        deserialize_i64: SerdeToken::Signed(value) => visit_i64(narrow(value)?);
        deserialize_i128: SerdeToken::Signed(value) => visit_i128(value);
        deserialize_f32: SerdeToken::F32(bits) => visit_f32(f32::from_bits(bits));
        deserialize_f64: SerdeToken::F64(bits) => visit_f64(f64::from_bits(bits));
        deserialize_char: SerdeToken::Char(value) => visit_char(value);
    }

    /// Fails, because bincode does not support self-describing reads either.
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Mismatch> {
        Err(Mismatch::Shape)
    }

    serde::forward_to_deserialize_any!(identifier ignored_any);

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_borrowed_str(str::from_utf8(self.bytes()?).map_err(|_| Mismatch::Shape)?)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_string(String::from_utf8(self.bytes()?.into()).map_err(|_| Mismatch::Shape)?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        visitor.visit_byte_buf(self.bytes()?.into())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.cursor.next()? {
            SerdeToken::None => visitor.visit_none(),
            SerdeToken::Some => visitor.visit_some(self),
            _ => Err(Mismatch::Shape),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.expect(SerdeToken::Unit)?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_unit(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.cursor.next()? {
            SerdeToken::Seq(len) => self.parts(len, None, |parts| visitor.visit_seq(parts)),
            _ => Err(Mismatch::Shape),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.cursor.next()? {
            SerdeToken::Map(len) => self.parts(len, None, |parts| visitor.visit_map(parts)),
            _ => Err(Mismatch::Shape),
        }
    }

    fn deserialize_tuple<V: Visitor<'de>>(
        self,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.expect(SerdeToken::Tuple)?;
        self.parts(len, None, |parts| visitor.visit_seq(parts))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.expect(SerdeToken::Tuple)?;
        self.parts(fields.len(), Some(fields), |parts| visitor.visit_seq(parts))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        // Check the name here, because an enum with `#[serde(other)]` would accept any name.
        if matches!(self.identify, IdentifyVariants::ByName(_))
            && let Some(SerdeToken::Variant(_, name)) = self.cursor.peek()
            && !variants.contains(&name)
        {
            return Err(Mismatch::UnknownName(name));
        }
        visitor.visit_enum(self)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

impl<'de> de::EnumAccess<'de> for &mut TraceReplay<'de> {
    type Error = Mismatch;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Mismatch> {
        let SerdeToken::Variant(index, name) = self.cursor.next()? else {
            return Err(Mismatch::Shape);
        };

        match &mut self.identify {
            IdentifyVariants::ByIndex(selected) => {
                let identifier = seed.deserialize(index.into_deserializer())?;
                selected.push(discriminant_hash(&identifier));
                Ok((identifier, self))
            }
            IdentifyVariants::ByName(selected) => {
                let identifier = seed.deserialize(name.into_deserializer())?;
                match selected.next() {
                    Some(hash) if hash == discriminant_hash(&identifier) => Ok((identifier, self)),
                    Some(_) => Err(Mismatch::MovedVariant(name)),
                    None => Err(Mismatch::Shape),
                }
            }
        }
    }
}

impl<'de> de::VariantAccess<'de> for &mut TraceReplay<'de> {
    type Error = Mismatch;

    fn unit_variant(self) -> Result<(), Mismatch> {
        self.expect(SerdeToken::Unit)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Mismatch> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_tuple(len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// The elements of a sequence or tuple, the entries of a map, or the fields of a struct.
struct ReplayedParts<'a, 'de> {
    replay: &'a mut TraceReplay<'de>,
    remaining: usize,
    /// The reader's field names and their aliases, in declaration order, if it reads a struct.
    fields: Option<&'static [&'static str]>,
    /// The position in `fields` after the previous field.
    next_field: usize,
}

impl ReplayedParts<'_, '_> {
    /// Checks that the written names occur in the reader's order. If the reader also consumes
    /// exactly as many fields as were written, both sides agree on every field.
    fn check_field(&mut self, name: &'static str) -> Result<(), Mismatch> {
        let Some(fields) = self.fields else {
            return Ok(());
        };
        match fields.iter().position(|field| *field == name) {
            None => Err(Mismatch::UnknownName(name)),
            Some(position) if position < self.next_field => Err(Mismatch::MovedField(name)),
            Some(position) => {
                self.next_field = position + 1;
                Ok(())
            }
        }
    }
}

impl<'de> SeqAccess<'de> for ReplayedParts<'_, 'de> {
    type Error = Mismatch;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        if self.remaining == 0 {
            return Ok(None);
        }

        self.remaining -= 1;

        self.replay.skip_omitted(self.fields.unwrap_or_default())?;
        if let Some(SerdeToken::Field(name)) = self.replay.cursor.peek() {
            self.check_field(name)?;
            self.replay.cursor.next()?;
        }

        seed.deserialize(&mut *self.replay).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

impl<'de> de::MapAccess<'de> for ReplayedParts<'_, 'de> {
    type Error = Mismatch;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Mismatch> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Mismatch> {
        seed.deserialize(&mut *self.replay)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining)
    }
}

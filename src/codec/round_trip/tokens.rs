//! A serializer that turns a value into tokens, which keep the names and types that bincode drops.
//!
//! Types that bincode writes alike share a token: all wide unsigned integers, strings and byte
//! strings, structs and tuples. Newtypes have no token.

use std::fmt::Display;

use serde::{Serialize, de, ser};

/// The maximum number of tokens in a [`Trace`]. A cell's size limit does not bound them, because
/// values such as `()` are encoded in zero bytes.
const TRACE_TOKENS_MAX: usize = 8 * 1024 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SerdeToken {
    Unit,
    Bool(bool),
    U8(u8),
    I8(i8),
    Unsigned(u128),
    Signed(i128),
    /// Floats are kept as bits, so that NaN equals itself.
    F32(u32),
    F64(u64),
    Char(char),
    /// A string or byte string of this length. [`TokenSink::bytes`] gets its contents.
    Bytes(usize),
    None,
    Some,
    /// Opens a sequence with this many elements.
    Seq(usize),
    /// Opens a map with this many entries.
    Map(usize),
    /// Opens a tuple or struct.
    Tuple,
    /// Precedes each field of a struct and, in [`tokenize_named`], each named type.
    Field(&'static str),
    /// Stands for a field that `skip_serializing_if` leaves out.
    Omitted(&'static str),
    /// Precedes the contents of an enum variant, which are [`SerdeToken::Unit`] if it has none.
    Variant(u32, &'static str),
    /// Closes a sequence, map, tuple or struct.
    End,
}

/// How writing and reading a value disagree.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(in crate::codec) enum Mismatch {
    #[error("the field `{0}` is omitted when writing, but expected when reading")]
    OmittedField(&'static str),
    #[error("the field `{0}` would be read back as another field")]
    MovedField(&'static str),
    #[error("the variant `{0}` would be read back as another variant")]
    MovedVariant(&'static str),
    #[error("`{0}` is written, but Deserialize does not know that name")]
    UnknownName(&'static str),
    #[error("Deserialize reads other fields or types than Serialize writes")]
    Shape,
    #[error("it would be read back as another value, as `Some(None)` is read as `None`")]
    Changed,
    #[error("it has more than {TRACE_TOKENS_MAX} parts, too many to verify")]
    TooManyParts,
    /// The type's own message is dropped, because it can quote the value.
    #[error("its Serialize or Deserialize fails")]
    Custom,
}

impl Mismatch {
    /// Returns whether the value is certainly misread. Other mismatches also occur in types that
    /// work, such as those with `rename(serialize = "...")`.
    pub(super) fn is_conclusive(&self) -> bool {
        matches!(
            self,
            Self::OmittedField(_) | Self::MovedField(_) | Self::MovedVariant(_)
        )
    }
}

impl ser::Error for Mismatch {
    fn custom<T: Display>(_: T) -> Self {
        Self::Custom
    }
}

impl de::Error for Mismatch {
    fn custom<T: Display>(_: T) -> Self {
        Self::Custom
    }
}

/// Consumes the tokens of one value.
pub(super) trait TokenSink: Default {
    fn token(&mut self, token: SerdeToken) -> Result<(), Mismatch>;

    /// Receives the contents of the preceding [`SerdeToken::Bytes`].
    fn bytes(&mut self, _contents: &[u8]) {}
}

/// All tokens of a value, and the contents of its strings in the same order.
#[derive(Default)]
pub(super) struct Trace {
    tokens: Vec<SerdeToken>,
    bytes: Vec<u8>,
}

impl Trace {
    pub(super) fn cursor(&self) -> TraceCursor<'_> {
        TraceCursor {
            tokens: &self.tokens,
            bytes: &self.bytes,
        }
    }
}

/// The unread remainder of a [`Trace`].
pub(super) struct TraceCursor<'a> {
    tokens: &'a [SerdeToken],
    bytes: &'a [u8],
}

impl<'a> TraceCursor<'a> {
    pub(super) fn peek(&self) -> Option<SerdeToken> {
        self.tokens.first().copied()
    }

    pub(super) fn next(&mut self) -> Result<SerdeToken, Mismatch> {
        let token = self.tokens.split_off_first();
        token.copied().ok_or(Mismatch::Shape)
    }

    /// Consumes the next token if it equals `token`, and returns whether it did.
    pub(super) fn skip(&mut self, token: SerdeToken) -> bool {
        let is_next = self.peek() == Some(token);
        if is_next {
            self.tokens = &self.tokens[1..];
        }
        is_next
    }

    /// Consumes the next value if it is a unit such as `Value::Null`, in any wrappers, and returns
    /// whether it did.
    pub(super) fn skip_null(&mut self) -> bool {
        let is_wrapper = |it: &&SerdeToken| matches!(it, SerdeToken::Some | SerdeToken::Field(_));
        let wrappers = self.tokens.iter().take_while(is_wrapper).count();
        let [SerdeToken::Unit, rest @ ..] = &self.tokens[wrappers..] else {
            return false;
        };

        self.tokens = rest;
        true
    }

    /// Consumes the contents of the [`SerdeToken::Bytes`] that was just read.
    pub(super) fn bytes(&mut self, len: usize) -> &'a [u8] {
        self.bytes.split_off(..len).unwrap_or_default()
    }
}

impl TokenSink for Trace {
    fn token(&mut self, token: SerdeToken) -> Result<(), Mismatch> {
        if self.tokens.len() == TRACE_TOKENS_MAX {
            return Err(Mismatch::TooManyParts);
        }
        self.tokens.push(token);
        Ok(())
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }
}

/// Feeds the tokens of `value` to a new sink, and returns the sink.
pub(super) fn tokenize<S: TokenSink>(value: &impl Serialize) -> Result<S, Mismatch> {
    let mut tokenizer = Tokenizer::<S, false>(S::default());
    value.serialize(&mut tokenizer)?;
    Ok(tokenizer.0)
}

/// Tokenizes `value` as a self-describing format sees it. Type names are included, because they are
/// all that distinguishes some untagged variants.
pub(super) fn tokenize_named<S: TokenSink>(value: &impl Serialize) -> Result<S, Mismatch> {
    let mut tokenizer = Tokenizer::<S, true>(S::default());
    value.serialize(&mut tokenizer)?;
    Ok(tokenizer.0)
}

/// Feeds tokens to the sink `S`. `NAMED` selects the self-describing format instead of bincode.
struct Tokenizer<S, const NAMED: bool>(S);

impl<S: TokenSink, const NAMED: bool> Tokenizer<S, NAMED> {
    fn open(&mut self, token: SerdeToken) -> Result<&mut Self, Mismatch> {
        self.0.token(token)?;
        Ok(self)
    }

    fn type_name(&mut self, name: &'static str) -> Result<&mut Self, Mismatch> {
        if NAMED {
            self.0.token(SerdeToken::Field(name))?;
        }
        Ok(self)
    }
}

/// Returns the length for the token of a sequence or map. Only bincode needs it in advance, so it
/// is always zero for the self-describing format.
fn length<const NAMED: bool>(len: Option<usize>) -> Result<usize, Mismatch> {
    if NAMED {
        Ok(0)
    } else {
        len.ok_or(Mismatch::Shape)
    }
}

macro_rules! scalars {
    ($($method:ident($value:ident: $type:ty) => $token:expr;)+) => {$(
        fn $method(self, $value: $type) -> Result<(), Mismatch> {
            self.0.token($token)
        }
    )+};
}

impl<S: TokenSink, const NAMED: bool> ser::Serializer for &mut Tokenizer<S, NAMED> {
    type Ok = ();
    type Error = Mismatch;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars! {
        serialize_bool(value: bool) => SerdeToken::Bool(value);
        serialize_u8(value: u8) => SerdeToken::U8(value);
        serialize_u16(value: u16) => SerdeToken::Unsigned(value.into());
        serialize_u32(value: u32) => SerdeToken::Unsigned(value.into());
        serialize_u64(value: u64) => SerdeToken::Unsigned(value.into());
        serialize_u128(value: u128) => SerdeToken::Unsigned(value);
        serialize_i8(value: i8) => SerdeToken::I8(value);
        serialize_i16(value: i16) => SerdeToken::Signed(value.into());
        serialize_i32(value: i32) => SerdeToken::Signed(value.into());
        serialize_i64(value: i64) => SerdeToken::Signed(value.into());
        serialize_i128(value: i128) => SerdeToken::Signed(value);
        serialize_f32(value: f32) => SerdeToken::F32(value.to_bits());
        serialize_f64(value: f64) => SerdeToken::F64(value.to_bits());
        serialize_char(value: char) => SerdeToken::Char(value);
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), Mismatch> {
        self.type_name(name)?.serialize_unit()
    }

    fn serialize_str(self, value: &str) -> Result<(), Mismatch> {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<(), Mismatch> {
        self.0.token(SerdeToken::Bytes(value.len()))?;
        self.0.bytes(value);
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Mismatch> {
        self.0.token(SerdeToken::None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Mismatch> {
        value.serialize(self.open(SerdeToken::Some)?)
    }

    fn serialize_unit(self) -> Result<(), Mismatch> {
        self.0.token(SerdeToken::Unit)
    }

    fn serialize_unit_variant(
        self,
        _name: &'static str,
        index: u32,
        variant: &'static str,
    ) -> Result<(), Mismatch> {
        self.open(SerdeToken::Variant(index, variant))?
            .serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        value: &T,
    ) -> Result<(), Mismatch> {
        value.serialize(self.type_name(name)?)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Mismatch> {
        value.serialize(self.open(SerdeToken::Variant(index, variant))?)
    }

    fn serialize_seq(self, len: Option<usize>) -> Result<Self, Mismatch> {
        self.open(SerdeToken::Seq(length::<NAMED>(len)?))
    }

    fn serialize_map(self, len: Option<usize>) -> Result<Self, Mismatch> {
        self.open(SerdeToken::Map(length::<NAMED>(len)?))
    }

    fn serialize_tuple(self, _len: usize) -> Result<Self, Mismatch> {
        self.open(SerdeToken::Tuple)
    }

    fn serialize_tuple_struct(self, name: &'static str, _len: usize) -> Result<Self, Mismatch> {
        self.type_name(name)?.open(SerdeToken::Tuple)
    }

    fn serialize_struct(self, name: &'static str, _len: usize) -> Result<Self, Mismatch> {
        self.type_name(name)?.open(SerdeToken::Tuple)
    }

    fn serialize_tuple_variant(
        self,
        _name: &'static str,
        index: u32,
        variant: &'static str,
        _len: usize,
    ) -> Result<Self, Mismatch> {
        self.open(SerdeToken::Variant(index, variant))?
            .open(SerdeToken::Tuple)
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        len: usize,
    ) -> Result<Self, Mismatch> {
        self.serialize_tuple_variant(name, index, variant, len)
    }

    /// Matches the format, because types such as `IpAddr` choose their form by it.
    fn is_human_readable(&self) -> bool {
        NAMED
    }
}

macro_rules! unnamed_parts {
    ($($compound:ident: $($method:ident),+;)+) => {$(
        impl<S: TokenSink, const NAMED: bool> ser::$compound for &mut Tokenizer<S, NAMED> {
            type Ok = ();
            type Error = Mismatch;

            $(fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Mismatch> {
                value.serialize(&mut **self)
            })+

            fn end(self) -> Result<(), Mismatch> {
                self.0.token(SerdeToken::End)
            }
        }
    )+};
}

unnamed_parts! {
    SerializeSeq: serialize_element;
    SerializeTuple: serialize_element;
    SerializeTupleStruct: serialize_field;
    SerializeTupleVariant: serialize_field;
    SerializeMap: serialize_key, serialize_value;
}

macro_rules! named_parts {
    ($($compound:ident),+) => {$(
        impl<S: TokenSink, const NAMED: bool> ser::$compound for &mut Tokenizer<S, NAMED> {
            type Ok = ();
            type Error = Mismatch;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), Mismatch> {
                value.serialize(self.open(SerdeToken::Field(name))?)
            }

            /// Only `skip_serializing_if` calls this; `#[serde(skip)]` fields do not exist for
            /// either side.
            fn skip_field(&mut self, name: &'static str) -> Result<(), Mismatch> {
                self.0.token(SerdeToken::Omitted(name))
            }

            fn end(self) -> Result<(), Mismatch> {
                self.0.token(SerdeToken::End)
            }
        }
    )+};
}

named_parts!(SerializeStruct, SerializeStructVariant);

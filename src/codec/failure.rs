//! Says why bytes do not decode as a type, without revealing them.
//!
//! The messages of serde, of the formats and of a type's own `Deserialize` quote strings, numbers
//! and the keys of maps, any of which can be a secret. Such a message therefore only selects one of
//! ours, and the only text that is passed on is a field name that the reader's type has supplied.

use bincode::error::DecodeError as BincodeError;
use rmp_serde::decode::Error as MsgpackError;
use serde::de::{self, DeserializeOwned, Deserializer, Visitor};

use super::msgpack::{Head, Reader};

/// What prevents the decoding of a value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Failure {
    #[error("the field `{0}` was not stored")]
    MissingField(String),
    #[error("the field `{0}` was not stored, and would accept a stored field that is ignored")]
    RenamedField(String),
    #[error("{} has a field that the type does not know", subject(*.0))]
    UnknownField(Option<&'static str>),
    #[error("{} has a variant that the type does not know", subject(*.0))]
    UnknownVariant(Option<&'static str>),
    #[error("{} has another type, or contents that the type rejects", subject(*.0))]
    Rejected(Option<&'static str>),
    #[error("it is stored in bincode, without names, and {0}")]
    Positional(&'static str),
    #[error("it is nested more than {0} levels deep")]
    TooDeep(usize),
    #[error("it is not well-formed MessagePack")]
    Malformed,
    #[error("its Deserialize panicked")]
    Panicked,
}

fn subject(field: Option<&str>) -> String {
    field.map_or("it".into(), |name| format!("the field `{name}`"))
}

impl Failure {
    /// Classifies the error at which `T` has stopped, after it had read `position` bytes of `body`.
    pub(super) fn of_msgpack<T: DeserializeOwned>(
        error: &MsgpackError,
        body: &[u8],
        position: usize,
    ) -> Self {
        let field = || field_at::<T>(body, position);
        let MsgpackError::Syntax(message) = error else {
            return Self::Rejected(field());
        };

        let missing = message.strip_prefix("missing field `");
        if let Some((name, "")) = missing.and_then(|rest| rest.split_once('`')) {
            Self::MissingField(name.into())
        } else if message.starts_with("unknown field") {
            Self::UnknownField(field())
        } else if message.starts_with("unknown variant") {
            Self::UnknownVariant(field())
        } else if message.starts_with("invalid ") || position < body.len() {
            Self::Rejected(field())
        } else {
            // A type that has read everything may have rejected the whole, and not its last field.
            Self::Rejected(None)
        }
    }

    pub(super) fn of_bincode(error: &BincodeError) -> Self {
        Self::Positional(match error {
            BincodeError::UnexpectedEnd { .. } => "ends too early",
            BincodeError::LimitExceeded => "would take too much memory",
            _ => "has another type",
        })
    }

    /// Returns what a reader can do about it.
    pub(super) fn advice(&self) -> &'static str {
        match self {
            Self::MissingField(_) => {
                "if it is new, add #[serde(default)]; if it was renamed, add \
                 #[serde(rename = \"OLD NAME\")]"
            }
            Self::RenamedField(_) => {
                "if it was renamed, add #[serde(rename = \"OLD NAME\")]; if the two are unrelated, \
                 set OnceConfig::encoding(Encoding::SelfDescribing)"
            }
            Self::UnknownField(_) => "keep that field, or remove #[serde(deny_unknown_fields)]",
            Self::UnknownVariant(_) => {
                "if a newer build has written it, upgrade this one; if the variant was renamed, \
                 add #[serde(rename = \"OLD NAME\")]"
            }
            _ => "read it with the type that wrote it, and convert it afterward",
        }
    }
}

/// Returns the field of the struct `T` whose value contains the byte before `position`.
fn field_at<T: DeserializeOwned>(body: &[u8], position: usize) -> Option<&'static str> {
    let mut reader = Reader(body);
    let Head::Map(count) = reader.head() else {
        return None;
    };

    let last_read = std::ptr::from_ref(body.get(position.checked_sub(1)?)?);
    let mut entries = reader.entries(count);
    let entry = entries.find(|entry| entry.value.as_ptr_range().contains(&last_read))?;

    // The stored key may belong to a map, so it counts only if the type has a field of that name.
    let mut fields = FieldNames(&[]);
    let _ = T::deserialize(&mut fields);
    let name = entry.name()?;
    fields.0.iter().copied().find(|field| *field == name)
}

/// A deserializer that only learns the field names of a struct, and then fails.
struct FieldNames(&'static [&'static str]);

impl<'de> Deserializer<'de> for &mut FieldNames {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("there is no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.0 = fields;
        self.deserialize_any(visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}

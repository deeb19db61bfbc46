//! A JSON deserializer that rejects duplicate keys, where `serde_json` would silently drop one
//! value.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

pub(super) struct UniqueKeys(pub(super) Value);

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(ValueVisitor).map(Self)
    }
}

/// Fails to deserialize. It is used for the value of a duplicate key, so that the error's path
/// includes the key.
struct DuplicateKey;

impl<'de> Deserialize<'de> for DuplicateKey {
    fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
        Err(D::Error::custom("this field appears twice"))
    }
}

struct ValueVisitor;

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<Value, E> {
        Ok(value.into())
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Value, E> {
        Ok(number.into())
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Value, E> {
        let number = Number::from_f64(number).ok_or_else(|| E::custom("invalid number"))?;
        Ok(number.into())
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Value, A::Error> {
        let mut array = Vec::new();
        while let Some(UniqueKeys(item)) = items.next_element()? {
            array.push(item);
        }
        Ok(array.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            if object.contains_key(&name) {
                fields.next_value::<DuplicateKey>()?;
            }
            let UniqueKeys(field) = fields.next_value()?;
            object.insert(name, field);
        }
        Ok(object.into())
    }
}

/// Rewords the end of a deserializer's message, which names the Rust type that it expected.
pub fn without_rust_types(message: &str) -> String {
    const ENDINGS: [(&str, &str); 9] = [
        ("expected u32", "expected a non-negative integer"),
        ("expected u64", "expected a non-negative integer"),
        ("invalid u32", "expected a non-negative integer"),
        ("expected a map", "expected an object"),
        ("expected a sequence", "expected an array"),
        ("expected string or map", "expected a string"),
        ("expected unit", "expected a string"),
        (
            "cannot deserialize null into string; use Option<String>",
            "expected a string, but found no value",
        ),
        ("variant identifier", "a string"),
    ];
    let reworded = ENDINGS.iter().find_map(|(rust, replacement)| {
        Some(format!("{}{replacement}", message.strip_suffix(rust)?))
    });
    reworded.unwrap_or_else(|| match message.rsplit_once("expected struct ") {
        Some((start, _)) => format!("{start}expected an object"),
        None => message.into(),
    })
}

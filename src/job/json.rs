//! JSON in which no name stands twice in one object: of two values one would be lost without a
//! word.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};

pub(super) struct UniqueNames(pub(super) Value);

impl<'de> Deserialize<'de> for UniqueNames {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(ValueVisitor).map(Self)
    }
}

/// The value of a name that stands there already. As an error of the value, it has the name in its
/// path.
struct Repeated;

impl<'de> Deserialize<'de> for Repeated {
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

    fn visit_bool<E: Error>(self, is: bool) -> Result<Value, E> {
        Ok(is.into())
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
        let mut all = Vec::new();
        while let Some(UniqueNames(item)) = items.next_element()? {
            all.push(item);
        }
        Ok(all.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Value, A::Error> {
        let mut all = Map::new();
        while let Some(name) = fields.next_key::<String>()? {
            if all.contains_key(&name) {
                fields.next_value::<Repeated>()?;
            }
            let UniqueNames(field) = fields.next_value()?;
            all.insert(name, field);
        }
        Ok(all.into())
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
    let reworded = ENDINGS
        .iter()
        .find_map(|(rust, usual)| Some(format!("{}{usual}", message.strip_suffix(rust)?)));
    reworded.unwrap_or_else(|| match message.rsplit_once("expected struct ") {
        Some((start, _)) => format!("{start}expected an object"),
        None => message.into(),
    })
}

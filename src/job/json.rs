//! Reads JSON without the losses of `serde_json::Value`, which drops one of two values with the
//! same key, sorts keys and rounds long numbers.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// A JSON value in which no object has a duplicate key.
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
        // The conversion is lossless, because the parser refuses a number that is not finite.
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

/// Returns a field of a valid JSON object as it is written, but without white space between tokens.
pub(super) fn field_text(object: &str, name: &str) -> Option<String> {
    let object = minify(object);
    let mut rest = object.as_str();
    loop {
        // Each `get` skips one delimiter: `{` or `,` before a key, and `:` before a value.
        let (key, _, after_key) = split_value::<String>(rest.get(1..)?)?;
        let (_, text, after_value) = split_value::<IgnoredAny>(after_key.get(1..)?)?;
        if key == name {
            return Some(text.into());
        }
        rest = after_value;
    }
}

/// Parses the value at the start of `text`. Also returns its text and what follows it.
fn split_value<'a, T: Deserialize<'a>>(text: &'a str) -> Option<(T, &'a str, &'a str)> {
    let mut values = serde_json::Deserializer::from_str(text).into_iter();
    let value = values.next()?.ok()?;
    let (own, rest) = text.split_at(values.byte_offset());
    Some((value, own, rest))
}

/// Removes the white space outside strings.
fn minify(json: &str) -> String {
    let mut minified = String::new();
    let mut is_in_string = false;
    let mut is_escaped = false;

    for c in json.chars() {
        if c == '"' && !is_escaped {
            is_in_string = !is_in_string;
        }
        is_escaped = c == '\\' && !is_escaped;

        if is_in_string || !c.is_ascii_whitespace() {
            minified.push(c);
        }
    }
    minified
}

/// Rewords a deserializer's message, which names the Rust types that it found and expected.
pub fn without_rust_types(message: &str) -> String {
    const BEGINNINGS: [(&str, &str); 4] = [
        ("invalid type: map,", "invalid type: object,"),
        ("invalid type: sequence,", "invalid type: array,"),
        ("invalid type: unit value,", "invalid type: null,"),
        ("unknown variant `", "unknown value `"),
    ];
    const ENDINGS: [(&str, &str); 12] = [
        ("expected u32", "expected a non-negative integer"),
        ("expected u64", "expected a non-negative integer"),
        ("invalid u32", "expected a non-negative integer"),
        ("expected a map", "expected an object"),
        ("expected mapping start", "expected an object"),
        ("expected a sequence", "expected an array"),
        ("expected string or map", "expected a string"),
        ("expected string scalar", "expected a string"),
        ("expected unit", "expected a string"),
        (
            "externally tagged enum expected scalar or mapping",
            "expected a string",
        ),
        (
            "expected string key for externally tagged enum",
            "expected a string",
        ),
        ("variant identifier", "a string"),
    ];

    let mut message = message.to_owned();
    for (beginning, replacement) in BEGINNINGS {
        if message.starts_with(beginning) {
            message.replace_range(..beginning.len(), replacement);
        }
    }

    for (ending, replacement) in ENDINGS {
        if let Some(start) = message.strip_suffix(ending) {
            return format!("{start}{replacement}");
        }
    }

    match message.rsplit_once("expected struct ") {
        Some((start, _)) => format!("{start}expected an object"),
        None => message,
    }
}

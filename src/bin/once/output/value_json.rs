//! Helpers for JSON output. The main one shows a value in the self-describing format as JSON,
//! without knowing its type.
//!
//! Types that JSON lacks are approximated: byte strings become arrays, NaN and infinities become
//! `null`, and a non-string map key becomes its JSON text.

use std::fmt;

use raft_once::internal::{decode_value, is_self_describing};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

/// Returns a stored value as JSON, or `None` if it cannot be decoded without knowing its type.
pub(crate) fn to_json(encoded: &[u8]) -> Option<Value> {
    if !is_self_describing(encoded) {
        return None;
    }
    let AnyJson(json) = decode_value::<AnyJson>(encoded).ok()?;
    Some(json)
}

/// Returns a string without its quotes, and any other value as JSON text.
pub(crate) fn to_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Returns the fields of `object` that are not null.
pub(crate) fn without_nulls(mut object: Value) -> Map<String, Value> {
    let mut fields = object.as_object_mut().map_or_default(std::mem::take);
    fields.retain(|_, value| !value.is_null());
    fields
}

/// A value of any type, converted to JSON while it is deserialized.
struct AnyJson(Value);

impl<'de> Deserialize<'de> for AnyJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(AnyJsonVisitor).map(Self)
    }
}

struct AnyJsonVisitor;

macro_rules! scalars {
    ($($method:ident: $type:ty),+) => {$(
        fn $method<E>(self, value: $type) -> Result<Value, E> {
            Ok(value.into())
        }
    )+};
}

impl<'de> Visitor<'de> for AnyJsonVisitor {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any value")
    }

    scalars!(visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_f32: f32, visit_f64: f64);
    scalars!(visit_str: &str, visit_bytes: &[u8]);

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut array = Vec::new();
        while let Some(AnyJson(element)) = seq.next_element()? {
            array.push(element);
        }
        Ok(array.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut object = Map::new();
        while let Some((AnyJson(key), AnyJson(value))) = map.next_entry()? {
            let key = to_text(&key);

            // Bound the key, because each level of maps nested in keys doubles the number of
            // escapes.
            if key.len() > raft_once::internal::VALUE_BYTES_CAP {
                return Err(serde::de::Error::custom("a map key is too long to show"));
            }
            object.insert(key, value);
        }
        Ok(object.into())
    }
}

//! Collects the fields of a value that `skip_serializing_if` has left out of its encoding.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::tokens::{Mismatch, SerdeToken, TokenSink, tokenize_named};

/// Returns how many fields are left out, in all structs of `value` together.
pub(in crate::codec) fn count_omitted(value: &impl Serialize) -> usize {
    tokenize_named(value).map_or(0, |OmittedCount(count)| count)
}

#[derive(Default)]
struct OmittedCount(usize);

impl TokenSink for OmittedCount {
    fn token(&mut self, token: SerdeToken) -> Result<(), Mismatch> {
        self.0 += usize::from(matches!(token, SerdeToken::Omitted(_)));
        Ok(())
    }
}

#[derive(Default)]
pub(in crate::codec) struct OmittedFields {
    /// The fields that structs have left out, by the fields that they have written, in order.
    omitted: BTreeMap<Vec<&'static str>, BTreeSet<&'static str>>,
    /// The containers that have not ended, the innermost last.
    open: Vec<Fields>,
    /// Whether the last token was a field, so that a further name is that of its type.
    is_after_field: bool,
}

#[derive(Default)]
struct Fields {
    written: Vec<&'static str>,
    omitted: Vec<&'static str>,
}

impl OmittedFields {
    pub(in crate::codec) fn of(value: &impl Serialize) -> Option<Self> {
        tokenize_named(value).ok()
    }

    /// Returns the fields that were left out by a struct that has written exactly these.
    pub(in crate::codec) fn beside(&self, written: &[&str]) -> Vec<&'static str> {
        let omitted = self.omitted.get(written);
        omitted.into_iter().flatten().copied().collect()
    }
}

impl TokenSink for OmittedFields {
    fn token(&mut self, token: SerdeToken) -> Result<(), Mismatch> {
        let is_type_name = self.is_after_field;
        self.is_after_field = matches!(
            token,
            SerdeToken::Field(_) | SerdeToken::Some | SerdeToken::Variant(..)
        );

        match (token, self.open.last_mut()) {
            (SerdeToken::Field(name), Some(fields)) if !is_type_name => fields.written.push(name),
            (SerdeToken::Omitted(name), Some(fields)) => fields.omitted.push(name),
            (SerdeToken::Seq(_) | SerdeToken::Map(_) | SerdeToken::Tuple, _) => {
                self.open.push(Fields::default());
            }
            (SerdeToken::End, _) => {
                if let Some(fields) = self.open.pop().filter(|it| !it.omitted.is_empty()) {
                    let omitted = self.omitted.entry(fields.written).or_default();
                    omitted.extend(fields.omitted);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

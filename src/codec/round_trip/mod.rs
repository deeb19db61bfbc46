//! Verifies that a value survives encoding, before a cell stores it permanently.
//!
//! bincode writes neither names nor types, so bytes can decode without an error and still mean
//! something else: serde numbers the variants after a `#[serde(skip)]` variant differently when
//! writing and reading, and an omitted field shifts all later ones. Values need not implement
//! `PartialEq`, so the check compares what serde sees of them, as a stream of [`SerdeToken`]s:
//!
//! 1. If the decoded value serializes to the same tokens as the original, it has survived. This
//!    decides almost every write, and allocates nothing.
//! 2. Otherwise the difference may be harmless: hash containers iterate in another order, and some
//!    types normalize their input. The original's tokens are then replayed into `Deserialize`. If
//!    it reads every token under the name and type that it was written with, any difference is the
//!    type's own doing.
//! 3. If the two sides use different names or types, the replay proves nothing. The value is
//!    accepted only if it serializes to the same tokens in some order.
//!
//! Tuple fields have no names. Step 2 therefore misses the case in which a field is written but not
//! read, and its neighbor of the same type is read but not written.
//!
//! [`SerdeToken`]: tokens::SerdeToken

mod digest;
mod omitted;
mod replay;
#[cfg(test)]
mod tests;
mod tokens;

use std::mem::discriminant;

use serde::Serialize;
use serde::de::DeserializeOwned;

use digest::OrderedDigest;
pub(super) use omitted::{OmittedFields, count_omitted};
use tokens::{Mismatch, Trace, tokenize, tokenize_named};

/// Checks that `decoded`, which was read from the encoding of `value`, has the same meaning.
pub(super) fn verify<T: Serialize + DeserializeOwned>(
    value: &T,
    decoded: &T,
) -> Result<(), Mismatch> {
    // Step 1 of the module's description: compare the tokens in order.
    let original_digest: OrderedDigest = tokenize(value)?;
    if tokenize(decoded) == Ok(original_digest) {
        return Ok(());
    }

    // Step 2: replay the original's tokens into `Deserialize`.
    let trace: Trace = tokenize(value)?;
    match replay::check::<T>(&trace) {
        // Step 3: the replay has proven nothing, so compare the tokens in any order.
        Err(mismatch) if !mismatch.is_conclusive() => {
            let decoded_digest =
                tokenize(decoded).and_then(|decoded_trace| digest::unordered(&decoded_trace));
            if decoded_digest == Ok(digest::unordered(&trace)?) {
                Ok(())
            } else {
                Err(mismatch)
            }
        }
        result => result,
    }
}

/// Checks that `decoded`, which was read from the self-describing encoding of `value`, has the same
/// meaning.
///
/// Names cannot be confused in that format, but shapes can: `Some(None)` is written like `None`,
/// and an untagged variant like any other that accepts its contents. Both values must therefore
/// serialize to the same tokens, in some order. Nested untagged variants with identical contents
/// escape this check.
pub(super) fn verify_named<T: Serialize>(value: &T, decoded: &T) -> Result<(), Mismatch> {
    // Untagged variants with identical contents have the same tokens, but different discriminants.
    if discriminant(value) != discriminant(decoded) {
        return Err(Mismatch::Changed);
    }

    // The ordered comparison allocates nothing, so try it first.
    if tokenize_named::<OrderedDigest>(value)? == tokenize_named::<OrderedDigest>(decoded)? {
        return Ok(());
    }

    let unordered = |item: &T| digest::unordered(&tokenize_named(item)?);
    if unordered(value)? == unordered(decoded)? {
        Ok(())
    } else {
        Err(Mismatch::Changed)
    }
}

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

pub(super) use digest::Nulls;
use digest::OrderedDigest;
pub(super) use omitted::{OmittedFields, count_omitted};
use tokens::{Mismatch, SerdeToken, Trace, tokenize, tokenize_named};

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
            let is_same = decoded_digest == Ok(digest::unordered(&trace)?);
            is_same.ok_or(mismatch)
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
pub(super) fn verify_named<T: Serialize>(
    value: &T,
    decoded: &T,
    nulls: Nulls,
) -> Result<(), Mismatch> {
    // Untagged variants with identical contents have the same tokens, but different discriminants.
    // The ordered comparison allocates nothing, so try it first.
    let is_same_variant = discriminant(value) == discriminant(decoded);
    let ordered = |item: &T| tokenize_named::<OrderedDigest>(item);
    if is_same_variant && ordered(value)? == ordered(decoded)? {
        return Ok(());
    }

    // An `Option` changes its variant if it has contained a null.
    let trace: Trace = tokenize_named(value)?;
    if !is_same_variant && trace.cursor().peek() != Some(SerdeToken::Some) {
        return Err(Mismatch::Changed);
    }

    let digests = |item: &T| digest::unordered_by_name(&tokenize_named(item)?, nulls);
    let (written, read) = (digest::unordered_by_name(&trace, nulls)?, digests(decoded)?);
    if written == read {
        return Ok(());
    }

    // A field that is serialized differently each time, as an encrypted one is, proves nothing.
    let written_again = digests(value)?;
    let is_changed = |name: &&'static str| {
        written.get(name) != read.get(name) && written.get(name) == written_again.get(name)
    };
    if written.keys().chain(read.keys()).any(is_changed) {
        return Err(Mismatch::Changed);
    }
    Ok(())
}

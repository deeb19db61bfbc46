//! One build writes, and the next has another type. Every pair of types, in both directions, must
//! end in the same meaning or in an error, also after the error's advice has been followed. The
//! exceptions are listed, and each list must be exact.
//!
//! Each type is erased to function pointers, so that it is compiled once and not for each pair.

mod keys;
mod values;

use std::collections::BTreeSet;

use raft_once::{OnceConfig, OnceError};

/// Returns the configuration of a handle with or without a pinned name.
fn config(pin: Option<&str>) -> OnceConfig {
    pin.map_or(OnceConfig::new(), |name| OnceConfig::new().type_name(name))
}

/// Returns the name that the message of `error` advises to pin.
fn advised_pin(error: &OnceError) -> Option<String> {
    let message = error.to_string();
    let (_, rest) = message.split_once(".type_name(\"")?;
    Some(rest.split_once("\")")?.0.into())
}

/// Pairs of types: an old one, and the new ones that misread it.
type Misreadings = &'static [(&'static str, &'static [&'static str])];

/// Asserts that exactly the listed pairs have been misread.
#[track_caller]
fn assert_listed(case: &str, misread: &BTreeSet<(&str, &str)>, lists: &[Misreadings]) {
    let rows = lists.iter().copied().flatten();
    let pairs = rows.flat_map(|(old, news)| news.iter().map(|new| (*old, *new)));
    let listed: BTreeSet<_> = pairs.collect();

    let unlisted: Vec<_> = misread.difference(&listed).collect();
    let stale: Vec<_> = listed.difference(misread).collect();
    assert!(
        unlisted.is_empty() && stale.is_empty(),
        "{case}: misread, but not listed: {unlisted:?}; listed, but not misread: {stale:?}"
    );
}

//! Turns rustdoc's JSON into the text of `api.txt`, which has one line for each public item.
//!
//! Types that a program can match or build exhaustively are listed with all their parts, so a new
//! variant or field changes their line.

use std::fs;
use std::path::Path;

use public_api::{Builder, PublicItem};
use serde_json::Value;

/// Auto traits that no program names, and the traits that encode messages between nodes.
const IGNORED_IMPLS: [&str; 5] = [
    "::Freeze for ",
    "::UnsafeUnpin for ",
    "::StructuralPartialEq for ",
    "UnwindSafe for ",
    "bincode::",
];

/// Returns the names of an item's parts if a program may list them exhaustively.
fn all_parts<'a>(index: &'a Value, item: &'a Value) -> Option<Vec<&'a str>> {
    let attributes = item["attrs"].as_array()?;
    if attributes.iter().any(|one| one == "non_exhaustive") {
        return None;
    }
    let inner = &item["inner"];
    let with_fields = inner.get("struct").or(inner.get("variant"));
    let (ids, is_trait) = if let Some(all) = inner.get("enum") {
        (&all["variants"], false)
    } else if let Some(of) = inner.get("trait") {
        (&of["items"], true)
    } else {
        let kind = &with_fields?["kind"];
        if kind == "unit" {
            return Some(Vec::new());
        }
        let fields = kind.get("plain").or(kind.get("struct"))?;
        if fields["has_stripped_fields"] == true {
            return None;
        }
        (&fields["fields"], false)
    };
    let parts = ids.as_array()?.iter().map(|id| &index[id.to_string()]);
    // An implementation must have what has no default.
    let has_default = |part: &&Value| {
        let [function, kind, constant] =
            ["function", "assoc_type", "assoc_const"].map(|of| &part["inner"][of]);
        function["has_body"] == true || !kind["type"].is_null() || !constant["value"].is_null()
    };
    let parts = parts.filter(|part| !is_trait || !has_default(part));
    let mut names: Vec<&str> = parts.filter_map(|part| part["name"].as_str()).collect();
    names.sort_unstable();
    Some(names)
}

fn line(index: &Value, item: &PublicItem) -> Option<String> {
    let text = item.to_string();
    let found = &index[item.id().0.to_string()];
    let parent = item.parent_id().map(|id| &index[id.0.to_string()]);
    // The `impl` line covers its methods.
    let is_of_trait = parent.is_some_and(|of| !of["inner"]["impl"]["trait"].is_null());
    if is_of_trait && !found["inner"]["function"].is_null() {
        return None;
    }
    if text.starts_with("impl")
        && (text.contains('!') || IGNORED_IMPLS.iter().any(|of| text.contains(of)))
    {
        return None;
    }
    Some(match all_parts(index, found) {
        Some(none) if none.is_empty() => text + " {}",
        Some(parts) => format!("{text} {{ {} }}", parts.join(", ")),
        None => text,
    })
}

/// Returns the lines of the public API that rustdoc has written to `json`.
pub fn lines(json: &Path) -> Vec<String> {
    let text = fs::read_to_string(json).unwrap();
    let all: Value = serde_json::from_str(&text).unwrap();
    let api = Builder::from_rustdoc_json(json)
        .omit_blanket_impls(true)
        .build();
    let api = api.unwrap_or_else(|error| {
        panic!("{error}\nrustdoc has a new format: use the version of public-api that reads it")
    });
    api.items()
        .filter_map(|item| line(&all["index"], item))
        .collect()
}

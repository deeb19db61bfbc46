//! The changelog names everything public that is gone since the latest release, if that release's
//! manual or examples show it. What they do not show may change freely.
//!
//! `.ci/run` has rustdoc write the public API as JSON. The test saves it as `target/api.txt`, and
//! compares its names with those in the release's `api.txt`. It does not compare signatures:
//! `.ci/old-samples` finds the changes of those that break the release's samples.

mod listing;
mod names;

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::support::output::Finished;
use crate::support::releases::{Release, recording};

/// Git's patterns for the manual. The two excluded pages are for contributors.
const MANUAL: [&str; 4] = [
    "README.md",
    "docs/*.md",
    ":!docs/design.md",
    ":!docs/testing.md",
];

/// Returns the text of all files of the latest release that match `patterns`.
fn released_text(patterns: &[&str]) -> String {
    let mut git = Command::new("git");
    git.args(["-c", concat!("safe.directory=", env!("CARGO_MANIFEST_DIR"))]);
    git.args(["grep", "-h", "--no-line-number", "--no-color", "-e", ""]);
    git.args([Release::latest().commit, "--"]).args(patterns);
    Finished::run(&mut git).expect(0)
}

/// Returns the code spans and code blocks of a page, each in backticks and on lines of its own.
fn code_in(markdown: &str) -> String {
    let code = markdown.split('`').skip(1).step_by(2);
    code.fold(String::new(), |all, code| all + "`" + code + "`\n")
}

/// Returns the names that `before` has and `now` lacks, that `shown` shows, and that the first
/// section of `changelog` does not have in backticks.
fn unannounced(before: &str, now: &str, shown: &str, changelog: &str) -> Vec<String> {
    let section = changelog.split("\n## ").nth(1).expect("a section");
    let announced = code_in(section);

    let removed = names::removed(before, now).into_iter();
    removed
        .filter(|name| name.is_shown_in(shown) && !name.is_mentioned_in(&announced))
        .map(|name| name.to_string())
        .collect()
}

#[apply(test_case!)]
#[requires(RUSTDOC_JSON, GIT_HISTORY)]
fn changelog_mentions_each_removed_name_that_the_manual_showed() {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().unwrap();
    let now = listing::lines(&target.join("doc/raft_once.json")).join("\n") + "\n";
    fs::write(target.join("api.txt"), &now).unwrap();

    let version = Release::latest().version;
    let before = fs::read_to_string(recording(version).join("api.txt")).unwrap();
    let shown = code_in(&released_text(&MANUAL)) + &released_text(&["examples/*.rs"]);
    let changelog = fs::read_to_string("CHANGELOG.md").unwrap();

    let missing = unannounced(&before, &now, &shown, &changelog);
    assert!(
        missing.is_empty(),
        "the manual or the examples of {version} show these names, which are gone; say what to \
         write instead in the first section of CHANGELOG.md, with each name in backticks:\n{}",
        missing.join("\n")
    );
}

#[apply(test_case!)]
fn only_removed_names_that_were_shown_and_are_not_mentioned_are_reported() {
    let before = "\
pub struct raft_once::Map<K, V>
impl<K, V> core::marker::Send for raft_once::Map<K, V>
pub fn raft_once::Map<K, V>::new(&raft_once::Network) -> Self
pub fn raft_once::Map<K, V>::open(&raft_once::Network) -> Self
pub async fn raft_once::Map<K, V>::get(&self, &K) -> V
pub fn raft_once::Map<K, V>::get_by(&self) -> V
pub fn raft_once::Map<K, V>::name(&self) -> &str
pub fn raft_once::Map<K, V>::size(&self) -> usize
#[non_exhaustive] pub enum raft_once::ReadError
pub raft_once::ReadError::Offline
pub enum raft_once::HiddenError { Full }
pub raft_once::HiddenError::Full";
    let now = "\
pub struct raft_once::Map<K, V, S>
pub async fn raft_once::Map<K, V, S>::get<Q>(&self, &Q) -> V";
    let shown = code_in(
        "Call `Map::<u8, u8>::open`, `Vec::new()`, `map.get(k)`, `get_by` or `map.name()`. Their
         size and a HiddenError are prose.\n```\nErr(ReadError::Offline) => map.size_hint(),\n```",
    );
    let changelog = "# Changelog\n## 2\nThe name of `get_by` is gone.\n## 1\n`ReadError` is new.";

    assert_eq!(
        unannounced(before, now, &shown, changelog),
        ["ReadError", "Map::name", "Map::open"]
    );
}

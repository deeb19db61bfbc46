//! Parses Kubernetes-style manifests, which may mix tasks with resources of other kinds.

use std::iter::repeat_n;
use std::path::{Path, PathBuf};

use raft_once::internal::{TASKS_MAX, without_rust_types};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_saphyr::TagPolicy;
use serde_saphyr::budget::BudgetBreach;

use super::{KIND, Resource, null_as_default};
use crate::error::CliError;
use crate::files::text::{expand_paths, read_input};
use crate::files::yaml;

const MANIFEST_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The resources in one or more manifest files.
#[derive(Default)]
pub(crate) struct Manifest {
    pub(crate) tasks: Vec<Resource>,
    /// The source file of each task, by index.
    pub(crate) files: Vec<String>,
    /// The resources that are not tasks, as `KIND/NAME`.
    pub(crate) others: Vec<String>,
}

/// The fields that all resources have in common.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestHead {
    api_version: String,
    kind: String,
    #[serde(default, deserialize_with = "null_as_default")]
    metadata: HeadMetadata,
    /// The items of a `List`, as `kubectl get -o yaml` prints it.
    items: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HeadMetadata {
    name: Option<String>,
    /// The prefix of a name that Kubernetes generates.
    generate_name: Option<String>,
}

impl ManifestHead {
    fn is_task(&self) -> bool {
        self.kind == KIND || self.api_version.starts_with("konductor.io/")
    }

    /// Returns `KIND/NAME`, as `kubectl` prints it.
    fn into_label(self) -> String {
        let name = self.metadata.name.or(self.metadata.generate_name);
        format!("{}/{}", self.kind.to_lowercase(), name.unwrap_or_default())
    }
}

impl Manifest {
    /// Reads manifests from files, directories and, for `-`, standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut merged = Self::default();
        for path in expand_paths(paths)? {
            let manifest = Self::read_one(&path)?;
            let file = path.display().to_string();
            merged.files.extend(repeat_n(file, manifest.tasks.len()));
            merged.tasks.extend(manifest.tasks);
            merged.others.extend(manifest.others);
        }
        Ok(merged)
    }

    fn read_one(path: &Path) -> Result<Self, CliError> {
        let Some(text) = read_input(path, MANIFEST_BYTES_MAX)? else {
            return Err(CliError::invalid_file(path, "the manifest exceeds 4 MiB"));
        };

        Self::parse(path, &text).map_err(|mut error| {
            if !text.contains("apiVersion") {
                error.message.push_str(
                    ". A manifest has an apiVersion, as in the output of `once get -o yaml`; for \
                     a job, use `once jobs apply`",
                );
            }
            error
        })
    }

    /// Parses one manifest. `path` is used in error messages.
    fn parse(path: &Path, text: &str) -> Result<Self, CliError> {
        let mut manifest = Self::default();
        let text = manifest
            .extract_non_tasks(text)
            .map_err(|reason| CliError::invalid_file(path, reason))?;

        let tasks = serde_saphyr::from_multiple_with_options(&text, yaml::options());
        let tasks: Vec<Resource> = tasks.map_err(|error| {
            // A document of another kind is still in the text if its syntax is invalid. That is
            // the error to report, although the parser has first met a field that no task has.
            let syntax = serde_saphyr::from_multiple_with_options::<Value>(&text, yaml::options());
            syntax_error(path, &text, &syntax.err().unwrap_or(error))
        })?;
        manifest.tasks.extend(tasks);

        if manifest.tasks.is_empty() && manifest.others.is_empty() {
            return Err(CliError::invalid_file(path, "the manifest is empty"));
        }
        Ok(manifest)
    }

    /// Extracts lists and foreign resources, and returns the remaining text. Their lines are
    /// blanked, so that line numbers in errors stay correct.
    fn extract_non_tasks(&mut self, text: &str) -> Result<String, String> {
        let mut remaining = String::with_capacity(text.len());
        for document in split_documents(text) {
            match parse_leniently::<ManifestHead>(document, TagReading::Dropped) {
                Some(head) if head.kind.ends_with("List") && head.items.is_some() => {
                    self.add_items(document, |list: ManifestHead| {
                        list.items.unwrap_or_default()
                    })?;
                }
                Some(head) if !head.is_task() => self.others.push(head.into_label()),
                // `once get -o json` prints an array.
                None if parse_leniently::<Vec<Value>>(document, TagReading::Dropped).is_some() => {
                    self.add_items(document, |items: Vec<Value>| items)?;
                }
                // Treat a document with an invalid header as a task, so that parsing it later
                // reports the error.
                _ => {
                    remaining.push_str(document);
                    continue;
                }
            }

            // Replace the extracted document with an empty one that has as many lines.
            remaining.push_str("---\n");
            remaining.extend(document.lines().skip(1).map(|_| '\n'));
        }
        Ok(remaining)
    }

    /// Adds the items of a `document` that parses as the list type `L`.
    fn add_items<L: DeserializeOwned>(
        &mut self,
        document: &str,
        items_of: impl Fn(L) -> Vec<Value>,
    ) -> Result<(), String> {
        // Only items of other kinds may have unknown tags, but the parser has one policy for the
        // whole list. An item has such a tag if it differs between the two readings.
        let read = |tags| parse_leniently(document, tags).map(&items_of);
        let items = read(TagReading::Dropped).unwrap_or_default();
        let items_with_tags = read(TagReading::AsMaps).unwrap_or_default();

        for (index, item) in items.into_iter().enumerate() {
            let item_error = |error: serde_json::Error| {
                format!("items[{index}]: {}", without_rust_types(&error.to_string()))
            };

            let head = ManifestHead::deserialize(&item).map_err(item_error)?;
            if !head.is_task() {
                self.others.push(head.into_label());
            } else if items_with_tags.get(index) == Some(&item) {
                let task = serde_json::from_value(item).map_err(item_error)?;
                self.tasks.push(task);
            } else {
                return Err(format!(
                    "items[{index}]: a tag is not supported in a task: write the value itself, in \
                     quotes if it begins with !"
                ));
            }
        }
        Ok(())
    }
}

/// How an unknown tag such as `!secret token` is read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum TagReading {
    /// As `token`.
    Dropped,
    /// As `{secret: token}`.
    AsMaps,
}

/// Parses a document that may contain other tools' resources, and therefore their tags.
fn parse_leniently<T: DeserializeOwned>(document: &str, tags: TagReading) -> Option<T> {
    let mut options = yaml::options();
    options.tag_policy = TagPolicy::Accept;
    options.local_tags_as_maps = tags == TagReading::AsMaps;
    serde_saphyr::from_str_with_options(document, options).ok()
}

/// Converts an error of the parser in `text`, which was read from `path`.
fn syntax_error(path: &Path, text: &str, error: &serde_saphyr::Error) -> CliError {
    let reason = match error.budget_breach() {
        Some(
            BudgetBreach::Documents { .. }
            | BudgetBreach::Nodes { .. }
            | BudgetBreach::Events { .. },
        ) => format!(
            "the manifest is too large: split it into several files, with at most {TASKS_MAX} tasks \
             in each namespace"
        ),
        _ => yaml::describe_error(error, text),
    };

    let location = error
        .location()
        .map_or_default(|position| format!(":{}:{}", position.line(), position.column()));
    CliError::usage(format!("{}{location}: {reason}", path.display()))
}

/// Splits YAML text into documents, each including its leading `---` line, if any.
fn split_documents(text: &str) -> Vec<&str> {
    let mut documents = Vec::new();
    let mut start = 0;
    let mut offset = 0;
    for line in text.split_inclusive('\n') {
        let is_marker = line.trim_end() == "---" || line.starts_with("--- ");
        if is_marker && offset > start {
            documents.push(&text[start..offset]);
            start = offset;
        }
        offset += line.len();
    }
    documents.push(&text[start..]);
    documents
}

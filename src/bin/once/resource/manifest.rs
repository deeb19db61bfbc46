//! Parses Kubernetes-style manifests, which may mix tasks with resources of other kinds.

use std::fmt;
use std::iter::repeat_n;
use std::path::{Path, PathBuf};

use raft_once::internal::{TASKS_MAX, without_rust_types};
use serde::Deserialize;
use serde_json::Value;
use serde_saphyr::budget::BudgetBreach;

use super::{KIND, Resource, null_as_default};
use crate::error::{CliError, USAGE};
use crate::files::text::{expand_paths, read_input};

const MANIFEST_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// The resources in one or more manifest files.
pub(crate) struct Manifest {
    pub(crate) tasks: Vec<Resource>,
    /// The source file of each task, by index.
    pub(crate) files: Vec<String>,
    pub(crate) others: Vec<ForeignResource>,
}

/// A resource that is not a task.
pub(crate) struct ForeignResource {
    kind: String,
    name: String,
}

impl fmt::Display for ForeignResource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.to_lowercase(), self.name)
    }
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

    fn into_foreign(self) -> ForeignResource {
        let HeadMetadata {
            name,
            generate_name,
        } = self.metadata;
        ForeignResource {
            kind: self.kind,
            name: name.or(generate_name).unwrap_or_default(),
        }
    }
}

impl Manifest {
    /// Reads manifests from files, directories and, for `-`, standard input.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, CliError> {
        let mut merged = Self {
            tasks: Vec::new(),
            files: Vec::new(),
            others: Vec::new(),
        };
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
        let name = path.display().to_string();
        let Some(text) = read_input(path, MANIFEST_BYTES_MAX)? else {
            return Err(CliError::usage(format!(
                "{name}: the manifest exceeds 4 MiB"
            )));
        };
        Self::parse(&name, &text)
    }

    /// Parses one manifest. `file` is used in error messages.
    fn parse(file: &str, text: &str) -> Result<Self, CliError> {
        let syntax_error = |error: serde_saphyr::Error| {
            let reason = describe_syntax_error(error.without_snippet());
            let location = error.location().map_or(String::new(), |position| {
                format!(":{}:{}", position.line(), position.column())
            });
            CliError::new(USAGE, format!("{file}{location}: {reason}"))
        };

        let mut manifest = Manifest {
            tasks: Vec::new(),
            files: Vec::new(),
            others: Vec::new(),
        };
        let text = manifest
            .extract_non_tasks(text)
            .map_err(|reason| CliError::new(USAGE, format!("{file}: {reason}")))?;

        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! { max_documents: TASKS_MAX as usize },
        };
        let tasks = serde_saphyr::from_multiple_with_options(&text, options);
        let tasks: Vec<Resource> = tasks.map_err(syntax_error)?;
        manifest.tasks.extend(tasks);

        if manifest.tasks.is_empty() && manifest.others.is_empty() {
            return Err(CliError::usage(format!("{file}: the manifest is empty")));
        }
        Ok(manifest)
    }

    /// Extracts lists and foreign resources, and returns the remaining text. Their lines are
    /// blanked, so that line numbers in errors stay correct.
    fn extract_non_tasks(&mut self, text: &str) -> Result<String, String> {
        let mut remaining = String::with_capacity(text.len());
        for document in split_documents(text) {
            // Treat a document with an invalid header as a task, so that parsing it later reports
            // the error.
            let head = serde_saphyr::from_str::<ManifestHead>(document).ok();
            match head {
                Some(ManifestHead {
                    items: Some(items),
                    kind,
                    ..
                }) if kind.ends_with("List") => self.add_items(items)?,
                Some(head) if !head.is_task() => self.others.push(head.into_foreign()),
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

    fn add_items(&mut self, items: Vec<Value>) -> Result<(), String> {
        for (index, item) in items.into_iter().enumerate() {
            let item_error = |error: serde_json::Error| {
                format!("items[{index}]: {}", without_rust_types(&error.to_string()))
            };
            let head = ManifestHead::deserialize(&item).map_err(item_error)?;
            if head.is_task() {
                self.tasks
                    .push(serde_json::from_value(item).map_err(item_error)?);
            } else {
                self.others.push(head.into_foreign());
            }
        }
        Ok(())
    }
}

/// Describes an error of the parser without its location, which goes at the front of the message.
fn describe_syntax_error(error: &serde_saphyr::Error) -> String {
    if let serde_saphyr::Error::Budget {
        breach: BudgetBreach::Documents { .. } | BudgetBreach::Nodes { .. },
        ..
    } = error
    {
        return format!(
            "the manifest is too large: split it into several files, with at most {TASKS_MAX} tasks \
             in each namespace"
        );
    }

    let reason = error.to_string();
    without_rust_types(reason.split(" at line ").next().unwrap_or_default())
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

//! A file with tasks, beside which resources of other kinds may stand.

use std::fmt;
use std::iter::repeat_n;
use std::path::{Path, PathBuf};

use raft_once::internal::job::json::without_rust_types;
use raft_once::internal::state_machine::task::TASKS_MAX;
use serde::Deserialize;
use serde_json::Value;

use super::{KIND, Resource};
use crate::error::{Problem, USAGE};
use crate::files::text::{files_of, read_input};

/// The largest manifest, in bytes.
const MANIFEST_BYTES_MAX: u64 = 4 * 1024 * 1024;

pub(crate) struct Manifest {
    pub(crate) tasks: Vec<Resource>,
    /// Where each task stands.
    pub(crate) files: Vec<String>,
    pub(crate) others: Vec<Other>,
}

/// A resource that is no task.
pub(crate) struct Other {
    kind: String,
    name: String,
}

impl fmt::Display for Other {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.kind.to_lowercase(), self.name)
    }
}

/// The begin of any resource.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ManifestHead {
    api_version: String,
    kind: String,
    #[serde(default)]
    metadata: HeadMetadata,
    /// Of a `List`, as `kubectl get -o yaml` prints it.
    items: Option<Vec<Value>>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct HeadMetadata {
    name: Option<String>,
    /// Kubernetes makes the name, and this is its begin.
    generate_name: Option<String>,
}

impl ManifestHead {
    fn is_task(&self) -> bool {
        self.kind == KIND || self.api_version.starts_with("konductor.io/")
    }

    fn other(self) -> Other {
        let HeadMetadata {
            name,
            generate_name,
        } = self.metadata;
        Other {
            kind: self.kind,
            name: name.or(generate_name).unwrap_or_default(),
        }
    }
}

impl Manifest {
    /// Reads files, those of folders, and the standard input if it is called `-`.
    pub(crate) fn read(paths: &[PathBuf]) -> Result<Self, Problem> {
        let mut all = Self {
            tasks: Vec::new(),
            files: Vec::new(),
            others: Vec::new(),
        };
        for path in files_of(paths, &[".yaml", ".yml", ".json"])? {
            let manifest = Self::read_one(&path)?;
            let file = path.display().to_string();
            all.files.extend(repeat_n(file, manifest.tasks.len()));
            all.tasks.extend(manifest.tasks);
            all.others.extend(manifest.others);
        }
        Ok(all)
    }

    fn read_one(path: &Path) -> Result<Self, Problem> {
        let name = path.display().to_string();
        let text = read_input(path, MANIFEST_BYTES_MAX)?;
        let too_long = || Problem::usage(format!("{name}: a manifest has 4 MiB at most"));
        Self::parse(&name, &text.ok_or_else(too_long)?)
    }

    /// `file` is the name of the file in an error.
    fn parse(file: &str, text: &str) -> Result<Self, Problem> {
        let refused = |error: serde_saphyr::Error| {
            let reason = error.without_snippet().to_string();
            // The place stands in front.
            let reason = without_rust_types(reason.split(" at line ").next().unwrap_or_default());
            let place = error.location().map_or(String::new(), |at| {
                format!(":{}:{}", at.line(), at.column())
            });
            Problem::new(USAGE, format!("{file}{place}: {reason}"))
        };
        let mut found = Manifest {
            tasks: Vec::new(),
            files: Vec::new(),
            others: Vec::new(),
        };
        let text = found.take_others(text);
        let text = text.map_err(|reason| Problem::new(USAGE, format!("{file}: {reason}")))?;
        let options = serde_saphyr::options! {
            budget: serde_saphyr::budget! { max_documents: TASKS_MAX as usize },
        };
        let tasks = serde_saphyr::from_multiple_with_options(&text, options);
        let tasks: Vec<Resource> = tasks.map_err(refused)?;
        found.tasks.extend(tasks);
        if found.tasks.is_empty() && found.others.is_empty() {
            return Err(Problem::usage(format!("{file}: there is nothing in it")));
        }
        Ok(found)
    }

    /// Takes out other resources and lists, and leaves their lines empty. So the lines of an error
    /// stay right.
    fn take_others(&mut self, text: &str) -> Result<String, String> {
        let mut left = String::with_capacity(text.len());
        for document in documents(text) {
            // A document with a mistake in its head counts as a task: then the error names the mistake.
            let head = serde_saphyr::from_str::<ManifestHead>(document).ok();
            match head {
                Some(ManifestHead {
                    items: Some(items),
                    kind,
                    ..
                }) if kind.ends_with("List") => self.add_items(items)?,
                Some(head) if !head.is_task() => self.others.push(head.other()),
                _ => {
                    left.push_str(document);
                    continue;
                }
            }
            left.push_str("---\n");
            left.extend(document.lines().skip(1).map(|_| '\n'));
        }
        Ok(left)
    }

    fn add_items(&mut self, items: Vec<Value>) -> Result<(), String> {
        for (at, item) in items.into_iter().enumerate() {
            let named = |error: serde_json::Error| {
                format!("items[{at}]: {}", without_rust_types(&error.to_string()))
            };
            let head = ManifestHead::deserialize(&item).map_err(named)?;
            if head.is_task() {
                self.tasks
                    .push(serde_json::from_value(item).map_err(named)?);
            } else {
                self.others.push(head.other());
            }
        }
        Ok(())
    }
}

/// Each from its line `---` on, if it has one.
fn documents(text: &str) -> Vec<&str> {
    let (mut documents, mut start, mut at) = (Vec::new(), 0, 0);
    for line in text.split_inclusive('\n') {
        let is_marker = line.trim_end() == "---" || line.starts_with("--- ");
        if is_marker && at > start {
            documents.push(&text[start..at]);
            start = at;
        }
        at += line.len();
    }
    documents.push(&text[start..]);
    documents
}

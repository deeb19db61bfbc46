//! Reads job documents from files and standard input, and validates them before any is sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_once::internal::JobDocument;

use crate::error::CliError;
use crate::files::text::{
    DOCUMENT_BYTES_MAX, expand_paths, is_json, is_stdin, is_yaml, read_input,
};
use crate::files::yaml;
use crate::output::console;

/// A valid job document. Its name comes from the document, or else from its file.
pub(super) struct Document {
    pub(super) path: PathBuf,
    pub(super) json: String,
    pub(super) job: JobDocument,
}

impl Document {
    pub(super) fn read(path: &Path) -> Result<Self, CliError> {
        let json = read_json(path)?;
        let file_name = path.file_stem().filter(|_| !is_stdin(path));
        let file_name = file_name.map(|stem| stem.to_string_lossy());

        let job = JobDocument::read(&json, file_name.as_deref());
        Ok(Self {
            job: job.map_err(|error| CliError::invalid_file(path, error))?,
            path: path.into(),
            json,
        })
    }

    /// Returns the job's name, which is empty if it has none.
    pub(super) fn name(&self) -> &str {
        self.job.name().unwrap_or_default()
    }
}

/// Reads the valid documents. Prints an error for each invalid one, and returns the exit code for
/// those errors.
pub(super) fn read_all(paths: &[PathBuf]) -> Result<(Vec<Document>, u8), CliError> {
    let mut documents = Vec::new();
    let mut code = 0;
    let mut reject = |error: CliError| {
        console::error(&error);
        code = error.code;
    };

    let mut files_per_job = BTreeMap::<String, usize>::new();
    for path in expand_paths(paths)? {
        match Document::read(&path) {
            Ok(document) if document.name().is_empty() => {
                let reason = "name: a job from standard input needs this field to be applied: add \
                              it, or use `once jobs create`";
                reject(CliError::invalid_file(&path, reason));
            }
            Ok(document) => {
                *files_per_job.entry(document.name().into()).or_default() += 1;
                documents.push(document);
            }
            Err(error) => reject(error),
        }
    }

    // Reject duplicates, because each would overwrite the other's job.
    documents.retain(|document| {
        let name = document.name();
        let is_unique = files_per_job[name] == 1;
        if !is_unique {
            let reason = format!("another file also defines the job {name:?}: rename one of them");
            reject(CliError::invalid_file(&document.path, reason));
        }
        is_unique
    });

    if documents.is_empty() {
        // The message is empty, because each rejected file's error has already been printed.
        return Err(CliError::usage(""));
    }
    Ok((documents, code))
}

/// Reads a JSON or YAML document, and returns it as JSON.
pub(super) fn read_json(path: &Path) -> Result<String, CliError> {
    let Some(text) = read_input(path, DOCUMENT_BYTES_MAX as u64)? else {
        return Err(CliError::invalid_file(path, "the job exceeds 64 KiB"));
    };

    if is_json(path) || (!is_yaml(path) && begins_as_json(&text)) {
        Ok(text)
    } else {
        yaml::to_json(&text, path)
    }
}

/// Returns whether `text` begins with a brace and a quoted key. The beginning decides, because YAML
/// would accept broken JSON: it reads `{"id": }`, which an unset shell variable leaves, as a null.
fn begins_as_json(text: &str) -> bool {
    let fields = text.trim_start().strip_prefix('{');
    fields.is_some_and(|fields| fields.trim_start().starts_with('"'))
}

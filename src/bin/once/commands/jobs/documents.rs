//! Reads job documents from files and standard input, and validates them before any is sent.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use raft_once::job;

use crate::args::CommonArgs;
use crate::error::{CliError, USAGE};
use crate::files::text::{DOCUMENT_BYTES_MAX, expand_paths, is_stdin, is_yaml, read_input};
use crate::files::yaml;
use crate::output::console;

/// A job document. `name` comes from the document or from its file name.
pub(super) struct Document {
    pub(super) path: PathBuf,
    pub(super) name: Option<String>,
    pub(super) text: String,
}

/// Reads the valid documents. Prints an error for each invalid one, and returns the exit code for
/// those errors.
pub(super) fn read_all(
    common: &CommonArgs,
    paths: &[PathBuf],
) -> Result<(Vec<Document>, u8), CliError> {
    let mut documents = Vec::new();
    let mut code = 0;
    let mut reject = |error: &CliError| {
        console::error(common.json, error);
        code = error.code;
    };

    let mut files_per_job = BTreeMap::<Option<String>, usize>::new();
    for path in expand_paths(paths)? {
        let checked = read_document(&path).and_then(|document| {
            let name = job::check(&document.text, document.name.as_deref());
            let name = name.map_err(|error| {
                CliError::usage(format!("{}: {error}", document.path.display()))
            })?;
            Ok(Document {
                name: Some(name),
                ..document
            })
        });
        match checked {
            Ok(document) => {
                *files_per_job.entry(document.name.clone()).or_default() += 1;
                documents.push(document);
            }
            Err(error) => reject(&error),
        }
    }

    // Reject duplicates, because each would overwrite the other's job.
    documents.retain(|Document { path, name, .. }| {
        let is_unique = files_per_job[name] == 1;
        if !is_unique {
            let path = path.display();
            let name = name.as_deref().unwrap_or_default();
            let text =
                format!("{path}: another file also defines the job {name:?}: rename one of them");
            reject(&CliError::usage(text));
        }
        is_unique
    });

    if documents.is_empty() {
        // The message is empty, because each rejected file's error has already been printed.
        return Err(CliError::new(USAGE, ""));
    }
    Ok((documents, code))
}

pub(super) fn read_document(path: &Path) -> Result<Document, CliError> {
    let Some(text) = read_input(path, DOCUMENT_BYTES_MAX as u64)? else {
        let path = path.display();
        return Err(CliError::usage(format!("{path}: the job exceeds 64 KiB")));
    };

    let text = if is_yaml(path) {
        yaml::to_json(&text, path)?
    } else {
        text
    };

    let name = if is_stdin(path) {
        None
    } else {
        path.file_stem()
            .map(|stem| stem.to_string_lossy().into_owned())
    };
    let path = path.into();
    Ok(Document { path, name, text })
}

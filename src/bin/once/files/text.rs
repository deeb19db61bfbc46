//! Reads user-written input files, in the encodings that editors produce.

use std::fs::{self, File};
use std::io::{self, Read, stdin};
use std::path::{Path, PathBuf};

use raft_once::internal::decode_text;

use crate::error::CliError;

/// The size limit for a job document.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

/// Expands each directory in `paths` to its JSON and YAML files, sorted by name. Other paths are
/// kept.
pub(crate) fn expand_paths(paths: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }

        let read_error = |error| CliError::unreadable(path, &error);
        let mut matches = Vec::new();
        for entry in fs::read_dir(path).map_err(read_error)? {
            let entry = entry.map_err(read_error)?;
            // Skip hidden files, as `*.json` does in a shell. macOS leaves `._NAME.json` files on
            // network shares.
            let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
            let file = entry.path();
            if !is_hidden && (is_json(&file) || is_yaml(&file)) {
                matches.push(file);
            }
        }

        if matches.is_empty() {
            let path = path.display();
            return Err(CliError::usage(format!(
                "no *.json, *.yaml or *.yml files in {path}"
            )));
        }

        matches.sort();
        files.extend(matches);
    }
    Ok(files)
}

pub(crate) fn is_yaml(path: &Path) -> bool {
    has_extension(path, "yaml") || has_extension(path, "yml")
}

pub(crate) fn is_json(path: &Path) -> bool {
    has_extension(path, "json")
}

fn has_extension(path: &Path, expected: &str) -> bool {
    path.extension()
        .is_some_and(|actual| actual.eq_ignore_ascii_case(expected))
}

/// Returns whether the path stands for standard input.
pub(crate) fn is_stdin(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Reads a file or standard input. Returns `None` if it exceeds `bytes_max`.
pub(crate) fn read_input(path: &Path, bytes_max: u64) -> Result<Option<String>, CliError> {
    let read = if is_stdin(path) {
        read_at_most(stdin(), bytes_max)
    } else {
        File::open(path).and_then(|file| read_at_most(file, bytes_max))
    };
    let bytes = read.map_err(|error| CliError::unreadable(path, &error))?;
    bytes.map(|bytes| decode(&bytes, path)).transpose()
}

/// Reads `input` to its end. Returns `None` if it exceeds `bytes_max`.
pub(crate) fn read_at_most(input: impl Read, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    let length = input.take(bytes_max + 1).read_to_end(&mut bytes)?;
    Ok((length as u64 <= bytes_max).then_some(bytes))
}

/// Decodes the contents of the file at `path`.
pub(super) fn decode(bytes: &[u8], path: &Path) -> Result<String, CliError> {
    decode_text(bytes)
        .ok_or_else(|| CliError::invalid_file(path, "not valid UTF-8; save the file as UTF-8"))
}

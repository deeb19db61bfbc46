//! Files that people have written, as their editors save them.

use std::fs::{self, File};
use std::io::{Read, stdin};
use std::path::{Path, PathBuf};

use crate::error::Problem;

/// The longest document of a job, in bytes.
pub(crate) const DOCUMENT_BYTES_MAX: usize = 64 * 1024;

/// The files that are named, and those of folders that end so, by name.
pub(crate) fn files_of(paths: &[PathBuf], endings: &[&str]) -> Result<Vec<PathBuf>, Problem> {
    let mut files = Vec::new();
    for path in paths {
        if !path.is_dir() {
            files.push(path.clone());
            continue;
        }
        let failed = |error| Problem::unreadable(path, &error);
        let mut found = Vec::new();
        for entry in fs::read_dir(path).map_err(failed)? {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            let name = name.to_string_lossy();
            // As `*.json` in a shell. macOS leaves files `._NAME.json` on shares.
            if !name.starts_with('.') && endings.iter().any(|end| name.ends_with(end)) {
                found.push(entry.path());
            }
        }
        if found.is_empty() {
            let (end, path) = (endings[0], path.display());
            return Err(Problem::usage(format!(
                "there is no file NAME{end} in {path}"
            )));
        }
        found.sort();
        files.extend(found);
    }
    Ok(files)
}

/// Whether the standard input is meant.
pub(crate) fn is_input(path: &Path) -> bool {
    path.as_os_str() == "-"
}

/// Reads a file, or the standard input. `None`: the text is longer than this.
pub(crate) fn read_input(path: &Path, bytes_max: u64) -> Result<Option<String>, Problem> {
    let mut bytes = Vec::new();
    let read = if is_input(path) {
        stdin().take(bytes_max + 1).read_to_end(&mut bytes)
    } else {
        File::open(path).and_then(|file| file.take(bytes_max + 1).read_to_end(&mut bytes))
    };
    let length = read.map_err(|error| Problem::unreadable(path, &error))?;
    if length as u64 > bytes_max {
        return Ok(None);
    }
    let text = decode(&bytes).ok_or_else(|| {
        Problem::usage(format!(
            "{}: not valid UTF-8; save the file as UTF-8",
            path.display()
        ))
    })?;
    Ok(Some(text))
}

/// Reads a text as editors save it: UTF-8, also with a byte-order mark, or UTF-16 with one.
pub(crate) fn decode(bytes: &[u8]) -> Option<String> {
    let utf_16 = |unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes[2..].as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    match bytes {
        [0xff, 0xfe, ..] => utf_16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf_16(u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] | text => String::from_utf8(text.into()).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_as_editors_save_it() {
        let utf_16: Vec<u16> = "\u{feff}{\"é\"}".encode_utf16().collect();
        let little = utf_16.iter().flat_map(|unit| unit.to_le_bytes());
        let big = utf_16.iter().flat_map(|unit| unit.to_be_bytes());
        for bytes in [
            "{\"é\"}".as_bytes().to_vec(),
            "\u{feff}{\"é\"}".as_bytes().to_vec(),
            little.collect(),
            big.collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), "{\"é\"}", "{bytes:?}");
        }
        for bytes in [&b"\xff\xfe{"[..], b"\xe9", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}

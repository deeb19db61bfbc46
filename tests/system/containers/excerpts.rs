//! The excerpts in `docs/deploy.md` come from the files of `examples/deploy`.

use std::fs;
use std::path::Path;

use crate::support::container::page::{blocks, text};

#[apply(test_case!)]
fn deployment_guide_quotes_the_example_files() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/deploy");
    let files = fs::read_dir(dir).expect("a directory").map(|entry| {
        let name = entry.expect("a file").file_name();
        text(&format!("examples/deploy/{}", name.display()))
    });
    let files: Vec<String> = files.collect();
    for (language, code) in blocks() {
        // Commands.
        if ["sh", "console"].contains(&language.as_str()) {
            continue;
        }
        let is_shown = files.iter().any(|file| file.contains(&code));
        assert!(is_shown, "this is in no file of examples/deploy:\n{code}");
    }
}

//! The files that the Dockerfile copies are enough to build `once`.
//!
//! This needs neither Docker nor a compilation, so it is part of the gate. `distribution.rs` runs
//! the real build.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::container::images::example;
use crate::support::container::page::text;
use crate::support::output::Finished;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");

/// What cargo or the script of the build reads if it exists, although no source file names it.
const IMPLICIT_INPUTS: [&str; 8] = [
    ".cargo/config.toml",
    ".ci/dist/archive",
    ".ci/dist/busybox-license",
    ".ci/dist/source-offer.txt",
    ".ci/dist/static-nss.c",
    "LICENSE-APACHE",
    "LICENSE-MIT",
    "build.rs",
];

/// Copies the sources of the Dockerfile's `COPY` lines to `dir`, except for the ignored files.
fn copy_build_context(dir: &Path) {
    let dockerfile = example("Dockerfile");
    let copies = dockerfile.lines().filter_map(|it| it.strip_prefix("COPY "));
    let mut sources = Vec::new();
    for copy in copies.filter(|copy| !copy.starts_with("--from")) {
        let (from, to) = copy.rsplit_once(' ').expect("a source and a destination");
        let are_top_level_files = from.split(' ').all(|it| {
            let is_file = Path::new(CHECKOUT).join(it).is_file();
            is_file && !it.contains('/')
        });
        let keeps_paths = to == from || (to == "./" && are_top_level_files);
        assert!(keeps_paths, "`COPY {copy}` moves files");
        sources.push(from);
    }

    // tar matches a pattern at any depth, so it drops at least what Docker drops.
    let ignored = text(".dockerignore").replace("**/", "");
    let patterns = ignored.lines().filter(|line| !line.starts_with('#'));
    let excludes: Vec<_> = patterns.map(|it| format!("--exclude='{it}'")).collect();

    let (excludes, sources) = (excludes.join(" "), sources.join(" "));
    let line = format!("set -o pipefail; tar -c {excludes} {sources} | tar -x -C \"$0\"");
    let mut shell = Command::new("bash");
    shell.args(["-c", &line]).arg(dir).current_dir(CHECKOUT);
    Finished::run(&mut shell).expect(0);
}

/// Returns the files that the Rust sources in `dir` and below include with a macro.
fn included_files(dir: &Path) -> Vec<PathBuf> {
    let mut included = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            included.extend(included_files(&path));
        }
        if path.extension().is_none_or(|extension| extension != "rs") {
            continue;
        }

        let source = fs::read_to_string(&path).expect("a source file");
        for call in ["include!(", "include_bytes!(", "include_str!("] {
            for arguments in source.split(call).skip(1) {
                let literal = arguments.trim_start().strip_prefix('"');
                let (name, _) = literal
                    .and_then(|literal| literal.split_once('"'))
                    .unwrap_or_else(|| panic!("{} computes an included path", path.display()));
                included.push(dir.join(name));
            }
        }
    }
    included
}

#[apply(test_case!)]
fn dockerfile_copies_every_input_of_the_build() {
    let copy = tempfile::tempdir().expect("a directory");
    copy_build_context(copy.path());

    // Cargo checks the lock file, and that every target of the manifest has a source.
    let mut cargo = Command::new(env!("CARGO"));
    cargo.args(["tree", "--locked", "--offline", "--features=cli"]);
    Finished::run(cargo.current_dir(copy.path())).expect(0);

    let mut inputs = included_files(&copy.path().join("src"));
    assert!(!inputs.is_empty());
    for name in IMPLICIT_INPUTS {
        if Path::new(CHECKOUT).join(name).exists() {
            inputs.push(copy.path().join(name));
        }
    }

    inputs.retain(|input| !input.exists());
    assert!(inputs.is_empty(), "the Dockerfile misses {inputs:#?}");
}

//! `docs/deploy.md` shows parts of files, and commands. Tests run the files of `examples/deploy`,
//! and the commands as they stand on the guide.

use std::fs;
use std::path::Path;

pub fn text(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// Each block of code, with its language.
pub fn blocks() -> Vec<(String, String)> {
    let page = text("docs/deploy.md");
    let fenced = page.split("```").skip(1).step_by(2);
    let parts = fenced.map(|block| block.split_once('\n').expect("a language"));
    parts
        .map(|(language, code)| (language.into(), code.into()))
        .collect()
}

/// The only block that contains `text`. The language stands in the line before the code.
#[track_caller]
pub fn block(text: &str) -> String {
    let contains =
        |(language, code): &(String, String)| format!("{language}\n{code}").contains(text);
    let found: Vec<_> = blocks().into_iter().filter(contains).collect();
    match <[_; 1]>::try_from(found) {
        Ok([(_, code)]) => code,
        Err(found) => panic!("{} blocks of docs/deploy.md contain {text:?}", found.len()),
    }
}

//! The picture of the page in the manual. Each run takes it anew, and fails if `docs/page.png` shows
//! an older page. Times and fonts differ from run to run, so the picture names what it was made of.

use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::dashboard::Browser;
use crate::web::{Node, TOKEN};

/// A hash of the files of the page.
fn source(root: &Path) -> String {
    let files = fs::read_dir(root.join("src/bin/once/http/dashboard")).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    files.sort();
    let all: Vec<_> = files.iter().map(|file| fs::read(file).unwrap()).collect();
    blake3::hash(&all.concat()).to_string()
}

/// Adds a chunk of text before the last chunk, which has 12 bytes.
fn with_source(mut png: Vec<u8>, source: &str) -> Vec<u8> {
    let chunk = format!("tEXtSource\0{source}").into_bytes();
    let length = (chunk.len() as u32 - 4).to_be_bytes();
    let sum = crc32fast::hash(&chunk).to_be_bytes();
    let end = png.split_off(png.len() - 12);
    [&png[..], &length, &chunk, &sum, &end].concat()
}

#[apply(test_case!)]
#[requires(CHROMEDRIVER)]
fn manual_shows_the_page_of_today() {
    let node = Node::start(1, "--jobs default --allow-commands");
    let browser = Browser::start(&node, &format!("#{TOKEN}"));
    let fails = "echo the mail server does not answer; exit 1";
    for (name, description, script) in [
        ("invoices", "Mails the invoices of the year", fails),
        ("archive", "Archives the orders of the year", "true"),
    ] {
        let job = json!({"name": name, "description": description, "schedule": "0 0 3 1 1 *",
            "type": "AT_MOST_ONCE", "isRecurring": true, "command": ["sh", "-c", script]});
        node.create(&job).expect(201);
        node.lab.once(&format!("jobs run-now {name}")).expect(0);
    }
    let migrate = "run migrate-v42 --as web-1 -- true";
    node.lab.once(migrate).expect(0);
    browser.until_shows("#summary", "1 job failed");
    browser.until_shows("body", "migrate-v42");
    let size = json!({"width": 1100, "height": 760, "deviceScaleFactor": 1, "mobile": false});
    browser.chromium("Emulation.setDeviceMetricsOverride", size);
    let taken = browser.chromium("Page.captureScreenshot", json!({}));
    let png = BASE64_STANDARD.decode(taken["data"].as_str().unwrap());

    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let new = Path::new(env!("CARGO_TARGET_TMPDIR")).join("page.png");
    let source = source(root);
    fs::write(&new, with_source(png.unwrap(), &source)).unwrap();
    let shown = fs::read(root.join("docs/page.png")).unwrap_or_default();
    assert!(
        String::from_utf8_lossy(&shown).contains(&source),
        "the page has changed: copy {} to docs/",
        new.display()
    );
}

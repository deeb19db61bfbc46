//! The images of `examples/deploy`: `once`, and applications with the binary.
//!
//! No registry is contacted, and nothing is compiled: `once` is the last stage of its Dockerfile,
//! with the binary of this test run. `system/containers/distribution.rs` builds the whole file.
//! `python` and the programs of `my-app` are stubs.

use std::fs;
use std::path::Path;

use super::engine::{Engine, Shared, copy_program};
use super::page;

/// The files that users copy.
pub fn example(name: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/deploy");
    fs::read_to_string(path.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}

/// Replaces a text, which must be there.
#[track_caller]
pub fn replaced(text: &str, old: &str, new: &str) -> String {
    assert!(text.contains(old), "{old:?} is not in {text}");
    text.replace(old, new)
}

/// What the Dockerfile's first stage leaves for the second.
const BUILD_STAGE: &str = "RUN mkdir -p /out/state /etc/ssl/certs && cp /usr/local/bin/once /out \
    && touch /out/licences.tar.gz /etc/ssl/certs/ca-certificates.crt";

/// The images that the examples name.
pub struct Images {
    pub once: String,
    /// `my-app` and `audit-archiver`, in one.
    pub app: String,
}

impl Images {
    pub fn new(engine: &Engine) -> Self {
        static ONCE: Shared = Shared::new();
        static APP: Shared = Shared::new();
        let once = engine.share(&ONCE, |name| build_once(engine, name));
        let app = engine.share(&APP, |name| build_app(engine, &once, name));
        Self { once, app }
    }

    /// The same text with the images and volumes of this test.
    pub fn named(&self, text: &str) -> String {
        text.replace("once:latest", &self.once)
            .replace("my-app:latest", &self.app)
            .replace("audit-archiver:1.0.0", &self.app)
            .replace("-v once:", "-v $P-once:")
            .replace("-v my-app:", "-v $P-my-app:")
    }
}

fn build_once(engine: &Engine, name: &str) {
    let dockerfile = example("Dockerfile");
    let (_, last_stage) = dockerfile
        .split_once("FROM busybox:1.37-musl\n")
        .expect("a second stage");

    let (base, label) = (engine.image(), Engine::label());
    let dockerfile =
        format!("FROM {base} AS build\n{label}\n{BUILD_STAGE}\nFROM {base}\n{last_stage}");
    engine.write("once-image/Dockerfile", &dockerfile);
    let build = format!("docker build -q -t {name} once-image");
    engine.sh(&build).expect(0);
}

/// It hangs while a test wants that.
const RUN_MIGRATIONS: &str = r#"#!/bin/sh
echo migrations start
while [ -e /state/hang ]; do sleep 0.1; done
echo migrations are done
"#;

const START_APP: &str = "#!/bin/sh\necho the app serves\ntrap exit TERM\nsleep 1000 & wait\n";

const PYTHON: &str = r#"#!/bin/sh
[ "$1 $2 $3" = "-m archiver.main --config" ] || exit 64
echo "archived: $(cat "$4") $5"
"#;

fn build_app(engine: &Engine, once: &str, name: &str) {
    let programs = [
        ("run-migrations", RUN_MIGRATIONS),
        ("start-app", START_APP),
        ("python", PYTHON),
    ];
    for (name, text) in programs {
        engine.write(&format!("my-app/bin/{name}"), text);
    }
    engine.write("my-app/app/config.yaml", "s3\n");
    let copy = page::block("dockerfile\nCOPY");
    let copy = replaced(&copy, "--from=once", &format!("--from={once}"));
    let dockerfile = format!(
        "FROM {}\n{copy}\nCOPY bin /usr/local/bin/\nCOPY app /app\nCMD [\"start-app\"]\n",
        engine.image()
    );
    engine.write("my-app/Dockerfile", &dockerfile);
    let build = format!("chmod 755 my-app/bin/* && docker build -q -t {name} my-app");
    engine.sh(&build).expect(0);
}

/// An image with the client of Docker, as `docker:28-cli` has it.
pub fn with_client(engine: &Engine) -> String {
    static IMAGE: Shared = Shared::new();
    engine.share(&IMAGE, |name| {
        let client = engine.sh("command -v docker").expect(0);
        let root = engine.dir().join("client/root");
        fs::create_dir_all(root.join("usr/local/bin")).expect("a directory");
        copy_program(Path::new(client.trim()), &root, "usr/local/bin");
        let dockerfile = format!("FROM {}\nCOPY root /\n", engine.image());
        engine.write("client/Dockerfile", &dockerfile);
        let build = format!("docker build -q -t {name} client");
        engine.sh(&build).expect(0);
    })
}

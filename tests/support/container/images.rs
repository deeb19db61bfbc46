//! The images of `examples/deploy`: `once`, by its Dockerfile, and applications with the binary.
//!
//! No registry is contacted. Local images stand in for the base images, and these programs are stubs:
//! `cargo`, which copies the `once` of this test run; `rustc`; `python`; the programs of `my-app`.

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

const CARGO: &str = r#"#!/bin/sh
set -e
[ "$1 $2 $3" = "install --path ." ]
[ -e Cargo.toml ] && [ -e Cargo.lock ] && [ -e src/bin/once/main.rs ] && [ -e .cargo/config.toml ]
while [ "$1" != --root ]; do shift; done
mkdir -p "$2/bin"
cp /usr/local/bin/once "$2/bin/once"
"#;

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
    let stubs = [
        ("usr/local/cargo/bin/cargo", CARGO),
        ("usr/local/cargo/bin/rustc", "#!/bin/sh\necho /sysroot\n"),
        (
            "sysroot/share/doc/rust/COPYRIGHT-library.html",
            "of the library",
        ),
        (
            "usr/local/cargo/registry/src/index/serde-1.0.0/LICENSE-MIT",
            "of serde",
        ),
        ("usr/share/common-licenses/LGPL-2.1", "of glibc"),
        ("usr/share/doc/libc6/copyright", "of glibc"),
        ("etc/ssl/certs/ca-certificates.crt", "certificates"),
    ];
    for (path, text) in stubs {
        engine.write(&format!("base/rust/{path}"), text);
    }
    // By the label the engine finds what the build leaves.
    let path = "ENV PATH=/usr/local/cargo/bin:/usr/local/bin:/bin";
    let label = format!("LABEL oncetest-{}=", std::process::id());
    let rust = format!("FROM {}\nCOPY rust /\n{path}\n{label}\n", engine.image());
    engine.write("base/Dockerfile", &rust);
    let build = "chmod 755 base/rust/usr/local/cargo/bin/* && docker build -q -t $P-rust base";
    engine.sh(build).expect(0);

    let checkout = env!("CARGO_MANIFEST_DIR");
    let files = "Cargo.toml Cargo.lock LICENSE-APACHE LICENSE-MIT .cargo benches src tests";
    let copy = format!("mkdir checkout && tar -C '{checkout}' -c {files} | tar -C checkout -x");
    engine.sh(&copy).expect(0);
    let dockerfile = replaced(
        &example("Dockerfile"),
        "rust:1.95-slim",
        &engine.name("rust"),
    );
    let dockerfile = replaced(&dockerfile, "busybox:1.37-musl", engine.image());
    engine.write("checkout/examples/deploy/Dockerfile", &dockerfile);
    let build = replaced(&page::block("docker build"), "once:latest", name);
    engine.sh(&format!("cd checkout && {build}")).expect(0);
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

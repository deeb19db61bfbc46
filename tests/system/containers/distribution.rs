//! What a release ships: the image and the archive from one real build of the Dockerfile.
//!
//! That build has the release workflow's profile and takes longer than `cargo install`, so these
//! tests have their own stage, `dist`. Only the two base images are replaced, by images with the
//! same programs from this machine.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::support::container::engine::{Engine, Shared, copy_program, fill_with_busybox};
use crate::support::container::images::{example, replaced};
use crate::support::container::page;

const CHECKOUT: &str = env!("CARGO_MANIFEST_DIR");

const IMAGE_BYTES_MAX: u64 = 40_000_000;
const ARCHIVE_BYTES_MAX: u64 = 20_000_000;

fn release_workflow() -> Value {
    serde_saphyr::from_str(&page::text(".github/workflows/release.yml")).expect("YAML")
}

/// Returns the directory that the release workflow's `job` passes to `action`.
fn artifact_dir(job: &str, action: &str) -> String {
    let workflow = release_workflow();
    let steps = workflow["jobs"][job]["steps"].as_array().expect("steps");
    let uses_action = |step: &&Value| step["uses"].as_str().is_some_and(|it| it.contains(action));
    let step = steps.iter().find(uses_action).expect("a step");
    step["with"]["path"].as_str().expect("a path").into()
}

/// Returns the image that the guide's command builds with the release workflow's profile. Its first
/// stage has `-build` appended.
fn built_image(engine: &Engine) -> String {
    static IMAGE: Shared = Shared::new();
    engine.share(&IMAGE, |name| {
        let (rust, label) = (format!("{name}-rust"), Engine::label());
        let script = format!("{CHECKOUT}/tests/support/container/rust-image.sh");
        let import = format!("sh '{script}' {rust} '{label}'");
        engine.sh(&import).expect(0);

        let dockerfile = replaced(&example("Dockerfile"), "rust:1.100-slim", &rust);
        let dockerfile = replaced(&dockerfile, "busybox:1.37-musl", &busybox(engine));
        let dockerfile = engine.write("Dockerfile", &dockerfile);

        let build = replaced(
            page::block("docker build").trim(),
            "examples/deploy/Dockerfile",
            &dockerfile.display().to_string(),
        );
        let workflow = release_workflow();
        let profile = workflow["env"]["PROFILE"].as_str().expect("a profile");
        for tag in [format!("{name}-build --target build"), name.into()] {
            let arguments = format!("{tag} --build-arg PROFILE={profile}");
            let build = replaced(&build, "once:latest", &arguments);
            engine.sh(&format!("cd '{CHECKOUT}' && {build}")).expect(0);
        }
    })
}

/// Returns an image with only busybox.
fn busybox(engine: &Engine) -> String {
    static IMAGE: Shared = Shared::new();
    engine.share(&IMAGE, |name| {
        let root = engine.dir().join("busybox");
        fill_with_busybox(&root);
        let image = engine.import("busybox", &root, &[]);
        engine.sh(&format!("docker tag {image} {name}")).expect(0);
    })
}

/// Copies what the release workflow uploads into the test's directory `dist`, and returns the name
/// of the directory in the archive.
fn fetch_archive(engine: &Engine) -> String {
    let image = built_image(engine);
    let create = format!("docker create --name $P-build {image}-build true");
    let upload = artifact_dir("archives", "upload-artifact");
    let copy = format!("{create} && docker cp $P-build:/src/{upload} dist");
    engine.sh(&copy).expect(0);

    let (architecture, version) = (std::env::consts::ARCH, env!("CARGO_PKG_VERSION"));
    format!("raft-once-{architecture}-unknown-linux-gnu-v{version}")
}

/// Verifies and installs the archive in a container, runs `script` there, and returns its output.
/// `arguments` are those of `docker run`, ending with the image.
fn run_with_archive(engine: &Engine, arguments: &str, script: &str) -> String {
    let name = fetch_archive(engine);
    let install = format!(
        "cd /dist; sha256sum -cs {name}.tar.gz.sha256; tar -xzf {name}.tar.gz -C /usr/local
         cd /usr/local/{name}; sed -n 's/^    //p' INSTALL | sh -e
         export PATH=/usr/local/bin:$PATH HOME=/root; cd"
    );
    engine.write("dist/script", &format!("set -e\n{install}\n{script}"));

    let line = format!("docker run --rm -v $PWD/dist:/dist:ro {arguments} sh /dist/script");
    engine.sh(&line).expect(0)
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn image_runs_a_command_and_has_licenses_and_certificates() {
    let engine = Engine::new();
    let image = built_image(&engine);
    let run = |line: &str| engine.sh(&format!("docker run --rm --network none {line}"));

    let user = run(&format!("-v /state {image} run user -- id -u")).expect(0);
    assert_eq!(user, "65532\n");

    let licenses = run(&format!("--entrypoint tar {image} -tzf /licences.tar.gz")).expect(0);
    for name in [
        "LICENSE-MIT",
        "glibc/LGPL-2.1",
        "glibc/SOURCE",
        "busybox/GPL-2",
        "crates/tokio-1",
    ] {
        assert!(licenses.contains(name), "{name} is not in {licenses}");
    }

    let unpack = "-xzOf /licences.tar.gz licenses/busybox/SOURCE";
    let offer = run(&format!("--entrypoint tar {image} {unpack}")).expect(0);
    for text in ["BusyBox v1.", "downloads/busybox-1.", "three years"] {
        assert!(offer.contains(text), "{text:?} is not in {offer}");
    }

    let roots = "'BEGIN CERTIFICATE' /etc/ssl/certs/ca-certificates.crt";
    run(&format!("--entrypoint grep {image} -q {roots}")).expect(0);

    let size = format!("docker image inspect -f '{{{{.Size}}}}' {image}");
    let bytes: u64 = engine.sh(&size).expect(0).trim().parse().unwrap();
    assert!(bytes <= IMAGE_BYTES_MAX, "the image has {bytes} bytes");
}

/// `gh release create` fails on a directory, and by then the image has been pushed.
#[apply(test_case!)]
#[requires(DOCKER)]
fn release_uploads_only_the_archive_and_its_checksum() {
    let engine = Engine::new();
    let name = fetch_archive(&engine);

    let uploaded = engine.sh("ls -A dist").expect(0);
    assert_eq!(uploaded, format!("{name}.tar.gz\n{name}.tar.gz.sha256\n"));

    let assets = format!(" {}/* ", artifact_dir("release", "download-artifact"));
    let job = release_workflow()["jobs"]["release"].to_string();
    assert!(job.contains(&assets), "{assets:?} is not in {job}");
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn archive_is_small_and_has_licenses_completions_and_man_pages() {
    let engine = Engine::new();
    let name = fetch_archive(&engine);
    let archive = engine.dir().join(format!("dist/{name}.tar.gz"));

    let bytes = archive.metadata().unwrap().len();
    assert!(bytes <= ARCHIVE_BYTES_MAX, "the archive has {bytes} bytes");

    engine.sh(&format!("tar -xzf dist/{name}.tar.gz")).expect(0);
    for (file, text) in [
        ("LICENSE-APACHE", "Apache License"),
        ("LICENSE-MIT", "Permission is hereby granted"),
        ("licenses/crates.txt", "^openraft v.*: MIT OR Apache-2.0"),
        ("licenses/crates/tokio-1*/LICENSE", "Tokio Contributors"),
        ("licenses/glibc/LGPL-2.1", "LESSER GENERAL PUBLIC LICENSE"),
        ("licenses/glibc/SOURCE", "https://.*/glibc/2[.][0-9]*-"),
        ("licenses/glibc/SOURCE", "three years"),
        ("licenses/rust/COPYRIGHT-library.html", "Rust"),
        ("completions/once.bash", "run-now"),
        ("completions/once.fish", "run-now"),
        ("completions/_once", "run-now"),
        ("man/man1/once.1", "^.TH once 1"),
        ("man/man1/once-serve.1", "voter"),
    ] {
        let found = engine.sh(&format!("grep -q '{text}' {name}/{file}"));
        assert_eq!(found.code, Some(0), "{file} lacks {text:?}: {found:?}");
    }
}

#[apply(test_case!)]
#[requires(DOCKER)]
fn archive_runs_the_quick_start_beside_only_busybox() {
    let engine = Engine::new();
    let page = page::text("docs/once.md");
    let (_, steps) = page.split_once("## Quick start").expect("a heading");
    let (steps, _) = steps.split_once("\n## ").expect("another section");
    let blocks = steps.split("```").filter_map(|it| it.strip_prefix("sh\n"));

    // `once status` fails while a voter is down, which does not stop a reader.
    let script = format!("set +e\n{}", blocks.collect::<String>());
    let arguments = format!("--network none {}", busybox(&engine));
    let output = run_with_archive(&engine, &arguments, &script);

    let count = |text: &str| output.lines().filter(|line| *line == text).count();
    assert_eq!((count("hello"), count("still here")), (1, 1), "{output}");
    assert!(output.contains("all voters are up"), "{output}");
    assert!(output.contains("second"), "{output}");
}

const NSSWITCH: &str = "passwd: files systemd
group: files systemd
hosts: mymachines resolve [!UNAVAIL=return] files myhostname dns
";

/// A voter looks up the owner of its data directory, and accepts one that has no account. Only
/// Docker's DNS knows the name `voter`.
const LOOK_UP_NAMES: &str = r#"
echo alice:x:1000:1000::/:/bin/sh >> /etc/passwd
mkdir -m 700 known unknown; chown 1000 known; chown 4242 unknown

once secret --out secret
export ONCE_SECRET_FILE=secret ONCE_VOTERS=a=voter:7400
once serve --voter a --data-dir known 2>&1 | grep -o 'belongs to alice'

once serve --voter a --data-dir unknown --empty-disk bootstrap &
ONCE_TICKET=$(once ticket) once run greet -- echo connected
"#;

#[apply(test_case!)]
#[requires(DOCKER)]
fn archive_resolves_users_and_hosts_where_nsswitch_names_the_modules_of_systemd() {
    let engine = Engine::new();
    let root = engine.dir().join("root");
    fill_with_busybox(&root);
    engine.write("root/etc/nsswitch.conf", NSSWITCH);

    // A missing module is harmless, so at least the one that crashes a static glibc must be there.
    let libraries = format!("usr/lib/{}-linux-gnu", std::env::consts::ARCH);
    fs::create_dir_all(root.join(&libraries)).unwrap();
    for name in ["systemd", "mymachines", "myhostname", "resolve"] {
        let module = format!("/{libraries}/libnss_{name}.so.2");
        if name == "systemd" || Path::new(&module).exists() {
            copy_program(Path::new(&module), &root, &libraries);
        }
    }

    // The dynamic linker is also a library, which those modules need.
    let linker = format!("cp /{libraries}/ld-linux-*.so.* root/{libraries}");
    engine.sh(&linker).expect(0);
    let image = engine.import("systemd", &root, &[]);

    let create = "docker network create --internal $P-net";
    engine.sh(create).expect(0);
    let arguments = format!("--network $P-net --network-alias voter {image}");
    let output = run_with_archive(&engine, &arguments, LOOK_UP_NAMES);
    assert_eq!(output, "belongs to alice\nconnected\n");
}

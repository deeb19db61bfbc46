//! docs/reference.md and the messages of docs/monitoring.md match the binary and the source.
//!
//! Names, defaults and values are compared in both directions; the descriptions are written by
//! hand.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use raft_once::{Limits, Network};
use serde_json::Value;

use crate::voter::Voter;

const PAGE: &str = "docs/reference.md";

type Names = BTreeSet<String>;

fn text(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The Rust files below `directory`, without test code and with continued string literals joined.
fn source(directory: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut all = String::new();
    for entry in fs::read_dir(root.join(directory)).expect("a directory") {
        let name = entry.expect("an entry").file_name();
        let path = format!("{directory}/{}", name.display());
        let is_for_tests = ["test", "simulation", "fuzzing"];
        if is_for_tests.iter().any(|word| path.contains(word)) {
            continue;
        }
        if root.join(&path).is_dir() {
            all += &source(&path);
        } else if path.ends_with(".rs") {
            let file = text(&path);
            let code = file.split("\nmod tests {").next().unwrap_or_default();
            all.extend(code.split("\\\n").map(str::trim_start));
        }
    }
    all
}

/// Each text that stands between `open` and the next `close`.
fn between<'a>(text: &'a str, open: &'a str, close: &'a str) -> impl Iterator<Item = &'a str> {
    let rests = text.split(open).skip(1);
    rests.filter_map(move |rest| Some(rest.split_once(close)?.0))
}

#[track_caller]
fn section(page: &str, heading: &str) -> String {
    let text = text(page);
    let found = text.split_once(&format!("# {heading}\n"));
    let (_, rest) = found.unwrap_or_else(|| panic!("{page} has no heading {heading}"));
    rest.split("\n#").next().unwrap_or_default().into()
}

/// The cells of the table below a heading, without its header.
#[track_caller]
fn rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let section = section(page, heading).replace("\\|", "\0");
    let lines = section.lines().filter(|line| line.starts_with('|')).skip(2);
    let cell = |cell: &str| cell.trim().replace('\0', "|");
    let row = |line: &str| line.split('|').skip(1).map(cell).collect();
    lines.map(row).collect()
}

/// The fields of each object in a table, from this column. A row without a name continues the
/// object above it.
#[track_caller]
fn fields_by_object(heading: &str, column: usize) -> BTreeMap<String, Names> {
    let mut objects = BTreeMap::<String, Names>::new();
    let mut name = String::new();
    for row in rows(PAGE, heading) {
        if !row[0].is_empty() {
            name = row[0].replace('`', "");
        }
        let fields = objects.entry(name.clone()).or_default();
        fields.extend(codes(&row[column]));
    }
    objects
}

/// What a cell has in backticks.
fn codes(cell: &str) -> Names {
    cell.split('`').skip(1).step_by(2).map(Into::into).collect()
}

fn code(cell: &str) -> String {
    codes(cell).pop_first().unwrap_or_default()
}

#[track_caller]
fn first_column(page: &str, heading: &str) -> Names {
    let rows = rows(page, heading);
    rows.iter().flat_map(|row| codes(&row[0])).collect()
}

#[track_caller]
fn assert_same<T: Ord + std::fmt::Debug>(what: &str, page: &BTreeSet<T>, real: &BTreeSet<T>) {
    let missing: Vec<_> = real.difference(page).collect();
    let stale: Vec<_> = page.difference(real).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "{what}: add {missing:?} to the page, and remove {stale:?}"
    );
}

#[apply(test_case!)]
fn every_exit_code_is_listed() {
    let problems = text("src/bin/once/error.rs");
    let constants = between(&problems, "pub(super) const ", ";");
    let values = constants.filter_map(|constant| Some(constant.split_once(": u8 = ")?.1));
    let real = values.chain(["0"]).map(Into::into).collect();
    assert_same("exit codes", &first_column(PAGE, "Exit codes"), &real);
}

#[apply(test_case!)]
fn every_environment_variable_is_listed() {
    let source = source("src");
    let is_name = |rest: &&str| rest.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let mut real = Names::new();
    for prefix in ["ONCE_", "RAFT_ONCE_"] {
        let open = format!("\"{prefix}");
        let rests = between(&source, &open, "\"").filter(is_name);
        let rests = rests.filter(|rest| !rest.is_empty());
        real.extend(rests.map(|rest| format!("{prefix}{rest}")));
    }
    // Those of options are in the help, which clap derives from the same attribute.
    let mut listed: Names = between(&source, "env = \"", "\"").map(Into::into).collect();
    listed.extend(first_column(PAGE, "Environment variables"));
    listed.extend(first_column(PAGE, "`Network::from_env`"));
    assert_same("environment variables", &listed, &real);
}

#[apply(test_case!)]
fn every_cargo_feature_is_listed() {
    let manifest = text("Cargo.toml");
    let table = between(&manifest, "[features]\n", "\n[").next().unwrap();
    let features = table.lines().filter_map(|line| line.split_once(" = ["));
    let real = features.map(|(name, _)| name.into()).collect();
    assert_same("features", &first_column(PAGE, "Cargo features"), &real);
}

#[apply(test_case!)]
fn every_limit_of_a_voter_is_listed() {
    let file = text("src/limits/mod.rs").replace("pub const fn", "pub fn");
    // A setter takes `mut self`.
    let items = file.split("\n\n");
    let signatures = items.flat_map(|item| between(item, "pub fn ", "mut self"));
    let names = signatures.filter_map(|signature| signature.split(['(', '<']).next());

    let listed = first_column(PAGE, "Limits of a voter");
    assert_same("limits", &listed, &names.map(Into::into).collect());
}

/// A value such as "10,000" or "1 MiB".
fn number(text: &str) -> u64 {
    let (digits, unit) = text.split_once(' ').unwrap_or((text, ""));
    let factor = match unit {
        "KiB" => 1 << 10,
        "MiB" => 1 << 20,
        "GiB" => 1 << 30,
        _ => 1,
    };
    digits.replace(',', "").parse::<u64>().expect(text) * factor
}

#[tokio::main(flavor = "current_thread")]
#[apply(test_case!)]
async fn limits_of_a_voter_have_the_listed_defaults_and_ranges() {
    for row in rows(PAGE, "Limits of a voter") {
        let (name, mut limits) = (code(&row[0]), Limits::default());
        let field = match &*name {
            "observer_links_max" => &mut limits.observer_links_max,
            "subscriptions_per_observer_max" => &mut limits.subscriptions_per_observer_max,
            "subscriptions_max" => &mut limits.subscriptions_max,
            "disk_queue_bytes_max" => &mut limits.disk_queue_bytes_max,
            other => panic!("add {other} to this test"),
        };
        assert_eq!(number(&row[1]), *field as u64, "{name}");
        *field = usize::MAX;
        let voter = Network::builder("test").voters([("a", "127.0.0.1:0")]);
        let started = voter.name("a").in_memory().limits(limits).start().await;
        let error = started.expect_err("it is out of range").to_string();
        let (min, max) = row[2].split_once(" to ").expect("a range");
        let range = format!("from {} to {}", number(min), number(max));
        assert!(error.ends_with(&range), "{name}: {error}");
    }
}

/// The start of a row, then the file below `src` and the constant that hold its value.
const CONSTANTS: &str = "\
Voters: engine/peer/voter_list.rs VOTERS_MAX
Encoded value: codec.rs VALUE_BYTES_CAP
Value from: bin/once/cell_value.rs BYTES_MAX
Encoded map key: engine/state_machine/slots.rs SLOT_BYTES_MAX
Task name: engine/state_machine/task/record.rs NAME_BYTES_MAX
Executor name: engine/state_machine/task/record.rs ACTOR_BYTES_MAX
Recorded failure: engine/state_machine/task/record.rs REASON_BYTES_MAX
Labels: engine/state_machine/task/record.rs METADATA_BYTES_MAX
Retries of a task: engine/state_machine/task/record.rs RETRIES_MAX
Tasks per: engine/state_machine/task/mod.rs TASKS_MAX
Held leases: engine/state_machine/lease/mod.rs HELD_MAX
Shortest lease: engine/state_machine/lease/mod.rs TTL_MS_MIN
Longest lease: engine/state_machine/lease/mod.rs TTL_MS_MAX
Slots: lease/share.rs SLOTS_MAX
Jobs per: engine/state_machine/job/table.rs JOBS_MAX
Total size: engine/state_machine/job/table.rs JOBS_BYTES_MAX
Size of one job: engine/state_machine/job/spec.rs SPEC_BYTES_MAX
Job name: engine/state_machine/job/spec.rs NAME_BYTES_MAX
Retries of a job: job/document.rs RETRIES_MAX
Ticket name: engine/peer/auth/scope.rs NAME_BYTES_MAX
Namespace name in a ticket: engine/peer/auth/scope.rs NAMESPACE_BYTES_MAX
Namespace name in local: bin/once/local/mod.rs NAMESPACE_BYTES_MAX
Manifest: bin/once/resource/manifest.rs MANIFEST_BYTES_MAX
Map name: bin/once/http/api/parameters.rs NAME_LENGTH_MAX
Map key over: bin/once/http/api/parameters.rs KEY_LENGTH_MAX
HTTP wait: bin/once/http/api/parameters.rs WAIT_S_MAX
Waiting HTTP: bin/once/http/shedding/permits.rs LONG_POLLS_MAX
HTTP connections: bin/once/process/open_files.rs API_CONNECTIONS_MAX
HTTP bodies: bin/once/http/shedding/body.rs BUFFERED_BYTES_MAX
Items per: bin/once/http/api/parameters.rs LIMIT_MAX
Kubernetes watches: bin/once/http/kube/watch_limit.rs WATCHES_MAX";

/// Evaluates a constant: a product, less other products.
fn constant(file: &str, name: &str) -> u64 {
    let (code, open) = (text(format!("src/{file}")), format!("const {name}: "));
    let found = between(&code, &open, ";").next();
    let found = found.unwrap_or_else(|| panic!("src/{file} has no {name}"));
    let factor = |factor: &str| match factor {
        "VALUE_BYTES_CAP" => constant("codec.rs", factor),
        digits => number(&digits.replace('_', "")),
    };
    let terms = found.split_once(" = ").expect("a value").1.split(" - ");
    let terms = terms.map(|term| term.split(" * ").map(factor).product::<u64>());
    terms.reduce(|rest, term| rest - term).expect("a term")
}

#[apply(test_case!)]
fn limits_have_the_values_of_their_constants() {
    let rows = rows(PAGE, "Limits");
    assert_eq!(rows.len(), CONSTANTS.lines().count(), "a constant per row");
    for (row, line) in rows.iter().zip(CONSTANTS.lines()) {
        let (start, place) = line.split_once(": ").unwrap();
        let (file, name) = place.split_once(' ').unwrap();
        assert!(row[0].starts_with(start), "{row:?} is not {line}");
        let unit = if name.contains("_MS_") { 1_000 } else { 1 };
        assert_eq!(number(&row[1]) * unit, constant(file, name), "{line}");
    }
}

fn openapi(voter: &Voter) -> Value {
    voter.request("GET", "/api/openapi.json").expect(200)
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn keys(object: &Value) -> Names {
    entries(object).map(|(key, _)| key.clone()).collect()
}

#[apply(test_case!)]
fn every_endpoint_and_field_of_the_api_is_listed() {
    let api = openapi(&Voter::with_http(""));
    let mut real = BTreeSet::new();
    for (path, methods) in entries(&api["paths"]) {
        for (method, operation) in entries(methods) {
            let parameters = operation["parameters"].as_array().into_iter().flatten();
            let parameters = parameters.filter(|parameter| parameter["in"] != "path");
            let names = parameters.filter_map(|parameter| parameter["name"].as_str());
            real.insert((
                format!("{} {path}", method.to_uppercase()),
                names.map(Into::into).collect::<Names>(),
                keys(&operation["responses"]),
            ));
        }
    }
    let intro = section(PAGE, "HTTP endpoints").replace('\n', " ");
    let common = between(&intro, "every endpoint can respond with ", ".").next();
    let common = common.expect("common statuses").replace(" and ", ", ");
    let endpoint = |row: &Vec<String>| {
        let statuses = row[2].split(", ").chain(common.split(", "));
        let statuses = statuses.map(Into::into).collect();
        (code(&row[0]), codes(&row[1]), statuses)
    };
    let listed = rows(PAGE, "HTTP endpoints").iter().map(endpoint).collect();
    assert_same("endpoints", &listed, &real);

    let document = first_column(PAGE, "Job documents");
    let mut objects = fields_by_object("JSON of the HTTP API", 1);
    objects.get_mut("Job").unwrap().extend(document.clone());
    objects.insert("NewJob".into(), document);
    let listed: BTreeSet<_> = objects.into_iter().collect();

    let schemas = entries(&api["components"]["schemas"]);
    let real = schemas.map(|(name, schema)| (name.clone(), keys(&schema["properties"])));
    let real = real.filter(|(_, fields)| !fields.is_empty()).collect();
    assert_same("objects", &listed, &real);
}

#[apply(test_case!)]
fn every_health_check_is_listed() {
    let routes = text("src/bin/once/http/health.rs");
    let real = between(&routes, ".route(\"", "\"").map(Into::into);
    let listed = first_column("docs/monitoring.md", "Health checks");
    assert_same("health checks", &listed, &real.collect());
}

/// Fails unless each field of `value` is listed, by itself or by the fields inside it.
fn assert_listed(line: &str, value: &Value, prefix: &str, listed: &Names) {
    for item in value.as_array().into_iter().flatten() {
        assert_listed(line, item, prefix, listed);
    }
    for (key, inner) in entries(value) {
        let (path, nested) = (format!("{prefix}{key}"), format!("{prefix}{key}."));
        if listed.iter().any(|field| field.starts_with(&nested)) {
            assert_listed(line, inner, &nested, listed);
        } else {
            assert!(listed.contains(&path), "`{line}` prints {path}: add it");
        }
    }
}

/// The row of the page, and a script that prints such an output.
const OUTPUTS: &str = "\
report: once run a --ttl 1h --at-least-once --report report -- true && cat report
report: once run a --quiet --report report -- true && cat report
note: once run a --json -- true 2>&1
error: once get missing --json 2>&1
task: once get a --json
task: once list --json
task: once wait a --json
applied: once get a -o yaml | once apply -f - --json
check: once check a --json
task: once reset a --json
deletion: once delete a --json
task: once create b --json
claim: once claim b --json
task: once finish c --claim $(once claim c) --failed why --json
history: once history --json
lock: once lock l --pass-ticket -- once locks --json
value: once cell text value --json
value: printf '\\377' | once cell bytes - --json
cell: once cells get text --json
member: once members --json
status: once status --json
init: once --json init
upgrade: once upgrade --json
ticket: once tickets --json
backup: once backup saved --json
inspection: once inspect saved --json
value: once --ticket-file web cell text --json
revocation: until once tickets | grep -q web; do sleep 0.1; done; once tickets revoke web --json";

#[apply(test_case!)]
fn every_json_field_of_the_command_is_listed() {
    let mut fields = fields_by_object("JSON of the CLI", 2);
    // Some fields appear only after faults, so the source vouches for those that no script prints.
    let source = source("src/bin/once").replace('_', "").to_lowercase();
    for field in fields.values().flatten().flat_map(|path| path.split('.')) {
        let name = field.to_lowercase();
        let forms = [format!("\"{name}\""), format!(" {name}: ")];
        assert!(forms.iter().any(|form| source.contains(form)), "{field}");
    }
    let voter = Voter::with_http("");
    voter.lab.write_private("web", &voter.ticket("--name web"));
    let status = keys(&openapi(&voter)["components"]["schemas"]["Status"]["properties"]);
    fields.get_mut("status").unwrap().extend(status);
    let status = fields["task status"].iter();
    let status: Names = status.map(|field| format!("status.{field}")).collect();
    fields.get_mut("task").unwrap().extend(status);
    for line in OUTPUTS.lines() {
        let (row, script) = line.split_once(": ").unwrap();
        let went = voter.lab.script(script);
        let value: Value = serde_json::from_str(&went.out)
            .unwrap_or_else(|error| panic!("{script}: {error}: {went:?}"));
        assert!(value.is_object() || value[0].is_object(), "{went:?}");
        assert_listed(script, &value, "", &fields[row]);
    }
}

#[apply(test_case!)]
fn troubleshooting_quotes_real_messages() {
    let source = source("src");
    let quoted = first_column("docs/monitoring.md", "Troubleshooting");
    let stale: Vec<_> = quoted
        .iter()
        .filter(|part| !source.contains(*part))
        .collect();
    assert!(!quoted.is_empty() && stale.is_empty(), "{stale:?}");
}

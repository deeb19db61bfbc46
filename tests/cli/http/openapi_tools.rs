//! The OpenAPI description works with a client generator and with a fuzzer, both from PyPI.

use serde_json::json;

use crate::support::wait::SESSION_TIMEOUT;
use crate::voter::Voter;
use crate::web::TOKEN;

const TOOLS: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/../openapi-tools/bin");
const FILES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/cli/http/openapi_tools");

/// Starts a voter without `--jobs`, so that no generated job ever calls a URL or runs a command.
fn idle_voter() -> Voter {
    let voter = Voter::with_http("--allow-commands");
    voter.lab.once("list").expect(0);
    voter
}

fn run(voter: &Voter, script: &str) -> String {
    let url = format!("http://{}", voter.api());
    let setup =
        format!("set -e; export PATH='{TOOLS}':$PATH NO_PROXY=127.0.0.1 URL={url} TOKEN={TOKEN}");
    let output = voter
        .lab
        .script_within(&format!("{setup}\n{script}"), SESSION_TIMEOUT);
    assert_eq!(output.code, Some(0), "{}{}", output.out, output.err);
    output.out
}

#[apply(test_case!)]
#[requires(OPENAPI_TOOLS)]
fn generated_python_client_runs_the_recipes_of_the_manual() {
    let voter = idle_voter();
    voter.lab.once("run migrate -- true").expect(0);
    let script = format!(
        "openapi-python-client generate --url $URL/api/openapi.json --meta none --fail-on-warning
         PYTHONPATH=. python '{FILES}/recipes.py'"
    );
    assert!(run(&voter, &script).ends_with("all recipes passed\n"));
}

#[apply(test_case!)]
#[requires(OPENAPI_TOOLS)]
fn schemathesis_finds_nothing_on_any_route() {
    let voter = idle_voter();
    let job = json!({"name": "existing", "schedule": "@yearly", "isRecurring": false,
        "type": "AT_MOST_ONCE", "command": ["true"]});
    voter.create(&job).expect(201);
    for phases in ["examples,coverage", "fuzzing", "stateful"] {
        let script = format!(
            "schemathesis --config-file '{FILES}/schemathesis.toml' \
             run $URL/api/openapi.json --phases {phases}"
        );
        let report = run(&voter, &script);
        assert!(report.contains("Selected: 29/29"), "{report}");
    }
}

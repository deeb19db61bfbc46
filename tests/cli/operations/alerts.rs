//! The shipped alert rules, evaluated by Prometheus's own `promtool`.

use std::path::Path;
use std::process::Command;

use crate::support::once::ended;

#[apply(test_case!)]
#[requires(PROMTOOL)]
fn alerts_fire_for_dead_voters_no_leader_corruption_and_skew() {
    let promtool = Path::new(env!("CARGO_TARGET_TMPDIR")).with_file_name("promtool");
    let mut command = Command::new(promtool);
    command.args(["test", "rules", "tests/cli/operations/alerts.yaml"]);
    ended(command.spawn().unwrap()).expect(0);
}

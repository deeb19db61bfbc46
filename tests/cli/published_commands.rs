//! What others see of a running command.

use crate::support::once::{Lab, ended};
use crate::support::wait::until;
use crate::voter::Voter;

fn check_only_the_program_is_shown(lab: &Lab) {
    let once = lab.start_line("run a -- password=hunter2; until_go");
    let command = until("the command is published", || {
        let task = lab.once("get a -o json").out;
        let task: serde_json::Value = serde_json::from_str(&task).ok()?;
        task["status"]["command"].as_str().map(String::from)
    });
    assert_eq!(command, "sh");

    lab.write_private("go", "");
    ended(once).expect(0);
}

#[apply(test_case!)]
fn arguments_of_a_running_command_are_not_published() {
    check_only_the_program_is_shown(&Lab::new());
    check_only_the_program_is_shown(&Voter::start(":", "").lab);
}

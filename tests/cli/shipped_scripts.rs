//! The shell code in `examples/deploy` that needs neither Docker nor systemd.

use serde_json::Value;

use crate::manual::text;
use crate::support::once::Lab;
use crate::voter::Voter;

#[apply(test_case!)]
fn dry_run_through_a_compose_entrypoint_leaves_the_task_to_be_done() {
    for (file, service) in [
        ("compose.yaml", "migrate"),
        ("compose.yaml", "archiver"),
        ("compose.cluster.yaml", "archiver"),
    ] {
        let project = text(&format!("examples/deploy/{file}"));
        let project: Value = serde_saphyr::from_str(&project).unwrap();
        let code = project["services"][service]["entrypoint"][2].as_str();

        let lab = Lab::new();
        lab.write_private("entrypoint", &code.unwrap().replace("$$", "$"));
        let run = |command: &str| lab.script(&format!("sh entrypoint {command}")).expect(0);
        let count_tasks = || lab.once("list -o name").expect(0).lines().count();

        assert_eq!(run("echo --dry-run now"), "--dry-run now\n");
        assert_eq!(count_tasks(), 0, "{file}: {service}");

        run("echo --dry-run=false 'no --dry-run'");
        assert_eq!(count_tasks(), 1, "{file}: {service}");
    }
}

#[apply(test_case!)]
fn backup_script_ignores_the_namespace_of_the_voter() {
    let voter = Voter::start(":", "");
    let lab = &voter.lab;
    lab.write_private("backup.sh", &text("examples/deploy/once-backup.sh"));

    let voters = voter.voters.trim_start_matches("--voters ");
    let script = format!(
        "unset ONCE_TICKET_FILE
        export ONCE_NAMESPACE=shop ONCE_VOTERS={voters} ONCE_SECRET_FILE=$PWD/secret
        BACKUPS=$PWD/backups TEXTFILES=$PWD/metrics KEEP=7 sh backup.sh
        once inspect backups/once-*.backup"
    );
    lab.script(&script).expect(0);
}

//! Voters that belong to different clusters, and the diagnostics after quorum loss.

use std::process::{Child, Stdio};

use crate::support::once::{Lab, NAMES, ended, three_voters};
use crate::support::wait::until;

struct Voters {
    lab: Lab,
    list: [String; 3],
    nodes: [Option<Child>; 3],
}

impl Drop for Voters {
    fn drop(&mut self) {
        (0..3).for_each(|at| self.kill(at));
    }
}

impl Voters {
    /// Creates a secret and an admin ticket for all voters, but starts none.
    fn new() -> Self {
        let (mut lab, list) = (Lab::new(), three_voters());
        lab.once("secret --out secret").expect(0);
        let all = list.join(",");
        let ticket = format!("ticket --may admin --voters {all} --secret-file secret");
        let ticket = lab.once(&ticket).expect(0);
        lab.write_private("ticket", &ticket);
        lab.ticket = Some(lab.path("ticket"));
        let nodes = Default::default();
        Self { lab, list, nodes }
    }

    fn serve(&mut self, at: usize, list: &str) {
        let name = NAMES[at];
        let args = format!(
            "serve --voter {name} --voters {list} --secret-file secret --data-dir data-{name}"
        );
        let mut command = self.lab.command(env!("CARGO_BIN_EXE_once"));
        command.args(args.split(' ')).env_remove("ONCE_TICKET_FILE");
        command.stdout(Stdio::null()).stderr(Stdio::null());
        self.nodes[at] = Some(command.spawn().unwrap());
    }

    fn serve_all(&mut self) {
        let all = self.list.join(",");
        (0..3).for_each(|at| self.serve(at, &all));
    }

    fn kill(&mut self, at: usize) {
        if let Some(mut node) = self.nodes[at].take() {
            let _ = node.kill();
            let _ = node.wait();
        }
    }

    fn lose_disk(&mut self, at: usize) {
        self.kill(at);
        std::fs::remove_dir_all(self.lab.path(&format!("data-{}", NAMES[at]))).unwrap();
    }

    /// Waits until a command exits with 69 and prints `message`.
    fn until_fails_with(&self, line: &str, message: &str) {
        until(format!("`once {line}` prints {message:?}"), || {
            let output = self.lab.once(line);
            let has_message = output.out.contains(message) || output.err.contains(message);
            (output.code == Some(69) && has_message).then_some(())
        });
    }
}

/// First each voter lists only itself, as when one machine's configuration is copied to the others.
/// Then the full list lets the voters detect the split brain.
#[apply(test_case!)]
fn nothing_runs_while_the_voters_belong_to_different_clusters() {
    let mut voters = Voters::new();
    for (at, own) in voters.list.clone().iter().enumerate() {
        voters.serve(at, own);
    }
    let message = "belong to different clusters, so nothing is done";
    voters.until_fails_with("status", message);
    for _ in 0..6 {
        let output = voters.lab.once("run deploy -- echo x >> out");
        assert!(output.err.contains(message), "{output:?}");
        output.expect(69);
    }
    (0..3).for_each(|at| voters.kill(at));
    voters.serve_all();
    voters.until_fails_with("status", message);
    let output = voters.lab.once("run deploy -- echo x >> out");
    output.expect(69);
    assert!(voters.lab.lines("out").is_empty());
}

#[apply(test_case!)]
fn lost_disks_and_a_replaced_cluster_are_reported() {
    let mut voters = Voters::new();
    voters.serve_all();
    voters
        .lab
        .once("run k --answer-within 2m -- true")
        .expect(0);
    let watch = voters.lab.start_line("watch");
    let all = voters.list.join(",");
    for at in [1, 2] {
        voters.lose_disk(at);
        voters.serve(at, &all);
    }
    let advice = "most voters have lost their data: keep every data directory";
    for line in [
        "members replace b",
        "status",
        "--answer-within 2s backup file",
    ] {
        voters.until_fails_with(line, advice);
    }
    (0..3).for_each(|at| voters.lose_disk(at));
    voters.serve_all();
    let output = ended(watch);
    for message in ["no quorum responds", "restored or bootstrapped again"] {
        assert!(output.err.contains(message), "{output:?}");
    }
    output.expect(69);
    voters
        .lab
        .once("run k --answer-within 2m -- true")
        .expect(0);
}

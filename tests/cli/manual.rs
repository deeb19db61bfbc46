//! The commands of the manual, as its pages print them. The system tests run
//! those of docs/deploy.md, and `.ci/outside` those that build something.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Child, Stdio};

use nix::sys::signal::Signal;

use super::voter::Voter;
use super::web::addr_of;
use crate::http::clients::start_nginx;
use crate::support::once::{Cluster, Lab, NAMES, kill, signal};
use crate::support::ports::free_addr;
use crate::support::wait::until;

const PAGES: [&str; 14] = [
    "README.md",
    "docs/alternatives.md",
    "docs/cautions.md",
    "docs/deploy.md",
    "docs/http.md",
    "docs/jobs.md",
    "docs/kubectl.md",
    "docs/library.md",
    "docs/monitoring.md",
    "docs/once.md",
    "docs/operations.md",
    "docs/recovery.md",
    "docs/reference.md",
    "docs/tutorial.md",
];

/// The programs that a reader supplies. Each appends its name to the file `ran`.
const PROGRAMS: [&str; 6] = [
    "archiver",
    "load",
    "prepare",
    "publish",
    "run-migrations",
    "start-app",
];

pub(super) fn text(page: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(page)).expect("a page")
}

/// Returns the code blocks of a text, with continued lines joined.
fn blocks(markdown: &str) -> Vec<String> {
    let text = markdown.replace("\\\n", "");
    let fenced = text.split("```").skip(1).step_by(2);
    let code = |block: &str| block.split_once('\n').expect("a language").1.into();
    fenced.map(code).collect()
}

/// Returns the first code block that contains `part`.
#[track_caller]
pub(super) fn block(page: &str, part: &str) -> String {
    let blocks = blocks(&text(page));
    let found = blocks.into_iter().find(|block| block.contains(part));
    found.unwrap_or_else(|| panic!("no block of {page} contains {part:?}"))
}

/// A reader's shell. Tests run concurrently, so its voters get other ports than the pages name.
struct Shell {
    lab: Lab,
    /// Each text of the pages, with its substitute.
    substitutions: Vec<(String, String)>,
    voters: Vec<Child>,
    /// The voter list of a plain `once serve`.
    single_voter: String,
}

impl Drop for Shell {
    fn drop(&mut self) {
        for voter in &mut self.voters {
            let _ = voter.kill();
            let _ = voter.wait();
        }
    }
}

impl Shell {
    fn new() -> Self {
        let lab = Lab::new();
        for name in PROGRAMS {
            lab.stub(name, &format!("#!/bin/sh\necho {name} >> ran\n"));
        }
        let hosts = NAMES
            .into_iter()
            .map(|name| format!("{name}.internal:7400"));
        let ports = [7400, 7410, 7420].map(|port| format!("127.0.0.1:{port}"));
        let addrs = hosts.chain(ports);
        let mut substitutions: Vec<_> = addrs.map(|addr| (addr, free_addr())).collect();
        // It is below the ephemeral range, so no other socket takes it meanwhile.
        let http = until("a port is free", || {
            Some(free_addr()).filter(|addr| TcpListener::bind(addr).is_ok())
        });
        let fixed = [
            ("127.0.0.1:7402", http.as_str()),
            ("127.0.0.1:7401", "127.0.0.1:0"),
            ("/etc/once", "etc"),
            ("/usr/local/bin/koncli", "koncli"),
            ("https://example.com", &format!("http://{http}")),
            ("https://hooks.slack.com", &format!("http://{http}")),
        ];
        substitutions.extend(fixed.map(|(printed, here)| (printed.into(), here.into())));
        Self {
            lab,
            substitutions,
            voters: Vec::new(),
            single_voter: format!("a={}", free_addr()),
        }
    }

    fn localize(&self, code: &str) -> String {
        let swap = |code: String, (printed, here): &(String, String)| code.replace(printed, here);
        self.substitutions.iter().fold(code.into(), swap)
    }

    #[track_caller]
    fn run(&self, code: &str) -> String {
        let (voters, code) = (&self.single_voter, self.localize(code));
        let script = format!("set -e; export ONCE_VOTERS={voters} HOME=$PWD\n{code}");
        self.lab.script(&script).expect(0)
    }

    /// Starts a line with `once serve`, which runs until the shell is dropped.
    fn serve(&mut self, line: &str) {
        let line = self.localize(line.split('&').next().expect("a line"));
        let mut command = self.lab.command(env!("CARGO_BIN_EXE_once"));
        command.args(line.split_whitespace().skip(1));
        command.env("ONCE_VOTERS", &self.single_voter);
        let voter = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.voters.push(voter.expect("once starts"));
    }

    /// The first line starts a voter. A reader types the next one when the voter has started.
    #[track_caller]
    fn serve_and_run(&mut self, code: &str) -> String {
        let (first, rest) = code.split_once('\n').expect("two lines");
        self.serve(first);
        let query = format!("ONCE_VOTERS={} once jobs list", self.single_voter);
        until("the voter responds", || {
            (self.lab.script(&query).code == Some(0)).then_some(())
        });
        self.run(rest)
    }
}

#[apply(test_case!)]
#[requires(OPENSSL)]
fn recipes_run_each_program_once() {
    let shell = Shell::new();
    let once = |part| shell.run(&block("docs/once.md", part));
    let seed = block("docs/once.md", "once cell seed") + "\necho $seed";
    let mut seeds = Vec::new();
    for _ in 0..2 {
        once("once run db-init");
        once("exec start-app");
        once("stage-1");
        seeds.push(shell.run(&seed));
    }
    once("--every day");
    let ran = "run-migrations run-migrations start-app prepare load publish start-app archiver";
    assert_eq!(shell.lab.lines("ran").join(" "), ran);
    assert_eq!(seeds.first(), seeds.last());

    symlink("bin/publish", shell.lab.path("deploy.sh")).unwrap();
    once("once lock deploy");
    shell.run(&block("docs/alternatives.md", "ln -s"));
    shell.run(&block("docs/alternatives.md", "koncli once check"));
    assert_eq!(shell.lab.lines("ran").join(" "), format!("{ran} publish"));
}

#[apply(test_case!)]
fn quick_start_survives_a_killed_voter() {
    let shell = Shell::new();
    let page = text("docs/once.md");
    let (_, steps) = page.split_once("## Quick start").expect("a heading");
    let (steps, _) = steps.split_once("\n## ").expect("another section");

    // The status exits with 1 while a voter is down. The trap stops the voters after a failure.
    let fenced = steps.split("```");
    let code: String = fenced.filter_map(|it| it.strip_prefix("sh\n")).collect();
    let code = code.replace("once status", "once status || true");
    let output = shell.run(&format!("trap 'kill $a $b $c' EXIT\n{code}trap - EXIT"));
    let count = |text| output.lines().filter(|line| *line == text).count();
    assert_eq!((count("hello"), count("still here")), (1, 1), "{output}");
    for task in ["first", "second"] {
        let is_listed = |line: &str| line.starts_with(task) && line.contains("succeeded");
        assert!(output.lines().any(is_listed), "{output}");
    }
}

#[apply(test_case!)]
fn three_voters_start_and_run_a_task() {
    let mut shell = Shell::new();
    let code = block("docs/operations.md", "once secret --out");
    let (before, rest) = code.split_at(code.find("once serve").expect("a voter"));
    let (serve, after) = rest.split_once('\n').expect("more lines");
    shell.run(before);
    for name in ["a", "b", "c"] {
        let line = serve.replace("--voter a", &format!("--voter {name}"));
        shell.serve(&line.replace("/var/lib/once/voter", name));
    }
    shell.run(after);
    shell.run(after);
    assert_eq!(shell.lab.lines("ran"), ["run-migrations"]);
}

#[apply(test_case!)]
#[requires(CURL)]
fn first_cell_is_written_by_curl() {
    let mut shell = Shell::new();
    let code = block("docs/http.md", "once serve --http");
    assert_eq!(shell.serve_and_run(&code), "web-1");
    let rival = code.lines().last().unwrap().replace("web-1", "web-2");
    assert_eq!(shell.run(&rival), "web-1");
}

#[apply(test_case!)]
#[requires(CURL, OPENSSL)]
fn http_recipes_decide_each_value_once() {
    let mut shell = Shell::new();
    let recipe = |part| block("docs/http.md", part);
    shell.serve_and_run(&recipe("once serve --http"));

    let seed = recipe("api/cells/seed") + "printf %s $seed";
    let first = shell.run(&seed);
    assert_eq!((first.len(), &first), (64, &shell.run(&seed)));
    assert_eq!(shell.run("once --ticket-file ticket cell seed"), first);
    assert_eq!(shell.run(&recipe("owners/report")), "web-1");

    // The first delivery fails, its retry succeeds, and a duplicate is not handled.
    let handler = "#!/bin/sh\necho handled >> ran\n[ $(wc -l < ran) -gt 1 ] && echo receipt\n";
    shell.lab.stub("handler", handler);
    symlink("bin/handler", shell.lab.path("handle-event")).unwrap();
    let delivery = recipe("handle-event");
    shell.lab.script(&shell.localize(&delivery)).expect(1);
    assert_eq!(shell.run(&delivery), "receipt\n");
    assert_eq!(shell.run(&delivery), "");
    assert_eq!(shell.lab.lines("ran"), ["handled", "handled"]);
}

#[apply(test_case!)]
#[requires(CURL, OPENSSL)]
fn webhook_recipe_records_a_silent_a_verbose_and_an_interrupted_delivery() {
    let mut shell = Shell::new();
    let start = block("docs/http.md", "once serve --http");
    shell.serve_and_run(&start);
    symlink("bin/handler", shell.lab.path("handle-event")).unwrap();
    let recipe = shell.localize(&block("docs/http.md", "handle-event"));
    let lab = shell.lab.clone();
    for (event, work) in [
        ("silent", ":"),
        ("verbose", "seq 300000"),
        ("interrupted", "while [ ! -e killed ]; do sleep 0.05; done"),
    ] {
        lab.stub("handler", &format!("#!/bin/sh\necho >> {event}\n{work}\n"));
        let delivery = format!("exec 2>> errors\n{}", recipe.replace("event-7", event));
        std::thread::scope(|scope| {
            let first = scope.spawn(|| lab.script(&delivery));
            if event == "interrupted" {
                lab.until_written(event);
                kill(shell.voters.pop().unwrap());
                fs::write(lab.path("killed"), "").unwrap();
                lab.until_written("errors");
                shell.serve(start.lines().next().unwrap());
            }
            first.join().unwrap().expect(0);
        });
        lab.script(&delivery).expect(0);
        assert_eq!(lab.lines(event).len(), 1, "{event}");
    }
}

#[apply(test_case!)]
#[requires(NGINX, CURL)]
fn nginx_leaves_a_frozen_voter_and_lets_long_polls_wait() {
    let options = "--http 127.0.0.1:0 --http-cert-file fullchain.pem --http-key-file privkey.pem";
    let (mut cluster, proxy) = (Cluster::prepare(options), free_addr());
    let issued = rcgen::generate_simple_self_signed(["once.internal".into()]).unwrap();
    for (name, pem) in [
        ("fullchain.pem", issued.cert.pem()),
        ("ca.pem", issued.cert.pem()),
        ("privkey.pem", issued.signing_key.serialize_pem()),
    ] {
        cluster.lab.write_private(name, &pem);
    }
    (0..3).for_each(|at| cluster.serve(at));
    cluster.wait_for_quorum();

    let lab = &cluster.lab;
    let mut config = text("examples/deploy/nginx.conf");
    config = config.replace("listen 443", &format!("listen {proxy}"));
    config = config.replace("/etc/nginx/once/", "");
    for (host, name) in (1..).zip(NAMES) {
        let addr = addr_of(lab, &format!("{name}.log")).to_string();
        config = config.replace(&format!("10.0.0.{host}:7402"), &addr);
    }
    let _nginx = start_nginx(lab, &config);
    let status = |timeout: u32, request: &str| {
        lab.script(&format!(
            "curl -sk --noproxy '*' -o /dev/null -w '%{{http_code}}' --max-time {timeout} \
             -H \"Authorization: Bearer $(cat ticket)\" https://{proxy}/api/cells/{request}"
        ))
        .out
    };
    until("nginx serves", || status(30, "known -X PUT -d x") == "200");
    assert_eq!(status(30, "empty?wait=4s"), "404");
    lab.script("seq 100000 > large").expect(0);
    assert_eq!(status(30, "large -X PUT --data-binary @large"), "200");
    lab.script("once cell large | cmp - large").expect(0);

    signal(cluster.nodes[2].as_ref().unwrap(), Signal::SIGSTOP);
    cluster.wait_for_quorum();
    // Less than nginx's default timeout. Of three requests, one goes to the frozen voter.
    for number in 0..3 {
        assert_eq!(status(30, &format!("{number}/reserve?id=a -X POST")), "202");
    }
    assert_eq!(status(30, "known"), "200");
}

#[apply(test_case!)]
#[requires(CURL)]
fn first_job_is_applied_by_the_command_and_by_curl() {
    let mut shell = Shell::new();
    let report = shell.localize(&block("docs/jobs.md", "daily-report"));
    fs::write(shell.lab.path("report.json"), report).unwrap();
    let code = block("docs/jobs.md", "once jobs apply -f report.json");
    let code = code.replacen(" &", " --http 127.0.0.1:7402 --allow-local-calls &", 1);
    assert_eq!(shell.serve_and_run(&code), "job report created\n");
    let responses = shell.run(&block("docs/jobs.md", "> header"));
    assert!(responses.contains("Daily report"), "{responses}");
    assert!(!responses.contains(r#"{"error""#), "{responses}");
    shell.run(&block("docs/jobs.md", "once jobs on-failure"));
    shell.run(&block("docs/jobs.md", "once jobs stop"));
}

#[apply(test_case!)]
#[requires(JQ)]
fn recipe_reruns_only_the_failed_jobs() {
    let voter = Voter::start(":", "--jobs default --allow-commands");
    let lab = &voter.lab;
    let has_status = |name: &str, status: &str| {
        (lab.json(&format!("jobs get {name}"))["last"]["status"] == status).then_some(())
    };
    for (name, check, status) in [("good", ":", "SUCCESS"), ("bad", "[ -e up ]", "FAILED")] {
        let job = format!(
            r#"{{"schedule": "@yearly", "isRecurring": false,
                "type": "AT_MOST_ONCE", "command": ["sh", "-c", "{check}"]}}"#
        );
        fs::write(lab.path(&format!("{name}.json")), job).unwrap();
        lab.once(&format!("jobs apply -f {name}.json")).expect(0);
        lab.once(&format!("jobs run-now {name}")).expect(0);
        until("the job finishes", || has_status(name, status));
    }
    let succeeded = lab.json("jobs get good")["last"].clone();

    fs::write(lab.path("up"), "").unwrap();
    lab.script(&block("docs/jobs.md", "| jq ")).expect(0);
    until("the failed job succeeds", || has_status("bad", "SUCCESS"));
    assert_eq!(lab.json("jobs get good")["last"], succeeded);
}

#[apply(test_case!)]
#[requires(KUBECTL)]
fn kubectl_lists_the_task_of_one_voter() {
    let listed = Shell::new().serve_and_run(&block("docs/kubectl.md", "once kubeconfig"));
    assert!(listed.contains("db-init   Executed"), "{listed}");
}

/// This also covers the commands that need several machines, or a lost disk.
#[apply(test_case!)]
fn each_option_on_the_pages_is_known_to_its_subcommand() {
    let (lab, mut helps, mut checked) = (Lab::new(), BTreeMap::new(), 0);
    let is_word = |word: &&str| word.chars().all(|letter| letter.is_ascii_lowercase());
    for page in PAGES {
        let text = text(page).replace("\\\n", "");
        let pieces = text.split(['\n', '`', '|', '&', '(', ')', '#', ';']);
        for (_, line) in pieces.filter_map(|piece| piece.split_once("once ")) {
            let words = line.split_whitespace().take_while(|word| *word != "--");
            let subcommand: Vec<_> = words.clone().take_while(is_word).collect();
            for option in words.filter(|word| word.starts_with("--")) {
                // With `once --ticket-file FILE ...`, the subcommand is unknown.
                let Some(first) = subcommand.first() else {
                    continue;
                };
                let depth = 1 + usize::from(["jobs", "members"].contains(first));
                let subcommand = subcommand[..depth.min(subcommand.len())].join(" ");
                let read_help = |subcommand: &String| lab.once(&format!("{subcommand} --help")).out;
                let help = helps.entry(subcommand).or_insert_with_key(read_help);
                let name = option.split('=').next().unwrap();
                assert!(help.contains(name), "{page}: once {line}");
                checked += 1;
            }
        }
    }
    assert!(checked > 50, "only {checked} options are found");
}

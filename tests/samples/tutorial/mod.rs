//! Follows docs/tutorial.md as a reader does: it types the shell blocks into one shell, and compares
//! what appears with the output that the page shows below each.
//!
//! `.ci/outside` runs the blocks with `cargo`, which would compile every dependency again. Here this
//! test binary contains the page's program, and stands in for `target/debug/slots`.

mod terminal;

mod program {
    include!("program.rs");

    pub fn run() {
        main().unwrap();
    }
}

use std::net::TcpListener;

use self::terminal::Terminal;
use crate::replica;
use crate::support::ports::free_addr;
use crate::support::wait::until;

const PAGE: &str = include_str!("../../../docs/tutorial.md");

const SEED_IS: &str = ": the seed is ";

/// A shell block, and the output that the page shows for it.
struct Step {
    code: String,
    shown: String,
}

#[test]
fn page_shows_the_program_that_is_tested() {
    let programs = blocks(PAGE).filter(|(language, _)| *language == "rust");
    let programs: Vec<_> = programs.map(|(_, code)| code).collect();
    assert_eq!(programs, [include_str!("program.rs")]);
}

#[test]
fn each_step_prints_what_the_page_shows() {
    if replica::is_child() {
        return program::run();
    }

    let mut reader = Reader {
        terminal: Terminal::open(),
        seed: None,
    };
    for step in steps(&with_free_ports(PAGE)) {
        if !step.code.contains("cargo ") {
            reader.follow(&step);
        }
    }
    assert!(reader.seed.is_some(), "no replica has started");
}

/// Returns each code block with its language.
fn blocks(page: &str) -> impl Iterator<Item = (&str, &str)> {
    let fenced = page.split("```").skip(1).step_by(2);
    fenced.map(|block| block.split_once('\n').expect("a language"))
}

fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    for (language, text) in blocks(page) {
        match language {
            "sh" => steps.push(Step {
                code: text.into(),
                shown: String::new(),
            }),
            "text" => steps.last_mut().expect("a command").shown = text.into(),
            _ => {}
        }
    }
    steps
}

/// Tests run concurrently, so the replicas get other ports than the page names.
fn with_free_ports(page: &str) -> String {
    let mut page = page.to_owned();
    for port in [7400, 7410, 7420, 8001, 8002, 8003] {
        let addr = until("a port is free", || {
            Some(free_addr()).filter(|addr| TcpListener::bind(addr).is_ok())
        });
        page = page.replace(&format!("127.0.0.1:{port}"), &addr);
    }
    page
}

struct Reader {
    terminal: Terminal,
    /// The first seed that a replica has printed.
    seed: Option<String>,
}

impl Reader {
    fn follow(&mut self, step: &Step) {
        let mut shown = step.shown.lines();
        for command in step.code.lines() {
            if command.starts_with("curl ") {
                self.request(command, shown.next().expect("a response on the page"));
            } else if command == "once status" {
                self.look_at_status(&shown.by_ref().collect::<Vec<_>>());
            } else {
                self.terminal.type_line(command);
            }
        }

        self.expect_from_replicas(shown.collect());
    }

    /// A claim can time out on a busy machine, and a reader then repeats it. Any other response is
    /// final.
    fn request(&mut self, command: &str, shown: &str) {
        let is_timeout = |response: &str| response.starts_with("no quorum");
        let response = until(command, || {
            let response = self.terminal.run(command).join("\n");
            (is_timeout(shown) || !is_timeout(&response)).then_some(response)
        });

        match shown.strip_suffix("...") {
            Some(start) => assert!(response.starts_with(start), "{command}: {response}"),
            None => assert_eq!(response, shown, "{command}"),
        }
    }

    /// The status shows a kill or a restart only once the Raft leader has noticed it.
    fn look_at_status(&mut self, shown: &[&str]) {
        let shown: Vec<_> = shown.iter().copied().map(without_measurements).collect();
        until(format!("the status is {shown:#?}"), || {
            let printed = self.terminal.run("once status");
            let is_shown = |(line, shown): (&String, &String)| match shown.strip_suffix("...") {
                Some(start) => without_measurements(line).starts_with(start),
                None => without_measurements(line) == *shown,
            };
            printed.len() == shown.len() && printed.iter().zip(&shown).all(is_shown)
        });
    }

    /// Replicas print in any order, and their seed is not the page's, but it never changes.
    fn expect_from_replicas(&mut self, shown: Vec<&str>) {
        let mut printed: Vec<_> = shown.iter().map(|_| self.terminal.next_line()).collect();

        let seeds = printed.iter().filter_map(|line| line.split_once(SEED_IS));
        for (_, seed) in seeds {
            assert_eq!(self.seed.get_or_insert_with(|| seed.into()), seed);
        }

        let with_our_seed = |line: &str| match (line.split_once(SEED_IS), &self.seed) {
            (Some((replica, _)), Some(seed)) => format!("{replica}{SEED_IS}{seed}"),
            _ => line.into(),
        };
        let mut expected: Vec<_> = shown.into_iter().map(with_our_seed).collect();

        printed.sort();
        expected.sort();
        assert_eq!(printed, expected);
    }
}

/// Removes what varies between runs from a line of `once status`: the widths of the columns, which
/// voter leads, and each voter's lag, round trip and fsync.
fn without_measurements(line: &str) -> String {
    let words: Vec<_> = line.split_whitespace().collect();
    match words.as_slice() {
        [name, address, "leader" | "voter", _, _, _, state @ ..] => {
            format!("{name} {address} {}", state.join(" "))
        }
        _ => words.join(" "),
    }
}

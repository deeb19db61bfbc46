//! The layout of the help, and the contents of the man pages.

use std::fs;

use crate::support::once::Lab;

/// Returns the lines below `heading`, up to the next empty line.
#[track_caller]
fn section<'a>(help: &'a str, heading: &str) -> &'a str {
    let (_, rest) = help.split_once(&format!("\n{heading}:\n")).expect(help);
    rest.split("\n\n").next().unwrap()
}

#[apply(test_case!)]
fn subcommands_are_listed_in_groups() {
    let lab = Lab::new();
    let helps = ["-h", "--help", "help"].map(|line| lab.once(line).expect(0));

    for help in helps.iter().chain([&lab.script("once").err]) {
        assert!(section(help, "Run and coordinate").starts_with("  run "));
        assert!(section(help, "Back up and recover").contains("  restore "));
        assert!(section(help, "Global options").contains("--namespace"));
        assert!(section(help, "Exit codes").contains("79"));
        assert!(!help.contains('\x1b'), "{help:?}");
    }
}

#[apply(test_case!)]
fn options_of_a_subcommand_are_apart_from_the_global_ones() {
    let help = Lab::new().once("run -h").expect(0);
    let (own, global) = help.split_once("\nGlobal options:\n").expect(&help);

    assert!(own.contains("  --ttl") && !own.contains("  --ticket-file"));
    assert!(global.contains("  --ticket-file") && !global.contains("  --ttl"));
}

#[apply(test_case!)]
fn man_pages_name_the_variables_of_the_help() {
    let lab = Lab::new();
    lab.once("man .").expect(0);

    for subcommand in ["serve", "restore", "finish", "run"] {
        let help = lab.once(&format!("{subcommand} --help")).expect(0);
        let page = fs::read_to_string(lab.path(&format!("once-{subcommand}.1"))).unwrap();
        let variables = help.split("[env: ").skip(1);
        let variables: Vec<_> = variables
            .filter_map(|rest| rest.split(['=', ']']).next())
            .collect();

        assert!(!variables.is_empty(), "{help}");
        for variable in variables {
            assert!(
                page.contains(&format!("\\fB{variable}\\fR")),
                "{subcommand}: {variable}"
            );
        }
    }
}

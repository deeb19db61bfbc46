//! Lists the subcommands by group in `once --help`.
//!
//! clap has one list of subcommands. Each group is therefore rendered as the help of a command of
//! its own, and the results become part of the real command's template.

use clap::Command;

/// Each heading, and the names of its subcommands.
const GROUPS: [(&str, &str); 7] = [
    ("Run and coordinate", "run lock locks exempt cell jobs"),
    ("Look at tasks", "list get check wait watch history"),
    (
        "Change tasks",
        "create apply claim finish reset resolve delete",
    ),
    ("Run a cluster", "serve init status members upgrade cells"),
    (
        "Give access",
        "secret ticket tickets page kubeconfig apiservice",
    ),
    ("Back up and recover", "backup restore inspect"),
    ("Set up the shell", "completions man"),
];

/// Returns `once` with a help that has the groups.
pub(crate) fn with_groups(once: Command) -> Command {
    let groups = GROUPS.map(|(heading, names)| {
        let members = names
            .split(' ')
            .filter_map(|name| once.find_subcommand(name));
        let members = members.map(|member| member.clone().display_order(None));
        let mut group = Command::new("group")
            .subcommands(members)
            .subcommand_help_heading(heading)
            .disable_help_flag(true)
            .disable_help_subcommand(true)
            .help_template("{all-args}");
        group.render_help().ansi().to_string()
    });

    let header = *once.get_styles().get_header();
    once.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{}\n\
         {header}Global options:{header:#}\n{{options}}{{after-help}}",
        groups.join("\n")
    ))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::OnceArgs;

    #[test]
    fn every_subcommand_is_in_one_group() {
        let once = OnceArgs::command();
        let mut all: Vec<_> = once.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| names.split(' '))
            .collect();

        all.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, all);
    }
}

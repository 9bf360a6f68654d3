//! `aft --help`: the commands in groups, the daily ones first.

use clap::Command;

/// The headings, each with its commands. A command that no group names belongs to the last group.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Daily work", &["dev", "get", "put", "delete", "scan", "watch", "lock", "queue", "load"]),
    ("Serve", &["sidecar", "grpc", "child", "token", "scheduler", "manager", "lb", "keys"]),
    ("Watch", &["health", "page", "top", "explain", "txns", "locks", "log-level"]),
    (
        "Look after a store",
        &["backup", "check", "export", "import", "inspect", "gc", "retention", "anna-fill"],
    ),
    ("Test and measure", &["cluster", "anna-server", "sim", "bench"]),
    ("Set up a shell", &["completions", "man"]),
];

/// Replaces the list of commands in the program's help.
pub(super) fn with_groups(program: Command) -> Command {
    let (mut listing, bold) = (String::new(), *program.get_styles().get_literal());
    for (index, (heading, _)) in GROUPS.iter().enumerate() {
        let mut commands: Vec<_> =
            program.get_subcommands().filter(|one| place(one).0 == index).collect();
        commands.sort_by_key(|one| place(one));
        if !commands.is_empty() {
            listing += &format!(" {heading}:\n");
        }
        for command in commands {
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            listing += &format!("  {bold}{:12}{bold:#} {about}\n", command.get_name());
        }
    }
    let header = *program.get_styles().get_header();
    program.help_template(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{header}Commands:{header:#}\n{listing}\n\
         {header}Options:{header:#}\n{{options}}\n\naft help COMMAND describes a command."
    ))
}

/// The number of a command's group, and the command's place in the group.
fn place(command: &Command) -> (usize, usize) {
    let in_group = |(group, (_, names)): (usize, &(&str, &[&str]))| {
        Some((group, names.iter().position(|name| *name == command.get_name())?))
    };
    GROUPS.iter().enumerate().find_map(in_group).unwrap_or((GROUPS.len() - 1, usize::MAX))
}

//! The reference of the command line is generated from its definition.

use std::collections::BTreeMap;
use std::fmt::Write;

use clap::{Arg, Command, CommandFactory};
use quorate::cli::Cli;

use support::generated::{assert_generated, cell};

#[test]
fn the_command_line_is_that_of_the_program() {
    let mut program = Cli::command();
    program.build();
    let mut all = Vec::new();
    collect(&program, &mut all);
    let options = |command: &Command| Vec::from_iter(arguments(command).map(argument_row));
    let is_common = |row: &String| {
        let users = all.iter().filter(|command| options(command).contains(row));
        users.count() >= COMMON_MIN
    };
    let rows = all.iter().flat_map(|command| options(command));
    let mut common = Vec::from_iter(rows.filter(is_common));
    common.sort();
    common.dedup();
    let mut users: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    let mut sections = String::new();
    for command in &all {
        let about = command.get_about().unwrap().to_string();
        let name = command.get_bin_name().unwrap();
        write!(sections, "\n### {name}\n\n{}.\n", cell(&about)).unwrap();
        let (shared, own): (Vec<_>, Vec<_>) = options(command).into_iter().partition(is_common);
        if !own.is_empty() {
            write!(sections, "\n{ARGUMENTS}{}", own.concat()).unwrap();
        }
        if !shared.is_empty() {
            let names = shared
                .iter()
                .map(|row| row.split([' ', '`']).nth(2).unwrap());
            let of_names = users.entry(Vec::from_iter(names).join("`, `"));
            of_names
                .or_default()
                .push(name.trim_start_matches("quorate "));
        }
    }
    let users = users
        .iter()
        .map(|(names, commands)| format!("| `{}` | `{names}` |\n", commands.join("`, `")));
    let text = format!(
        "\n## Common options\n\n{ARGUMENTS}{}\n{USERS}{}\n## Subcommands\n{sections}",
        common.concat(),
        Vec::from_iter(users).concat(),
    );
    assert_generated("docs/reference/cli.md", &text);
}

fn collect<'a>(parent: &'a Command, all: &mut Vec<&'a Command>) {
    for command in parent.get_subcommands() {
        if command.get_name() == "help" || command.is_hide_set() {
            continue;
        }
        if !command.is_subcommand_required_set() {
            all.push(command);
        }
        collect(command, all);
    }
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_listed = |arg: &&Arg| !matches!(arg.get_long(), Some("help" | "version"));
    let shown = command.get_arguments().filter(|arg| !arg.is_hide_set());
    shown.filter(is_listed)
}

fn argument_row(arg: &Arg) -> String {
    let help = arg.get_help().map_or_default(ToString::to_string);
    let default = match arg.get_default_values() {
        [value] if arg.get_action().takes_values() => format!(" [default: {}]", value.display()),
        _ => String::new(),
    };
    format!("| `{arg}` | {}{default} |\n", cell(&help))
}

const ARGUMENTS: &str = "| argument | meaning |\n| --- | --- |\n";
const USERS: &str = "| subcommands | take these options |\n| --- | --- |\n";
/// An option of so many subcommands is described once.
const COMMON_MIN: usize = 10;

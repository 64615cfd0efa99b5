//! Compares every command with the recorded names in `vault COMMAND -help`.

use std::collections::BTreeMap;

use clap::{Arg, Command};

use crate::commands::clap_command;

const RECORDING: &str = include_str!("vault_help.txt");

/// Whether `command` has a flag, written `-name` or `-name=`, or a flag that reads a variable.
fn accepts(command: &Command, name: &str) -> bool {
    let Some(flag) = name.strip_prefix('-') else {
        let help = |arg: &Arg| Some(arg.get_long_help().or(arg.get_help())?.to_string());
        let mut texts = command.get_arguments().filter_map(help);
        // This variable is ignored, like its flag.
        return name == "VAULT_EXPERIMENTS" || texts.any(|text| text.contains(name));
    };
    let long = flag.trim_end_matches('=');
    command.get_arguments().any(|arg| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        let needs_value = arg.get_num_args().unwrap().min_values() > 0;
        (arg.get_long() == Some(long) || aliases.contains(&long))
            && needs_value == flag.ends_with('=')
    })
}

#[test]
fn every_command_has_vaults_flags_and_variables() {
    let lines = RECORDING.lines().filter(|line| !line.starts_with('#'));
    let mut recorded: BTreeMap<_, _> = lines.map(|line| line.split_once(':').unwrap()).collect();
    let http_options = recorded.remove("HTTP").unwrap();
    let mut root = clap_command();
    root.build();

    let mut missing = Vec::new();
    for (path, names) in recorded {
        let command = path
            .split(' ')
            .try_fold(&root, |command, word| command.find_subcommand(word));
        let command = command.expect(path);
        for name in names.replace(" HTTP", http_options).split_whitespace() {
            if !accepts(command, name) {
                missing.push(format!("{path} {name}"));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

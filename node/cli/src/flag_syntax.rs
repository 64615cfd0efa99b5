//! Translates Vault-style flags into clap's form, and clap's messages back.
//!
//! A flag has one or two dashes, and its value follows `=` or is the next word. A boolean flag may
//! be written `-name=false`. If a flag that takes a single value is repeated, the last one wins.
//! Flags may come before or after positional arguments. Everything after `--` is positional, and so
//! is a lone `-`, which stands for standard input.
//!
//! Source: the rules of Go's `flag` package. Unlike Go, this does not stop parsing flags at the
//! first positional argument.

use clap::{Arg, ArgAction, Command, builder::ValueParser};
use strongroom_base::environment::parse_bool;

/// The values with which Vault treats a flag as omitted, by the last word of the command. An empty
/// `-snapshot-id` or `-versions` stays an error, because omitting it selects the current secret.
const UNSET_VALUES: &[(&str, &str)] = &[
    ("debug", "--output="),
    ("diagnose", "--skip="),
    ("inspect", "--filter="),
    ("patch", "--delete-version-after=-1ns"),
    ("patch", "--max-versions=-1"),
    ("patch", "--method="),
    ("put", "--delete-version-after=-1ns"),
    ("put", "--max-versions=-1"),
    ("revoke", "--mode="),
    ("server", "--dev-cluster-json="),
    ("server", "--dev-tls-cert-dir="),
    ("server", "--log-file="),
    ("server", "--log-format="),
    ("server", "--log-level="),
    ("server", "--log-rotate-duration="),
];

/// Translates `args` into clap's syntax. Flags that `root` does not define are passed on for clap
/// to report.
pub fn to_clap_args(root: &Command, args: &[String]) -> Vec<String> {
    let mut command = root;
    let mut translated: Vec<String> = Vec::new();
    let mut args = args.iter();
    while let Some(word) = args.next() {
        if word == "--" {
            translated.push(word.clone());
            translated.extend(args.cloned());
            break;
        }

        let Some((name, value)) = parse_flag(word) else {
            // The flags after a program's name are that program's, also without `--`. The
            // arguments of a login precede it, and have the form `name=value` or `@file`.
            if command.get_positionals().any(Arg::is_last_set)
                && !word.contains(['=', '@'])
                && !args.clone().any(|later| later == "--")
            {
                translated.extend(["--".to_owned(), word.clone()]);
                translated.extend(args.cloned());
                break;
            }
            command = command.find_subcommand(word).unwrap_or(command);
            translated.push(word.clone());
            continue;
        };

        let Some(definition) = command.get_arguments().find(|arg| has_name(arg, name)) else {
            translated.push(if name == "h" {
                "-h".to_owned()
            } else {
                format_long_flag(name, value)
            });
            continue;
        };

        if matches!(definition.get_action(), ArgAction::SetTrue) {
            let long = format_long_flag(definition.get_long().unwrap_or(name), None);
            translated.retain(|earlier| *earlier != long);
            match value.map_or(Some(true), parse_bool) {
                Some(true) => translated.push(long),
                Some(false) => {}
                None => translated.push(format_long_flag(name, value)),
            }
            continue;
        }

        let is_value_optional = definition
            .get_num_args()
            .is_some_and(|n| n.min_values() == 0);
        let is_bool = definition.get_value_parser().type_id() == ValueParser::bool().type_id();
        let value = match value {
            Some(value) if is_bool => Some(match parse_bool(value) {
                Some(true) => "true",
                Some(false) => "false",
                None => value,
            }),
            Some(value) => Some(value),
            None if is_value_optional => None,
            None => args.next().map(String::as_str),
        };
        let flag = format_long_flag(name, value);
        if !UNSET_VALUES.contains(&(command.get_name(), flag.as_str())) {
            translated.push(flag);
        } else if matches!(definition.get_action(), ArgAction::Set) {
            let prefix = format!("--{name}=");
            translated.retain(|earlier| !earlier.starts_with(&prefix));
        }
    }
    translated
}

/// Splits a flag into its name and value; `None` for a positional argument.
fn parse_flag(word: &str) -> Option<(&str, Option<&str>)> {
    let body = word.strip_prefix('-')?;
    let body = body.strip_prefix('-').unwrap_or(body);
    let (name, value) = match body.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (body, None),
    };
    if name.is_empty() {
        return None;
    }
    Some((name, value))
}

fn has_name(arg: &Arg, name: &str) -> bool {
    arg.get_long() == Some(name)
        || arg
            .get_all_aliases()
            .is_some_and(|aliases| aliases.contains(&name))
}

fn format_long_flag(name: &str, value: Option<&str>) -> String {
    match value {
        Some(value) => format!("--{name}={value}"),
        None => format!("--{name}"),
    }
}

/// Rewrites flags in clap's output with the single dash that the documentation uses, preserving
/// column alignment.
pub fn to_single_dash(text: &str) -> String {
    let text = text.replace("-h, --help", "-h, -help ");
    let mut output = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once("--") {
        output.push_str(before);
        let is_word_char = |c: char| c == '-' || c.is_alphanumeric();
        let is_flag =
            !output.ends_with(is_word_char) && after.starts_with(|c: char| c.is_alphabetic());
        output.push_str(match is_flag {
            true if output.ends_with("      ") => " -",
            true => "-",
            false => "--",
        });
        rest = after;
    }
    output.push_str(rest);
    output
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(no_binary_name = true, args_override_self = true)]
    struct Sample {
        #[command(subcommand)]
        group: Group,
    }

    #[derive(clap::Subcommand)]
    enum Group {
        Get(Get),
    }

    #[derive(clap::Args, Debug, PartialEq)]
    struct Get {
        #[arg(long)]
        path: Option<String>,
        #[arg(long)]
        options: Vec<String>,
        #[arg(long, alias = "f")]
        force: bool,
        #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        cas_required: Option<bool>,
        args: Vec<String>,
    }

    fn read(line: &str) -> Result<Get, String> {
        let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        let words = to_clap_args(&<Sample as clap::CommandFactory>::command(), &words);
        match Sample::try_parse_from(words) {
            Ok(Sample {
                group: Group::Get(get),
            }) => Ok(get),
            Err(error) => Err(to_single_dash(&error.to_string())),
        }
    }

    #[test]
    fn all_spellings_of_a_flag_are_accepted() {
        for line in [
            "get -path=x a",
            "get --path=x a",
            "get -path x a",
            "get --path x a",
            "get -path=y -path=x a",
            "get a -path x",
        ] {
            let get = read(line).unwrap();
            assert_eq!(
                (get.path.as_deref(), get.args),
                (Some("x"), vec!["a".to_owned()]),
                "{line}"
            );
        }
        for (line, force, args) in [
            ("get -force - get", true, vec!["-", "get"]),
            ("get - -f", true, vec!["-"]),
            ("get -f=1 -force=false", false, vec![]),
            ("get -force=false --force", true, vec![]),
            ("get -- -force", false, vec!["-force"]),
        ] {
            let get = read(line).unwrap();
            assert_eq!(
                (get.force, get.args),
                (force, args.into_iter().map(str::to_owned).collect()),
                "{line}"
            );
        }
        let get = read("get -options -a=1 --options=b=2 -path= -cas-required x").unwrap();
        assert_eq!(get.options, ["-a=1", "b=2"]);
        assert_eq!(
            (get.path.as_deref(), get.cas_required),
            (Some(""), Some(true))
        );
        assert_eq!(
            read("get -cas-required=false").unwrap().cas_required,
            Some(false)
        );
    }

    #[test]
    fn invalid_command_lines_and_help_flags_give_clap_messages() {
        for (line, want) in [
            ("get -pth=x", "unexpected argument '-pth' found"),
            ("get -pth=x", "a similar argument exists: '-path'"),
            ("get -path", "a value is required for '-path <PATH>'"),
            ("get -force=2", "unexpected value '2' for '-force' found"),
            ("get ---path=x", "unexpected argument"),
            ("get -=x", "unexpected argument"),
            ("gett", "a similar subcommand exists: 'get'"),
            ("get -h", "Usage: "),
            ("get -help", "Usage: "),
        ] {
            let error = read(line).unwrap_err();
            assert!(error.contains(want), "{line}: {error}");
        }
    }

    #[test]
    fn the_flags_after_a_program_belong_to_it() {
        let exec = Command::new("exec")
            .arg(Arg::new("env").long("env"))
            .arg(Arg::new("program").last(true));
        for line in ["-env a psql -h db -env b", "-env a -- psql -h db -env b"] {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            let translated = to_clap_args(&exec, &words).join(" ");
            assert_eq!(translated, "--env=a -- psql -h db -env b");
        }
        for (line, want) in [
            ("id=a -env b psql -h db", "id=a --env=b -- psql -h db"),
            ("id=a -env b -- psql -h db", "id=a --env=b -- psql -h db"),
            ("token -env b -- psql -h db", "token --env=b -- psql -h db"),
        ] {
            let words: Vec<_> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(to_clap_args(&exec, &words).join(" "), want);
        }
    }

    #[test]
    fn flags_in_messages_get_a_single_dash() {
        for (text, want) in [
            ("--path, '--force' [--f]", "-path, '-force' [-f]"),
            ("a--b, -- x, ---, --", "a--b, -- x, ---, --"),
            (
                "  -h, --help  x\n      --a   x",
                "  -h, -help   x\n       -a   x",
            ),
        ] {
            assert_eq!(to_single_dash(text), want);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_command_line_panics(line in "(get )?[-=a-z \\u{0}-\\u{ff}]{0,40}") {
            let _ = read(&line);
        }
    }
}

//! Translates Vault-style flags into clap's form, and clap's messages back.
//!
//! Flags have one dash or two and their value behind `=` or as the next word; a switch may be `-name=false`; of a flag given twice the last
//! one counts. They may stand before or behind arguments. After `--` everything is an argument, and a lone `-` always is (it stands for
//! standard input).
//!
//! Source: the rules of Go's `flag` package, which ends flags at the first argument.

use clap::{Arg, ArgAction, Command};
use strongroom_base::environment::parse_bool;

/// The words for clap. What `root` does not know is passed on for clap to complain about.
pub fn for_clap(root: &Command, words: &[String]) -> Vec<String> {
    let mut command = root;
    let mut done: Vec<String> = Vec::new();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word == "--" {
            done.push(word.clone());
            done.extend(words.cloned());
            break;
        }
        let Some((name, value)) = flag(word) else {
            command = command.find_subcommand(word).unwrap_or(command);
            done.push(word.clone());
            continue;
        };
        let Some(known) = command.get_arguments().find(|arg| is_called(arg, name)) else {
            done.push(if name == "h" {
                "-h".to_owned()
            } else {
                with_value(name, value)
            });
            continue;
        };
        if matches!(known.get_action(), ArgAction::SetTrue) {
            let long = with_value(known.get_long().unwrap_or(name), None);
            done.retain(|earlier| *earlier != long);
            match value.map_or(Some(true), parse_bool) {
                Some(true) => done.push(long),
                Some(false) => {}
                None => done.push(with_value(name, value)),
            }
            continue;
        }
        let may_stand_alone = known.get_num_args().is_some_and(|n| n.min_values() == 0);
        let value = match value {
            Some(value) => Some(value),
            None if may_stand_alone => None,
            None => words.next().map(String::as_str),
        };
        done.push(with_value(name, value));
    }
    done
}

/// Name and value of a flag; `None` for an argument.
fn flag(word: &str) -> Option<(&str, Option<&str>)> {
    let body = word.strip_prefix('-')?;
    let body = body.strip_prefix('-').unwrap_or(body);
    let (name, value) = match body.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (body, None),
    };
    (!name.is_empty()).then_some((name, value))
}

fn is_called(arg: &Arg, name: &str) -> bool {
    arg.get_long() == Some(name)
        || arg
            .get_all_aliases()
            .is_some_and(|aliases| aliases.contains(&name))
}

fn with_value(name: &str, value: Option<&str>) -> String {
    match value {
        Some(value) => format!("--{name}={value}"),
        None => format!("--{name}"),
    }
}

/// Clap's text with the one dash that the documentation writes. Columns stay where they are.
pub fn for_people(text: &str) -> String {
    let text = text.replace("-h, --help", "-h, -help ");
    let mut shown = String::with_capacity(text.len());
    let mut rest = text.as_str();
    while let Some((before, after)) = rest.split_once("--") {
        shown.push_str(before);
        let inside = |c: char| c == '-' || c.is_alphanumeric();
        let is_flag = !shown.ends_with(inside) && after.starts_with(|c: char| c.is_alphabetic());
        shown.push_str(match is_flag {
            true if shown.ends_with("      ") => " -",
            true => "-",
            false => "--",
        });
        rest = after;
    }
    shown.push_str(rest);
    shown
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
        let words = for_clap(&<Sample as clap::CommandFactory>::command(), &words);
        match Sample::try_parse_from(words) {
            Ok(Sample {
                group: Group::Get(get),
            }) => Ok(get),
            Err(error) => Err(for_people(&error.to_string())),
        }
    }

    #[test]
    fn spellings() {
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
    fn mistakes() {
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
    fn one_dash_is_shown() {
        for (text, want) in [
            ("--path, '--force' [--f]", "-path, '-force' [-f]"),
            ("a--b, -- x, ---, --", "a--b, -- x, ---, --"),
            (
                "  -h, --help  x\n      --a   x",
                "  -h, -help   x\n       -a   x",
            ),
        ] {
            assert_eq!(for_people(text), want);
        }
    }

    proptest::proptest! {
        #[test]
        fn no_line_panics(line in "(get )?[-=a-z \\u{0}-\\u{ff}]{0,40}") {
            let _ = read(&line);
        }
    }
}

//! Rewrites the command line of a restore, so that it keeps what the server suggests.

use strongroom_kit::shell;

/// The command that `arguments` stand for, without `-verify-only`, and with `-keep` for `names`.
/// Credentials in it are replaced with `REDACTED`.
pub(crate) fn with_keep(arguments: &[String], names: &[&str]) -> String {
    // The server takes a value that is a mount's path as a whole, even if it has commas.
    let lists = if names.iter().any(|name| name.contains(',')) {
        names.iter().map(|name| (*name).to_owned()).collect()
    } else {
        vec![names.join(",")]
    };
    let mut keep_flags = lists.iter().map(|list| format!("-keep={list}"));

    let mut words = vec!["strongroom".to_owned()];
    let mut arguments = arguments.iter().map(String::as_str);
    while let Some(argument) = arguments.next() {
        let (flag, value) = argument.split_once('=').unzip();
        let flag = flag.unwrap_or(argument).strip_prefix('-');
        match flag.map(|flag| flag.trim_start_matches('-')) {
            Some("verify-only") => {}
            Some(flag @ ("from-option" | "header" | "mfa")) => {
                let value = value.or_else(|| arguments.next()).unwrap_or_default();
                words.push(format!("-{flag}={}", redact(flag, value)));
            }
            Some(_) | None => words.push(argument.to_owned()),
        }
        if argument == "restore" {
            words.extend(&mut keep_flags);
        }
    }
    let words: Vec<_> = words.iter().map(|word| shell::quoted(word)).collect();
    words.join(" ")
}

fn redact(flag: &str, value: &str) -> String {
    let Some((field, content)) = value.split_once('=') else {
        return "REDACTED".to_owned();
    };
    let is_credential =
        field.ends_with("key") || field.contains("secret") || field.contains("token");
    if flag == "from-option" && (content.starts_with('@') || !is_credential) {
        return value.to_owned();
    }
    format!("{field}=REDACTED")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_keeps_its_flags_and_hides_credentials() {
        for (given, names, want) in [
            (
                "--verify-only=true -keep a/ $x",
                ["audit", "b/"],
                "-keep=audit,b/ -keep a/ '$x'",
            ),
            ("restore", ["a,b/", "c/"], "-keep=a,b/ -keep=c/ restore"),
            ("x", ["a/", "\x1b/"], r"$'-keep=a/,\x1b/' x"),
            (
                "-from-option azure_account_key=x -from-option=aws_s3_region=r",
                ["a/", "b/"],
                "-keep=a/,b/ -from-option=azure_account_key=REDACTED -from-option=aws_s3_region=r",
            ),
        ] {
            let line = format!("snapshot restore {given}");
            let arguments: Vec<_> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(
                with_keep(&arguments, &names),
                format!("strongroom snapshot restore {want}")
            );
        }
    }
}

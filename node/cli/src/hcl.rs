//! Formats HCL: two spaces of indentation, one around `=`, no two things of a block in one line, an empty line between blocks.
//!
//! Invariant: only white space changes, so that comments stay where they are and the meaning what it was.

use strongroom_kit::hcl::syntax::{self, Dialect, SyntaxError, Token};

/// The text in its usual form.
///
/// # Errors
/// It is not HCL.
pub(crate) fn formatted(text: &str) -> Result<String, String> {
    let tokens = syntax::tokens(text.trim_start_matches('\u{feff}'), Dialect::Policy)
        .map_err(|SyntaxError { at, what }| format!("At {}:{}: {what}", at.line, at.column))?;
    let first = tokens.iter().find(|token| !is_comment(token.text));
    if first.is_some_and(|token| token.text == "{") {
        return Err("a policy in JSON cannot be formatted".to_owned());
    }
    Ok(arranged(&tokens))
}

fn arranged(tokens: &[Token<'_>]) -> String {
    let mut text = String::new();
    // The brackets that are open.
    let mut open: Vec<&str> = Vec::new();
    let mut last = "";
    for token in tokens {
        if matches!(token.text, "}" | "]") {
            open.pop();
        }
        match breaks(last, token, &open) {
            0 if is_close(last, token.text) => {}
            0 => text.push(' '),
            lines => {
                text.push_str(&"\n".repeat(lines));
                text.push_str(&"  ".repeat(open.len()));
            }
        }
        text.push_str(token.text.trim_end());
        if matches!(token.text, "{" | "[") {
            open.push(token.text);
        }
        last = token.text;
    }
    text.push('\n');
    text
}

fn is_comment(text: &str) -> bool {
    text.starts_with(['#', '/'])
}

/// Line breaks between two tokens.
fn breaks(last: &str, next: &Token<'_>, open: &[&str]) -> usize {
    let wanted = next.breaks_before.min(2);
    // A line comment or a heredoc.
    let ends_line = last.starts_with(['#', '<']) || last.starts_with("//");
    match (last, next.text) {
        ("", _) | ("{", "}") | ("[", "]") => 0,
        (_, "}" | "]" | ",") if ends_line => 1,
        _ if ends_line => wanted.max(1),
        // A comment behind something stays there.
        (_, text) if is_comment(text) && wanted == 0 => 0,
        ("{", _) | (_, "}") => 1,
        (_, ",") => 0,
        ("}", _) if open.is_empty() => 2,
        ("[", _) | (_, "]") => wanted.min(1),
        (",", _) if open.last() == Some(&"{") => wanted.max(1),
        (_, "{" | "=") if last != "," => 0,
        _ if next.begins_entry && !is_comment(last) => wanted.max(1),
        _ => wanted,
    }
}

/// Whether nothing stands between two tokens of a line.
fn is_close(last: &str, next: &str) -> bool {
    matches!(
        (last, next),
        ("" | "[", _) | (_, "," | "]" | ":") | ("{", "}")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policies() {
        let text = "\n# First\npath \"secret/data/*\" { capabilities = [\"read\",\"list\"] }\n\n\n\n// second\npath \"a = {\" {\ncapabilities = [\n\"create\",\n \"read\"]    # behind\n\n\n        min_wrapping_ttl=\"1s\"\n  allowed_parameters = {\"foo\" = [\"a\"], \"*\" = []\n  }\n  /* block */\n  required_parameters = [ ]\n}\npath \"x\" { }";
        let want = "\
# First
path \"secret/data/*\" {
  capabilities = [\"read\", \"list\"]
}

// second
path \"a = {\" {
  capabilities = [
    \"create\",
    \"read\"] # behind

  min_wrapping_ttl = \"1s\"
  allowed_parameters = {
    \"foo\" = [\"a\"],
    \"*\" = []
  }
  /* block */
  required_parameters = []
}

path \"x\" {}
";
        assert_eq!(formatted(text).unwrap(), want);
        assert_eq!(formatted(want).unwrap(), want);
        let comment = "/*/ a={ */\na = 1\n";
        assert_eq!(formatted(comment).unwrap(), comment);
    }

    #[test]
    fn mistakes() {
        assert!(formatted("path \"a {").unwrap_err().starts_with("At 1:"));
        assert!(formatted(r#"{"path": {}}"#).unwrap_err().contains("JSON"));
    }

    #[test]
    fn whatever_the_server_takes_is_formatted() {
        for (text, want) in [
            (
                "\u{feff}path \"a\"\r\n{ # c\r\n\"b\" = 1 c = 0x10, }\r\n",
                "path \"a\" { # c\n  \"b\" = 1\n  c = 0x10,\n}\n",
            ),
            ("path \"a\" # c\n{}", "path \"a\" # c\n{}\n"),
            (
                "a { b=<<E\n x =  1 \nE\n}",
                "a {\n  b = <<E\n x =  1 \nE\n}\n",
            ),
        ] {
            assert_eq!(formatted(text).as_deref(), Ok(want));
            assert_eq!(formatted(want).as_deref(), Ok(want));
        }
    }

    proptest::proptest! {
        #[test]
        fn formats_once_or_refuses(text in "(a|=|\\{|\\}|\\[|\\]|,|\"b c\"|#|/\\*|\\*/| |\n|1){0,30}") {
            if let Ok(once) = formatted(&text) {
                proptest::prop_assert_eq!(formatted(&once), Ok(once));
            }
        }
    }
}

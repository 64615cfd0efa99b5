//! Formats HCL: two spaces of indentation, one space around `=`, one entry of a block per line, and
//! an empty line between blocks.
//!
//! Invariant: only white space changes, and a byte order mark is removed, so comments stay in place
//! and the meaning is preserved.

use strongroom_kit::hcl::{
    line_ends,
    syntax::{self, HclDialect, HclToken, SyntaxError},
};

/// Returns the policy in its canonical layout.
///
/// # Errors
/// The text is not valid HCL, or is JSON.
pub(crate) fn format_policy(text: &str) -> Result<String, String> {
    let text = line_ends::normalize(text);
    if let Some(comment) = line_ends::find_ambiguous_comment(&text) {
        return Err(comment.to_string());
    }
    let tokens = syntax::tokens(&text, HclDialect::Policy)
        .map_err(|SyntaxError { at, what }| format!("At {}:{}: {what}", at.line, at.column))?;
    let first = tokens.iter().find(|token| !is_comment(token.text));
    if first.is_some_and(|token| token.text == "{") {
        return Err("a policy in JSON cannot be formatted".to_owned());
    }
    Ok(lay_out_tokens(&tokens))
}

fn lay_out_tokens(tokens: &[HclToken<'_>]) -> String {
    let mut text = String::new();
    let mut open_brackets: Vec<&str> = Vec::new();
    let mut previous = "";
    for token in tokens {
        if matches!(token.text, "}" | "]") {
            open_brackets.pop();
        }
        match line_breaks_between(previous, token, &open_brackets) {
            0 if omits_space_between(previous, token.text) => {}
            0 => text.push(' '),
            lines => {
                text.push_str(&"\n".repeat(lines));
                text.push_str(&"  ".repeat(open_brackets.len()));
            }
        }
        text.push_str(token.text.trim_end());
        if matches!(token.text, "{" | "[") {
            open_brackets.push(token.text);
        }
        previous = token.text;
    }
    text.push('\n');
    text
}

fn is_comment(text: &str) -> bool {
    text.starts_with(['#', '/'])
}

/// The number of line breaks to write between two tokens.
fn line_breaks_between(previous: &str, next: &HclToken<'_>, open_brackets: &[&str]) -> usize {
    let original_breaks = next.breaks_before.min(2);
    // A line comment or a heredoc must be followed by a line break.
    let ends_line = previous.starts_with(['#', '<']) || previous.starts_with("//");
    match (previous, next.text) {
        ("", _) | ("{", "}") | ("[", "]") => 0,
        (_, "}" | "]" | ",") if ends_line => 1,
        _ if ends_line => original_breaks.max(1),
        // A trailing comment stays on its line.
        (_, text) if is_comment(text) && original_breaks == 0 => 0,
        ("{", _) | (_, "}") => 1,
        (_, ",") => 0,
        ("}", _) if open_brackets.is_empty() => 2,
        ("[", _) | (_, "]") => original_breaks.min(1),
        (",", _) if open_brackets.last() == Some(&"{") => original_breaks.max(1),
        (_, "{" | "=") if previous != "," => 0,
        _ if next.begins_entry && !is_comment(previous) => original_breaks.max(1),
        _ => original_breaks,
    }
}

/// Whether two adjacent tokens on a line are written without a space.
fn omits_space_between(previous: &str, next: &str) -> bool {
    matches!(
        (previous, next),
        ("" | "[", _) | (_, "," | "]" | ":") | ("{", "}")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_gives_the_canonical_layout_and_is_idempotent() {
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
        assert_eq!(format_policy(text).unwrap(), want);
        assert_eq!(format_policy(want).unwrap(), want);
        let comment = "/*/ a={ */\na = 1\n";
        assert_eq!(format_policy(comment).unwrap(), comment);
    }

    #[test]
    fn invalid_hcl_and_json_are_rejected() {
        assert!(
            format_policy("path \"a {")
                .unwrap_err()
                .starts_with("At 1:")
        );
        assert!(
            format_policy(r#"{"path": {}}"#)
                .unwrap_err()
                .contains("JSON")
        );
    }

    #[test]
    fn unusual_syntax_that_the_server_accepts_is_formatted() {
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
            assert_eq!(format_policy(text).as_deref(), Ok(want));
            assert_eq!(format_policy(want).as_deref(), Ok(want));
        }
    }

    proptest::proptest! {
        #[test]
        fn formatting_any_accepted_text_is_idempotent(text in "(a|=|\\{|\\}|\\[|\\]|,|\"b c\"|#|/\\*|\\*/| |\n|1){0,30}") {
            if let Ok(once) = format_policy(&text) {
                proptest::prop_assert_eq!(format_policy(&once), Ok(once));
            }
        }
    }
}

//! Prepares a file for the parser, which knows no byte order mark and ends lines only at LF.
//!
//! Invariants
//! - Only new input is converted. The parser itself must not end a comment at a CR, because a
//!   stored policy would then gain the rules that follow it.
//! - A quoted string, which may be a PIN, never changes.

use zeroize::Zeroizing;

use super::syntax::{self, HclDialect, HclToken};

/// Removes a byte order mark. If all lines end with a bare CR, and the parser would therefore
/// misread or reject the text, ends them with LF.
#[must_use]
pub fn normalize(text: &str) -> Zeroizing<String> {
    let text = text.trim_start_matches('\u{feff}');
    let has_only_cr = text.contains('\r') && !text.trim_end().contains('\n');
    if !has_only_cr || tokens(text).is_some_and(|tokens| !tokens.iter().any(hides_text)) {
        return Zeroizing::new(text.to_owned());
    }

    // Preallocated, because a reallocation would leave an unwiped copy behind.
    let mut with_lf = Zeroizing::new(String::with_capacity(text.len()));
    with_lf.extend(text.chars().map(|c| if c == '\r' { '\n' } else { c }));
    let mut normalized = with_lf.clone();
    for token in tokens(&with_lf).unwrap_or_default() {
        let start = offset(&with_lf, &token);
        let range = start..start + token.text.len();
        if token.text.starts_with('"')
            && let Some(original) = text.get(range.clone())
        {
            normalized.replace_range(range, original);
        }
    }
    normalized
}

/// A comment continues after a bare CR, so some editors show a line that the parser ignores.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the comment on line {line} hides the text after its carriage return; end all lines with LF \
     or CRLF"
)]
pub struct AmbiguousHclComment {
    line: usize,
}

/// Finds the first ambiguous comment. After [`normalize`], only mixed line ends can cause one.
#[must_use]
pub fn find_ambiguous_comment(text: &str) -> Option<AmbiguousHclComment> {
    if !text.contains('\r') {
        return None;
    }
    let comment = tokens(text)?.into_iter().find(hides_text)?;
    let line = text.get(..offset(text, &comment))?.split('\n').count();
    Some(AmbiguousHclComment { line })
}

/// The dialect of configurations includes that of policies.
fn tokens(text: &str) -> Option<Vec<HclToken<'_>>> {
    syntax::tokens(text, HclDialect::Configuration).ok()
}

fn offset(text: &str, token: &HclToken<'_>) -> usize {
    token.text.as_ptr().addr() - text.as_ptr().addr()
}

fn hides_text(token: &HclToken<'_>) -> bool {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let mut lines = token.text.split('\r').map(str::trim);
    is_comment(token.text) && lines.any(|line| !line.is_empty() && !is_comment(line))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bare_cr_ends_lines_outside_of_quoted_strings() {
        for (text, expected) in [
            ("\u{feff}# a\r\nb = 1\r\n", "# a\r\nb = 1\r\n"),
            ("a = 1\rb = 2\r", "a = 1\rb = 2\r"),
            ("\u{feff}# é \"\rb = 1\r", "# é \"\nb = 1\n"),
            ("a { // b\r}\n", "a { // b\n}\n"),
            ("a = <<E\rb\rE\r", "a = <<E\nb\nE\n"),
            ("# a\rpin = \"1\r2\"\r", "# a\npin = \"1\r2\"\n"),
        ] {
            assert_eq!(*normalize(text), expected);
            assert_eq!(find_ambiguous_comment(expected), None);
        }
    }

    #[test]
    fn mixed_line_ends_are_reported_and_not_converted() {
        let text = "a = 1\n# b\rc = 1\n";
        assert_eq!(*normalize(text), text);
        assert_eq!(find_ambiguous_comment(text).unwrap().line, 2);
        assert_eq!(find_ambiguous_comment("# a\r# b\r\r\nc = 1"), None);
    }

    #[test]
    fn a_stored_policy_gains_no_rule() {
        let stored = "# a\rpath \"*\" { capabilities = [\"read\"] }";
        let document = syntax::parse(stored, HclDialect::Policy).unwrap();
        assert!(document.entries.is_empty());
    }
}

//! Parses HCL version 1, the language of policies and server configurations: `name = value` and
//! blocks, or the same in JSON.
//!
//! Input: the text of a policy. Output: its items, with the line of every name. [`syntax`] is the
//! parser itself.
//!
//! The existing HCL crates parse version 2, which rejects much that is common in files written for
//! Vault: several settings on a line, commas between them, and quoted names.
//!
//! Invariant: an error quotes at most a name or one character of the input.

pub mod line_ends;
mod literals;
pub mod syntax;

use serde_json::{Map, Value};

use self::syntax::HclDialect;
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::hcl::*;
use crate::{Failure, feature::Feature};

/// Limit on the total size of the labels that a list of blocks shares, as in JSON's
/// `{"path": {"LABEL": [{…}, {…}]}}`. Callers copy the label for each block, so a short input could
/// otherwise exhaust memory.
const MAX_REPEATED_LABEL_BYTES: usize = 1 << 20;

/// A syntax or validation error, with its line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} on line {line}")]
pub struct HclError {
    /// The first line is 1.
    pub line: u32,
    /// The error message.
    pub what: String,
}

/// A name and its value. Labels nest: `path "a" {…}` is `path` with a block that holds `a`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HclItem {
    /// The name.
    pub name: String,
    /// The line of the name.
    pub line: u32,
    /// The value.
    pub node: HclNode,
}

/// The value of an [`HclItem`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HclNode {
    /// A string, a number, a boolean or `null`.
    Value(Value),
    /// `[…]`
    List(Vec<HclNode>),
    /// `{…}`
    Block(Vec<HclItem>),
}

impl HclNode {
    /// Converts the node to JSON. If a name occurs twice in a block, the last value wins.
    #[must_use]
    pub fn to_json(&self) -> Value {
        match self {
            Self::Value(value) => value.clone(),
            Self::List(nodes) => nodes.iter().map(Self::to_json).collect(),
            Self::Block(items) => {
                let fields = items
                    .iter()
                    .map(|item| (item.name.clone(), item.node.to_json()));
                Value::Object(fields.collect::<Map<_, _>>())
            }
        }
    }
}

impl HclItem {
    /// An error at this line.
    #[must_use]
    pub fn error(&self, message: impl Into<String>) -> HclError {
        HclError {
            line: self.line,
            what: message.into(),
        }
    }

    /// Returns the contents of the item's block, or of each block in a list, as the JSON form has
    /// them.
    pub fn blocks(&self) -> Result<Vec<&[Self]>, HclError> {
        match &self.node {
            HclNode::List(nodes) => nodes.iter().map(|node| self.block(node)).collect(),
            node @ (HclNode::Value(_) | HclNode::Block(_)) => Ok(vec![self.block(node)?]),
        }
    }

    fn block<'n>(&self, node: &'n HclNode) -> Result<&'n [Self], HclError> {
        match node {
            HclNode::Block(items) => Ok(items),
            HclNode::Value(_) | HclNode::List(_) => {
                Err(self.error(format!("{:?} must be a block", self.name)))
            }
        }
    }

    /// Returns the values of a list, or an error if the item is not a list.
    pub fn list(&self) -> Result<Vec<Value>, HclError> {
        match &self.node {
            HclNode::List(nodes) => Ok(nodes.iter().map(HclNode::to_json).collect()),
            HclNode::Value(_) | HclNode::Block(_) => {
                Err(self.error(format!("{:?} must be a list", self.name)))
            }
        }
    }

    /// Returns the strings of a list, or an error if the item is not a list of strings.
    pub fn strings(&self) -> Result<Vec<String>, HclError> {
        let text = |value| match value {
            Value::String(text) => Ok(text),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {
                Err(self.error(format!("{:?} must be a list of strings", self.name)))
            }
        };
        self.list()?.into_iter().map(text).collect()
    }
}

/// Returns the label and the contents of each block of the form `block_type "label" {…}`.
pub fn labelled_blocks<'i>(
    items: &'i [HclItem],
    block_type: &str,
) -> Result<Vec<(&'i HclItem, &'i [HclItem])>, HclError> {
    let mut matches = Vec::new();
    let mut repeated_bytes = 0_usize;
    for item in items.iter().filter(|item| item.name == block_type) {
        for label in item.blocks()?.into_iter().flatten() {
            let blocks = label.blocks()?;
            let copies = blocks.len().saturating_sub(1);
            repeated_bytes = repeated_bytes.saturating_add(label.name.len().saturating_mul(copies));
            if repeated_bytes > MAX_REPEATED_LABEL_BYTES {
                return Err(label.error(format!("too many {block_type:?} blocks share a label")));
            }
            matches.extend(blocks.into_iter().map(|block| (label, block)));
        }
    }
    Ok(matches)
}

/// Parses a policy.
pub fn parse(text: &str) -> Result<Vec<HclItem>, HclError> {
    let document = syntax::parse(text, HclDialect::Policy).map_err(|error| HclError {
        line: error.at.line,
        what: error.what,
    })?;
    Ok(to_items(document.entries))
}

/// Rejects a policy that some node of a cluster at `feature_level` may be unable to parse. Call it
/// before storing a policy.
///
/// # Errors
/// `BadRequest`, which says how to raise the level.
pub fn require_level(text: &str, feature_level: u32) -> Result<(), Failure> {
    let Err(failure) = Feature::VaultSettings.require(feature_level) else {
        return Ok(());
    };
    if syntax::parse(text, HclDialect::Policy).is_ok_and(|document| document.has_hcl_literals) {
        return Err(Failure::BadRequest(format!(
            "the policy has a heredoc, or a string or number that is not valid in JSON: {failure}"
        )));
    }
    Ok(())
}

fn to_items(entries: Vec<syntax::HclEntry>) -> Vec<HclItem> {
    let item = |entry: syntax::HclEntry| HclItem {
        name: entry.name,
        line: entry.at.line,
        node: to_node(entry.node),
    };
    entries.into_iter().map(item).collect()
}

fn to_node(parsed: syntax::HclSyntaxNode) -> HclNode {
    match parsed.value {
        syntax::HclValue::Null => HclNode::Value(Value::Null),
        syntax::HclValue::Bool(value) => HclNode::Value(value.into()),
        syntax::HclValue::Number(text) => {
            // The parser has checked that the number has one of these two forms.
            let number =
                literals::json_number(&text).or_else(|| literals::parse_hex_or_octal(&text));
            HclNode::Value(number.map_or(Value::Null, Value::Number))
        }
        syntax::HclValue::Text(mut text) => HclNode::Value(std::mem::take(&mut *text).into()),
        syntax::HclValue::List(nodes) => HclNode::List(nodes.into_iter().map(to_node).collect()),
        syntax::HclValue::Block(entries) => HclNode::Block(to_items(entries)),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn json(text: &str) -> Result<Value, String> {
        let items = parse(text).map_err(|error| error.to_string())?;
        Ok(HclNode::Block(items).to_json())
    }

    #[test]
    fn parses_common_hcl_and_json_syntax() {
        let want = json!({ "path": { "a/*": { "capabilities": ["read", "list"], "n": 5 } } });
        for text in [
            "path \"a/*\" {\n  capabilities = [\"read\", \"list\"]\n  n = 5\n}",
            "path \"a/*\" { capabilities = [\"read\", \"list\",] n = 5 }",
            "# one\n// two\n/* three\n*/ path \"a/*\" { \"capabilities\" = [\"read\", # four\n \"list\"], n = 5, },",
            r#" { "path": { "a\/*": { "capabilities": [ "read", "list" ], "n": 5 } } } "#,
        ] {
            assert_eq!(json(text), Ok(want.clone()), "{text}");
        }
        for (text, want) in [
            ("", json!({})),
            ("{}", json!({})),
            (
                "a = true b = null c = -1.5",
                json!({ "a": true, "b": null, "c": -1.5 }),
            ),
            (
                r#"a = "\"ä\u00e4\\" b {}"#,
                json!({ "a": "\"ää\\", "b": {} }),
            ),
            ("a = [[1], {b = 2}]", json!({ "a": [[1], { "b": 2 }] })),
            ("min-chars = 1", json!({ "min-chars": 1 })),
        ] {
            assert_eq!(json(text), Ok(want), "{text}");
        }
    }

    #[test]
    fn literals_that_json_lacks_need_level_2() {
        for (literal, want, is_json) in [
            ("0x1F", json!(31), false),
            ("-010", json!(-8), false),
            (
                r#""\x41\101\U00000041\xc3\xa4\a""#,
                json!("AAAä\u{7}"),
                false,
            ),
            ("\"a\tb\"", json!("a\tb"), false),
            (
                "<<E\n x \\n\nE is text\nE",
                json!(" x \\n\nE is text\n"),
                false,
            ),
            ("<<E\r\nx\r\n E\r", json!("x\r\n"), false),
            ("<<-E\n    x\n\n  y\n  E", json!("  x\n\ny\n"), false),
            ("[<<E\nE, 1]", json!(["", 1]), false),
            (
                r#""\ud83d\ude00\/\b$${x}${""#,
                json!("😀/\u{8}$${x}${"),
                true,
            ),
            ("-0.5", json!(-0.5), true),
        ] {
            let text = format!("a = {literal}\nb = 1");
            assert_eq!(json(&text), Ok(json!({ "a": want, "b": 1 })), "{text}");
            assert_eq!(require_level(&text, 1).is_ok(), is_json, "{text}");
            assert!(require_level(&text, 2).is_ok(), "{text}");
        }
        for escape in [r"\ud83d", r"\ude00\ud83d", r"\xff", r"\x4", r"\400", r"\ä"] {
            assert!(json(&format!("a = \"{escape}\"")).is_err(), "{escape}");
        }
    }

    #[test]
    fn errors_have_a_reason_and_a_line() {
        for (text, want) in [
            ("path \"sec", "literal not terminated on line 1"),
            ("a = 1\nb = \"x\ny\"", "literal not terminated on line 2"),
            ("a {\n b = 1\n", "no closing `}` for the block on line 1"),
            ("a {}\n}", "unexpected '}' on line 2"),
            ("{} x", "unexpected 'x' on line 1"),
            ("just words", "expected `{` or `=` after \"just\" on line 1"),
            (
                "a = [\"b\" \"c\"]",
                "expected `,` or `]` in a list on line 1",
            ),
            ("a = [b]", "a string must be in quotes on line 1"),
            ("a = <<E\nEnd\n", "heredoc not terminated on line 1"),
            ("a = 1x", "a number is malformed on line 1"),
            ("a = 08", "a number is malformed on line 1"),
            ("a = 0x+1", "a number is malformed on line 1"),
            ("a = (1)", "unexpected '(' on line 1"),
            ("a =", "unexpected end on line 1"),
            ("/* x", "comment not terminated on line 1"),
            ("/*/", "comment not terminated on line 1"),
            (
                "a = \"\\q\"",
                "a string has an invalid escape sequence on line 1",
            ),
            ("'a' {}", "unexpected '\\'' on line 1"),
        ] {
            assert_eq!(json(text), Err(want.to_owned()), "{text}");
        }
        for deep in ["a {", "a = [", "a = [["].map(|text| text.repeat(100_000)) {
            assert!(json(&deep).is_err());
        }
        assert!(json(&format!("a = {}", "[".repeat(100_000))).is_err());
        assert!(json(&"a ".repeat(100_000)).is_err());
    }

    #[test]
    fn labels_are_found_however_they_are_written() {
        for text in [
            "rule \"a\" { n = 1 } rule \"a\" { n = 2 }",
            r#"{"rule": [{"a": {"n": 1}}, {"a": {"n": 2}}]}"#,
            r#"{"rule": {"a": [{"n": 1}, {"n": 2}]}}"#,
        ] {
            let items = parse(text).unwrap();
            let found = labelled_blocks(&items, "rule").unwrap();
            let found: Vec<_> = found
                .iter()
                .map(|(label, block)| (label.name.as_str(), block[0].node.to_json()))
                .collect();
            assert_eq!(found, [("a", json!(1)), ("a", json!(2))], "{text}");
        }
        let items = parse("rule = 1").unwrap();
        assert!(labelled_blocks(&items, "rule").is_err());
    }

    #[test]
    fn too_many_blocks_that_share_a_long_label_are_rejected() {
        let found = |blocks: usize| {
            let text = json!({ "path": { "a".repeat(1024): vec![json!({}); blocks] } });
            let items = parse(&text.to_string()).unwrap();
            let found = labelled_blocks(&items, "path").map(|found| found.len());
            found.map_err(|error| error.what)
        };
        assert_eq!(found(1025), Ok(1025));
        let refused = r#"too many "path" blocks share a label"#;
        assert_eq!(found(1026), Err(refused.to_owned()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn no_input_causes_a_panic(text in r#"(a|path|"|\\|\{|\}|\[|\]|=|:|,|#|/|\*|<|\n| |-|1|ä|true|<<a\n|\(|\)|u|x|0){0,60}|\PC{0,40}"#) {
            let _ = parse(&text);
            let _ = syntax::tokens(&text, HclDialect::Configuration);
        }

        #[test]
        fn json_is_read_as_json(numbers in proptest::collection::vec(any::<i64>(), 0..5), text in any::<String>()) {
            let value = json!({ "a": numbers, "b": { text.clone(): text } });
            prop_assert_eq!(json(&value.to_string()), Ok(value.clone()));
            prop_assert_eq!(json(&format!("{value:#}")), Ok(value));
        }
    }
}

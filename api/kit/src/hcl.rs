//! HCL version 1, in which people write policies: `name = value` and blocks; or the same as JSON.
//!
//! In: a text. Out: what it says, with the line of every name.
//!
//! The crates for HCL read version 2, which refuses much that people have in their policies for Vault: several settings on a line,
//! commas between them, names in quotes.
//!
//! Invariants
//! - Any text gives a tree or an error. Depth is bounded, and time grows with the length only.
//! - An error says no more of the text than a name or a character.

use serde_json::{Map, Number, Value};

const MAX_DEPTH: usize = 32;
/// Bytes of labels that lists of blocks may repeat. Callers copy the label for each block, so a short text could fill the memory.
const MAX_REPEATED: usize = 1 << 20;

/// Where a text is wrong, and why.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{what} on line {line}")]
pub struct HclError {
    /// The first line is 1.
    pub line: u32,
    /// What is wrong.
    pub what: String,
}

/// A name and what it stands for. Labels nest: `path "a" {…}` is `path` with a block that holds `a`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The name.
    pub name: String,
    /// Where it stands.
    pub line: u32,
    /// What it stands for.
    pub node: Node,
}

/// What a name can stand for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Node {
    /// A text, a number, a boolean or `null`.
    Value(Value),
    /// `[…]`
    List(Vec<Node>),
    /// `{…}`
    Block(Vec<Item>),
}

impl Node {
    /// As JSON; of a name that comes twice the last counts.
    #[must_use]
    pub fn json(&self) -> Value {
        match self {
            Self::Value(value) => value.clone(),
            Self::List(nodes) => nodes.iter().map(Self::json).collect(),
            Self::Block(items) => {
                let fields = items
                    .iter()
                    .map(|item| (item.name.clone(), item.node.json()));
                Value::Object(fields.collect::<Map<_, _>>())
            }
        }
    }
}

impl Item {
    /// An error at this line.
    #[must_use]
    pub fn error(&self, what: impl Into<String>) -> HclError {
        HclError {
            line: self.line,
            what: what.into(),
        }
    }

    /// What stands in its block, or (JSON) in each of a list of them.
    pub fn blocks(&self) -> Result<Vec<&[Self]>, HclError> {
        match &self.node {
            Node::List(nodes) => nodes.iter().map(|node| self.block(node)).collect(),
            node @ (Node::Value(_) | Node::Block(_)) => Ok(vec![self.block(node)?]),
        }
    }

    fn block<'n>(&self, node: &'n Node) -> Result<&'n [Self], HclError> {
        match node {
            Node::Block(items) => Ok(items),
            Node::Value(_) | Node::List(_) => {
                Err(self.error(format!("{:?} must be a block", self.name)))
            }
        }
    }

    /// The values of a list.
    pub fn list(&self) -> Result<Vec<Value>, HclError> {
        match &self.node {
            Node::List(nodes) => Ok(nodes.iter().map(Node::json).collect()),
            Node::Value(_) | Node::Block(_) => {
                Err(self.error(format!("{:?} must be a list", self.name)))
            }
        }
    }

    /// The texts of a list.
    pub fn texts(&self) -> Result<Vec<String>, HclError> {
        let text = |value| match value {
            Value::String(text) => Ok(text),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {
                Err(self.error(format!("{:?} must be a list of texts", self.name)))
            }
        };
        self.list()?.into_iter().map(text).collect()
    }
}

/// What stands in blocks `kind "label" {…}`: the item that is the label, and what the block holds.
pub fn labelled<'i>(
    items: &'i [Item],
    kind: &str,
) -> Result<Vec<(&'i Item, &'i [Item])>, HclError> {
    let (mut found, mut repeated) = (Vec::new(), 0_usize);
    for item in items.iter().filter(|item| item.name == kind) {
        for label in item.blocks()?.into_iter().flatten() {
            let blocks = label.blocks()?;
            let copies = blocks.len().saturating_sub(1);
            repeated = repeated.saturating_add(label.name.len().saturating_mul(copies));
            if repeated > MAX_REPEATED {
                return Err(label.error(format!("too many {kind:?} blocks share a label")));
            }
            found.extend(blocks.into_iter().map(|block| (label, block)));
        }
    }
    Ok(found)
}

/// What `text` says.
pub fn parse(text: &str) -> Result<Vec<Item>, HclError> {
    let mut reader = Reader {
        rest: text,
        line: 1,
    };
    reader.skip()?;
    let items = if reader.rest.starts_with('{') {
        reader.block(0)?
    } else {
        reader.items(0)?
    };
    reader.skip()?;
    match reader.next() {
        None => Ok(items),
        Some(_) => Err(reader.unexpected()),
    }
}

struct Reader<'t> {
    rest: &'t str,
    line: u32,
}

impl<'t> Reader<'t> {
    fn error(&self, what: &str) -> HclError {
        HclError {
            line: self.line,
            what: what.to_owned(),
        }
    }

    fn unexpected(&self) -> HclError {
        match self.next() {
            Some(character) => self.error(&format!("unexpected {character:?}")),
            None => self.error("unexpected end"),
        }
    }

    fn next(&self) -> Option<char> {
        self.rest.chars().next()
    }

    fn take(&mut self, len: usize) -> &'t str {
        let (taken, rest) = self.rest.split_at_checked(len).unwrap_or((self.rest, ""));
        self.rest = rest;
        let lines = taken.bytes().filter(|byte| *byte == b'\n').count();
        self.line = self
            .line
            .saturating_add(u32::try_from(lines).unwrap_or(u32::MAX));
        taken
    }

    fn take_while(&mut self, wanted: impl Fn(char) -> bool) -> &'t str {
        let end = self.rest.find(|character| !wanted(character));
        self.take(end.unwrap_or(self.rest.len()))
    }

    /// Blanks and comments.
    fn skip(&mut self) -> Result<(), HclError> {
        loop {
            self.take_while(char::is_whitespace);
            if self.rest.starts_with('#') || self.rest.starts_with("//") {
                self.take_while(|character| character != '\n');
            } else if self.rest.starts_with("/*") {
                self.take(2);
                let end = self.rest.find("*/");
                let end = end.ok_or_else(|| self.error("comment not terminated"))?;
                self.take(end + 2);
            } else {
                return Ok(());
            }
        }
    }

    /// Up to the end of the block or of the text.
    fn items(&mut self, depth: usize) -> Result<Vec<Item>, HclError> {
        let mut items = Vec::new();
        loop {
            self.skip()?;
            match self.next() {
                None | Some('}') => return Ok(items),
                Some(',') => {
                    self.take(1);
                }
                Some(_) => items.push(self.item(depth)?),
            }
        }
    }

    fn item(&mut self, depth: usize) -> Result<Item, HclError> {
        let (line, name) = (self.line, self.name()?);
        let mut labels = Vec::new();
        let mut node = loop {
            self.skip()?;
            match self.next() {
                Some('=' | ':') if labels.is_empty() => {
                    self.take(1);
                    self.skip()?;
                    break self.node(depth)?;
                }
                Some('{') => break Node::Block(self.block(depth + labels.len())?),
                Some('"' | 'a'..='z' | 'A'..='Z' | '_') if labels.len() < MAX_DEPTH => {
                    labels.push((self.line, self.name()?));
                }
                Some(_) | None => {
                    return Err(self.error(&format!("expected `{{` or `=` after {name:?}")));
                }
            }
        };
        for (line, name) in labels.into_iter().rev() {
            node = Node::Block(vec![Item { name, line, node }]);
        }
        Ok(Item { name, line, node })
    }

    fn name(&mut self) -> Result<String, HclError> {
        if self.rest.starts_with('"') {
            return self.text();
        }
        let is_in_name = |character: char| character.is_alphanumeric() || "_-.".contains(character);
        match self.take_while(is_in_name) {
            "" => Err(self.unexpected()),
            name => Ok(name.to_owned()),
        }
    }

    fn node(&mut self, depth: usize) -> Result<Node, HclError> {
        match self.next() {
            Some('{') => self.block(depth).map(Node::Block),
            Some('[') => self.list(depth).map(Node::List),
            Some('"') => Ok(Node::Value(self.text()?.into())),
            Some('0'..='9' | '-') => {
                let number = self.take_while(|character| {
                    character.is_ascii_alphanumeric() || "+-.".contains(character)
                });
                let number = serde_json::from_str::<Number>(number);
                let number = number.map_err(|_| self.error("a number is malformed"))?;
                Ok(Node::Value(number.into()))
            }
            Some('<') => Err(self.error("`<<` is not supported: write a text in quotes")),
            Some(_) | None => match self.take_while(char::is_alphanumeric) {
                "true" => Ok(Node::Value(true.into())),
                "false" => Ok(Node::Value(false.into())),
                "null" => Ok(Node::Value(Value::Null)),
                "" => Err(self.unexpected()),
                _ => Err(self.error("a text must stand in quotes")),
            },
        }
    }

    /// Stands at `{`.
    fn block(&mut self, depth: usize) -> Result<Vec<Item>, HclError> {
        let start = self.error("a block is not closed that begins");
        if depth >= MAX_DEPTH {
            return Err(self.error("too many blocks in each other"));
        }
        self.take(1);
        let items = self.items(depth + 1)?;
        match self.take(1) {
            "" => Err(start),
            _ => Ok(items),
        }
    }

    /// Stands at `[`.
    fn list(&mut self, depth: usize) -> Result<Vec<Node>, HclError> {
        if depth >= MAX_DEPTH {
            return Err(self.error("too many lists in each other"));
        }
        self.take(1);
        let mut nodes = Vec::new();
        loop {
            self.skip()?;
            if self.rest.starts_with(']') {
                self.take(1);
                return Ok(nodes);
            }
            nodes.push(self.node(depth + 1)?);
            self.skip()?;
            if self.rest.starts_with(',') {
                self.take(1);
            } else if !self.rest.starts_with(']') {
                return Err(self.error("expected `,` or `]` in a list"));
            }
        }
    }

    /// Stands at `"`.
    fn text(&mut self) -> Result<String, HclError> {
        let mut is_escaped = false;
        let end = self.rest.char_indices().skip(1).find(|(_, character)| {
            let is_end = !is_escaped && matches!(character, '"' | '\n');
            is_escaped = !is_escaped && *character == '\\';
            is_end
        });
        let Some((end, '"')) = end else {
            return Err(self.error("literal not terminated"));
        };
        // Escapes are JSON's.
        let text = serde_json::from_str(self.take(end + 1));
        text.map_err(|_| self.error("a text holds an unknown escape or a control character"))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn json(text: &str) -> Result<Value, String> {
        let items = parse(text).map_err(|error| error.to_string())?;
        Ok(Node::Block(items).json())
    }

    #[test]
    fn reads_what_people_write() {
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
    fn says_what_is_wrong_and_where() {
        for (text, want) in [
            ("path \"sec", "literal not terminated on line 1"),
            ("a = 1\nb = \"x\ny\"", "literal not terminated on line 2"),
            (
                "a {\n b = 1\n",
                "a block is not closed that begins on line 1",
            ),
            ("a {}\n}", "unexpected '}' on line 2"),
            ("{} x", "unexpected 'x' on line 1"),
            ("just words", "expected `{` or `=` after \"just\" on line 1"),
            (
                "a = [\"b\" \"c\"]",
                "expected `,` or `]` in a list on line 1",
            ),
            ("a = [b]", "a text must stand in quotes on line 1"),
            (
                "a = <<E\nE",
                "`<<` is not supported: write a text in quotes on line 1",
            ),
            ("a = 1x", "a number is malformed on line 1"),
            ("a =", "unexpected end on line 1"),
            ("/* x", "comment not terminated on line 1"),
            ("/*/", "comment not terminated on line 1"),
            (
                "a = \"\\q\"",
                "a text holds an unknown escape or a control character on line 1",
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
            let found = labelled(&items, "rule").unwrap();
            let found: Vec<_> = found
                .iter()
                .map(|(label, block)| (label.name.as_str(), block[0].node.json()))
                .collect();
            assert_eq!(found, [("a", json!(1)), ("a", json!(2))], "{text}");
        }
        let items = parse("rule = 1").unwrap();
        assert!(labelled(&items, "rule").is_err());
    }

    #[test]
    fn a_list_of_blocks_cannot_multiply_a_long_label() {
        let found = |blocks: usize| {
            let text = json!({ "path": { "a".repeat(1024): vec![json!({}); blocks] } });
            let items = parse(&text.to_string()).unwrap();
            let found = labelled(&items, "path").map(|found| found.len());
            found.map_err(|error| error.what)
        };
        assert_eq!(found(1025), Ok(1025));
        let refused = r#"too many "path" blocks share a label"#;
        assert_eq!(found(1026), Err(refused.to_owned()));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(100))]

        #[test]
        fn no_text_is_too_much(text in r#"(a|path|"|\\|\{|\}|\[|\]|=|:|,|#|/|\*|<|\n| |-|1|ä|true){0,60}|\PC{0,40}"#) {
            let _ = parse(&text);
        }

        #[test]
        fn json_is_read_as_json(numbers in proptest::collection::vec(any::<i64>(), 0..5), text in any::<String>()) {
            let value = json!({ "a": numbers, "b": { text.clone(): text } });
            prop_assert_eq!(json(&value.to_string()), Ok(value.clone()));
            prop_assert_eq!(json(&format!("{value:#}")), Ok(value));
        }
    }
}

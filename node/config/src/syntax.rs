//! Parses HCL and JSON into one tree with source locations.
//!
//! In: the text of a file. Out: its entries. An HCL block `listener "tcp" { … }` and the JSON object
//! `"listener": {"tcp": {…}}` become the same tree, so that everything after this file knows only one language.
//!
//! Invariants
//! - Text of any content gives entries or problems, never a panic.
//! - Texts are wiped on drop, since one of them may be the PIN.

use std::{collections::HashSet, sync::Arc};

use strongroom_kit::hcl::syntax::{self as hcl, Dialect, Position};
use zeroize::Zeroizing;

use super::report::{Origin, Report};

/// A file's text and name, for turning positions into places.
pub(super) struct Source<'a> {
    pub(super) order: usize,
    pub(super) name: Arc<str>,
    pub(super) text: &'a str,
}

/// One `name = value`, or one block.
#[derive(Debug)]
pub(super) struct Entry {
    pub(super) name: String,
    pub(super) at: Origin,
    pub(super) node: Node,
}

/// A value and its place.
#[derive(Debug)]
pub(super) struct Node {
    pub(super) at: Origin,
    pub(super) value: Value,
}

/// What a setting may hold.
pub(super) enum Value {
    Null,
    Bool(bool),
    Number(Number),
    Text(Zeroizing<String>),
    List(Vec<Node>),
    Table(Vec<Entry>),
}

/// A number, which may turn out to be a secret.
pub(super) struct Number {
    /// With its leading zeros.
    pub(super) written: Zeroizing<String>,
    /// In HCL, `010` and `1e1` are `10`.
    pub(super) normalized: Zeroizing<String>,
}

/// Says the kind only: a text may be secret.
impl std::fmt::Debug for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.kind())
    }
}

impl Value {
    /// For messages: what it is.
    pub(super) fn kind(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Table(_) => "a block",
        }
    }
}

impl Source<'_> {
    fn at(&self, position: Position) -> Origin {
        Origin::Place {
            order: self.order,
            file: Arc::clone(&self.name),
            line: position.line as usize,
            column: position.column as usize,
        }
    }
}

/// The entries of a file; none if it has a syntax error, which is reported.
pub(super) fn parse(source: &Source<'_>, report: &mut Report) -> Vec<Entry> {
    match hcl::parse(source.text, Dialect::Configuration) {
        Ok(document) => {
            let mut converter = Converter {
                source,
                report,
                is_json: document.is_json,
            };
            converter.entries(document.entries)
        }
        Err(error) => {
            let is_json = source.text.trim_start().starts_with('{');
            let language = if is_json { "JSON" } else { "HCL" };
            let what = format!("not valid {language}: {}", error.what);
            report.problem(&source.at(error.at), what);
            Vec::new()
        }
    }
}

/// Converts the parser's tree. Numbers, `$${` and objects keep the meaning that they have in HCL 2, for which existing files were written.
struct Converter<'a, 's> {
    source: &'a Source<'s>,
    report: &'a mut Report,
    is_json: bool,
}

impl Converter<'_, '_> {
    fn entries(&mut self, entries: Vec<hcl::Entry>) -> Vec<Entry> {
        let convert = |entry: hcl::Entry| Entry {
            node: self.node(&entry.name, entry.node, entry.is_attribute),
            name: entry.name,
            at: self.source.at(entry.at),
        };
        entries.into_iter().map(convert).collect()
    }

    fn node(&mut self, name: &str, node: hcl::Node, is_attribute: bool) -> Node {
        let at = self.source.at(node.at);
        let value = match node.value {
            hcl::Value::Null => Value::Null,
            hcl::Value::Bool(value) => Value::Bool(value),
            hcl::Value::Number(written) => {
                let normalized = normalized(&written).filter(|_| !self.is_json);
                Value::Number(Number {
                    normalized: normalized.map_or_else(|| written.clone(), Zeroizing::new),
                    written,
                })
            }
            hcl::Value::Text(text) if self.is_json => Value::Text(text),
            hcl::Value::Text(text) => Value::Text(self.text(name, text, &at)),
            hcl::Value::List(nodes) => {
                let nodes = nodes.into_iter().map(|node| self.node(name, node, true));
                Value::List(nodes.collect())
            }
            hcl::Value::Block(entries) if is_attribute && !self.is_json => {
                Value::Table(self.entries(last_of_each_key(entries)))
            }
            hcl::Value::Block(entries) => Value::Table(self.entries(entries)),
        };
        Node { at, value }
    }

    /// Nothing is interpolated, as in Vault. A placeholder that a deployment tool has left in a PIN would cost an attempt.
    fn text(&mut self, name: &str, text: Zeroizing<String>, at: &Origin) -> Zeroizing<String> {
        let has_placeholder = text.matches("${").count() > text.matches("$${").count();
        let is_closed = text
            .split_once("${")
            .is_some_and(|(_, rest)| rest.contains('}'));
        if name == "pin" && has_placeholder && is_closed && !text.starts_with("string://") {
            let what = "pin: ${…} is not expanded; write env://NAME for a variable, or string://PIN if this is the PIN";
            self.report.problem(at, what);
        } else if has_placeholder && name != "pin" {
            let what = format!("{name}: ${{…}} is not expanded, and is taken as written");
            self.report.warn(at, what);
        }
        let escapes = [("$${", "${"), ("%%{", "%{")];
        escapes.into_iter().fold(text, |text, (escape, plain)| {
            if text.contains(escape) {
                Zeroizing::new(text.replace(escape, plain))
            } else {
                text
            }
        })
    }
}

/// A decimal number without leading zeros and exponent; `None` for anything else, such as `0x1087`.
fn normalized(written: &str) -> Option<String> {
    if let Some(digits) = written.strip_prefix('-') {
        return normalized(digits).map(|number| format!("-{number}"));
    }
    if let Ok(integer) = written.parse::<u64>() {
        return Some(integer.to_string());
    }
    let float = written.parse::<f64>().ok();
    float.filter(|it| it.is_finite()).map(|it| it.to_string())
}

/// Of a key that an object (`name = {…}`) has twice, the last value counts.
fn last_of_each_key(mut entries: Vec<hcl::Entry>) -> Vec<hcl::Entry> {
    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|entry| !entry.is_attribute || seen.insert(entry.name.clone()));
    entries.reverse();
    entries
}

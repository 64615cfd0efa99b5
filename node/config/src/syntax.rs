//! Parses HCL and JSON into one tree with source locations.
//!
//! An HCL block `listener "tcp" { … }` and the JSON object `"listener": {"tcp": {…}}` become the
//! same tree, so that the rest of the crate is independent of the language.
//!
//! Invariants
//! - Any input yields entries or errors, never a panic.
//! - String and number values are zeroized on drop, since one of them may be the PIN.

use std::{collections::HashSet, sync::Arc};

use strongroom_kit::hcl::syntax::{self as hcl, HclDialect, HclPosition};
use zeroize::Zeroizing;

use super::report::{ConfigReport, SettingOrigin};

/// A file's name and content, for converting parser positions into origins.
pub(super) struct ConfigSource<'a> {
    pub(super) file_index: usize,
    pub(super) name: Arc<str>,
    pub(super) text: &'a str,
}

/// One `name = value`, or one block.
#[derive(Debug)]
pub(super) struct ConfigEntry {
    pub(super) name: String,
    pub(super) origin: SettingOrigin,
    pub(super) node: ConfigNode,
}

/// A value and its location.
#[derive(Debug)]
pub(super) struct ConfigNode {
    pub(super) origin: SettingOrigin,
    pub(super) value: ConfigValue,
}

/// The value of a setting.
pub(super) enum ConfigValue {
    Null,
    Bool(bool),
    Number(ConfigNumber),
    Text(Zeroizing<String>),
    List(Vec<ConfigNode>),
    Block(Vec<ConfigEntry>),
}

/// A number, kept as zeroizing text because it may be a secret.
pub(super) struct ConfigNumber {
    /// As written, including leading zeros.
    pub(super) literal: Zeroizing<String>,
    /// In HCL, `010` and `1e1` are `10`.
    pub(super) normalized: Zeroizing<String>,
}

/// Prints only the type, because the value may be secret.
impl std::fmt::Debug for ConfigValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.type_name())
    }
}

impl ConfigValue {
    /// The value's type, for messages.
    pub(super) fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Number(_) => "a number",
            Self::Text(_) => "a string",
            Self::List(_) => "a list",
            Self::Block(_) => "a block",
        }
    }
}

impl ConfigSource<'_> {
    fn origin_at(&self, position: HclPosition) -> SettingOrigin {
        SettingOrigin::File {
            file_index: self.file_index,
            file: Arc::clone(&self.name),
            line: position.line as usize,
            column: position.column as usize,
        }
    }
}

/// Parses a file into entries. On a syntax error, reports it and returns no entries.
pub(super) fn parse(source: &ConfigSource<'_>, report: &mut ConfigReport) -> Vec<ConfigEntry> {
    match hcl::parse(source.text, HclDialect::Configuration) {
        Ok(document) => {
            let mut converter = HclTreeConverter {
                source,
                report,
                is_json: document.is_json,
            };
            converter.convert_entries(document.entries)
        }
        Err(error) => {
            let is_json = source.text.trim_start().starts_with('{');
            let language = if is_json { "JSON" } else { "HCL" };
            let message = format!("not valid {language}: {}", error.what);
            report.add_error(&source.origin_at(error.at), message);
            Vec::new()
        }
    }
}

/// Converts the tree of the HCL 1 parser. Numbers, `$${` and objects get the meaning that they have
/// in HCL 2, for which existing files were written.
struct HclTreeConverter<'a, 's> {
    source: &'a ConfigSource<'s>,
    report: &'a mut ConfigReport,
    is_json: bool,
}

impl HclTreeConverter<'_, '_> {
    fn convert_entries(&mut self, entries: Vec<hcl::HclEntry>) -> Vec<ConfigEntry> {
        let convert = |entry: hcl::HclEntry| ConfigEntry {
            node: self.convert_node(&entry.name, entry.node, entry.is_attribute),
            name: entry.name,
            origin: self.source.origin_at(entry.at),
        };
        entries.into_iter().map(convert).collect()
    }

    fn convert_node(
        &mut self,
        name: &str,
        node: hcl::HclSyntaxNode,
        is_attribute: bool,
    ) -> ConfigNode {
        let origin = self.source.origin_at(node.at);
        let value = match node.value {
            hcl::HclValue::Null => ConfigValue::Null,
            hcl::HclValue::Bool(value) => ConfigValue::Bool(value),
            hcl::HclValue::Number(literal) => {
                let normalized = if self.is_json {
                    None
                } else {
                    normalize_number(&literal)
                };
                ConfigValue::Number(ConfigNumber {
                    normalized: normalized.map_or_else(|| literal.clone(), Zeroizing::new),
                    literal,
                })
            }
            hcl::HclValue::Text(text) if self.is_json => ConfigValue::Text(text),
            hcl::HclValue::Text(text) => ConfigValue::Text(self.unescape_text(name, text, &origin)),
            hcl::HclValue::List(nodes) => {
                let is_attribute = true;
                let nodes = nodes
                    .into_iter()
                    .map(|node| self.convert_node(name, node, is_attribute));
                ConfigValue::List(nodes.collect())
            }
            hcl::HclValue::Block(entries) if is_attribute && !self.is_json => {
                ConfigValue::Block(self.convert_entries(last_of_each_key(entries)))
            }
            hcl::HclValue::Block(entries) => ConfigValue::Block(self.convert_entries(entries)),
        };
        ConfigNode { origin, value }
    }

    /// Resolves `$${` and `%%{`. As in Vault, nothing is interpolated. A placeholder that a
    /// deployment tool left in a PIN is an error, because it would cause a failed HSM login, and a
    /// few of those lock an HSM.
    fn unescape_text(
        &mut self,
        name: &str,
        text: Zeroizing<String>,
        origin: &SettingOrigin,
    ) -> Zeroizing<String> {
        let has_placeholder = text.matches("${").count() > text.matches("$${").count();
        let is_closed = text
            .split_once("${")
            .is_some_and(|(_, rest)| rest.contains('}'));
        if name == "pin" && has_placeholder && is_closed && !text.starts_with("string://") {
            let message = "pin: ${…} is not expanded; write env://NAME for a variable, or \
                string://PIN if this is the PIN";
            self.report.add_error(origin, message);
        } else if has_placeholder && name != "pin" {
            let message = format!("{name}: ${{…}} is not expanded, and is taken as written");
            self.report.add_warning(origin, message);
        }

        let escapes = [("$${", "${"), ("%%{", "%{")];
        escapes.into_iter().fold(text, |text, (escape, unescaped)| {
            if text.contains(escape) {
                Zeroizing::new(text.replace(escape, unescaped))
            } else {
                text
            }
        })
    }
}

/// Rewrites a decimal number without leading zeros or an exponent. Returns `None` for anything
/// else, such as `0x1087`.
fn normalize_number(literal: &str) -> Option<String> {
    if let Some(digits) = literal.strip_prefix('-') {
        return normalize_number(digits).map(|number| format!("-{number}"));
    }
    if let Ok(integer) = literal.parse::<u64>() {
        return Some(integer.to_string());
    }
    let float = literal.parse::<f64>().ok();
    float
        .filter(|value| value.is_finite())
        .map(|value| value.to_string())
}

/// Keeps only the last value of each key that is repeated in an object (`name = {…}`).
fn last_of_each_key(mut entries: Vec<hcl::HclEntry>) -> Vec<hcl::HclEntry> {
    let mut seen = HashSet::new();
    entries.reverse();
    entries.retain(|entry| !entry.is_attribute || seen.insert(entry.name.clone()));
    entries.reverse();
    entries
}

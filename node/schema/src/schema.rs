//! The schema and its text format: `[kind name]` opens a section, and each `item = value` line
//! after it belongs to that section.

use std::{collections::BTreeMap, fmt};

pub(crate) type SectionItems = BTreeMap<String, String>;

/// The formats of a workspace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoredFormatSchema {
    pub(crate) sections: BTreeMap<String, SectionItems>,
    /// Types that are part of another section. Such a type is also compared on its own if an
    /// earlier level lists it.
    pub(crate) nested: BTreeMap<String, SectionItems>,
}

impl StoredFormatSchema {
    /// Adds a section under the first of `name`, `name #2`, `name #3`… that is free.
    pub(crate) fn add(&mut self, name: &str, items: SectionItems) {
        let mut unique_name = name.to_owned();
        let mut number = 1;
        while self.sections.contains_key(&unique_name) {
            number += 1;
            unique_name = format!("{name} #{number}");
        }
        self.sections.insert(unique_name, items);
    }
}

impl fmt::Display for StoredFormatSchema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, items) in &self.sections {
            writeln!(f, "\n[{name}]")?;
            for (item, value) in items {
                writeln!(f, "{}", format_item(item, value))?;
            }
        }
        Ok(())
    }
}

pub(crate) fn format_item(item: &str, value: &str) -> String {
    match value {
        "" => item.to_owned(),
        _ => format!("{item} = {value}"),
    }
}

/// Returns the first word of a section's name: `json`, `proto`, `const`, `words` or `code`.
pub(crate) fn section_kind(section: &str) -> &str {
    section.split(' ').next().unwrap_or_default()
}

/// Why a change is safe while older nodes may run.
#[derive(Clone, Copy)]
pub(crate) enum CompatibilityGate<'t> {
    /// No gate, which is allowed only in level 1.
    None,
    /// The change is written only while this variant of `Feature` is active.
    Feature(&'t str),
    /// Older nodes are not affected, for this reason.
    Compatible(&'t str),
}

/// One item in the file of a level.
pub(crate) struct LevelDeclaration<'t> {
    pub(crate) gate: CompatibilityGate<'t>,
    pub(crate) section: &'t str,
    pub(crate) item: &'t str,
    pub(crate) value: &'t str,
}

/// Parses the file of a level. A `feature:` or `compatible:` line applies to all sections up to the
/// next such line.
pub(crate) fn parse_declarations(text: &str) -> Result<Vec<LevelDeclaration<'_>>, String> {
    let mut gate = CompatibilityGate::None;
    let mut section = None;
    let mut parsed = Vec::new();
    for line in text.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(feature) = line.strip_prefix("feature:") {
            gate = CompatibilityGate::Feature(feature.trim());
            section = None;
        } else if let Some(reason) = line.strip_prefix("compatible:") {
            gate = CompatibilityGate::Compatible(reason.trim());
            section = None;
        } else if let Some(name) = line.strip_prefix('[') {
            section = name.strip_suffix(']');
        } else {
            let (item, value) = line.split_once(" = ").unwrap_or((line, ""));
            parsed.push(LevelDeclaration {
                gate,
                section: section.ok_or_else(|| format!("`{line}` is outside a [section]"))?,
                item,
                value,
            });
        }
    }
    Ok(parsed)
}

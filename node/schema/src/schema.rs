//! A schema, and its text: `[kind name]` opens a section, and each `item = value` line after it belongs to that section.

use std::{collections::BTreeMap, fmt};

pub(crate) type SectionItems = BTreeMap<String, String>;

/// The formats of a workspace.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct StoredFormatSchema {
    pub(crate) sections: BTreeMap<String, SectionItems>,
    /// Types that are part of another section. One may also be stored by itself, if an earlier level lists it.
    pub(crate) nested: BTreeMap<String, SectionItems>,
}

impl StoredFormatSchema {
    /// Adds a section under the first of `name`, `name #2`, `name #3`… that is free.
    pub(crate) fn add(&mut self, name: &str, items: SectionItems) {
        let (mut unique_name, mut number) = (name.to_owned(), 1);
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

/// `json`, `proto`, `const`, `words` or `code`.
pub(crate) fn section_kind(section: &str) -> &str {
    section.split(' ').next().unwrap_or_default()
}

/// Why a change is safe while older nodes may run.
#[derive(Clone, Copy)]
pub(crate) enum CompatibilityGate<'t> {
    /// Only level 1 needs none.
    None,
    Feature(&'t str),
    Compatible(&'t str),
}

/// One item in the file of a level.
pub(crate) struct LevelDeclaration<'t> {
    pub(crate) gate: CompatibilityGate<'t>,
    pub(crate) section: &'t str,
    pub(crate) item: &'t str,
    pub(crate) value: &'t str,
}

/// Parses the file of a level. A `feature:` or `compatible:` line applies to all sections up to the next one.
pub(crate) fn parse_declarations(text: &str) -> Result<Vec<LevelDeclaration<'_>>, String> {
    let (mut gate, mut section, mut parsed) = (CompatibilityGate::None, None, Vec::new());
    for line in text.lines().map(str::trim) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        if let Some(feature) = line.strip_prefix("feature:") {
            (gate, section) = (CompatibilityGate::Feature(feature.trim()), None);
        } else if let Some(reason) = line.strip_prefix("compatible:") {
            (gate, section) = (CompatibilityGate::Compatible(reason.trim()), None);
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

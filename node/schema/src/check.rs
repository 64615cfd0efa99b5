//! Compares the schema of the sources with the level files: `level-N.txt` declares how feature
//! level N differs from the one before.
//!
//! A *section* of the schema describes one format, as a map of *items*, such as fields, to their
//! descriptions. A declaration's *gate* is its `feature:` or `compatible:` line, which says why
//! older nodes are safe.

use std::collections::BTreeMap;

use crate::schema::{
    CompatibilityGate, LevelDeclaration, SectionItems, StoredFormatSchema, format_item,
    parse_declarations, section_kind,
};

/// What to do about the problems that [`check`] reports.
pub const HELP: &str = "\
Nodes of the previous release share the cluster with this build during an upgrade, and must be able to reopen its data after a rollback.
- Added: write it only while a variant of `enum Feature` (api/kit/src/feature.rs) is active. Copy the lines above into the file of the
  highest level in node/schema/, below `feature: VARIANT`. If older nodes are unaffected, put them below `compatible: REASON` instead.
- Removed or changed: restore it, and add a new field, tag or constant beside it. If only the unreleased level has it, edit that file.
- A `code` section is a hand-written encoding: declare its new fingerprint, as `compatible:` only if the bytes are the same.
- Neither stored nor sent between nodes, or a listed function was renamed: edit node/schema/src/scope.rs.
See node/schema/README.md.";

/// The value that declares that an item of a `code` section (a hand-written encoding) no longer
/// exists.
const REMOVED: &str = "removed";

type SchemaSections = BTreeMap<String, SectionItems>;

/// Returns every difference that is not declared, and every declaration that breaks a rule.
/// `levels` holds the text of each level's file, from level 1 up.
#[must_use]
pub fn check(
    actual: &StoredFormatSchema,
    levels: &[String],
    features: &BTreeMap<String, u32>,
) -> Vec<String> {
    let mut expected = SchemaSections::new();
    let mut problems = Vec::new();
    for (level, text) in (1..).zip(levels) {
        let declared = parse_declarations(text).unwrap_or_else(|error| {
            problems.push(format!("level-{level}.txt: {error}"));
            Vec::new()
        });
        let earlier = expected.clone();
        for declaration in &declared {
            let violation = gate_violation(declaration.gate, level, features)
                .or_else(|| rule_violation(declaration, &declared, &earlier));
            if let Some(reason) = violation {
                let LevelDeclaration { section, item, .. } = declaration;
                problems.push(format!("level-{level}.txt: [{section}] {item}: {reason}"));
            }
            let items = expected.entry(declaration.section.to_owned()).or_default();
            if declaration.value == REMOVED {
                items.remove(declaration.item);
            } else {
                items.insert(declaration.item.to_owned(), declaration.value.to_owned());
            }
        }
    }

    expected.retain(|_, items| !items.is_empty());
    problems.extend(differences(&expected, actual));
    problems
}

/// Returns why `gate` is not valid in the file of `level`, if it is not.
fn gate_violation(
    gate: CompatibilityGate<'_>,
    level: u32,
    features: &BTreeMap<String, u32>,
) -> Option<String> {
    match gate {
        CompatibilityGate::None if level > 1 => {
            Some("needs a `feature:` or `compatible:` line".to_owned())
        }
        CompatibilityGate::Compatible("") => Some("`compatible:` needs a reason".to_owned()),
        CompatibilityGate::Feature(name) if features.get(name) != Some(&level) => Some(format!(
            "`{name}` is not a variant of `enum Feature` with level {level}"
        )),
        _ => None,
    }
}

/// Returns the compatibility rule that `declaration` breaks, if any. `declared` holds all
/// declarations of its level, and `earlier` the schema of the levels before.
fn rule_violation(
    declaration: &LevelDeclaration<'_>,
    declared: &[LevelDeclaration<'_>],
    earlier: &SchemaSections,
) -> Option<String> {
    let kind = section_kind(declaration.section);
    let items = earlier.get(declaration.section)?;
    if let Some(old) = items.get(declaration.item) {
        let without_name = |value: &str| value.rsplit_once(" (").map(|(ty, _)| ty.to_owned());
        // The Rust name of a prost field is not encoded. So it may change, but not to the name of
        // another tag, which would change what both tags mean.
        let is_renamed = kind == "proto"
            && without_name(old) == without_name(declaration.value)
            && !items.iter().any(|(item, value)| {
                parent_item(item) == parent_item(declaration.item) && value == declaration.value
            });
        if kind == "code" || is_renamed {
            return None;
        }
        return Some("an item of an earlier level cannot be changed or removed".to_owned());
    }

    // The remaining rules apply only to a field that is added to an existing type.
    let is_in_new_item = declared.iter().any(|outer| {
        let inner = declaration.item.strip_prefix(outer.item);
        outer.section == declaration.section
            && !items.contains_key(outer.item)
            && inner.is_some_and(|inner| inner.starts_with(['.', ':', '<']))
    });
    let is_field = declaration.item.rfind('.') > declaration.item.rfind(':');
    if !is_field || is_in_new_item {
        return None;
    }

    // The flags that `json.rs` writes: `default` (may be absent when read), `omitted` (has
    // `skip_serializing_if`) and `read-only` (never written).
    let has_flag = |flag| {
        declaration
            .value
            .split([',', '('])
            .any(|part| part.trim() == flag)
    };
    // Older nodes ignore a compatible field whatever its value, so its default may be written.
    let is_harmless_at_default = has_flag("omitted")
        || has_flag("read-only")
        || matches!(declaration.gate, CompatibilityGate::Compatible(_));
    match kind {
        "json" if !has_flag("default") || !is_harmless_at_default => Some(
            "an added field must be absent at its default: use `#[serde(default, \
             skip_serializing_if = …)]`"
                .to_owned(),
        ),
        "proto" if has_flag("required") => {
            Some("an added field must be absent at its default: it cannot be `required`".to_owned())
        }
        _ => None,
    }
}

/// The item that contains `item`: `.a` for `.a.b`.
fn parent_item(item: &str) -> &str {
    item.rsplit_once(['.', ':'])
        .map_or("", |(parent, _)| parent)
}

/// Pairs each expected section with an actual one, and describes how they differ.
fn differences(expected: &SchemaSections, actual: &StoredFormatSchema) -> Vec<String> {
    let mut unpaired: BTreeMap<_, _> = actual.sections.iter().collect();
    let mut pairs = BTreeMap::new();
    let mut pair_sections =
        |is_match: &dyn Fn(&str, &SectionItems, &str, &SectionItems) -> bool| {
            for (name, items) in expected {
                let mut candidates = unpaired.iter();
                let matched = candidates.find(|(other_name, other_items)| {
                    section_kind(name) == section_kind(other_name)
                        && is_match(name, items, other_name, other_items)
                });
                if let Some((&other_name, &other_items)) = matched
                    && !pairs.contains_key(name)
                {
                    pairs.insert(name, other_items);
                    unpaired.remove(other_name);
                }
            }
        };

    // A section that was renamed or moved is recognized by its content; its name is only for
    // readers. The passes go from the strictest match to the loosest, which needs more than two
    // thirds of the items to be equal.
    pair_sections(&|name, items, other_name, other_items| {
        name == other_name && items == other_items
    });
    pair_sections(&|name, items, other_name, other_items| {
        name_without_number(name) == name_without_number(other_name) && items == other_items
    });
    pair_sections(&|name, _, other_name, _| name == other_name);
    pair_sections(&|_, items, _, other_items| items == other_items);
    pair_sections(&|_, items, _, other_items| {
        let same = items
            .iter()
            .filter(|(item, value)| other_items.get(*item) == Some(value));
        3 * same.count() > 2 * items.len().max(2)
    });

    let empty = SectionItems::new();
    let mut problems = Vec::new();
    for (name, items) in expected {
        let paired = pairs.get(name).copied().or(actual.nested.get(name));
        // A type that is now part of another section may also have a new name.
        let matched = paired.or_else(|| actual.nested.values().find(|nested| *nested == items));
        problems.extend(section_differences(name, items, matched.unwrap_or(&empty)));
    }
    for (name, items) in unpaired {
        problems.extend(section_differences(name, &empty, items));
    }
    problems
}

/// Returns the name of a section without the number that distinguishes equal names.
fn name_without_number(name: &str) -> &str {
    name.split_once(" #").map_or(name, |(stem, _)| stem)
}

fn section_differences(name: &str, expected: &SectionItems, actual: &SectionItems) -> Vec<String> {
    let mut removed = Vec::new();
    let mut changed = Vec::new();
    let mut added = Vec::new();
    for (item, old) in expected {
        match actual.get(item) {
            None => removed.push(format_item(item, old)),
            Some(new) if new != old => {
                changed.push(format!("# was: {old}\n{}", format_item(item, new)))
            }
            Some(_) => {}
        }
    }
    let new = actual
        .iter()
        .filter(|(item, _)| !expected.contains_key(*item));
    added.extend(new.map(|(item, value)| format_item(item, value)));
    let groups = [("Removed", removed), ("Changed", changed), ("Added", added)];
    let groups = groups.into_iter().filter(|(_, lines)| !lines.is_empty());
    groups
        .map(|(heading, lines)| format!("# {heading}:\n[{name}]\n{}", lines.join("\n")))
        .collect()
}

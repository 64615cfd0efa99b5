//! Compares the schema of the sources with the files of the feature levels.

use std::collections::BTreeMap;

use crate::schema::{Declaration, Gate, Items, Schema, declarations, kind, line};

/// What to do about the problems that [`check`] reports.
pub const HELP: &str = "\
Nodes of the previous release share the cluster with this build during an upgrade, and must be able to reopen its data after a rollback.
- Added: write it only while a variant of `enum Feature` (api/kit/src/feature.rs) is active. Copy the lines above into the file of the
  highest level in node/schema/, below `feature: VARIANT`. If older nodes are unaffected, put them below `compatible: REASON` instead.
- Removed or changed: restore it, and add a new field, tag or constant beside it. If only the unreleased level has it, edit that file.
- A `code` section is a hand-written encoding: declare its new fingerprint, as `compatible:` only if the bytes are the same.
- Neither stored nor sent between nodes, or a listed function was renamed: edit node/schema/src/scope.rs.
See node/schema/README.md.";

/// Declares that an item of a `code` section no longer exists.
const REMOVED: &str = "removed";

type Sections = BTreeMap<String, Items>;

/// Returns every difference that is not declared, and every declaration that breaks a rule. `levels` are the files, from level 1 up.
#[must_use]
pub fn check(actual: &Schema, levels: &[String], features: &BTreeMap<String, u32>) -> Vec<String> {
    let (mut expected, mut problems) = (Sections::new(), Vec::new());
    for (level, text) in (1..).zip(levels) {
        let declared = declarations(text).unwrap_or_else(|error| {
            problems.push(format!("level-{level}.txt: {error}"));
            Vec::new()
        });
        let earlier = expected.clone();
        for one in &declared {
            let broken = broken_gate(one.gate, level, features)
                .or_else(|| broken_rule(one, &declared, &earlier));
            if let Some(why) = broken {
                let Declaration { section, item, .. } = one;
                problems.push(format!("level-{level}.txt: [{section}] {item}: {why}"));
            }
            let items = expected.entry(one.section.to_owned()).or_default();
            if one.value == REMOVED {
                items.remove(one.item);
            } else {
                items.insert(one.item.to_owned(), one.value.to_owned());
            }
        }
    }
    expected.retain(|_, items| !items.is_empty());
    problems.extend(differences(&expected, actual));
    problems
}

fn broken_gate(gate: Gate<'_>, level: u32, features: &BTreeMap<String, u32>) -> Option<String> {
    match gate {
        Gate::None if level > 1 => Some("needs a `feature:` or `compatible:` line".to_owned()),
        Gate::Compatible("") => Some("`compatible:` needs a reason".to_owned()),
        Gate::Feature(name) if features.get(name) != Some(&level) => Some(format!(
            "`{name}` is not a variant of `enum Feature` with level {level}"
        )),
        _ => None,
    }
}

fn broken_rule(
    one: &Declaration<'_>,
    declared: &[Declaration<'_>],
    earlier: &Sections,
) -> Option<String> {
    let (kind, items) = (kind(one.section), earlier.get(one.section)?);
    if let Some(old) = items.get(one.item) {
        let without_name = |value: &str| value.rsplit_once(" (").map(|(ty, _)| ty.to_owned());
        // The Rust name of a prost field is not encoded. It must not move to another tag, which would change what both tags mean.
        let is_renamed = kind == "proto"
            && without_name(old) == without_name(one.value)
            && !items
                .iter()
                .any(|(item, value)| parent(item) == parent(one.item) && value == one.value);
        return (kind != "code" && !is_renamed)
            .then(|| "an item of an earlier level cannot be changed or removed".to_owned());
    }
    let is_in_new_item = declared.iter().any(|outer| {
        let inner = one.item.strip_prefix(outer.item);
        outer.section == one.section
            && !items.contains_key(outer.item)
            && inner.is_some_and(|inner| inner.starts_with(['.', ':', '<']))
    });
    let is_field = one.item.rfind('.') > one.item.rfind(':');
    if !is_field || is_in_new_item {
        return None;
    }
    let has = |flag| one.value.split([',', '(']).any(|part| part.trim() == flag);
    match kind {
        "json" if !has("default") || !(has("omitted") || has("read-only")) => Some(
            "an added field must be absent at its default: use `#[serde(default, skip_serializing_if = …)]`".to_owned(),
        ),
        "proto" if has("required") => {
            Some("an added field must be absent at its default: it cannot be `required`".to_owned())
        }
        _ => None,
    }
}

fn parent(item: &str) -> &str {
    item.rsplit_once(['.', ':'])
        .map_or("", |(parent, _)| parent)
}

fn differences(expected: &Sections, actual: &Schema) -> Vec<String> {
    let mut unpaired: BTreeMap<_, _> = actual.sections.iter().collect();
    let mut pairs = BTreeMap::new();
    let mut pair = |is_match: &dyn Fn(&str, &Items, &str, &Items) -> bool| {
        for (name, items) in expected {
            let mut candidates = unpaired.iter();
            let found = candidates.find(|(other, others)| {
                kind(name) == kind(other) && is_match(name, items, other, others)
            });
            if let Some((&other, &others)) = found.filter(|_| !pairs.contains_key(name)) {
                pairs.insert(name, others);
                unpaired.remove(other);
            }
        }
    };
    // A section that was renamed or moved is recognized by its content. Its name is only for people.
    pair(&|name, items, other, others| name == other && items == others);
    pair(&|name, items, other, others| stem(name) == stem(other) && items == others);
    pair(&|name, _, other, _| name == other);
    pair(&|_, items, _, others| items == others);
    pair(&|_, items, _, others| {
        let same = items
            .iter()
            .filter(|(item, value)| others.get(*item) == Some(value));
        3 * same.count() > 2 * items.len().max(2)
    });

    let (nothing, mut problems) = (Items::new(), Vec::new());
    for (name, items) in expected {
        let found = pairs.get(name).copied().or(actual.nested.get(name));
        problems.extend(section_differences(name, items, found.unwrap_or(&nothing)));
    }
    for (name, items) in unpaired {
        problems.extend(section_differences(name, &nothing, items));
    }
    problems
}

/// The name of a section without the number that tells equal names apart.
fn stem(name: &str) -> &str {
    name.split_once(" #").map_or(name, |(stem, _)| stem)
}

fn section_differences(name: &str, expected: &Items, actual: &Items) -> Vec<String> {
    let (mut removed, mut changed, mut added) = (Vec::new(), Vec::new(), Vec::new());
    for (item, old) in expected {
        match actual.get(item) {
            None => removed.push(line(item, old)),
            Some(new) if new != old => changed.push(format!("# was: {old}\n{}", line(item, new))),
            Some(_) => {}
        }
    }
    let new = actual
        .iter()
        .filter(|(item, _)| !expected.contains_key(*item));
    added.extend(new.map(|(item, value)| line(item, value)));
    let all = [("Removed", removed), ("Changed", changed), ("Added", added)];
    let all = all.into_iter().filter(|(_, lines)| !lines.is_empty());
    all.map(|(what, lines)| format!("# {what}:\n[{name}]\n{}", lines.join("\n")))
        .collect()
}

//! `operator raft snapshot inspect`: verifies a snapshot file and prints its metadata.

use std::{fs::File, path::PathBuf};

use clap::Args;
use serde_json::{Value, json};
use strongroom_backup::snapshot::{
    archive::{self, ArchiveError, VerifiedArchive},
    needs::{KeyRequirementsCollector, SnapshotKeyRequirements},
};
use strongroom_base::errors::format_chain;
use strongroom_seal::inspect::{StoredKeyName, describe_key};

use super::tables::render_needed_keys;
use crate::{
    CliError, CommandContext,
    options::RunCommand,
    output::{OutputFormat, render_columns},
    response,
};

/// `operator raft snapshot inspect`.
#[derive(Args)]
pub struct SnapshotInspectCommand {
    /// Whether to print the number and size of the entries [default: true].
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    details: Option<bool>,
    /// Snapshot file.
    file: PathBuf,
}

impl RunCommand for SnapshotInspectCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        let read_error = |error: &dyn std::error::Error| {
            CliError::Local(format!("Failed to read snapshot: {}", format_chain(error)))
        };
        let file = File::open(&self.file).map_err(|error| read_error(&error))?;
        let mut collector = KeyRequirementsCollector::new();
        let (snapshot, mut categories) =
            count_entries(file, &mut collector).map_err(|error| read_error(&error))?;
        if self.details == Some(false) {
            categories.clear();
        }

        // This version may be unable to tell which seal keys a newer version's snapshot needs. The
        // other metadata is still printed.
        let needs = collector.finish();
        let keys = json!(needs.as_ref().ok().map(SnapshotKeyRequirements::report));
        match needs.map(|collected| collected.needs.without_key(&collected.config)) {
            Ok(0) => {}
            Ok(values) => cx.print_stderr(&format!(
                "WARNING! No recorded seal key decrypts {values} of the values; \
                 they may require a break-glass key."
            )),
            Err(reason) => {
                cx.print_stderr(&format!("WARNING! The needed keys are unknown: {reason}"))
            }
        }

        if cx.format != OutputFormat::Table {
            return response::print_structured(cx, &inspection_json(&snapshot, &categories, &keys));
        }
        let text = inspection_text(&snapshot, &categories, &keys);
        cx.print(&format!("{text}\n{}", render_needed_keys(&keys)))
    }
}

/// The number and total size in bytes of a snapshot's entries of one kind.
#[derive(Default)]
struct SnapshotEntryCategory {
    name: &'static str,
    count: u64,
    size: u64,
}

/// Reads and verifies the whole snapshot, and counts its entries by category. `collector` records
/// which seal keys their values need.
fn count_entries(
    file: File,
    collector: &mut KeyRequirementsCollector,
) -> Result<(VerifiedArchive, Vec<SnapshotEntryCategory>), ArchiveError> {
    let category = |name| SnapshotEntryCategory {
        name,
        ..SnapshotEntryCategory::default()
    };
    let mut encrypted = category("(encrypted names)");
    let mut core = category("core");
    let snapshot = archive::read(file, |_, entry| {
        collector.add(&entry.key, &entry.value);
        let category = match describe_key(&entry.key) {
            StoredKeyName::Core(_) => &mut core,
            StoredKeyName::Encrypted(_) | StoredKeyName::Unknown => &mut encrypted,
        };
        category.count += 1;
        category.size += (entry.key.len() + entry.value.len()) as u64;
        Ok(())
    })?;
    Ok((snapshot, vec![encrypted, core]))
}

fn inspection_json(
    snapshot: &VerifiedArchive,
    categories: &[SnapshotEntryCategory],
    needed_keys: &Value,
) -> Value {
    let meta = &snapshot.meta;
    let stats: Vec<Value> = categories
        .iter()
        .map(|category| json!({ "Name": category.name, "Count": category.count, "Size": category.size }))
        .collect();
    json!({
        "Meta": {
            "ID": meta.id,
            "Size": meta.size,
            "Index": meta.index,
            "Term": meta.term,
            "Version": meta.version,
        },
        "StatsKV": stats,
        "TotalCountKV": categories.iter().map(|category| category.count).sum::<u64>(),
        "TotalSizeKV": categories.iter().map(|category| category.size).sum::<u64>(),
        "Strongroom": meta.strongroom,
        "NeededKeys": needed_keys,
    })
}

fn inspection_text(
    snapshot: &VerifiedArchive,
    categories: &[SnapshotEntryCategory],
    needed_keys: &Value,
) -> String {
    let meta = &snapshot.meta;
    let cluster_meta = &meta.strongroom;
    let mut summary = vec![
        ("ID", meta.id.clone()),
        ("Size", meta.size.to_string()),
        ("Index", meta.index.to_string()),
        ("Term", meta.term.to_string()),
        ("Version", meta.version.to_string()),
        ("Created", cluster_meta.created.clone()),
        (
            "Cluster",
            format!(
                "{} ({})",
                cluster_meta.cluster_name, cluster_meta.cluster_id
            ),
        ),
        ("Seal", cluster_meta.seal_type.clone()),
    ];

    for key in &cluster_meta.seal_keys {
        let is_unneeded = needed_keys.as_array().is_some_and(|needed| {
            let is_same =
                |needed_key: &Value| needed_key.get("version") == Some(&key.version.into());
            !needed.iter().any(is_same)
        });
        let note = if is_unneeded { ", not needed" } else { "" };
        let description = format!("{} ({}){note}", key.label, key.fingerprint);
        summary.push(("HSM Key", description));
    }

    let width = summary
        .iter()
        .map(|(name, _)| name.len())
        .max()
        .unwrap_or(0)
        + 6;
    let mut text = String::new();
    for (name, value) in summary {
        text.push_str(&format!(" {name:width$}{value}\n"));
    }
    if categories.is_empty() {
        return text;
    }

    let mut rows = vec![
        row([" Key Name", "Count", "Size"]),
        row([" ----", "----", "----"]),
    ];
    for category in categories {
        let name = format!(" {}", category.name);
        rows.push(row([
            &name,
            &category.count.to_string(),
            &format_size(category.size),
        ]));
    }
    rows.push(row([" ----", "----", " "]));
    let total = categories.iter().map(|category| category.size).sum();
    rows.push(row([" Total Size", " ", &format_size(total)]));
    text.push('\n');
    text.push_str(&render_columns(&rows));
    text
}

fn row(cells: [&str; 3]) -> Vec<String> {
    cells.map(str::to_owned).to_vec()
}

/// Formats a size as Vault does: `0`, `17B`, `1.5KB`, `2MB`.
fn format_size(size: u64) -> String {
    let units = [(40, "TB"), (30, "GB"), (20, "MB"), (10, "KB"), (0, "B")];
    let Some((shift, unit)) = units.into_iter().find(|(shift, _)| size >= 1 << shift) else {
        return "0".to_owned();
    };
    #[expect(clippy::cast_precision_loss, reason = "one decimal place is shown")]
    let value = size as f64 / (1_u64 << shift) as f64;
    let formatted = format!("{value:.1}");
    format!(
        "{}{unit}",
        formatted.strip_suffix(".0").unwrap_or(&formatted)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_shown_as_vault_shows_them() {
        for (size, want) in [
            (0, "0"),
            (17, "17B"),
            (1024, "1KB"),
            (1536, "1.5KB"),
            (5 << 20, "5MB"),
            (3 << 40, "3TB"),
        ] {
            assert_eq!(format_size(size), want);
        }
    }
}

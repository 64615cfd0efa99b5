//! Runs the converters in order, then accounts for every record of the snapshot: it is converted,
//! unneeded, or named in a finding (an entry of the report).

use crate::{
    ConversionReport, FindingEffect, ImportError, ImportRecordCounts, ImportSink, SourceSnapshot,
    differences, engines, identity,
    job::{ConversionContext, MountJob, SourceNamespace},
    methods, missing_files, plugin_records,
    plugins::{PluginOptions, PluginSelector},
    source::{ConversionStatus, SourceOrigin},
    system, tokens,
};

/// The operator's options for a conversion.
#[derive(Clone, Copy, Debug, Default)]
pub struct ConversionOptions {
    /// Enables seal wrap on all imported mounts that support it.
    pub seal_wrap: bool,
    /// The current time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
}

/// Converts all records of `source` and sends the resulting items, which the server stores, to
/// `sink`. It blocks, and must not run inside an async runtime.
pub fn convert(
    source: &SourceSnapshot,
    options: ConversionOptions,
    sink: &mut dyn ImportSink,
) -> Result<ConversionReport, ImportError> {
    convert_with_plugins(source, options, PluginOptions::default(), sink)
}

/// Like [`convert`], with the operator's choice of plugins.
pub fn convert_with_plugins(
    source: &SourceSnapshot,
    options: ConversionOptions,
    plugins: PluginOptions,
    sink: &mut dyn ImportSink,
) -> Result<ConversionReport, ImportError> {
    if !matches!(source.origin, SourceOrigin::Archive) {
        missing_files::require_essential_records(source)?;
    }
    let mut context = ConversionContext::new(source, sink, options.now_ms)?;
    context.plugins = PluginSelector::new(source, plugins, context.feature_level);
    let namespaces = system::convert_mounts(&context, options.seal_wrap)?;

    for namespace in &namespaces {
        for mount in &namespace.mounts {
            let job = MountJob::new(&context, namespace, mount);
            match mount.target.kind.as_str() {
                "system" => system::convert_settings(&job, &namespaces)?,
                "identity" => identity::convert(&job, &namespaces)?,
                // Converted below, for all namespaces together.
                "token" | "cubbyhole" => {}
                _ if mount.target.plugin().is_some() => plugin_records::copy_records(&job)?,
                _ if namespace.local_path(mount).starts_with("auth/") => methods::convert(&job)?,
                _ => engines::convert(&job)?,
            }
        }
    }
    let check_outs = tokens::convert(&context, &namespaces)?;
    for namespace in &namespaces {
        for mount in &namespace.mounts {
            if matches!(mount.qualified_type().as_str(), "ldap" | "openldap") {
                let job = MountJob::new(&context, namespace, mount);
                engines::ldap::library::convert(&job, &check_outs)?;
            }
        }
    }
    differences::report(&context, &namespaces)?;
    if source.is_directory() {
        missing_files::report(&context, &namespaces)?;
    }

    let mut report = count_records(&context, &namespaces);
    report.findings = context.plugins.findings();
    report.findings.extend(context.into_findings());
    report.findings.extend_from_slice(&source.findings);
    report.findings.sort_unstable();
    Ok(report)
}

/// Counts the records by mount and status, and reports those that no converter has handled.
fn count_records(
    context: &ConversionContext<'_>,
    namespaces: &[SourceNamespace],
) -> ConversionReport {
    // Maps each storage folder to the path of the mount under which its records are counted.
    let mut mount_path_by_folder = std::collections::HashMap::new();
    for namespace in namespaces {
        let system = namespace.built_in_mount("system");
        mount_path_by_folder
            .extend(system.map(|source_mount| {
                (namespace.folder.as_str(), source_mount.target.path.as_str())
            }));
        let mounts = namespace.mounts.iter();
        mount_path_by_folder.extend(mounts.map(|source_mount| {
            (
                source_mount.folder.as_str(),
                source_mount.target.path.as_str(),
            )
        }));
    }

    let mut report = ConversionReport::default();
    report.total.reported = context.source.unreadable_count;
    report.mounts.insert("sys/".to_owned(), report.total);
    for record in context.source.records("") {
        // The longest matching folder owns the record.
        let prefix_ends = record.path.rmatch_indices('/').map(|(index, _)| index + 1);
        let mut splits = prefix_ends.filter_map(|end| record.path.split_at_checked(end));
        let owner =
            splits.find_map(|(folder, rest)| Some((*mount_path_by_folder.get(folder)?, rest)));
        let (mount, path) = owner.unwrap_or(("sys/", &record.path));

        if record.status() == ConversionStatus::Pending {
            context.source.mark(record, ConversionStatus::Reported);
            context.add_finding(
                FindingEffect::NotImported,
                mount,
                path,
                "the record is not known",
            );
        }

        let mount_counts = report.mounts.entry(mount.to_owned()).or_default();
        for counts in [mount_counts, &mut report.total] {
            increment_count(counts, record.status());
        }
    }
    report
}

fn increment_count(counts: &mut ImportRecordCounts, status: ConversionStatus) {
    match status {
        ConversionStatus::Converted => counts.converted += 1,
        ConversionStatus::Unneeded => counts.unneeded += 1,
        ConversionStatus::Pending | ConversionStatus::Reported => counts.reported += 1,
    }
}

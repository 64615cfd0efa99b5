//! Converts the source's plugin catalog.

use strongroom_kit::Cx;

use crate::{
    ImportError, SourceProduct,
    error::ConversionError,
    job::MountJob,
    plugins::{CATALOG_PREFIX, parse_path},
    source::ConversionStatus,
};

const RUNTIME_CATALOG_PREFIX: &str = "core/plugin-runtime-catalog/";

/// Converts the catalogs of the namespace whose `sys/` is the job's mount.
pub(crate) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let records = job.context.source.folder(&job.namespace.folder);
    for catalog in [CATALOG_PREFIX, RUNTIME_CATALOG_PREFIX] {
        for name in records.relative_paths(catalog) {
            let path = [catalog, name].concat();
            let status = job.convert_atomically(&path, || match catalog {
                CATALOG_PREFIX => convert_record(job, name),
                _ => Err(ConversionError::skipped(
                    "container runtimes are not supported",
                )),
            })?;
            records.mark(&path, status.unwrap_or(ConversionStatus::Reported));
        }
    }
    Ok(())
}

/// In an atomic conversion: converts the record at `path` of the catalog.
fn convert_record(job: &MountJob<'_, '_>, path: &str) -> Result<ConversionStatus, ConversionError> {
    let plugins = &job.context.plugins;
    // The plugin of a seal.
    if path.starts_with("kms/") && job.source.product() == SourceProduct::OpenBao {
        return Ok(ConversionStatus::Unneeded);
    }
    let id = parse_path(path);
    if let Some(id) = &id {
        let mut mapped = plugins.options.mappings.iter().map(|one| &one.plugin);
        let is_kept = plugins.is_supported
            && mapped.any(|plugin| (plugin.kind, &plugin.name) == (id.kind, &id.name));
        if !is_kept && plugins.catalog.replacement(id.kind, &id.name)?.is_some() {
            return Ok(ConversionStatus::Unneeded);
        }
    }
    if !plugins.is_supported {
        return Err(ConversionError::Skipped(plugins.level_advice()));
    }
    if !job.namespace.path.is_empty() {
        return Err(ConversionError::skipped(
            "only the root namespace has a plugin catalog",
        ));
    }
    if let Some(plugin) = path.strip_prefix("pinned/") {
        let reason = "pins are not supported, so the pinned version is set on each mount and \
                      connection of the plugin";
        job.report_difference(plugin, reason);
        return Ok(ConversionStatus::Converted);
    }

    let id = id.ok_or_else(|| ConversionError::skipped("the plugin's type is not known"))?;
    if plugins.options.is_registered(&id) {
        let reason = "the cluster's own catalog entry is kept in place of the source's";
        job.report_difference(&id.to_string(), reason);
        return Ok(ConversionStatus::Unneeded);
    }
    let entry = plugins.catalog.entry(&id)?;
    job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        cx.store.put(&entry.record_name(), &entry)
    })?;
    job.report_difference(
        &format!("{id}: {}, SHA-256 {}", entry.command, entry.sha256),
        "every node needs the file of this plugin in its plugin_directory",
    );
    Ok(ConversionStatus::Converted)
}

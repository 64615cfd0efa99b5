//! Recognizes the mounts that run an external plugin. OpenBao publishes several engines and auth
//! methods only as plugins, which store what the built-in ones of Vault do.

use strongroom_api::{import::layout, namespaces::Namespace};

use crate::{
    FindingEffect, ImportError, SourceProduct, SourceSnapshot,
    job::MountJob,
    source::{ConversionStatus, json_record::JsonRecord},
};

pub(super) const CATALOG_PREFIX: &str = "core/plugin-catalog/";
const RUNTIME_CATALOG_PREFIX: &str = "core/plugin-runtime-catalog/";

/// The type of Strongroom that replaces the plugin that OpenBao's catalog has under `name`.
/// `plugin_type` is `auth` or `secret`.
pub(super) fn built_in_type(
    source: &SourceSnapshot,
    plugin_type: &str,
    name: &str,
) -> Result<Option<String>, ImportError> {
    let (prefix, is_auth) = match (source.product, plugin_type) {
        (SourceProduct::OpenBao, "auth") => ("openbao-plugin-auth-", true),
        (SourceProduct::OpenBao, "secret") => ("openbao-plugin-secrets-", false),
        (SourceProduct::OpenBao | SourceProduct::Vault, _) => return Ok(None),
    };
    // The catalog has one record for a plugin without a version, and one for each version.
    let catalog = source.folder(&format!("{CATALOG_PREFIX}{plugin_type}/"));
    let version = catalog.relative_paths(&format!("{name}/")).last();
    let path = version.map_or_else(|| name.to_owned(), |version| format!("{name}/{version}"));
    let record = JsonRecord::parse(&catalog.get(&path)?.unwrap_or_default());
    let command: String = record
        .and_then(|mut record| record.take("command"))
        .unwrap_or_default();

    // The operator chooses the name, so the name of OpenBao's own binary comes first.
    let published_type = [command.as_str(), name].into_iter().find_map(|text| {
        let (_, rest) = text.rsplit_once(prefix)?;
        rest.split(|c: char| !c.is_ascii_alphanumeric()).next()
    });
    let mount_type = published_type.unwrap_or(name);
    let new_mount = if is_auth {
        layout::auth_method
    } else {
        layout::secrets_engine
    };
    let exists = new_mount(&Namespace::default(), "plugin", mount_type).is_ok();
    Ok(exists.then(|| mount_type.to_owned()))
}

/// Reports the entries of the catalogs, except those of plugins that Strongroom replaces.
pub(super) fn report_catalogs(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let source = job.context.source;
    let records = source.folder(&job.namespace.folder);
    for catalog in [CATALOG_PREFIX, RUNTIME_CATALOG_PREFIX] {
        for name in records.relative_paths(catalog) {
            let path = [catalog, name].concat();
            let is_replaced = match name.split('/').collect::<Vec<_>>().as_slice() {
                // The plugin of a seal.
                ["kms", ..] => source.product == SourceProduct::OpenBao,
                [plugin_type, name, ..] => built_in_type(source, plugin_type, name)?.is_some(),
                _ => false,
            };
            if is_replaced {
                records.mark(&path, ConversionStatus::Unneeded);
            } else {
                records.mark(&path, ConversionStatus::Reported);
                let reason = "external plugins are not supported";
                job.add_finding(FindingEffect::NotImported, &path, reason);
            }
        }
    }
    Ok(())
}

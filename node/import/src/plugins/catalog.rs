//! Reads and converts the source's plugin catalog.
//!
//! An entry is stored at `TYPE/NAME` or `TYPE/NAME/VERSION`, and Vault's pinned version of a plugin
//! at `pinned/TYPE/NAME`.

use strongroom_api::{import::layout, namespaces::Namespace};
use strongroom_kit::{Cx, encoding};
use strongroom_plugins::{CatalogEntry, PluginType, canonical_version};

use super::{PluginId, SourcePluginUse, selection::default_entry};
use crate::{
    ImportError, SourceProduct, SourceSnapshot,
    error::ConversionError,
    job::MountJob,
    source::{ConversionStatus, SourceFolder, json_record::JsonRecord},
};

const CATALOG_PREFIX: &str = "core/plugin-catalog/";
const RUNTIME_CATALOG_PREFIX: &str = "core/plugin-runtime-catalog/";

/// The catalog of the source's root namespace.
pub(super) struct SourceCatalog<'a>(SourceFolder<'a>);

impl<'a> SourceCatalog<'a> {
    pub(super) fn new(source: &'a SourceSnapshot) -> Self {
        Self(source.folder(CATALOG_PREFIX))
    }

    /// The entries of one plugin.
    pub(super) fn ids(&self, kind: PluginType, name: &str) -> Vec<PluginId> {
        let ids = self.0.relative_paths("").filter_map(parse_path);
        ids.filter(|id| id.kind == kind && id.name == name)
            .collect()
    }

    fn record(&self, id: &PluginId) -> Result<JsonRecord, ConversionError> {
        let path = format!("{}/{}/{}", id.kind.as_str(), id.name, id.version);
        let value = self.0.get(path.trim_end_matches('/'))?;
        JsonRecord::parse(&value.ok_or_else(|| ConversionError::skipped("it is not registered"))?)
    }

    /// Fails if there is no such entry, or if Strongroom cannot run it.
    pub(super) fn entry(&self, id: &PluginId) -> Result<CatalogEntry, ConversionError> {
        let mut record = self.record(id)?;
        let is_container = !record.take::<String>("oci_image")?.is_empty();
        if is_container || record.take("oci")? || record.take("download")? {
            return Err(ConversionError::skipped(
                "plugins that run in a container or are downloaded are not supported; register \
                 its binary under the same name and version before the import",
            ));
        }
        let sha256 = encoding::base64(&record.take::<String>("sha256")?);
        let entry = CatalogEntry {
            name: id.name.clone(),
            kind: id.kind,
            version: id.version.clone(),
            command: record.take("command")?,
            args: record.take("args")?,
            env: record.take("env")?,
            sha256: sha256.map(|bytes| hex::encode(&*bytes)).unwrap_or_default(),
        };
        entry.validate()?;
        record.ignore(&["name", "type", "version", "tier", "declarative"]);
        record.reject_unhandled_fields()?;
        Ok(entry)
    }

    /// The external plugin that the source would start for `usage`, whether or not it is still
    /// registered. An unversioned entry replaces a built-in plugin of the same name.
    pub(super) fn external_plugin(
        &self,
        usage: &SourcePluginUse<'_>,
    ) -> Result<Option<PluginId>, ConversionError> {
        let SourcePluginUse { kind, name, .. } = *usage;
        let pin = self.0.get(&format!("pinned/{}/{name}", kind.as_str()))?;
        let version = match pin {
            Some(pin) if !usage.overrides_pin => JsonRecord::parse(&pin)?.take("version")?,
            Some(_) | None => usage.version.to_owned(),
        };
        let named = PluginId {
            kind,
            name: name.to_owned(),
            version,
        };
        let entries = self.ids(kind, name);
        Ok(if named.version.contains("+builtin") {
            None
        } else if !named.version.is_empty() || entries.contains(&named) {
            Some(named)
        } else if usage.ran_externally {
            Some(default_entry(&entries).unwrap_or(named))
        } else {
            None
        })
    }

    /// The built-in type that replaces a plugin of OpenBao, which publishes several engines and
    /// auth methods only as plugins. They store what the built-in ones of Vault do.
    pub(super) fn replacement(
        &self,
        kind: PluginType,
        name: &str,
    ) -> Result<Option<String>, ImportError> {
        let (prefix, is_auth) = match (self.0.product(), kind) {
            (SourceProduct::OpenBao, PluginType::Auth) => ("openbao-plugin-auth-", true),
            (SourceProduct::OpenBao, PluginType::Secret) => ("openbao-plugin-secrets-", false),
            (SourceProduct::OpenBao, PluginType::Database) | (SourceProduct::Vault, _) => {
                return Ok(None);
            }
        };
        let record = self.ids(kind, name).last().map(|id| self.record(id));
        let command: String = match record {
            Some(Ok(mut record)) => record.take("command").unwrap_or_default(),
            Some(Err(ConversionError::Fatal(error))) => return Err(error),
            Some(Err(ConversionError::Skipped(_))) | None => String::new(),
        };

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
}

/// The entry that is stored at `path`. Its name may contain slashes.
fn parse_path(path: &str) -> Option<PluginId> {
    let (kind, rest) = path.split_once('/')?;
    let is_version = |text: &str| canonical_version(text).is_ok_and(|canonical| canonical == text);
    let versioned = rest.rsplit_once('/').filter(|(_, last)| is_version(last));
    let (name, version) = versioned.unwrap_or((rest, ""));
    Some(PluginId {
        kind: PluginType::from_name(kind)?,
        name: name.to_owned(),
        version: version.to_owned(),
    })
}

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

//! Reads the source's plugin catalog.
//!
//! An entry is stored at `TYPE/NAME` or `TYPE/NAME/VERSION`, and Vault's pinned version of a plugin
//! at `pinned/TYPE/NAME`.

use strongroom_api::{import::layout, namespaces::Namespace};
use strongroom_kit::encoding;
use strongroom_plugins::{CatalogEntry, PluginType, canonical_version};

use super::options::{PluginId, default_entry};
use crate::{
    ImportError, SourceProduct, SourceSnapshot,
    error::ConversionError,
    source::{SourceFolder, json_record::JsonRecord},
};

pub(crate) const CATALOG_PREFIX: &str = "core/plugin-catalog/";

/// How a mount or database connection of the source names what runs it.
pub(crate) struct SourcePluginUse<'a> {
    pub(crate) kind: PluginType,
    pub(crate) name: &'a str,
    /// Its `plugin_version`, which may be empty or that of a built-in plugin.
    pub(crate) version: &'a str,
    pub(crate) overrides_pin: bool,
    /// Whether the source has recorded that an external plugin ran it.
    pub(crate) ran_externally: bool,
}

/// The catalog of the source's root namespace.
pub(crate) struct SourceCatalog<'a>(SourceFolder<'a>);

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
    pub(crate) fn entry(&self, id: &PluginId) -> Result<CatalogEntry, ConversionError> {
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
    pub(crate) fn replacement(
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
pub(crate) fn parse_path(path: &str) -> Option<PluginId> {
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

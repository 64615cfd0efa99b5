//! The operator's choice of plugins, and the plugins that the cluster has.

use std::{fmt, str::FromStr};

use strongroom_plugins::{CatalogEntry, PluginType, canonical_version};

use crate::ImportError;

/// Identifies an entry of a catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PluginId {
    pub(crate) kind: PluginType,
    pub(crate) name: String,
    /// Empty for an unversioned entry.
    pub(crate) version: String,
}

impl fmt::Display for PluginId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let space = if self.version.is_empty() { "" } else { " " };
        let kind = self.kind.as_str();
        write!(f, "{kind}/{}{space}{}", self.name, self.version)
    }
}

/// Imports the source's mounts or database connections of one type onto a plugin. It is parsed
/// from `[auth/|database/]TYPE=NAME[@VERSION]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PluginMapping {
    pub(super) source_type: String,
    /// Its version is empty if the operator has named none.
    pub(crate) plugin: PluginId,
}

impl FromStr for PluginMapping {
    type Err = ImportError;

    fn from_str(text: &str) -> Result<Self, ImportError> {
        let malformed = || {
            let reason = "expected [auth/|database/]TYPE=NAME[@VERSION], such as \
                          consul=openbao-plugin-secrets-consul@v1.2.3";
            ImportError::Unsupported(reason.to_owned())
        };
        let (source, target) = text.split_once('=').ok_or_else(malformed)?;
        let (kind, source_type) = source.split_once('/').unwrap_or(("secret", source));
        let (name, version) = target.split_once('@').unwrap_or((target, ""));
        if source_type.is_empty() || !CatalogEntry::is_valid_name(name) {
            return Err(malformed());
        }
        Ok(Self {
            source_type: source_type.to_owned(),
            plugin: PluginId {
                kind: PluginType::from_name(kind).ok_or_else(malformed)?,
                name: name.to_owned(),
                version: canonical_version(version).map_err(|_| malformed())?,
            },
        })
    }
}

/// What a conversion needs to know about plugins.
#[derive(Clone, Debug, Default)]
pub struct PluginOptions {
    pub(crate) mappings: Vec<PluginMapping>,
    /// The entries of the cluster's catalog. `None` in a dry run, which assumes that the plugins of
    /// the mappings are registered.
    pub(super) registered: Option<Vec<PluginId>>,
}

impl PluginOptions {
    /// Creates the options of a dry run. Fails if two mappings are for the same type.
    pub fn new(mappings: Vec<PluginMapping>) -> Result<Self, ImportError> {
        let mut options = Self::default();
        for mapping in mappings {
            let (kind, source_type) = (mapping.plugin.kind, &mapping.source_type);
            if options.mapping(kind, source_type).is_some() {
                return Err(ImportError::Unsupported(format!(
                    "-plugin names the type {source_type} twice"
                )));
            }
            options.mappings.push(mapping);
        }
        Ok(options)
    }

    /// Sets the external plugins of the cluster's catalog, each by its type, name and version.
    pub fn set_registered<'a>(&mut self, entries: impl IntoIterator<Item = [&'a str; 3]>) {
        let ids = entries.into_iter().filter_map(|[kind, name, version]| {
            Some(PluginId {
                kind: PluginType::from_name(kind)?,
                name: name.to_owned(),
                version: version.to_owned(),
            })
        });
        self.registered = Some(ids.collect());
    }

    pub(super) fn mapping(&self, kind: PluginType, source_type: &str) -> Option<&PluginMapping> {
        let mut mappings = self.mappings.iter();
        mappings.find(|mapping| mapping.plugin.kind == kind && mapping.source_type == source_type)
    }

    pub(crate) fn is_registered(&self, id: &PluginId) -> bool {
        self.registered.iter().flatten().any(|other| other == id)
    }
}

/// Among the entries of one plugin, the unversioned one, or else the newest.
pub(super) fn default_entry(entries: &[PluginId]) -> Option<PluginId> {
    let versions = || entries.iter().map(|id| id.version.as_str());
    let unversioned = versions().find(|version| version.is_empty());
    let version = unversioned.or_else(|| CatalogEntry::newest_version(versions()))?;
    entries.iter().find(|id| id.version == version).cloned()
}

//! Decides what runs a mount or a database connection after the import.

use std::cell::RefCell;

use strongroom_kit::Feature;
use strongroom_plugins::PluginType;

use super::{
    catalog::{SourceCatalog, SourcePluginUse},
    options::{PluginId, PluginMapping, PluginOptions, default_entry},
};
use crate::{FindingEffect, ImportError, ImportFinding, SourceSnapshot, error::ConversionError};

/// What runs a mount or database connection after the import.
pub(crate) enum TargetBackend {
    /// The built-in type of the same name, which Strongroom may lack.
    SameBuiltIn,
    /// This built-in type, in place of a plugin of OpenBao.
    Replacement(String),
    Plugin(PluginId),
}

pub(crate) struct PluginSelector<'a> {
    pub(crate) catalog: SourceCatalog<'a>,
    pub(crate) options: PluginOptions,
    /// Whether the cluster's feature level allows plugins.
    pub(crate) is_supported: bool,
    /// The mappings that no mount or connection has used so far.
    unused_mappings: RefCell<Vec<PluginMapping>>,
}

impl<'a> PluginSelector<'a> {
    pub(crate) fn new(source: &'a SourceSnapshot, options: PluginOptions, level: u32) -> Self {
        Self {
            catalog: SourceCatalog::new(source),
            unused_mappings: RefCell::new(options.mappings.clone()),
            options,
            is_supported: level >= Feature::Plugins.level(),
        }
    }

    pub(crate) fn select(
        &self,
        usage: &SourcePluginUse<'_>,
    ) -> Result<TargetBackend, ConversionError> {
        let SourcePluginUse { kind, name, .. } = *usage;
        let source_plugin = self.catalog.external_plugin(usage)?;
        if self.is_supported
            && let Some(mapping) = self.options.mapping(kind, name)
        {
            let mut unused = self.unused_mappings.borrow_mut();
            unused.retain(|other| other != mapping);
            // A mapping that only keeps a plugin also keeps the version of each mount.
            let is_kept = mapping.plugin.name == name && mapping.plugin.version.is_empty();
            let plugin = match source_plugin {
                Some(plugin) if is_kept && self.is_available(&plugin)? => Some(plugin),
                Some(_) | None => self.find_mapped(&mapping.plugin)?,
            };
            let missing = || format!("the plugin {} is not registered", mapping.plugin);
            return plugin
                .map(TargetBackend::Plugin)
                .ok_or_else(|| ConversionError::Skipped(missing()));
        }

        let Some(plugin) = source_plugin else {
            return Ok(TargetBackend::SameBuiltIn);
        };
        if let Some(built_in) = self.catalog.replacement(kind, name)? {
            return Ok(TargetBackend::Replacement(built_in));
        }
        if self.is_supported && self.is_available(&plugin)? {
            return Ok(TargetBackend::Plugin(plugin));
        }
        // The built-in database plugins of the same name store nothing of their own.
        if kind == PluginType::Database && strongroom_database::plugins().contains(&name) {
            return Ok(TargetBackend::SameBuiltIn);
        }
        Err(ConversionError::Skipped(format!(
            "it runs the external plugin {plugin}, whose catalog entry is not imported; {}",
            self.advice(kind, name)
        )))
    }

    /// How to import the mounts or connections of a type that are left out.
    pub(crate) fn advice(&self, kind: PluginType, source_type: &str) -> String {
        if !self.is_supported {
            return self.level_advice();
        }
        let table = match kind {
            PluginType::Secret => String::new(),
            PluginType::Auth | PluginType::Database => format!("{}/", kind.as_str()),
        };
        format!(
            "register a plugin that reads its data, and import with \
             -plugin={table}{source_type}=NAME, or keep its clients on the source"
        )
    }

    pub(crate) fn level_advice(&self) -> String {
        format!(
            "plugins need feature level {}: discard the import, run `strongroom operator upgrade \
             finalize`, and import again",
            Feature::Plugins.level()
        )
    }

    /// Reports the mappings without an effect, which may be misspelled. It must run after all
    /// converters.
    pub(crate) fn findings(&self) -> Vec<ImportFinding> {
        let cause = if self.is_supported {
            "the source has no mount or database connection of this type".to_owned()
        } else {
            self.level_advice()
        };
        let unused = self.unused_mappings.take().into_iter();
        let findings = unused.map(|mapping| ImportFinding {
            effect: FindingEffect::Changed,
            mount: "sys/".to_owned(),
            reason: format!("-plugin has no effect: {cause}"),
            subject: format!("{}/{}", mapping.plugin.kind.as_str(), mapping.source_type),
        });
        findings.collect()
    }

    /// Whether the cluster's catalog has the entry after the import.
    fn is_available(&self, id: &PluginId) -> Result<bool, ImportError> {
        match self.catalog.entry(id) {
            Ok(_) => Ok(true),
            Err(ConversionError::Skipped(_)) => Ok(self.options.is_registered(id)),
            Err(ConversionError::Fatal(error)) => Err(error),
        }
    }

    /// The entry that a mapping selects. Without a version, that is the unversioned entry, or else
    /// the newest; the cluster's own entries come first.
    fn find_mapped(&self, wanted: &PluginId) -> Result<Option<PluginId>, ImportError> {
        let registered = self.options.registered.iter().flatten().cloned();
        let in_source = self.catalog.ids(wanted.kind, &wanted.name);
        for mut candidates in [registered.collect(), in_source] {
            candidates.retain(|id: &PluginId| {
                (id.kind, &id.name) == (wanted.kind, &wanted.name)
                    && (wanted.version.is_empty() || id.version == wanted.version)
            });
            if let Some(id) = default_entry(&candidates)
                && self.is_available(&id)?
            {
                return Ok(Some(id));
            }
        }
        Ok(self.options.registered.is_none().then(|| wanted.clone()))
    }
}

impl PluginOptions {
    /// Fails if a mapping names a plugin that is in neither the cluster's catalog nor that of
    /// `source`.
    pub fn check(&self, source: &SourceSnapshot) -> Result<(), ImportError> {
        let selector = PluginSelector::new(source, self.clone(), u32::MAX);
        for PluginMapping { plugin, .. } in &self.mappings {
            if selector.find_mapped(plugin)?.is_none() {
                return Err(ImportError::Unsupported(format!(
                    "-plugin names {plugin}, which is not in the cluster's catalog; run \
                     `strongroom plugin register` first, and then import again"
                )));
            }
        }
        Ok(())
    }
}

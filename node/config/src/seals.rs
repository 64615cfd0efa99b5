//! Parses all `seal` stanzas, and validates their names, priorities and combination.
//!
//! Source: the settings follow Vault's Seal HA.
//!
//! An HSM seal has a `helper_max_memory_bytes` only if it loads its library in a helper process.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use strongroom_kit::Feature;
use strongroom_seal::config::MAX_SEALS;

use super::{
    HsmSeal, SealSettings,
    check::{BREAK_GLASS, ENABLE_MULTISEAL},
    report::{ConfigReport, SettingOrigin},
    seal::{from_environment, parse_by_type},
    seal_health::{SealHealthCheck, take_health_check},
    section::ConfigSection,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Name that distinguishes seals of the same type: letters, digits, `-` and `_`
    NAME = Setting::with_default_text("name", "the seal type");
    /// Order in which seals are tried, lowest first. Required with
    /// [multi-seal](../hsm/migration.md)
    PRIORITY = Setting::with_default_text("priority", "none");
    /// Marks the old seal during a [seal migration](../hsm/migration.md)
    DISABLED: bool = Setting::new("disabled", false);
}

const MAX_SEAL_NAME_BYTES: usize = 64;

/// A seal with its name, and whether it is the old seal of a seal migration.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedSealSettings {
    pub name: String,
    pub seal: SealSettings,
    /// The seal to migrate away from. The cluster may still be using it.
    pub disabled: bool,
}

/// All configured seals.
#[derive(Clone, PartialEq)]
pub struct SealStanzas {
    /// The enabled seal with the lowest `priority` number.
    pub preferred: NamedSealSettings,
    /// The other enabled seals by priority, then the disabled ones.
    pub(super) others: Vec<NamedSealSettings>,
    /// See [`crate::ServerConfig::break_glass`].
    pub break_glass: bool,
    /// The combined settings of the enabled seals.
    pub health_check: SealHealthCheck,
}

impl SealStanzas {
    pub fn iter_named(&self) -> impl Iterator<Item = &NamedSealSettings> {
        std::iter::once(&self.preferred).chain(&self.others)
    }

    pub fn iter(&self) -> impl Iterator<Item = &SealSettings> {
        self.iter_named().map(|named| &named.seal)
    }

    /// Returns the names of the HSM seals that have `strict` set.
    pub fn strict_names(&self) -> Vec<String> {
        self.iter_named()
            .filter(|named| named.seal.hsm().is_some_and(|hsm| hsm.strict))
            .map(|named| named.name.clone())
            .collect()
    }

    /// Fails if a cluster at feature level `level` cannot use the enabled seals.
    pub fn require_feature_level(&self, level: u32) -> Result<(), String> {
        for named in self.iter_named().filter(|named| !named.disabled) {
            let feature = match named.seal {
                SealSettings::Cloud(_) => Feature::CloudSeals,
                SealSettings::Kmip(_) => Feature::KmipSeal,
                SealSettings::Pkcs11(_)
                | SealSettings::Static(_)
                | SealSettings::Transit(_)
                | SealSettings::Shamir => continue,
            };
            let allowed = feature.require(level);
            allowed.map_err(|reason| format!("seal {:?}: {reason}", named.seal.seal_type()))?;
        }
        Ok(())
    }
}

struct ParsedSealStanza {
    named: NamedSealSettings,
    priority: Option<u64>,
    health_check: SealHealthCheck,
    origin: SettingOrigin,
}

/// Returns `None` if a stanza cannot be parsed; errors in their combination are only added to
/// `report`. `data_dir` is the directory for the PIN guards.
pub(super) fn parse_stanzas(
    top: &mut ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Option<SealStanzas> {
    let multiseal = top.take_bool_or_default(ENABLE_MULTISEAL, report);
    let break_glass = top.take_bool_or_default(BREAK_GLASS, report);
    let mut stanzas = Vec::new();
    for block in top.take_labelled("seal", report) {
        let section = top.subsection(
            format!("seal {:?}", block.label),
            block.origin,
            block.entries,
        );
        stanzas.push(parse_stanza(&block.label, section, data_dir, report));
    }
    let mut stanzas: Vec<_> = stanzas.into_iter().collect::<Option<_>>()?;

    stanzas.sort_by_key(|stanza| (stanza.named.disabled, stanza.priority));
    validate_enabled(&stanzas, multiseal, report);
    for (index, stanza) in stanzas.iter().enumerate() {
        if let Some(reason) = stanzas
            .iter()
            .take(index)
            .find_map(|other| find_conflict(other, stanza))
        {
            report.add_error(&stanza.origin, reason);
        }
    }

    let enabled = stanzas.iter().filter(|stanza| !stanza.named.disabled);
    let health_check = enabled
        .map(|stanza| stanza.health_check)
        .reduce(SealHealthCheck::combine);

    let mut named = stanzas.into_iter().map(|stanza| stanza.named).peekable();
    let first = match named.next_if(|named| !named.disabled) {
        Some(first) => first,
        // All stanzas are disabled: this is a migration to the Shamir seal. Any environment
        // variables refer to the old seal.
        None if named.peek().is_some() => with_default_name(SealSettings::Shamir),
        None => with_default_name(from_environment(top, data_dir, report)?),
    };
    if break_glass && first.seal.needs_unseal_keys() {
        report.add_error(
            &SettingOrigin::Unlocated,
            "break_glass needs a seal to migrate to: \"pkcs11\", \"transit\" or \"static\", or a \
             cloud or KMIP seal",
        );
    }
    Some(SealStanzas {
        preferred: first,
        others: named.collect(),
        break_glass,
        health_check: health_check.unwrap_or_default(),
    })
}

fn with_default_name(seal: SealSettings) -> NamedSealSettings {
    NamedSealSettings {
        name: seal.seal_type().to_owned(),
        seal,
        disabled: false,
    }
}

fn parse_stanza(
    seal_type: &str,
    mut section: ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Option<ParsedSealStanza> {
    let origin = section.origin.clone();
    let disabled = section.take_bool_or_default(DISABLED, report);
    let priority = section.take_number(PRIORITY, 1..=u64::MAX, report);
    let health_check = take_health_check(&mut section, report);

    let name = section
        .take_string(NAME, report)
        .filter(|name| name.value != seal_type);
    if let Some(name) = &name {
        // The name becomes part of a file name and of environment variable names.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if name.value.len() > MAX_SEAL_NAME_BYTES || !name.value.chars().all(is_allowed) {
            report.add_error(
                &name.origin,
                format!(
                    "the name of a seal must be at most {MAX_SEAL_NAME_BYTES} letters, digits, - \
                     and _"
                ),
            );
        } else if seal_type == "shamir" {
            report.add_error(&name.origin, "seal \"shamir\" takes no name");
        }
    }

    let name = name.map(|name| name.value);
    section.seal_name.clone_from(&name);
    let named = NamedSealSettings {
        seal: parse_by_type(seal_type, section, data_dir, report)?,
        name: name.unwrap_or_else(|| seal_type.to_owned()),
        disabled,
    };
    Some(ParsedSealStanza {
        named,
        priority,
        health_check,
        origin,
    })
}

fn validate_enabled(stanzas: &[ParsedSealStanza], multiseal: bool, report: &mut ConfigReport) {
    let enabled: Vec<_> = stanzas
        .iter()
        .filter(|stanza| !stanza.named.disabled)
        .collect();
    let Some(second) = enabled.get(1) else { return };
    if !multiseal {
        let message = "a second seal is configured: set enable_multiseal = true to use both, or \
            disabled = true in the seal to migrate from";
        return report.add_error(&second.origin, message);
    }
    if let Some(extra) = enabled.get(MAX_SEALS) {
        report.add_error(
            &extra.origin,
            format!("at most {MAX_SEALS} seals can be enabled"),
        );
    }

    for stanza in enabled {
        match stanza.named.seal {
            SealSettings::Shamir => report.add_error(
                &stanza.origin,
                "seal \"shamir\" cannot be one of several seals",
            ),
            _ if stanza.priority.is_none() => report.add_error(
                &stanza.origin,
                "with multi-seal, each seal needs a priority",
            ),
            SealSettings::Static(_)
            | SealSettings::Transit(_)
            | SealSettings::Cloud(_)
            | SealSettings::Kmip(_) => report.add_warning(
                &stanza.origin,
                "this seal alone can decrypt all data with a key in the node's memory, so seal \
                     wrap adds no protection, regardless of the other seals",
            ),
            SealSettings::Pkcs11(_) => {}
        }
    }
}

/// Returns the reason, if any, why two stanzas cannot be used together.
fn find_conflict(first: &ParsedSealStanza, second: &ParsedSealStanza) -> Option<&'static str> {
    let are_enabled = !first.named.disabled && !second.named.disabled;
    let hsms = first.named.seal.hsm().zip(second.named.seal.hsm());
    if first.named.name == second.named.name {
        Some(
            "two seals have the same name: give the new seal a `name`, and leave the existing \
             seal unchanged",
        )
    } else if are_enabled && first.priority.is_some() && first.priority == second.priority {
        Some("two seals have the same priority")
    } else if hsms.is_some_and(|(first, second)| share_in_process_library(first, second)) {
        Some(
            "two seals load the same PKCS#11 library, and would close each other's sessions: set \
             isolation = \"process\" in one of them",
        )
    } else {
        None
    }
}

/// Whether both seals load the same module into the server process. The dynamic loader identifies a
/// library by its device and inode, regardless of links.
fn share_in_process_library(first: &HsmSeal, second: &HsmSeal) -> bool {
    if first.helper_max_memory_bytes.is_some() || second.helper_max_memory_bytes.is_some() {
        return false;
    }
    let file_id = |seal: &HsmSeal| {
        seal.module_path
            .metadata()
            .ok()
            .map(|file| (file.dev(), file.ino()))
    };
    first.module_path == second.module_path
        || file_id(first).is_some_and(|id| Some(id) == file_id(second))
}

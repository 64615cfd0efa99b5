//! All `seal` stanzas together: names, priorities, and which may stand beside which.
//!
//! Source: Vault's Seal HA, whose settings are taken.

use std::{os::unix::fs::MetadataExt as _, path::Path};

use strongroom_kit::Feature;
use strongroom_seal::config::MAX_SEALS;

use super::{
    HsmSeal, Seal,
    check::{BREAK_GLASS, ENABLE_MULTISEAL},
    report::{Origin, Report},
    seal::{of_kind, without_stanza},
    section::Section,
    setting::{Setting, settings},
};

settings! {
    table:
    /// Name that distinguishes seals of the same type: letters, digits, `-` and `_`
    NAME = Setting::described("name", "the seal type");
    /// Order in which seals are tried, lowest first. Required with [multi-seal](../hsm/migration.md)
    PRIORITY = Setting::described("priority", "none");
    /// Marks the old seal during a [seal migration](../hsm/migration.md)
    DISABLED: bool = Setting::new("disabled", false);
}

/// Longest name of a seal, bytes.
const MAX_NAME: usize = 64;

/// A seal, and what its stanza says of its place among the others.
#[derive(Clone, Debug, PartialEq)]
pub struct NamedSeal {
    pub name: String,
    pub seal: Seal,
    /// The cluster may still have it, and is to leave it.
    pub disabled: bool,
}

/// What the `seal` stanzas say.
#[derive(Clone, PartialEq)]
pub struct Seals {
    /// The enabled one with the first priority.
    pub first: NamedSeal,
    /// The other enabled ones by priority, then the disabled ones.
    pub(super) others: Vec<NamedSeal>,
    pub break_glass: bool,
}

impl Seals {
    pub fn named(&self) -> impl Iterator<Item = &NamedSeal> {
        std::iter::once(&self.first).chain(&self.others)
    }

    pub fn all(&self) -> impl Iterator<Item = &Seal> {
        self.named().map(|named| &named.seal)
    }

    /// Why a cluster at feature level `level` cannot use the enabled seals.
    pub fn require_level(&self, level: u32) -> Result<(), String> {
        let mut enabled = self.named().filter(|named| !named.disabled);
        let Some(cloud) = enabled.find(|named| matches!(named.seal, Seal::Cloud(_))) else {
            return Ok(());
        };
        let allowed = Feature::CloudSeals.require(level);
        allowed.map_err(|why| format!("seal {:?}: {why}", cloud.seal.kind()))
    }
}

struct Stanza {
    named: NamedSeal,
    priority: Option<u64>,
    at: Origin,
}

/// `None`: a mistake was reported. `data_dir` is where PIN guards live.
pub(super) fn check(
    top: &mut Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seals> {
    let multiseal = top.take_flag(ENABLE_MULTISEAL, report);
    let break_glass = top.take_flag(BREAK_GLASS, report);
    let mut stanzas = Vec::new();
    for block in top.take_labelled("seal", report) {
        let section = top.inner(format!("seal {:?}", block.label), block.at, block.entries);
        stanzas.push(stanza(&block.label, section, data_dir, report));
    }
    let mut stanzas: Vec<_> = stanzas.into_iter().collect::<Option<_>>()?;
    stanzas.sort_by_key(|stanza| (stanza.named.disabled, stanza.priority));
    check_enabled(&stanzas, multiseal, report);
    for (at, stanza) in stanzas.iter().enumerate() {
        if let Some(why) = stanzas
            .iter()
            .take(at)
            .find_map(|other| clash(other, stanza))
        {
            report.problem(&stanza.at, why);
        }
    }
    let mut named = stanzas.into_iter().map(|stanza| stanza.named).peekable();
    let first = match named.next_if(|named| !named.disabled) {
        Some(first) => first,
        // The environment is about the disabled one then.
        None if named.peek().is_some() => unnamed(Seal::Shamir),
        None => unnamed(without_stanza(top, data_dir, report)?),
    };
    if break_glass && first.seal.is_opened_by_hand() {
        report.problem(
            &Origin::Whole,
            "break_glass needs a seal to migrate to: \"pkcs11\", \"transit\" or \"static\", or a cloud seal",
        );
    }
    Some(Seals {
        first,
        others: named.collect(),
        break_glass,
    })
}

fn unnamed(seal: Seal) -> NamedSeal {
    NamedSeal {
        name: seal.kind().to_owned(),
        seal,
        disabled: false,
    }
}

fn stanza(
    kind: &str,
    mut section: Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Stanza> {
    let at = section.at.clone();
    let disabled = section.take_flag(DISABLED, report);
    let priority = section.take_number(PRIORITY, 1..=u64::MAX, report);
    let name = section
        .take_string(NAME, report)
        .filter(|name| name.value != kind);
    if let Some(name) = &name {
        // It becomes part of the names of a file and of variables.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if name.value.len() > MAX_NAME || !name.value.chars().all(is_plain) {
            report.problem(
                &name.at,
                format!("the name of a seal must be at most {MAX_NAME} letters, digits, - and _"),
            );
        } else if kind == "shamir" {
            report.problem(&name.at, "seal \"shamir\" takes no name");
        }
    }
    let name = name.map(|name| name.value);
    section.seal_name.clone_from(&name);
    let named = NamedSeal {
        seal: of_kind(kind, section, data_dir, report)?,
        name: name.unwrap_or_else(|| kind.to_owned()),
        disabled,
    };
    Some(Stanza {
        named,
        priority,
        at,
    })
}

fn check_enabled(stanzas: &[Stanza], multiseal: bool, report: &mut Report) {
    let enabled: Vec<_> = stanzas
        .iter()
        .filter(|stanza| !stanza.named.disabled)
        .collect();
    let Some(second) = enabled.get(1) else { return };
    if !multiseal {
        let what = "a second seal is configured: set enable_multiseal = true to use both, or disabled = true in the seal to migrate from";
        return report.problem(&second.at, what);
    }
    if let Some(extra) = enabled.get(MAX_SEALS) {
        report.problem(
            &extra.at,
            format!("at most {MAX_SEALS} seals can be enabled"),
        );
    }
    for stanza in enabled {
        match stanza.named.seal {
            Seal::Shamir => report.problem(&stanza.at, "seal \"shamir\" cannot be one of several seals"),
            _ if stanza.priority.is_none() => report.problem(&stanza.at, "with multi-seal, each seal needs a priority"),
            Seal::Static(_) | Seal::Transit(_) | Seal::Cloud(_) => report.warn(
                &stanza.at,
                "this seal alone can decrypt all data with a key in the node's memory, so seal wrap adds no protection, regardless of the \
                 other seals",
            ),
            Seal::Pkcs11(_) => {}
        }
    }
}

/// Why two stanzas cannot both be there.
fn clash(one: &Stanza, other: &Stanza) -> Option<&'static str> {
    let are_enabled = !one.named.disabled && !other.named.disabled;
    let hsms = one.named.seal.hsm().zip(other.named.seal.hsm());
    if one.named.name == other.named.name {
        Some(
            "two seals have the same name: give the new seal a `name`, and leave the existing seal unchanged",
        )
    } else if are_enabled && one.priority.is_some() && one.priority == other.priority {
        Some("two seals have the same priority")
    } else if hsms.is_some_and(|(one, other)| share_a_library(one, other)) {
        Some(
            "two seals load the same PKCS#11 library, and would close each other's sessions: set isolation = \"process\" in one of them",
        )
    } else {
        None
    }
}

/// The loader knows a library by its file, whatever links lead there.
fn share_a_library(one: &HsmSeal, other: &HsmSeal) -> bool {
    if one.helper_memory.is_some() || other.helper_memory.is_some() {
        return false;
    }
    let file = |seal: &HsmSeal| {
        seal.lib
            .metadata()
            .ok()
            .map(|file| (file.dev(), file.ino()))
    };
    one.lib == other.lib || file(one).is_some_and(|one| Some(one) == file(other))
}

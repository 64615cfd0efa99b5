//! Dispatches a `seal` stanza to the parser for its type.

use std::{path::Path, sync::Arc};

use super::seal_reader::SealStanzaReader;
use super::{
    SealSettings, aws_seal, azure_seal, google_seal, kmip_seal,
    report::{ConfigReport, SettingOrigin},
    section::ConfigSection,
    static_seal, transit_seal,
};
use super::{pkcs11_seal, pkcs11_settings::LIB};

/// Parses one `seal` stanza of the type `seal_type`. `data_dir` is the directory for the PIN guard;
/// without it, a PKCS#11 seal yields `None` and no error of its own.
pub(super) fn parse_by_type(
    seal_type: &str,
    section: ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Option<SealSettings> {
    match seal_type {
        "pkcs11" => pkcs11_seal::parse_stanza(SealStanzaReader { section, report }, data_dir),
        "static" => static_seal::parse_stanza(SealStanzaReader { section, report })
            .map(SealSettings::Static),
        "transit" => transit_seal::parse_stanza(SealStanzaReader { section, report })
            .map(|seal| SealSettings::Transit(Arc::new(seal))),
        "awskms" => aws_seal::parse_stanza(SealStanzaReader { section, report }),
        "gcpckms" => google_seal::parse_stanza(SealStanzaReader { section, report }),
        "azurekeyvault" => azure_seal::parse_stanza(SealStanzaReader { section, report }),
        "kmip" => kmip_seal::parse_stanza(SealStanzaReader { section, report })
            .map(|seal| SealSettings::Kmip(Arc::new(seal))),
        "shamir" => {
            section.finish(&[], report);
            Some(SealSettings::Shamir)
        }
        _ => {
            let message = "is not supported; use seal \"pkcs11\", \"awskms\", \"gcpckms\", \
                \"azurekeyvault\", \"kmip\", \"transit\", \"static\" or \"shamir\"";
            report.add_error(&section.origin, format!("{} {message}", section.title));
            None
        }
    }
}

/// The seal when there is no stanza. As in Vault, environment variables alone can configure one;
/// the default is Shamir.
pub(super) fn from_environment(
    top: &ConfigSection,
    data_dir: Option<&Path>,
    report: &mut ConfigReport,
) -> Option<SealSettings> {
    let seal_type = top
        .environment
        .find_prefixed("SEAL_TYPE")
        .map(|(_, seal_type)| seal_type);
    let label = match seal_type.as_deref() {
        Some(seal_type) => seal_type,
        None if top.env_value(LIB).is_some() => "pkcs11",
        None => "shamir",
    };
    let section = top.subsection(
        format!("seal {label:?}"),
        SettingOrigin::Unlocated,
        Vec::new(),
    );
    parse_by_type(label, section, data_dir, report)
}

//! Selects the kind of seal.

use std::{path::Path, sync::Arc};

use super::seal_reader::Reader;
use super::{
    Seal, aws_seal, azure_seal, google_seal,
    report::{Origin, Report},
    section::Section,
    static_seal, transit_seal,
};
use super::{pkcs11_seal, pkcs11_settings::LIB};

/// The seal of one stanza. `data_dir` is where the PIN guard lives.
pub(super) fn of_kind(
    label: &str,
    section: Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    match label {
        "pkcs11" => pkcs11_seal::check(Reader { section, report }, data_dir),
        "static" => static_seal::check(Reader { section, report }).map(Seal::Static),
        "transit" => transit_seal::check(Reader { section, report })
            .map(|seal| Seal::Transit(Arc::new(seal))),
        "awskms" => aws_seal::check(Reader { section, report }),
        "gcpckms" => google_seal::check(Reader { section, report }),
        "azurekeyvault" => azure_seal::check(Reader { section, report }),
        "shamir" => {
            section.finish(&[], report);
            Some(Seal::Shamir)
        }
        _ => {
            let what = "is not supported; use seal \"pkcs11\", \"awskms\", \"gcpckms\", \"azurekeyvault\", \"transit\", \"static\" or \"shamir\"";
            report.problem(&section.at, format!("{} {what}", section.title));
            None
        }
    }
}

/// As in Vault, the environment alone can configure the seal; if it does not either, operators unseal the nodes.
pub(super) fn without_stanza(
    top: &Section,
    data_dir: Option<&Path>,
    report: &mut Report,
) -> Option<Seal> {
    let kind = top.environment.find("SEAL_TYPE").map(|(_, kind)| kind);
    let label = match kind.as_deref() {
        Some(kind) => kind,
        None if top.variable(LIB).is_some() => "pkcs11",
        None => "shamir",
    };
    let section = top.inner(format!("seal {label:?}"), Origin::Whole, Vec::new());
    of_kind(label, section, data_dir, report)
}

//! Loads the seal of the source server for `operator import`, from that server's configuration.
//!
//! Invariants
//! - Only the `seal` stanza whose type is that of the imported snapshot's seal is validated.
//! - The environment variables that specify the import's target, such as `VAULT_ADDR`, never
//!   configure the source's seal.

use std::path::Path;

use strongroom_base::environment::Environment;

use super::{
    SealSettings,
    load::{into_error, read_entries},
    pkcs11_settings::{KEY_ID, MECHANISM, PIN},
    report::ConfigReport,
    seal::parse_by_type,
    seals::{DISABLED, NAME, PRIORITY},
    section::ConfigSection,
};

/// Suffixes, after `VAULT_`, of the variables that both clients and the transit seal read.
const CLIENT_VARIABLES: &[&str] = &[
    "ADDR",
    "TOKEN",
    "NAMESPACE",
    "CACERT",
    "CLIENT_CERT",
    "CLIENT_KEY",
    "TLS_SERVER_NAME",
    "SKIP_VERIFY",
];
const TRANSIT_HINT: &str = "\nVAULT_ADDR, VAULT_TOKEN and the other client variables are for the \
    target, and are not used for this seal";

/// Loads the seal of type `seal_type` from the file or directory at `path`. An enabled stanza is
/// preferred to a disabled one. The caller chooses the directory of an HSM's PIN guard.
pub fn load_source_seal(
    path: &Path,
    seal_type: &str,
    environment: &Environment,
) -> Result<SealSettings, String> {
    let mut report = ConfigReport::default();
    let environment = environment.without(CLIENT_VARIABLES);
    let mut top = ConfigSection::top_level(read_entries(path, &mut report), &environment);

    let mut stanzas = Vec::new();
    let mut other_titles = Vec::new();
    for block in top.take_labelled("seal", &mut report) {
        let title = format!("seal {:?}", block.label);
        if block.label == seal_type {
            let mut section = top.subsection(title, block.origin, block.entries);
            stanzas.push((section.take_bool_or_default(DISABLED, &mut report), section));
        } else {
            other_titles.push(title);
        }
    }
    if !report.errors.is_empty() {
        return Err(into_error(report).to_string());
    }

    let Some((_, mut section)) = stanzas.into_iter().min_by_key(|(disabled, _)| *disabled) else {
        if other_titles.is_empty() {
            other_titles.push("no seal stanza".to_owned());
        }
        return Err(format!(
            "the snapshot has a {seal_type:?} seal, but {} has {}",
            path.display(),
            other_titles.join(" and ")
        ));
    };

    let name = section.take_string(NAME, &mut report);
    section.seal_name = name.map(|name| name.value).filter(|name| name != seal_type);
    // Discard settings that do not affect decryption.
    crate::seal_health::take_health_check(&mut section, &mut report);
    for key in [PRIORITY.key, "key_id_prefix"] {
        section.take_all(key);
    }

    if seal_type == "pkcs11" {
        // The source's data names the key, whose type determines the mechanism.
        section.take_all(KEY_ID.key);
        section.take_all(MECHANISM.key);
        // The variable may be meant for the target's HSM, and a wrong PIN can lock a token.
        if section.env_value(PIN).is_some() && !section.take_all(PIN.key).is_empty() {
            let message = "no PIN was tried, because both the stanza and an HSM_PIN variable of \
                           the environment set one: keep only the source's";
            report.add_error(&section.origin, message.to_owned());
        }
    }

    let seal = parse_by_type(seal_type, section, Some(Path::new("")), &mut report);
    if let Some(seal) = seal
        && report.errors.is_empty()
    {
        return Ok(seal);
    }
    let hint = if seal_type == "transit" {
        TRANSIT_HINT
    } else {
        ""
    };
    Err(format!("{}{hint}", into_error(report)))
}

#[cfg(test)]
mod tests {
    use super::{Environment, SealSettings, load_source_seal};

    fn transit(settings: &str) -> Result<SealSettings, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let stanza = format!("seal \"transit\" {{\nmount_path = \"t\"\n{settings}\n}}");
        std::fs::write(&file, format!("storage \"consul\" {{}}\n{stanza}")).unwrap();
        let environment = Environment::from_pairs(&[
            ("VAULT_ADDR", "https://target"),
            ("BAO_TOKEN", "target"),
            ("VAULT_NAMESPACE", "target"),
            ("VAULT_SKIP_VERIFY", "true"),
            ("VAULT_TRANSIT_SEAL_KEY_NAME", "k"),
        ]);
        load_source_seal(file.path(), "transit", &environment)
    }

    #[test]
    fn the_targets_variables_do_not_reach_the_transit_seal() {
        let error = transit("").unwrap_err();
        assert!(error.contains("address must be set"), "{error}");
        assert!(error.contains("token must be set"), "{error}");
        let Ok(SealSettings::Transit(seal)) =
            transit("address = \"https://seal\"\ntoken = \"own\"")
        else {
            panic!("the stanza was refused");
        };
        assert_eq!((&*seal.key_name, &*seal.namespace), ("k", ""));
        assert!(!seal.tls.skip_verify);
    }
}

//! The seal of the server that `operator import` reads a snapshot of, from that server's configuration.
//!
//! Invariants
//! - Only the `seal` stanza of the snapshot's type is checked.
//! - The variables that name the target of the import never configure the source's seal.

use std::path::Path;

use strongroom_base::environment::Environment;

use super::{
    Seal,
    load::{entries_of, failed},
    report::Report,
    seal::of_kind,
    seals::{DISABLED, NAME, PRIORITY},
    section::Section,
};

/// What follows `VAULT_` in the variables that both clients and the transit seal read.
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
const TRANSIT_HINT: &str = "\nVAULT_ADDR, VAULT_TOKEN and the other client variables are for the target, and are not used for this seal";

/// The seal of type `kind` in the file or directory at `path`. An enabled one is preferred.
pub fn source_seal(path: &Path, kind: &str, environment: &Environment) -> Result<Seal, String> {
    let mut report = Report::default();
    let environment = environment.without(CLIENT_VARIABLES);
    let mut top = Section::top(entries_of(path, &mut report), &environment);
    let mut stanzas = Vec::new();
    let mut others = Vec::new();
    for block in top.take_labelled("seal", &mut report) {
        let title = format!("seal {:?}", block.label);
        if block.label == kind {
            let mut section = top.inner(title, block.at, block.entries);
            stanzas.push((section.take_flag(DISABLED, &mut report), section));
        } else {
            others.push(title);
        }
    }
    if !report.problems.is_empty() {
        return Err(failed(report).to_string());
    }
    let Some((_, mut section)) = stanzas.into_iter().min_by_key(|(disabled, _)| *disabled) else {
        if others.is_empty() {
            others.push("no seal stanza".to_owned());
        }
        return Err(format!(
            "the snapshot has a {kind:?} seal, but {} has {}",
            path.display(),
            others.join(" and ")
        ));
    };
    let name = section.take_string(NAME, &mut report);
    section.seal_name = name.map(|name| name.value).filter(|name| name != kind);
    // They do not affect decryption.
    for key in [PRIORITY.key, "key_id_prefix"] {
        section.take_all(key);
    }
    let seal = of_kind(kind, section, None, &mut report);
    let hint = if kind == "transit" { TRANSIT_HINT } else { "" };
    let seal = seal.filter(|_| report.problems.is_empty());
    seal.ok_or_else(|| format!("{}{hint}", failed(report)))
}

#[cfg(test)]
mod tests {
    use super::{Environment, Seal, source_seal};

    fn transit(settings: &str) -> Result<Seal, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let stanza = format!("seal \"transit\" {{\nmount_path = \"t\"\n{settings}\n}}");
        std::fs::write(&file, format!("storage \"consul\" {{}}\n{stanza}")).unwrap();
        let environment = Environment::fixed(&[
            ("VAULT_ADDR", "https://target"),
            ("BAO_TOKEN", "target"),
            ("VAULT_NAMESPACE", "target"),
            ("VAULT_SKIP_VERIFY", "true"),
            ("VAULT_TRANSIT_SEAL_KEY_NAME", "k"),
        ]);
        source_seal(file.path(), "transit", &environment)
    }

    #[test]
    fn the_targets_variables_do_not_reach_the_transit_seal() {
        let error = transit("").unwrap_err();
        assert!(error.contains("address must be set"), "{error}");
        assert!(error.contains("token must be set"), "{error}");
        let Ok(Seal::Transit(seal)) = transit("address = \"https://seal\"\ntoken = \"own\"") else {
            panic!("the stanza was refused");
        };
        assert_eq!((&*seal.key_name, &*seal.namespace), ("k", ""));
        assert!(!seal.tls.skip_verify);
    }
}

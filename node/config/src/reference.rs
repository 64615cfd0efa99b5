//! Tests that the tables of `docs/reference/configuration.md` match the declared settings, and that
//! the parser reads every setting.

use std::{any::Any, fmt::Debug, path::Path, time::Duration};

use strongroom_base::environment::Environment;

use super::{
    audit, aws_seal, azure_seal, check, cluster_ciphers, entropy, google_seal, ignored_settings,
    kms, listener, log, pkcs11_settings,
    report::ConfigReport,
    requests, seal_health, seals, service_registration,
    setting::{DefaultDescription, Setting},
    static_seal, storage, syntax, telemetry, transit_seal, unix_listener, user_lockout,
};

/// If this variable is set, the test rewrites the page instead of comparing it.
const WRITE_DOCS_VARIABLE: &str = "STRONGROOM_WRITE_DOCS";
const IGNORED_HEADER: &str = "| Stanza | Ignored settings | Reason |";

/// A stanza's section of the reference page.
struct StanzaDoc {
    heading: &'static str,
    /// A configuration file with `@` where the stanza's settings go.
    template: &'static str,
    rows: Vec<SettingDocRow>,
}

#[rustfmt::skip]
fn stanzas() -> Vec<StanzaDoc> {
    let stanza = |heading, template, rows| StanzaDoc { heading, template, rows };
    let top_level = [check::table(), requests::table(), audit::top_level_table(), cluster_ciphers::table()];
    vec![
        stanza("Top level", "@", top_level.into_iter().flatten().collect()),
        stanza("`audit`", "audit \"file\" \"a\" {@}", audit::table()),
        stanza("`user_lockout`", "user_lockout \"ldap\" {@}", user_lockout::table()),
        stanza("Seal health checks", "seal \"shamir\" {@}", seal_health::table()),
        stanza("Plugins", "@", super::plugins::table()),
        stanza("Log file", "@", log::table()),
        stanza("`listener \"tcp\"`", "listener \"tcp\" {@}", listener::table()),
        stanza("TLS of a listener", "listener \"tcp\" {@}", super::listener_tls::table()),
        stanza("API options of a listener", "listener \"tcp\" {@}", super::listener_api::table()),
        stanza("Request limits of a listener", "listener \"tcp\" {@}", super::json_limits::table()),
        stanza("`telemetry` in a listener", "listener \"tcp\" {\ntelemetry {@}\n}", telemetry::listener_table()),
        stanza("`listener \"unix\"`", "listener \"unix\" {@}", unix_listener::table()),
        stanza("`listener \"kmip\"`", "listener \"kmip\" {@}", super::kmip_listener::table()),
        stanza("`telemetry`", "telemetry {@}", telemetry::table()),
        stanza("`service_registration \"kubernetes\"`", "service_registration \"kubernetes\" {@}", service_registration::kubernetes_table()),
        stanza("`service_registration \"consul\"`", "service_registration \"consul\" {@}", service_registration::consul_table()),
        stanza("`storage \"raft\"`", "storage \"raft\" {@}", storage::table()),
        stanza("`retry_join`", "storage \"raft\" {\nretry_join {@}\n}", storage::retry_join_table()),
        stanza("Common `seal` settings", "seal \"shamir\" {@}", seals::table()),
        stanza("`seal \"pkcs11\"`", "seal \"pkcs11\" {@}", pkcs11_settings::table()),
        stanza("`kms_library \"pkcs11\"`", "kms_library \"pkcs11\" {@}", kms::table()),
        stanza("`entropy \"seal\"`", "entropy \"seal\" {@}", entropy::table()),
        stanza("`seal \"static\"`", "seal \"static\" {@}", static_seal::table()),
        stanza("`seal \"transit\"`", "seal \"transit\" {@}", transit_seal::table()),
        stanza("`seal \"awskms\"`", "seal \"awskms\" {@}", aws_seal::table()),
        stanza("`seal \"gcpckms\"`", "seal \"gcpckms\" {@}", google_seal::table()),
        stanza("`seal \"azurekeyvault\"`", "seal \"azurekeyvault\" {@}", azure_seal::table()),
        stanza("`seal \"kmip\"`", "seal \"kmip\" {@}", super::kmip_seal::table()),
    ]
}

/// A setting's row in a table of the reference page.
pub(super) struct SettingDocRow {
    key: &'static str,
    default: String,
    variable: Option<&'static str>,
    unprefixed_variables: &'static [&'static str],
    help: &'static str,
}

impl SettingDocRow {
    pub(super) fn new<T: Any + Debug>(setting: Setting<T>, help: &'static str) -> Self {
        let any: &dyn Any = &setting.default;
        let seconds = any.downcast_ref().map(Duration::as_secs);
        let default = match (any.downcast_ref(), seconds) {
            (Some(DefaultDescription(description)), _) => (*description).to_owned(),
            (None, Some(seconds)) if seconds % 3600 == 0 => format!("`{}h`", seconds / 3600),
            // Variants, such as `Tls12`, are named as they are written in a file.
            (None, _) => format!("`{:?}`", setting.default)
                .replace('"', "")
                .to_ascii_lowercase(),
        };
        Self {
            key: setting.key,
            default,
            variable: setting.variable,
            unprefixed_variables: setting.unprefixed_variables,
            help: help.trim(),
        }
    }
}

fn render_table(rows: &[SettingDocRow]) -> String {
    let has_variables = rows.iter().any(|row| row.variable.is_some());
    let mut table = String::from(if has_variables {
        "| Key | Default | Environment | Description |\n|---|---|---|---|"
    } else {
        "| Key | Default | Description |\n|---|---|---|"
    });
    for row in rows {
        let unprefixed = row
            .unprefixed_variables
            .iter()
            .map(|name| format!("`${name}`"));
        let names = unprefixed.chain(row.variable.map(|name| format!("`{name}`")));
        let variable = match names.collect::<Vec<_>>().join(", ").as_str() {
            "" if has_variables => " |".to_owned(),
            "" => String::new(),
            names => format!(" {names} |"),
        };
        table += &format!(
            "\n| `{}` | {} |{variable} {} |",
            row.key, row.default, row.help
        );
    }
    table
}

/// One row for the settings of a stanza that have the same reason.
fn render_ignored_settings() -> String {
    let mut table = format!("{IGNORED_HEADER}\n|---|---|---|");
    for (stanza, settings) in ignored_settings::BY_STANZA {
        let mut rows: Vec<(String, &str)> = Vec::new();
        for (key, reason) in *settings {
            match rows.iter_mut().find(|(_, other)| other == reason) {
                Some((keys, _)) => *keys += &format!(", `{key}`"),
                None => rows.push((format!("`{key}`"), *reason)),
            }
        }
        for (keys, reason) in rows {
            table += &format!("\n| {stanza} | {keys} | {reason} |");
        }
    }
    table
}

#[test]
fn the_reference_tables_match_the_declared_settings() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/configuration.md");
    let written = std::fs::read_to_string(&path).unwrap();
    let mut stanzas = stanzas();
    let mut heading = "";
    let mut parts = Vec::new();
    for part in written.split("\n\n") {
        if part.starts_with('#') {
            heading = part.trim_start_matches(['#', ' ']);
        }
        if part.starts_with("| Key |") {
            let found = stanzas.iter().position(|stanza| stanza.heading == heading);
            let found = found.unwrap_or_else(|| panic!("no settings are declared for {heading}"));
            parts.push(render_table(&stanzas.remove(found).rows));
        } else if part.starts_with(IGNORED_HEADER) {
            parts.push(render_ignored_settings());
        } else {
            parts.push(part.to_owned());
        }
    }
    assert!(written.contains(IGNORED_HEADER));
    let missing: Vec<_> = stanzas.iter().map(|stanza| stanza.heading).collect();
    assert!(missing.is_empty(), "no `| Key |` table under {missing:?}");

    let page = parts.join("\n\n");
    if std::env::var_os(WRITE_DOCS_VARIABLE).is_some() {
        return std::fs::write(&path, page).unwrap();
    }

    let differs = written
        .lines()
        .zip(page.lines())
        .find(|(old, new)| old != new);
    assert!(
        written == page,
        "docs/reference/configuration.md differs from the declarations, starting at: {differs:?}\n\
         regenerate it: {WRITE_DOCS_VARIABLE}=1 deploy/cargo test --workspace --lib reference"
    );
}

/// No setting accepts a list of numbers, so the parser reports a type error for every setting that
/// it reads. An environment variable must not hide that error.
#[test]
fn every_declared_setting_is_read() {
    for StanzaDoc {
        heading,
        template,
        rows,
    } in stanzas()
    {
        for SettingDocRow { key, variable, .. } in rows {
            let text = template.replace('@', &format!("\n{key} = [1]\n"));
            let source = syntax::ConfigSource {
                file_index: 0,
                name: "c.hcl".into(),
                text: &text,
            };
            let variable = format!("VAULT_{}", variable.unwrap_or_default());
            for environment in [
                Environment::empty(),
                Environment::from_pairs(&[(&variable, "1")]),
            ] {
                let mut report = ConfigReport::default();
                let entries = syntax::parse(&source, &mut report);
                check::build_config(entries, &environment, &mut report);
                let is_read = report.errors.iter().chain(&report.warnings).any(|problem| {
                    problem.message.contains(&format!("{key} must be a"))
                        && problem.message.contains(", not a ")
                });
                assert!(is_read, "{heading}: {key}: {:?}", report.errors);
            }
        }
    }
}

use serde_json::{Value, json};
use strongroom_api::{import::ImportedCredential, mounts::Mount};
use strongroom_kit::Feature;

use super::*;
use crate::{
    ConversionOptions, ConversionReport, FindingEffect, ImportError, ImportItem, ImportSink,
    SourceProduct::{self, OpenBao, Vault},
    SourceSnapshot,
    testing::{NOW_MS, source_snapshot},
};

const FUTURE: &str = "2033-01-01T00:00:00Z";
const HOUR: u64 = 3_600_000_000_000;

type Records = Vec<(String, Value)>;

struct Imported {
    level: u32,
    items: Vec<ImportItem>,
    report: ConversionReport,
}

impl ImportSink for Imported {
    fn send(&mut self, item: ImportItem) -> Result<(), ImportError> {
        self.items.push(item);
        Ok(())
    }

    fn feature_level(&self) -> u32 {
        self.level
    }
}

impl Imported {
    fn mount(&self, path: &str) -> Option<&Mount> {
        self.items.iter().find_map(|item| match item {
            ImportItem::Mount(mount) if mount.path == path => Some(&**mount),
            _ => None,
        })
    }

    /// `NAME@VERSION` for a plugin, or else the built-in type.
    fn backend(&self, path: &str) -> Option<String> {
        let mount = self.mount(path)?;
        let plugin = mount
            .plugin()
            .map(|it| format!("{}@{}", it.name, it.version));
        Some(plugin.unwrap_or_else(|| mount.kind.clone()))
    }

    fn row(&self, path: &str) -> Option<Value> {
        self.items.iter().find_map(|item| match item {
            ImportItem::Row(row) if row.path == path => {
                assert!(row.wrapped, "{path}");
                serde_json::from_slice(row.value.as_ref()?).ok()
            }
            _ => None,
        })
    }

    fn reason(&self, subject: &str) -> &str {
        let mut findings = self.report.findings.iter();
        let finding = findings.find(|it| it.subject == subject);
        &finding.unwrap_or_else(|| panic!("{subject}")).reason
    }

    fn left_out(&self) -> Vec<&str> {
        let findings = self.report.findings.iter();
        let findings = findings.filter(|it| it.effect != FindingEffect::Changed);
        let mut subjects: Vec<_> = findings.map(|it| it.subject.as_str()).collect();
        subjects.sort_unstable();
        subjects
    }
}

fn snapshot(product: SourceProduct, records: &Records) -> SourceSnapshot {
    let records = records.iter().map(|(path, json)| (path, json.to_string()));
    source_snapshot(product, records)
}

fn options(flags: &[&str], registered: &[[&str; 3]]) -> PluginOptions {
    let mappings = flags.iter().map(|flag| flag.parse().unwrap());
    let mut options = PluginOptions::new(mappings.collect()).unwrap();
    options.set_registered(registered.iter().copied());
    options
}

fn run_at(level: u32, source: &SourceSnapshot, plugins: PluginOptions) -> Imported {
    let mut imported = Imported {
        level,
        items: Vec::new(),
        report: ConversionReport::default(),
    };
    let options = ConversionOptions {
        seal_wrap: false,
        now_ms: NOW_MS,
    };
    imported.report = crate::convert_with_plugins(source, options, plugins, &mut imported).unwrap();
    imported
}

fn run(product: SourceProduct, records: &Records, plugins: PluginOptions) -> Imported {
    let source = snapshot(product, records);
    run_at(Feature::Plugins.level(), &source, plugins)
}

fn record(path: &str, value: Value) -> (String, Value) {
    (path.to_owned(), value)
}

fn entry(path: &str, more: Value) -> (String, Value) {
    let mut entry = json!({"command": "file", "sha256": format!("{}=", "A".repeat(43))});
    let fields = entry.as_object_mut().unwrap();
    fields.extend(more.as_object().cloned().unwrap());
    (format!("core/plugin-catalog/{path}"), entry)
}

/// Each mount has its path as its UUID and accessor, a type, and a version.
fn table(name: &str, mounts: &[[&str; 3]]) -> (String, Value) {
    let entries = mounts.iter().map(|[path, kind, version]| {
        json!({"path": path, "uuid": path, "accessor": path, "backend_aware_uuid": "second", "type": kind, "plugin_version": version})
    });
    let table = json!({"entries": entries.collect::<Vec<_>>()});
    (format!("core/{name}"), table)
}

#[test]
fn mounts_keep_their_plugins_and_records() {
    let records = vec![
        entry("secret/kv", json!({"args": ["-x"], "env": ["A=secret"]})),
        entry("secret/p/v1.0.0", json!({})),
        entry("secret/p/v2.0.0", json!({})),
        entry("secret/boxed", json!({"oci_image": "image"})),
        entry("secret/fetched/v1.0.0", json!({"download": true})),
        entry("pinned/secret/p", json!({"version": "v1.0.0"})),
        table(
            "mounts",
            &[
                ["fork", "kv", ""],
                ["own", "kv", "v2.0.1+builtin"],
                ["pinned", "p", "v2.0.0"],
                ["boxed", "boxed", ""],
                ["fetched", "fetched", "v1.0.0"],
            ],
        ),
        record("logical/fork/a//b", json!("value")),
    ];
    let imported = run(
        Vault,
        &records,
        options(&[], &[["secret", "fetched", "v1.0.0"]]),
    );
    for (path, backend) in [
        ("fork/", "kv@"),
        ("own/", "kv"),
        ("pinned/", "p@v1.0.0"),
        ("fetched/", "fetched@v1.0.0"),
    ] {
        assert_eq!(imported.backend(path).unwrap(), backend);
    }
    let plugin = imported.mount("fork/").unwrap().plugin().unwrap();
    assert_eq!(plugin.backend_uuid, "second");
    assert_eq!(imported.row("data/a/%/b").unwrap(), "value");
    let stored = imported.row("plugins/secret/kv/-").unwrap();
    assert_eq!(stored["args"], json!(["-x"]));
    assert_eq!(stored["env"], json!(["A=secret"]));
    imported.reason(&format!("secret/kv: file, SHA-256 {}", "0".repeat(64)));
    assert!(!format!("{:?}", imported.report).contains("A=secret"));
    assert!(imported.row("plugins/secret/fetched/v1.0.0").is_none());
    assert_eq!(
        imported.left_out(),
        ["boxed/", "core/plugin-catalog/secret/boxed"]
    );
}

#[test]
fn a_mapping_selects_a_registered_plugin() {
    let records = vec![
        table("mounts", &[["a", "consul", ""], ["b", "nomad", ""]]),
        table("auth", &[["c", "consul", ""]]),
    ];
    let registered = [["secret", "p", "v1.10.0"], ["secret", "p", "v1.9.0"]];
    let flags = ["consul=p", "nomda=p"];
    let imported = run(Vault, &records, options(&flags, &registered));
    assert_eq!(imported.backend("a/").unwrap(), "p@v1.10.0");
    assert!(imported.reason("b/").contains("-plugin=nomad=NAME"));
    assert!(imported.reason("auth/c/").contains("-plugin=auth/consul="));
    assert!(imported.reason("secret/nomda").contains("no effect"));

    let source = snapshot(Vault, &records);
    for (flag, is_known) in [
        ("consul=p@1.9", true),
        ("consul=p@2", false),
        ("auth/consul=p", false),
    ] {
        let checked = options(&[flag], &registered).check(&source);
        assert_eq!(checked.is_ok(), is_known, "{flag}");
    }
    let dry_run = PluginOptions::new(vec!["consul=q".parse().unwrap()]).unwrap();
    assert_eq!(run(Vault, &records, dry_run).backend("a/").unwrap(), "q@");
}

#[test]
fn malformed_mappings_are_refused() {
    for text in ["a", "=b", "a=", "kms/a=b", "a=b@latest", "a=b/c", "auth/=b"] {
        assert!(text.parse::<PluginMapping>().is_err(), "{text}");
    }
    let twice = ["a=b", "secret/a=c"].map(|text| text.parse().unwrap());
    assert!(PluginOptions::new(twice.to_vec()).is_err());
}

#[test]
fn a_plugin_of_openbao_becomes_built_in_unless_it_is_kept() {
    let command = json!({"command": "openbao-plugin-secrets-aws"});
    let records = vec![
        entry("secret/prod/v1.0.0", command.clone()),
        entry("secret/prod/v2.0.0", command),
        table("mounts", &[["a", "prod", "v1.0.0"]]),
    ];
    for (flags, backend) in [
        (&[][..], "aws"),
        (&["prod=prod"], "prod@v1.0.0"),
        (&["prod=prod@2"], "prod@v2.0.0"),
    ] {
        let imported = run(OpenBao, &records, options(flags, &[]));
        assert_eq!(imported.backend("a/").unwrap(), backend);
        let entry = imported.row("plugins/secret/prod/v1.0.0");
        assert_eq!(entry.is_some(), !flags.is_empty());
        assert!(imported.report.is_complete());
    }
}

#[test]
fn below_the_feature_level_plugins_are_left_out() {
    let records = vec![
        entry("secret/p", json!({})),
        table("mounts", &[["a", "p", ""], ["b", "consul", ""]]),
        record("logical/a/key", json!(1)),
    ];
    let level = Feature::Plugins.level() - 1;
    let plugins = options(&["consul=p"], &[]);
    let imported = run_at(level, &snapshot(Vault, &records), plugins);
    assert_eq!(
        imported.left_out(),
        ["a/", "b/", "core/plugin-catalog/secret/p"]
    );
    assert!(imported.reason("b/").contains("upgrade finalize"));
    assert!(imported.row("data/key").is_none());
    assert!(imported.row("plugins/secret/p/-").is_none());
}

#[test]
fn leases_and_tokens_keep_what_the_plugin_needs() {
    let name = "n".repeat(24);
    let internal_data: Value = serde_json::from_str(r#"{"id":18446744073709551617}"#).unwrap();
    let secret = json!({"lease": HOUR, "renewable": true, "internal_data": internal_data});
    let auth = json!({"lease": HOUR, "renewable": true, "internal_data": {"password": "p"}, "alias": {"name": "ann"}, "group_aliases": [{"name": "staff"}]});
    let records = vec![
        entry("secret/p", json!({})),
        entry("auth/p", json!({})),
        table("mounts", &[["a", "p", ""]]),
        table("auth", &[["b", "p", ""]]),
        record(
            &format!("sys/expire/id/a/creds/app/{name}"),
            json!({"secret": secret, "data": {"password": "q"}, "expire_time": FUTURE}),
        ),
        record(
            "sys/token/id/hash",
            json!({"id": "token", "accessor": "x", "path": "auth/b/login/ann", "ttl": HOUR}),
        ),
        record(
            "sys/expire/id/auth/b/login/ann/hash",
            json!({"auth": auth, "expire_time": FUTURE}),
        ),
    ];
    let imported = run(Vault, &records, PluginOptions::default());
    assert!(imported.report.is_complete());
    let secret = imported.row(&format!("lease/{name}")).unwrap();
    assert_eq!(secret["path"], "creds/app");
    assert_eq!(secret["data"], r#"{"password":"q"}"#);
    assert_eq!(secret["internal_data"], r#"{"id":18446744073709551617}"#);
    let login = imported.row("login/hash").unwrap();
    assert_eq!(login["path"], "login/ann");
    assert_eq!(login["internal_data"], r#"{"password":"p"}"#);
    assert_eq!(login["alias"]["name"], "ann");
    assert_eq!(login["group_aliases"], json!(["staff"]));

    let internal = imported.items.iter().filter_map(|item| match item {
        ImportItem::Credential(credential) => match &**credential {
            ImportedCredential::Token(token) => Some(json!(token.entry.internal)),
            ImportedCredential::Lease(lease) => Some(json!(lease.internal)),
            ImportedCredential::Cubbyhole(_) => None,
        },
        _ => None,
    });
    assert_eq!(
        internal.collect::<Vec<_>>(),
        [
            json!({"plugin_login": "logical/b/login/hash"}),
            json!({"plugin_secret": name}),
        ]
    );
}

#[test]
fn restrictions_that_a_plugin_lacks_are_reported() {
    let quota = json!({"rate": 1, "mount_path": "auth/a/", "role": "r"});
    let records = vec![
        table("auth", &[["a", "approle", ""]]),
        record("sys/quotas/rate-limit/q", quota),
    ];
    let plugins = options(&["auth/approle=p"], &[["auth", "p", ""]]);
    let imported = run(Vault, &records, plugins);
    assert_eq!(imported.left_out(), ["quotas/rate-limit/q"]);
    imported.reason("user lockout");
}

#[test]
fn database_connections_keep_their_plugins() {
    let connection = |plugin: &str, version: &str| json!({"plugin_name": plugin, "plugin_version": version, "connection_details": {"auth_type": "x"}});
    let records = vec![
        entry("database/p/v1.0.0", json!({})),
        table("mounts", &[["db", "database", ""]]),
        record("logical/db/config/a", connection("p", "v1.0.0")),
        record("logical/db/config/b", connection("hana", "v2.0.1+builtin")),
        record("logical/db/config/c", connection("other", "")),
        record(
            "logical/db/role/r",
            json!({"db_name": "b", "credential_type": 1, "credential_config": {"key_bits": 2048}}),
        ),
    ];
    let imported = run(Vault, &records, options(&["database/hana=p"], &[]));
    assert_eq!(imported.left_out(), ["config/c"]);
    assert!(imported.reason("config/c").contains("database/other=NAME"));
    for path in ["config/a", "config/b"] {
        let stored = imported.row(path).unwrap().to_string();
        assert!(stored.contains("v1.0.0") && stored.contains("auth_type"));
    }
}

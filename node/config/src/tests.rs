//! Whole configurations: good ones, and tables of what each mistake says.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use ipnet::IpNet;
use proptest::prelude::*;
use strongroom_base::environment::Environment;
use strongroom_core::{ForwardedFor, MetricsAccess, mounts::LeaseLimits};
use strongroom_raft::SnapshotOptions;
use strongroom_telemetry::log_file::LogFileOptions;

use super::*;

mod cloud_seals;
mod kmip_listeners;
mod kmip_seal;
mod plugins;
mod top_level;
mod vault_files;

const GOOD: &str = r#"
listener "tcp" {
  address     = "127.0.0.1:8200"
  tls_disable = true
}
storage "raft" {
  path    = "data"
  node_id = "n1"
}
seal "pkcs11" {
  lib         = "/dev/null/none.so"
  token_label = "t"
  pin         = "1234"
  key_label   = "k"
}
"#;

struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        Self(tempfile::tempdir().unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    }

    fn path(&self) -> &Path {
        self.0.path()
    }
}

fn load_text(text: &str, variables: &[(&str, &str)]) -> Result<LoadedConfig, ServerConfigError> {
    let files = Files::new();
    let path = files.write("c.hcl", text);
    load(&[path], &Environment::from_pairs(variables))
}

/// Problems without the directory of the file.
fn problems(text: &str) -> Vec<String> {
    match load_text(text, &[]) {
        Ok(_) => Vec::new(),
        Err(error) => short(&error.errors),
    }
}

fn short(findings: &[report::ConfigDiagnostic]) -> Vec<String> {
    findings
        .iter()
        .map(|finding| {
            let line = finding.to_string();
            match line.find("c.hcl") {
                Some(at) => line[at..].to_owned(),
                None => line,
            }
        })
        .collect()
}

fn hsm(config: &ServerConfig) -> &HsmSeal {
    match &config.seal {
        SealSettings::Pkcs11(seal) => seal,
        SealSettings::Static(_)
        | SealSettings::Transit(_)
        | SealSettings::Cloud(_)
        | SealSettings::Kmip(_)
        | SealSettings::Shamir => panic!("no HSM"),
    }
}

/// [`GOOD`] with other settings of the seal.
fn with_seal(settings: &str) -> String {
    let (before, _) = GOOD.split_once("seal ").unwrap();
    format!("{before}seal \"pkcs11\" {{\n{settings}\n}}\n")
}

#[test]
fn the_files_and_other_settings_are_found_although_the_pin_is_unreadable() {
    let files = Files::new();
    let text = GOOD.replace("1234", "file:///dev/null/pin")
        + "entropy \"seal\" {\nmode = \"augmentation\"\n}";
    let paths = [files.write("c.hcl", &text)];
    let from_variables = [
        ("VAULT_HSM_PIN", "file:///dev/null/other"),
        ("VAULT_HSM_LIB", "/dev/null/none.so"),
    ];
    for (variables, path, is_in_configuration) in [
        (&from_variables[..0], "/dev/null/pin", true),
        (&from_variables[..], "/dev/null/other", false),
    ] {
        let environment = Environment::from_pairs(variables);
        assert!(load(&paths, &environment).is_err());
        let found = find_node_files(&paths, &environment);
        let secret = SecretFile {
            path: path.into(),
            is_in_configuration,
        };
        assert_eq!(found.secrets, [secret]);
        let config = load_without_seals(&paths, &environment).unwrap();
        assert_eq!(found.data_dir, Some(config.storage.path));
    }
}

#[test]
fn kms_libraries_of_all_files_are_combined_by_name() {
    let stanza = |name: &str, path: &str| {
        format!("kms_library \"pkcs11\" {{\nname = \"{name}\"\nlibrary = \"{path}\"\n}}\n")
    };
    let files = Files::new();
    let first = [
        GOOD.to_owned(),
        stanza("a", "/a.so"),
        stanza("b", "/old.so"),
    ]
    .concat();
    files.write("1.hcl", &first);
    files.write("2.hcl", &stanza("B", "/b.so"));
    files.write("3.hcl", &stanza("c", "/c.so"));
    let loaded = load(&[files.path().to_owned()], &Environment::empty()).unwrap();
    let libraries = loaded.config.kms_libraries.iter();
    let paths: Vec<_> = libraries.map(|library| library.path.clone()).collect();
    assert_eq!(paths, ["/a.so", "/b.so", "/c.so"].map(PathBuf::from));

    let twice = [first, stanza("a", "/other.so")].concat();
    assert!(problems(&twice)[0].contains("another kms_library has this name"));
}

#[test]
fn an_invalid_kms_library_of_an_earlier_file_is_ignored() {
    let stanza =
        |path: &str| format!("kms_library \"pkcs11\" {{\nname = \"a\"\nlibrary = \"{path}\"\n}}\n");
    let files = Files::new();
    let first = [GOOD.to_owned(), stanza("CHANGE_ME")].concat();
    files.write("1.hcl", &first);
    files.write("2.hcl", &stanza("/a.so"));
    let loaded = load(&[files.path().to_owned()], &Environment::empty()).unwrap();
    assert_eq!(loaded.config.kms_libraries.len(), 1);
    let mut warnings = loaded.warnings.iter();
    assert!(warnings.any(|warning| warning.message.contains("kms_library is ignored")));
    assert!(problems(&first)[0].contains("kms_library needs library"));
}

#[test]
fn a_pkcs11_uri_stands_for_settings() {
    let uri = "pkcs11:model=M;manufacturer=A%20B;serial=07;object=k%3b;id=%00%ff;type=secret-key?module-path=/dev/null/x.so";
    let files = Files::new();
    let source = format!(
        "pin-source=file:{}",
        files.write("pin", "env://1&\n").display()
    );
    for pin in ["pin-value=env://1%26", &source] {
        let text = with_seal(&format!(
            "uri = \"{uri}&{pin}\"\nmechanism = 0\ndisable_software_encryption = true"
        ));
        let config = load_text(&text, &[("BAO_HSM_SERIAL", "08")])
            .unwrap()
            .config;
        let seal = hsm(&config);
        assert_eq!(
            (seal.pin.as_str(), seal.key_label.as_str()),
            ("env://1&", "k;")
        );
        assert_eq!(seal.key_id, Some(vec![0, 255]));
        assert_eq!(seal.token_filter.serial.as_deref(), Some("08"));
        assert_eq!(seal.token_filter.manufacturer.as_deref(), Some("A B"));
        assert_eq!(
            (seal.mechanism, seal.rsa_encrypt_local),
            (None, Some(false))
        );
    }
    for (uri, want) in [
        ("hunter2", "must begin"),
        ("pkcs11:hunter2", "without ="),
        ("pkcs11:hunter2=x", "supports only the attributes"),
        ("pkcs11:type=cert", "supports only the attributes"),
        ("pkcs11:?pin-value=hunter2%", "%25"),
        ("pkcs11:?pin-value=hunter2;token=t", "must have &"),
        ("pkcs11:?pin-source=|hunter2", "absolute path"),
        ("pkcs11:object=other", "key_label is set twice"),
    ] {
        let said = problems(&with_seal(&format!("uri = \"{uri}\"\nkey_label = \"k\""))).join("\n");
        assert!(said.contains(want) && !said.contains("hunter2"), "{said}");
    }
}

#[test]
fn entropy_augmentation_needs_an_hsm() {
    let stanza = "entropy \"seal\" { mode = \"augmentation\" }\n";
    let text = format!("{GOOD}{stanza}");
    assert!(load_text(&text, &[]).unwrap().config.augments_entropy);
    assert!(!load_text(GOOD, &[]).unwrap().config.augments_entropy);
    assert!(problems(&text.replace("augmentation", "only"))[0].contains("the only supported"));
    let (without_seal, _) = GOOD.split_once("seal ").unwrap();
    assert!(problems(&format!("{without_seal}{stanza}"))[0].contains("needs seal"));
}

fn pair(files: &Files) -> (PathBuf, PathBuf) {
    let made = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
    (
        files.write("cert.pem", &made.cert.pem()),
        files.write("key.pem", &made.signing_key.serialize_pem()),
    )
}

#[test]
fn a_small_file_gets_vaults_defaults() {
    let loaded = load_text(GOOD, &[]).unwrap();
    let config = loaded.config;
    assert_eq!(config.api_addr, "http://127.0.0.1:8200");
    assert_eq!(config.cluster_addr, "https://127.0.0.1:8201");
    assert_eq!(config.cluster_host_port(), "127.0.0.1:8201");
    assert_eq!(
        config.cluster_listen_addresses(),
        ["127.0.0.1:8201".parse().unwrap()]
    );
    let listener = &config.listeners[0];
    assert!(listener.tls.is_none());
    assert_eq!(listener.max_request_size, Some(32 << 20));
    assert_eq!(listener.max_request_duration, Duration::from_secs(90));
    assert_eq!(config.storage.node_id, "n1");
    assert_eq!(config.storage.performance_multiplier, 1);
    assert_eq!(config.storage.max_entry_size, 1 << 20);
    assert_eq!(config.storage.snapshots, SnapshotOptions::default());
    let seal = hsm(&config);
    assert_eq!(*seal.pin, "1234");
    assert_eq!(seal.max_parallel, 4);
    assert!(!seal.generate_key);
    assert_eq!(seal.pin_guard_path, Path::new("data/hsm-pin-guard"));
    assert!(!config.disable_mlock);
    // The module is not there yet: odd, but a node waits for its HSM.
    assert_eq!(loaded.warnings.len(), 1, "{:?}", loaded.warnings);
}

#[test]
fn load_balancers_are_believed_when_they_are_listed() {
    let with = |lines: &str| {
        GOOD.replace(
            "tls_disable = true",
            &format!("tls_disable = true\n{lines}"),
        )
    };
    let listener = |lines: &str| {
        load_text(&with(lines), &[])
            .unwrap()
            .config
            .listeners
            .remove(0)
    };
    let nets = |text: &str| -> Vec<IpNet> {
        text.split_whitespace()
            .map(|one| one.parse().unwrap())
            .collect()
    };
    let none = listener("");
    assert_eq!(
        (none.forwarded_for, none.proxy_protocol),
        (ForwardedFor::default(), None)
    );
    let all = listener(
        r#"
        x_forwarded_for_authorized_addrs = "10.0.0.1, 10.1.0.0/16"
        x_forwarded_for_hop_skips = "1"
        x_forwarded_for_reject_not_authorized = true
        x_forwarded_for_reject_not_present = "true"
        x_forwarded_for_client_cert_header = "X-Client-Cert"
        x_forwarded_for_client_cert_header_decoders = "URL,DER"
        proxy_protocol_behavior = "deny_unauthorized"
        proxy_protocol_authorized_addrs = ["::1", "10.0.0.1"]
        "#,
    );
    let forwarded_for = ForwardedFor {
        authorized_addrs: nets("10.0.0.1/32 10.1.0.0/16"),
        hop_skips: 1,
        reject_not_authorized: true,
        reject_not_present: true,
        client_cert_header: Some(http::HeaderName::from_static("x-client-cert")),
    };
    assert_eq!(all.forwarded_for, forwarded_for);
    let addresses = nets("::1/128 10.0.0.1/32");
    assert_eq!(
        all.proxy_protocol,
        Some(ProxyProtocolPolicy::Authorized {
            addresses,
            deny_unauthorized: true
        })
    );
    let always = listener(r#"proxy_protocol_behavior = "use_always""#);
    assert_eq!(always.proxy_protocol, Some(ProxyProtocolPolicy::UseAlways));
    for (lines, want) in [
        (
            r#"proxy_protocol_behavior = "sometimes""#,
            "must be use_always, allow_authorized or deny_unauthorized",
        ),
        (
            r#"proxy_protocol_behavior = "allow_authorized""#,
            "needs proxy_protocol_authorized_addrs",
        ),
        (
            r#"x_forwarded_for_authorized_addrs = "lb.example.com""#,
            "not an IP address or a CIDR block",
        ),
        (
            "x_forwarded_for_authorized_addrs = [1]",
            "must be a list of strings",
        ),
        (
            r#"x_forwarded_for_client_cert_header = "a b""#,
            "not a valid header name",
        ),
        (
            r#"x_forwarded_for_client_cert_header_decoders = "HEX""#,
            "expected BASE64, DER, URL",
        ),
        (
            "x_forwarded_for_hop_skips = -1",
            "a whole number from 0 to 100",
        ),
    ] {
        let found = problems(&with(lines));
        assert!(
            found.len() == 1 && found[0].contains(want),
            "{lines}: {found:?}"
        );
    }
    for lines in [
        "x_forwarded_for_hop_skips = 1",
        r#"proxy_protocol_authorized_addrs = "10.0.0.1""#,
    ] {
        let warnings = load_text(&with(lines), &[]).unwrap().warnings;
        assert!(
            short(&warnings)
                .iter()
                .any(|one| one.contains("has no effect without")),
            "{lines}"
        );
    }
}

#[test]
fn everything_is_read() {
    let files = Files::new();
    let (cert, key) = pair(&files);
    let (cert, key) = (cert.display(), key.display());
    let pin = files.write("pin", "9876\n");
    let text = format!(
        r#"
listener "tcp" {{
  address = "127.0.0.1:8300"
  cluster_address = "127.0.0.1:8400"
  tls_cert_file = "{cert}"
  tls_key_file = "{key}"
  tls_min_version = "tls13"
  tls_client_ca_file = "{cert}"
  tls_require_and_verify_client_cert = "true"
  max_request_size = "-1"
  max_request_duration = "2m"
  http_read_timeout = 45
}}
listener "tcp" {{
  address = "[::1]:8300"
  tls_disable = 1
}}
storage "raft" {{
  path = "/d"
  node_id = "n1"
  performance_multiplier = "1"
  trailing_logs = "500"
  snapshot_threshold = 1000
  snapshot_interval = "90s"
  retry_join {{
    leader_api_addr = "https://10.0.0.2:8200/"
    leader_ca_cert_file = "{cert}"
    leader_client_cert_file = "{cert}"
    leader_client_key_file = "{key}"
    leader_tls_servername = "vault"
  }}
  retry_join {{
    leader_api_addr = "http://10.0.0.3:8200"
  }}
}}
seal "pkcs11" {{
  lib = "/dev/null/none.so"
  slot = 3
  pin = "file://{}"
  key_label = "k"
  hmac_key_label = "h"
  key_id = "0x0a"
  mechanism = "0x1085"
  generate_key = "true"
  max_parallel = 2
}}
api_addr = "https://vault.example:8200"
cluster_name = "c"
log_level = "warn"
log_format = "json"
disable_mlock = "true"
default_lease_ttl = "1h"
max_lease_ttl = 7200
pid_file = "/run/x.pid"
"#,
        pin.display()
    );
    let path = files.write("c.hcl", &text);
    let LoadedConfig { config, warnings } = load(&[path], &Environment::from_pairs(&[])).unwrap();
    let [first, second] = &config.listeners[..] else {
        panic!("two listeners")
    };
    let tls = first.tls.as_ref().unwrap();
    assert_eq!(tls.min_version, TlsVersion::Tls13);
    assert!(matches!(tls.client_auth, TlsClientAuth::Required { .. }));
    for (line, want) in [
        ("", TlsClientAuth::Requested),
        ("tls_disable_client_certs = true", TlsClientAuth::Off),
    ] {
        let (cert, key) = pair(&files);
        let tls = format!(
            "tls_cert_file = \"{}\"\ntls_key_file = \"{}\"\n{line}",
            cert.display(),
            key.display()
        );
        let text = GOOD.replace("tls_disable = true", &tls);
        assert!(text.contains("tls_cert_file"));
        let listener = load_text(&text, &[]).unwrap().config.listeners.remove(0);
        assert_eq!(listener.tls.unwrap().client_auth, want, "{line}");
    }
    assert_eq!(first.max_request_size, None);
    assert_eq!(first.max_request_duration, Duration::from_secs(120));
    let timeouts = HttpTimeouts {
        read_header: Duration::from_secs(10),
        idle: Duration::from_secs(300),
        read: Some(Duration::from_secs(45)),
        write: None,
    };
    assert_eq!(first.timeouts, timeouts);
    assert!(second.tls.is_none());
    assert_eq!(config.cluster_listen_addresses().len(), 2);
    assert_eq!(config.cluster_addr, "https://vault.example:8201");
    assert_eq!(config.storage.performance_multiplier, 1);
    let snapshots = SnapshotOptions {
        threshold: 1000,
        interval: Duration::from_secs(90),
        trailing_logs: 500,
        // What was asked for is kept, whatever it weighs.
        trailing_bytes: u64::MAX,
        ..SnapshotOptions::default()
    };
    assert_eq!(config.storage.snapshots, snapshots);
    let joins = &config.storage.retry_join;
    assert!(joins[0].target.matches_url("https://10.0.0.2:8200"));
    let tls = joins[0].validated_tls_settings().unwrap();
    assert_eq!(tls.server_name.as_deref(), Some("vault"));
    assert!(tls.client_identity.is_some() && tls.ca.is_some());
    assert!(joins[1].target.matches_url("http://10.0.0.3:8200"));
    let seal = hsm(&config);
    assert_eq!((seal.slot, seal.max_parallel), (Some(3), 2));
    assert_eq!(*seal.pin, "9876");
    assert_eq!(seal.mechanism, Some(ConfiguredMechanism::AesCbcPadHmac));
    assert_eq!(seal.key_id.as_deref(), Some(&[10][..]));
    assert!(seal.generate_key && config.disable_mlock);
    assert_eq!(config.log_level, LogLevel::Warn);
    assert_eq!(config.log_format, LogFormat::Json);
    let LeaseLimits { default, longest } = config.lease_limits;
    assert_eq!((default, longest), (3600, 7200));
    let odd: Vec<_> = warnings.iter().map(|w| w.message.as_str()).collect();
    assert!(!odd.iter().any(|what| what.contains("http_")), "{odd:?}");
}

#[test]
fn json_in_every_shape() {
    let seal = r#"{"pkcs11":{"lib":"/dev/null/x.so","slot":"0","pin":"1","key_label":"k"}}"#;
    for (listener, storage) in [
        (
            r#"{"tcp":{"tls_disable":true}}"#,
            r#"{"raft":{"path":"d","node_id":"n"}}"#,
        ),
        (
            r#"[{"tcp":{"tls_disable":"true"}}]"#,
            r#"[{"raft":[{"path":"d","node_id":"n"}]}]"#,
        ),
        (
            r#"{"tcp":[{"tls_disable":1}]}"#,
            r#"{"raft":{"path":"d","node_id":"n","retry_join":[{"leader_api_addr":"http://a:1"}]}}"#,
        ),
        (
            r#"[{"type":"tcp","tls_disable":1}]"#,
            r#"{"raft":{"path":"d","node_id":"n","retry_join":{"leader_api_addr":"http://a:1"}}}"#,
        ),
    ] {
        for key in ["storage", "backend"] {
            let text =
                format!(r#"{{"listener":{listener},"{key}":{storage},"seal":{seal},"ui":true}}"#);
            let loaded = load_text(&text, &[]).unwrap_or_else(|error| panic!("{text}: {error}"));
            assert_eq!(loaded.config.storage.node_id, "n");
            assert_eq!(loaded.config.listeners.len(), 1);
        }
    }
}

#[test]
fn every_mistake_is_reported_at_once_with_its_place() {
    let text = r#"listener "tcp" {
  adress = "127.0.0.1:8200"
  tls_disable = "maybe"
  max_request_duration = "soon"
}
storage "raft" {
  node_id = "a b"
  performance_multiplier = 11
  snapshot_interval = "1ms"
  retry_join {
    auto_join = "provider=aws"
  }
}
seal "pkcs11" {
  lib = "libsofthsm2.so"
  mechanism = "0x0001"
}
api_addr = "127.0.0.1:8200"
uii = true
"#;
    let want = [
        r#"2:3: listener "tcp": adress is not a known setting; did you mean address?"#,
        r#"3:17: listener "tcp": tls_disable must be true or false"#,
        r#"4:26: listener "tcp": max_request_duration must be a duration such as "30s" or "1h""#,
        r#"6:9: storage "raft": path must be set to the data directory"#,
        r#"7:13: storage "raft": node_id must not contain spaces or control characters"#,
        r#"8:28: storage "raft": performance_multiplier must be a whole number from 0 to 10"#,
        r#"9:23: storage "raft": snapshot_interval must be from 5ms to 24h"#,
        "11:17: retry_join: auto_join: tag_key must be set",
        r#"14:6: seal "pkcs11": key_label must be set"#,
        r#"14:6: seal "pkcs11": pin must be set (the PIN, or file://PATH, env://NAME, string://PIN)"#,
        r#"14:6: seal "pkcs11": slot, token_label or serial must be set"#,
        r#"15:9: seal "pkcs11": lib must be a path, with at least one /"#,
        r#"16:15: seal "pkcs11": mechanism: CKM_AES_CBC (0x1082) and CKM_RSA_PKCS (0x0001) are vulnerable to padding attacks and not supported; use 0x1087, 0x1085 or 0x0009"#,
        "18:12: api_addr must be a URL such as https://host:8200",
        "19:1: uii is not a known setting; did you mean ui?",
    ]
    .map(|line| format!("c.hcl:{line}"));
    assert_eq!(problems(text), want);
}

#[test]
fn vaults_other_settings_are_warnings() {
    let text = format!(
        "{GOOD}disable_indexing = true\nplugin_file_uid = 1\nlicense_path = \"x\"\nplugin \"kms\" \"pkcs11\" {{\n}}\n"
    );
    let loaded = load_text(&text, &[]).unwrap();
    let said = short(&loaded.warnings).join("\n");
    for name in [
        "disable_indexing",
        "plugin_file_uid",
        "license_path",
        "plugin",
    ] {
        assert!(
            said.contains(&format!(": {name} has no effect: ")),
            "{name} in {said}"
        );
    }
}

#[test]
fn usage_gauges_can_be_tuned_and_disabled() {
    for (setting, seconds, series, warns) in [
        ("", Some(600), 500, false),
        ("usage_gauge_period = \"5m\"", Some(300), 500, false),
        ("usage_gauge_period = \"none\"", None, 500, false),
        ("usage_gauge_period = 0", None, 500, false),
        ("usage_gauge_period = \"soon\"", Some(600), 500, true),
        ("maximum_gauge_cardinality = 7", Some(600), 7, false),
        ("maximum_gauge_cardinality = 0", Some(600), 500, false),
        ("maximum_gauge_cardinality = -1", Some(600), 500, true),
    ] {
        let loaded = load_text(&format!("{GOOD}telemetry {{\n{setting}\n}}\n"), &[]).unwrap();
        let telemetry = &loaded.config.telemetry;
        let period = telemetry.usage_gauge_period.map(|period| period.as_secs());
        let warned = short(&loaded.warnings).join("\n").contains("gauge");
        assert_eq!(
            (period, telemetry.maximum_gauge_cardinality, warned),
            (seconds, series, warns),
            "{setting}"
        );
    }
}

#[test]
fn telemetry_is_vaults() {
    let open = |inside: &str| {
        GOOD.replace(
            "tls_disable = true",
            &format!("tls_disable = true\n{inside}"),
        )
    };
    let text = format!(
        "{}telemetry {{\n  prometheus_retention_time = \"0s\"\n  disable_hostname = true\n  metrics_prefix = \"bank\"\n  \
         enable_hostname_label = true\n  stackdriver_location = \"a\"\n  circonus_check_id = 1\n}}\n",
        open("telemetry {\n unauthenticated_metrics_access = \"true\"\n}")
    );
    let loaded = load_text(&text, &[]).unwrap();
    let telemetry = &loaded.config.telemetry;
    assert_eq!(
        (
            telemetry.prometheus_enabled,
            telemetry.metrics_prefix.as_str(),
            telemetry.enable_hostname_label
        ),
        (false, "bank", true)
    );
    assert_eq!(
        loaded.config.listeners[0].metrics_access,
        MetricsAccess::Everybody
    );
    let said = short(&loaded.warnings).join("\n");
    for name in ["stackdriver_location", "circonus_check_id"] {
        assert!(
            said.contains(&format!("telemetry: {name} has no effect: ")),
            "{said}"
        );
    }
    assert!(!said.contains("disable_hostname"), "{said}");

    let plain = load_text(GOOD, &[]).unwrap().config;
    assert_eq!(plain.telemetry, TelemetryConfig::default());
    assert_eq!(plain.listeners[0].metrics_access, MetricsAccess::Token);
    let closed = open("telemetry {\n disallow_metrics = true\n}");
    assert_eq!(
        load_text(&closed, &[]).unwrap().config.listeners[0].metrics_access,
        MetricsAccess::Nobody
    );

    for (text, want) in [
        (
            "telemetry {\n  prometheus_retention_time = \"soon\"\n}\n",
            "prometheus_retention_time must be a duration",
        ),
        (
            "telemetry {\n  metrics_prefix = \"a-b\"\n}\n",
            "metrics_prefix can contain only letters",
        ),
        (
            "telemetry {\n  retention = 1\n}\n",
            "retention is not a known setting",
        ),
        (
            "telemetry {\n}\ntelemetry {\n}\n",
            "telemetry is configured twice",
        ),
    ] {
        let said = problems(&format!("{GOOD}{text}")).join("\n");
        assert!(said.contains(want), "{want} in {said}");
    }
}

#[test]
fn the_environment_goes_before_the_file() {
    let variables = [
        ("VAULT_API_ADDR", "https://env:1"),
        ("BAO_API_ADDR", "https://bao:1"),
        ("BAO_CLUSTER_ADDR", "https://env:2"),
        ("VAULT_RAFT_NODE_ID", "env-node"),
        ("STRONGROOM_RAFT_PATH", "env-path"),
        ("VAULT_LOG_LEVEL", "debug"),
        ("VAULT_HSM_PIN", "from-env"),
        ("BAO_HSM_TOKEN_LABEL", "env-token"),
        ("STRONGROOM_HSM_GENERATE_KEY", "true"),
        ("VAULT_HSM_SLOT", ""),
    ];
    let config = load_text(GOOD, &variables).unwrap().config;
    assert_eq!(config.api_addr, "https://env:1");
    assert_eq!(config.cluster_addr, "https://env:2");
    assert_eq!(config.storage.node_id, "env-node");
    assert_eq!(config.storage.path, Path::new("env-path"));
    assert_eq!(config.log_level, LogLevel::Debug);
    let seal = hsm(&config);
    assert_eq!(*seal.pin, "from-env");
    assert_eq!(seal.token_label.as_deref(), Some("env-token"));
    assert_eq!(seal.slot, None);
    assert!(seal.generate_key);

    let error = load_text(GOOD, &[("VAULT_API_ADDR", "nonsense")]).unwrap_err();
    assert_eq!(
        error.to_string(),
        "environment variable VAULT_API_ADDR: api_addr must be a URL such as https://host:8200"
    );
}

#[test]
fn the_seal_can_come_from_the_environment_alone() {
    let text = GOOD.split("seal").next().unwrap();
    let variables = [
        ("VAULT_SEAL_TYPE", "pkcs11"),
        ("VAULT_HSM_LIB", "/dev/null/x.so"),
        ("VAULT_HSM_SLOT", "7"),
        ("VAULT_HSM_PIN", "env://THE_PIN"),
        ("THE_PIN", "4711"),
        ("VAULT_HSM_KEY_LABEL", "k"),
    ];
    let config = load_text(text, &variables).unwrap().config;
    assert_eq!(
        (hsm(&config).slot, hsm(&config).pin.as_str()),
        (Some(7), "4711")
    );
    // Neither says anything: operators unseal.
    for (text, variables) in [
        (text.to_owned(), &[][..]),
        (format!("{text}seal \"shamir\" {{}}"), &[]),
        (text.to_owned(), &[("VAULT_SEAL_TYPE", "shamir")]),
    ] {
        let config = load_text(&text, variables).unwrap().config;
        assert!(matches!(config.seal, SealSettings::Shamir), "{text}");
    }
}

#[test]
fn pin_references() {
    let with = |pin: &str| GOOD.replace("\"1234\"", &format!("{pin:?}"));
    let literal = load_text(&with("string://env://x"), &[]).unwrap();
    assert_eq!(*hsm(&literal.config).pin, "env://x");
    for (pin, want) in [
        ("", "pin must be set"),
        ("env://NOT_SET", "NOT_SET is not set"),
        ("file:///nonexistent/pin", "cannot be read"),
        ("string://", "pin must not be empty"),
    ] {
        let found = problems(&with(pin));
        assert!(
            found.len() == 1 && found[0].contains(want),
            "{pin}: {found:?}"
        );
    }
    let shown = format!("{:?}", load_text(GOOD, &[]).unwrap());
    assert!(!shown.contains("1234"), "{shown}");
}

#[test]
fn single_mistakes() {
    for (from, to, want) in [
        (
            "listener \"tcp\"",
            "listener \"udp\"",
            "c.hcl:2:10: listener \"udp\" is not supported; use listener \"tcp\", \"unix\" or \"kmip\"",
        ),
        (
            "storage \"raft\"",
            "storage \"rafts\"",
            "c.hcl:6:9: storage \"rafts\" is not a known storage type; use storage \"raft\"",
        ),
        (
            "seal \"pkcs11\"",
            "seal \"ocikms\"",
            "c.hcl:10:6: seal \"ocikms\" is not supported; use seal \"pkcs11\", \"awskms\", \"gcpckms\", \"azurekeyvault\", \"kmip\", \"transit\", \"static\" or \"shamir\"",
        ),
        (
            "tls_disable = true",
            "",
            "c.hcl:2:10: listener \"tcp\": tls_cert_file must be set (or tls_disable = true)",
        ),
        (
            "token_label = \"t\"",
            "",
            "c.hcl:10:6: seal \"pkcs11\": slot, token_label or serial must be set",
        ),
        (
            "token_label = \"t\"",
            "slot = \"x\"",
            "c.hcl:12:10: seal \"pkcs11\": slot must be a slot number",
        ),
        (
            "127.0.0.1:8200",
            "127.0.0.1",
            "c.hcl:3:17: listener \"tcp\": address must be host:port; the port is missing",
        ),
        (
            "\"data\"",
            "[1]",
            "c.hcl:7:13: storage \"raft\": path must be a string, not a list",
        ),
        (
            "\"1234\"",
            "\"user:${PIN}\"",
            "c.hcl:13:17: pin: ${…} is not expanded; write env://NAME for a variable, or string://PIN if this is the PIN",
        ),
        (
            "\"data\"",
            "dir()",
            "c.hcl:7:13: not valid HCL: a string must be in quotes",
        ),
        (
            "key_label   = \"k\"",
            "key_label   = \"k\"\n  nonsense = 1",
            "c.hcl:15:3: seal \"pkcs11\": nonsense is not a known setting",
        ),
        (
            "\nstorage",
            "\nha_storage \"raft\" {\n}\nstorage",
            "c.hcl:6:1: ha_storage is not supported: storage \"raft\" already provides high availability",
        ),
        (
            "\nstorage",
            "\nlog_level = \"loud\"\nstorage",
            "c.hcl:6:13: log_level must be trace, debug, info, warn or error",
        ),
        (
            "\nstorage",
            "\ndefault_lease_ttl = \"1000h\"\nstorage",
            "c.hcl:6:21: default_lease_ttl must not be longer than max_lease_ttl (768h unless set)",
        ),
        (
            "\nstorage",
            "\nstorage \"raft\" {\n  path = \"b\"\n}\nstorage",
            "c.hcl:9:9: storage is configured twice",
        ),
    ] {
        let text = GOOD.replacen(from, to, 1);
        let found = problems(&text);
        assert!(found.iter().any(|p| p == want), "{to:?} gave {found:#?}");
    }
}

#[test]
fn tls_files_are_tried() {
    let files = Files::new();
    let (cert, key) = pair(&files);
    let other = rcgen::generate_simple_self_signed(vec!["x".to_owned()]).unwrap();
    let other_key = files.write("other.pem", &other.signing_key.serialize_pem());
    let junk = files.write("junk.pem", "junk");
    let tls = |cert: &Path, key: &Path| {
        let (cert, key) = (cert.display(), key.display());
        GOOD.replace(
            "tls_disable = true",
            &format!("tls_cert_file = \"{cert}\"\ntls_key_file = \"{key}\""),
        )
    };
    assert_eq!(problems(&tls(&cert, &key)), Vec::<String>::new());
    for (cert, key, want) in [
        (&cert, &other_key, "is not the key of the certificate"),
        (&junk, &key, "contains no PEM certificate"),
        (&cert, &junk, "contains no unencrypted PEM private key"),
        (&files.path().join("none"), &key, "cannot be read"),
    ] {
        let found = problems(&tls(cert, key));
        assert!(
            found.len() == 1 && found[0].contains(want),
            "{want}: {found:?}"
        );
    }
}

#[test]
fn files_and_directories_merge() {
    let files = Files::new();
    files.write("10-base.hcl", GOOD);
    files.write("20-more.json", r#"{"log_level":"warn","cluster_name":"a","listener":{"tcp":{"address":"127.0.0.1:9000","tls_disable":true}}}"#);
    files.write("30-last.hcl", "cluster_name = \"b\"\n");
    files.write("README.txt", "not read");
    let dir = files.path().to_owned();
    let config = load(&[dir], &Environment::from_pairs(&[])).unwrap().config;
    assert_eq!(config.cluster_name.as_deref(), Some("b"));
    assert_eq!(config.log_level, LogLevel::Warn);
    assert_eq!(config.listeners.len(), 2);

    let empty = tempfile::tempdir().unwrap();
    let error = load(&[empty.path().to_owned()], &Environment::from_pairs(&[])).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("contains no *.hcl or *.json file")
    );
    let error = load(
        &[PathBuf::from("/nonexistent/c.hcl")],
        &Environment::from_pairs(&[]),
    )
    .unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("/nonexistent/c.hcl:1:1: cannot be read")
    );
    assert!(load(&[], &Environment::from_pairs(&[])).is_err());
}

#[test]
fn syntax_errors_have_a_place() {
    for (text, want) in [
        ("listener \"tcp\" {\n  address = \n}\n", "c.hcl:3:1:"),
        ("a = \"x", "c.hcl:1:"),
        ("{\"a\": }", "c.hcl:1:"),
        ("{\n \"a\": 1,\n \"b\" 2}", "c.hcl:3:"),
        ("a = 1\n\"ä\" = [1 2]\n", "c.hcl:2:10:"),
    ] {
        let found = problems(text);
        assert!(
            found[0].starts_with(want) && found[0].contains("not valid"),
            "{text:?}: {found:?}"
        );
    }
    let twice = r#"{"cluster_name":"a","cluster_name":"b"}"#;
    assert!(problems(twice).contains(&"c.hcl:1:21: cluster_name is set twice".to_owned()));
}

#[test]
fn a_name_is_made_up_once() {
    let files = Files::new();
    let data = files.path().join("data");
    let text = GOOD
        .replace("  node_id = \"n1\"\n", "")
        .replace("\"data\"", &format!("{:?}", data.display().to_string()));
    let path = files.write("c.hcl", &text);
    let load_it = || {
        load(std::slice::from_ref(&path), &Environment::from_pairs(&[]))
            .unwrap()
            .config
            .storage
    };
    let first = load_it();
    assert!(first.node_id_is_new && first.node_id.len() == 36);
    assert!(!data.exists(), "a check writes nothing");
    first.persist_node_id().unwrap();
    let second = load_it();
    assert_eq!(second.node_id, first.node_id);
    assert!(!second.node_id_is_new);
    second.persist_node_id().unwrap();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn no_text_panics(text in ".{0,300}") {
        let mut report = report::ConfigReport::default();
        for name in ["c.hcl", "c.json"] {
            let source = syntax::ConfigSource { file_index: 0, name: name.into(), text: &text };
            let entries = syntax::parse(&source, &mut report);
            check::build_config(entries, &Environment::from_pairs(&[]), &mut report);
        }
    }

    /// Near misses: a good file with something cut out and something put in.
    #[test]
    fn no_edit_panics(cut in 0..GOOD.len(), len in 0usize..40, put in "[-a-z0-9\"{}=\\[\\]$%<\n ]{0,12}") {
        let end = (cut + len).min(GOOD.len());
        let text = format!("{}{put}{}", &GOOD[..cut], &GOOD[end..]);
        let mut report = report::ConfigReport::default();
        let source = syntax::ConfigSource { file_index: 0, name: "c.hcl".into(), text: &text };
        let entries = syntax::parse(&source, &mut report);
        let config = check::build_config(entries, &Environment::from_pairs(&[]), &mut report);
        prop_assert!(config.is_some() || !report.errors.is_empty());
    }
}

const STATIC: &str = r#"
listener "tcp" {
  address     = "127.0.0.1:8200"
  tls_disable = true
}
storage "inmem" {}
seal "static" {
  current_key_id = "2026-1"
  current_key    = "KEY"
}
"#;

#[test]
fn keys_without_an_hsm() {
    let files = Files::new();
    let raw = files.write("raw.key", &"k".repeat(32));
    let hex = "6b".repeat(32);
    let ids = |loaded: &LoadedConfig| match &loaded.config.seal {
        SealSettings::Static(keys) => keys.iter().map(|key| key.id().to_owned()).collect(),
        SealSettings::Pkcs11(_)
        | SealSettings::Transit(_)
        | SealSettings::Cloud(_)
        | SealSettings::Kmip(_)
        | SealSettings::Shamir => Vec::new(),
    };
    let more = |lines: &str| STATIC.replace("KEY\"", &format!("{hex}\"\n{lines}"));
    for text in [
        STATIC.replace("KEY", &hex),
        STATIC.replace("KEY", &format!("file://{}", raw.display())),
        STATIC.replace("KEY", "env://A_KEY"),
    ] {
        let loaded = load_text(&text, &[("A_KEY", &hex)]).unwrap();
        assert_eq!(ids(&loaded), ["2026-1"]);
        assert!(loaded.config.storage.is_temporary);
        let warned = short(&loaded.warnings).join("\n");
        for warning in ["all data is lost", "no HSM protects the keys"] {
            assert!(warned.contains(warning), "{warned}");
        }
    }
    // hvac's own file for a server with TLS, but for that.
    let plain =
        "backend \"inmem\" {\n}\nlistener \"tcp\" {\n  tls_disable = 1\n}\ndisable_mlock = true\n";
    let variables = [
        ("BAO_SEAL_TYPE", "static"),
        ("BAO_STATIC_SEAL_CURRENT_KEY_ID", "a"),
        ("BAO_STATIC_SEAL_CURRENT_KEY", hex.as_str()),
    ];
    assert_eq!(ids(&load_text(plain, &variables).unwrap()), ["a"]);
    let by_itself = load_text(plain, &[]).unwrap().config.seal;
    assert!(matches!(by_itself, SealSettings::Shamir), "never by itself");
    let rotated = more("previous_key_id = \"2025-1\"\nprevious_key = \"OLD\"");
    let environment = [("BAO_STATIC_SEAL_PREVIOUS_KEY", "6c".repeat(32))];
    let environment = environment.each_ref().map(|(n, v)| (*n, v.as_str()));
    let loaded = load_text(&rotated, &environment).unwrap();
    assert_eq!(ids(&loaded), ["2026-1", "2025-1"]);

    for (text, want) in [
        (
            STATIC.replace("KEY", "short"),
            "current_key must be 32 bytes",
        ),
        (STATIC.replace("KEY", "env://NONE"), "NONE is not set"),
        (
            STATIC.replace("KEY", ""),
            "current_key_id needs current_key",
        ),
        (
            STATIC.replace("2026-1", ""),
            "current_key needs current_key_id",
        ),
        (
            more("previous_key_id = \"a\""),
            "previous_key_id needs previous_key",
        ),
        (
            more(&format!(
                "previous_key_id = \"a\"\nprevious_key = \"{hex}\""
            )),
            "exactly one ID",
        ),
        (more("curent_key = \"\""), "did you mean current_key?"),
        (
            GOOD.replace("\"raft\"", "\"inmem\"").replace("path ", "#"),
            "cannot record rejected PINs",
        ),
    ] {
        let found = problems(&text);
        assert!(
            found.iter().any(|one| one.contains(want)),
            "{want}: {found:?}"
        );
        assert!(!found.join("").contains(&hex), "{found:?}");
    }
}

#[test]
fn a_development_server_takes_more_settings_and_no_other_storage() {
    let files = Files::new();
    let settings = serde_json::json!({
        "storage": {"inmem": {}},
        "seal": {"static": {"current_key_id": "dev", "current_key": "6b".repeat(32)}},
        "listener": {"tcp": {"address": "127.0.0.1:8300", "tls_disable": true}},
    })
    .to_string();
    let none = Environment::from_pairs(&[]);
    let alone = load_development(&settings, &[], &none).unwrap();
    assert_eq!(alone.config.api_addr, "http://127.0.0.1:8300");
    assert!(alone.warnings.is_empty(), "{:?}", alone.warnings);
    let more = files.write(
        "more.hcl",
        "log_level = \"debug\"\ndisable_indexing = true\n",
    );
    let with_more = load_development(&settings, &[more], &none).unwrap();
    assert_eq!(with_more.config.log_level, LogLevel::Debug);
    assert_eq!(with_more.warnings.len(), 1, "{:?}", with_more.warnings);
    let raft = files.write("raft.hcl", "storage \"raft\" {\n path = \"d\"\n}\n");
    let refused = load_development(&settings, &[raft], &none).unwrap_err();
    assert!(
        refused.to_string().contains("does not persist data"),
        "{refused}"
    );
}

#[test]
fn a_key_of_another_cluster() {
    let files = Files::new();
    let token = files.write("token", "s.abc\n");
    let text = |lines: &str| {
        let start = STATIC.split("seal").next().unwrap();
        format!(
            "{start}seal \"transit\" {{\n  mount_path = \"/transit/\"\n  key_name = \"k\"\n{lines}\n}}\n"
        )
    };
    let whole = format!(
        "address = \"http://other:8200/\"\ntoken = \"file://{}\"",
        token.display()
    );
    // What clients have variables for is what the file says, if it says anything.
    let variables = [
        ("VAULT_ADDR", "http://127.0.0.1:8200"),
        ("VAULT_TRANSIT_SEAL_KEY_NAME", "from-env"),
        ("VAULT_NAMESPACE", "ns"),
    ];
    let loaded = load_text(&text(&whole), &variables).unwrap();
    let SealSettings::Transit(seal) = &loaded.config.seal else {
        panic!("another seal")
    };
    assert_eq!(
        (
            &*seal.address,
            &*seal.mount_path,
            &*seal.key_name,
            &*seal.namespace
        ),
        ("http://other:8200", "transit", "from-env", "ns")
    );
    assert_eq!(seal.token.read().unwrap().as_str(), "s.abc");
    assert!(!format!("{seal:?}").contains("s.abc") && seal.renews_token);
    for (lines, want) in [
        ("address = \"http://other:8200\"", "token must be set"),
        ("token = \"t\"", "address must be set"),
        ("address = \"other\"\ntoken = \"t\"", "https://"),
        (
            "address = \"http://127.0.0.1:8200\"\ntoken = \"t\"",
            "points to this node",
        ),
        (
            "address = \"http://o\"\ntoken = \"t\"\ntls_client_cert = \"/c\"",
            "must be set together",
        ),
        (
            "address = \"http://o\"\ntoken = \"env://NONE\"",
            "NONE is not set",
        ),
    ] {
        let found = problems(&text(lines));
        assert!(
            found.iter().any(|one| one.contains(want)),
            "{lines}: {found:?}"
        );
    }
}

/// A seal that a cluster changes from.
#[test]
fn a_disabled_seal_stands_beside_another() {
    let static_seal = |more: &str| {
        let text = STATIC.replace("KEY", &"6b".repeat(32));
        text.replace("current_key_id", &format!("{more}\n  current_key_id"))
    };
    let loaded = load_text(&static_seal("disabled = \"true\""), &[]).unwrap();
    assert!(matches!(loaded.config.seal, SealSettings::Shamir));
    assert!(matches!(
        loaded.config.other_seals[0].seal,
        SealSettings::Static(_)
    ));
    // Under one name the new seal would be taken for the old one, and nothing would move.
    let old = format!(
        "seal \"static\" {{\ndisabled = true\ncurrent_key_id = \"old\"\ncurrent_key = \"{}\"\n}}\n",
        "6c".repeat(32)
    );
    assert!(problems(&format!("{}\n{old}", static_seal("")))[0].contains("same name"));
    let both = format!("{}\nseal \"shamir\" {{}}\n", static_seal(""));
    assert!(
        problems(&both)[0].contains("second seal"),
        "both are enabled"
    );
}

#[test]
fn several_seals_have_names_and_priorities() {
    let hsm = |lib: &str, more: &str| {
        format!(
            "seal \"pkcs11\" {{\n lib = \"/{lib}.so\"\n slot = 0\n pin = \"file\"\n key_label = \"k\"\n {more}\n}}\n"
        )
    };
    let beside = |second: &str| {
        let rest = "storage \"raft\" {\n path = \"/data\"\n node_id = \"a\"\n}\nlistener \"tcp\" {\n tls_disable = true\n}\n";
        format!(
            "enable_multiseal = true\n{rest}{}{second}",
            hsm("a", "priority = 2")
        )
    };
    let text = beside(&hsm("b", "name = \"b\"\n priority = 1"));
    let variables = [("VAULT_HSM_PIN", "of a"), ("VAULT_HSM_SLOT_b", "7")];
    let config = load_text(&text, &variables).unwrap().config;
    let (b, a) = (
        config.seal.hsm().unwrap(),
        config.other_seals[0].seal.hsm().unwrap(),
    );
    assert_eq!((a.pin.as_str(), a.slot), ("of a", Some(0)));
    assert_eq!((b.pin.as_str(), b.slot), ("file", Some(7)));
    assert_ne!(a.pin_guard_path, b.pin_guard_path);
    for (second, want) in [
        (hsm("b", "priority = 1"), "same name"),
        (hsm("b", "disabled = true"), "same name"),
        (hsm("b", "name = \"b\""), "needs a priority"),
        (hsm("b", "name = \"b\"\n priority = 2"), "same priority"),
        (
            hsm("b", "name = \"../b\"\n priority = 1"),
            "letters, digits",
        ),
        (
            hsm("a", "name = \"b\"\n priority = 1"),
            "same PKCS#11 library",
        ),
        (
            "seal \"shamir\" {}\n".to_owned(),
            "cannot be one of several",
        ),
    ] {
        let found = problems(&beside(&second));
        assert!(found[0].contains(want), "{second}: {found:?}");
    }
}

#[test]
fn a_block_with_endless_labels_is_a_mistake() {
    let text = format!("listener {}{{}}\n{GOOD}", "a ".repeat(20_000));
    let found = problems(&text);
    assert_eq!(
        found,
        ["c.hcl:1:1: not valid HCL: expected `{` or `=` after this name"]
    );
}

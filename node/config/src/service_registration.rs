//! Parses the `service_registration` stanza.
//!
//! Invariant: an invalid stanza is a warning. Earlier releases accepted any, and an upgrade must not
//! stop a node from starting.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use strongroom_client::{ClientTlsSettings, PemSource};

use super::{
    addresses::NodeUrl,
    discovery::kubernetes::{SERVICE_ACCOUNT_DIR, api_server_url},
    report::ConfigReport,
    section::ConfigSection,
    setting::{Setting, settings},
    syntax::ConfigValue,
    transit_seal::ConfiguredToken,
};

settings! {
    kubernetes_table:
    /// Namespace of this node's pod
    NAMESPACE = Setting::with_default_text("namespace", "required").env("K8S_NAMESPACE");
    /// Name of this node's pod
    POD_NAME = Setting::with_default_text("pod_name", "required").env("K8S_POD_NAME");
    /// Directory with the `token` and `ca.crt` of the service account
    ACCOUNT_DIR = Setting::with_default_text("service_account_dir", "the pod's own");
}

settings! {
    consul_table:
    /// `host:port`, URL or `unix://PATH` of the Consul agent
    ADDRESS = Setting::with_default_text("address", "`$CONSUL_HTTP_ADDR`, or `127.0.0.1:8500`");
    /// `http` or `https`, for an address without a scheme
    SCHEME = Setting::with_default_text("scheme", "`https` with `$CONSUL_HTTP_SSL`, or `http`");
    /// ACL token with `write` on the service and `read` on all nodes
    TOKEN = Setting::with_default_text("token", "`$CONSUL_HTTP_TOKEN_FILE` or `$CONSUL_HTTP_TOKEN`");
    /// Name of the service
    SERVICE: &str = Setting::new("service", "vault");
    /// Further tags
    SERVICE_TAGS = Setting::with_default_text("service_tags", "none");
    /// Address to register. If it is set but empty, Consul uses the address of its agent
    SERVICE_ADDRESS = Setting::with_default_text("service_address", "the host of `api_addr`");
    /// Time without a report after which Consul considers the node failed; at least 3s
    CHECK_TIMEOUT: Duration = Setting::new("check_timeout", Duration::from_secs(5));
    /// Do not register
    DISABLE_REGISTRATION: bool = Setting::new("disable_registration", false);
    /// CA certificates of the agent
    TLS_CA_FILE = Setting::with_default_text("tls_ca_file", "`$CONSUL_CACERT`, or the system's");
    /// Client certificate
    TLS_CERT_FILE = Setting::with_default_text("tls_cert_file", "`$CONSUL_CLIENT_CERT`");
    /// Key of the client certificate
    TLS_KEY_FILE = Setting::with_default_text("tls_key_file", "`$CONSUL_CLIENT_KEY`");
    /// `tls12` is always required, and `tls13` cannot be
    TLS_MIN_VERSION: &str = Setting::new("tls_min_version", "tls12");
    /// Accept any certificate from the agent
    TLS_SKIP_VERIFY: bool = Setting::new("tls_skip_verify", false);
}

/// Three of the node's reports.
const MIN_CHECK_TTL: Duration = Duration::from_secs(3);

/// The registry in which a node publishes its state.
#[derive(Debug)]
pub struct ServiceRegistration {
    /// A URL without a path, or `unix://PATH`.
    pub address: String,
    pub tls: ClientTlsSettings,
    pub token: Option<ConfiguredToken>,
    pub entry: RegistryEntry,
}

/// What represents a node in its registry.
#[derive(Debug)]
pub enum RegistryEntry {
    KubernetesPod { namespace: String, name: String },
    Consul(ConsulService),
}

/// A node's service instance in Consul.
#[derive(Debug)]
pub struct ConsulService {
    pub id: String,
    pub name: String,
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    pub meta: BTreeMap<String, String>,
    pub check_ttl: Duration,
}

pub(super) fn parse_stanza(
    top: &mut ConfigSection,
    api_url: Option<&NodeUrl>,
    report: &mut ConfigReport,
) -> Option<ServiceRegistration> {
    let mut own = ConfigReport::default();
    let block = top.take_labelled("service_registration", &mut own).pop();
    let registration = block.and_then(|block| {
        let title = format!("service_registration {:?}", block.label);
        let section = top.subsection(title, block.origin, block.entries);
        match block.label.as_str() {
            "kubernetes" => parse_kubernetes(section, &mut own),
            "consul" => parse_consul(section, api_url, &mut own),
            _ => {
                own.add_error(&section.origin, "its type must be consul or kubernetes");
                None
            }
        }
    });

    report.warnings.append(&mut own.warnings);
    if own.errors.is_empty() {
        return registration;
    }
    for mut error in own.errors {
        error.message = format!("service_registration is ignored: {}", error.message);
        report.warnings.push(error);
    }
    None
}

fn parse_kubernetes(
    mut section: ConfigSection,
    report: &mut ConfigReport,
) -> Option<ServiceRegistration> {
    let [namespace, name, dir] = [NAMESPACE, POD_NAME, ACCOUNT_DIR]
        .map(|setting| section.take_string(setting, report).map(|text| text.value));
    let dir = PathBuf::from(dir.as_deref().unwrap_or(SERVICE_ACCOUNT_DIR));
    let address = api_server_url(&section.environment);
    let origin = section.origin.clone();
    section.finish(&[], report);

    let (Some(address), Some(namespace), Some(name)) = (address, namespace, name) else {
        report.add_error(
            &origin,
            "it works only inside a pod, with namespace and pod_name",
        );
        return None;
    };
    Some(ServiceRegistration {
        address,
        tls: ClientTlsSettings {
            ca: Some(PemSource::File(dir.join("ca.crt"))),
            ..ClientTlsSettings::default()
        },
        token: Some(ConfiguredToken::File(dir.join("token"))),
        entry: RegistryEntry::KubernetesPod { namespace, name },
    })
}

fn parse_consul(
    mut section: ConfigSection,
    api_url: Option<&NodeUrl>,
    report: &mut ConfigReport,
) -> Option<ServiceRegistration> {
    let environment = section.environment.clone();
    let mut take = |setting: Setting, variable| {
        let configured = section.take_string(setting, report).map(|text| text.value);
        configured.or_else(|| environment.get(variable))
    };
    let address = take(ADDRESS, "CONSUL_HTTP_ADDR").unwrap_or("127.0.0.1:8500".to_owned());
    let address = match take(SCHEME, "CONSUL_HTTP_SSL").as_deref() {
        _ if address.contains("://") => address.trim_end_matches('/').to_owned(),
        None | Some("http" | "false" | "0") => format!("http://{address}"),
        Some(_) => format!("https://{address}"),
    };

    let mut file = |setting, variable| Some(PemSource::File(take(setting, variable)?.into()));
    let certificate = file(TLS_CERT_FILE, "CONSUL_CLIENT_CERT");
    let tls = ClientTlsSettings {
        ca: file(TLS_CA_FILE, "CONSUL_CACERT"),
        client_identity: certificate.zip(file(TLS_KEY_FILE, "CONSUL_CLIENT_KEY")),
        skip_verify: section.take_bool_or_default(TLS_SKIP_VERIFY, report),
        server_name: environment.get("CONSUL_TLS_SERVER_NAME"),
        ..ClientTlsSettings::default()
    };
    let is_enforced = |text: &str| matches!(text, "tls10" | "tls11" | "tls12").then_some(());
    section.take_parsed(TLS_MIN_VERSION, "tls12 or lower", is_enforced, report);

    let token = section.take_secret_text(TOKEN, report);
    let token = match (token, environment.get("CONSUL_HTTP_TOKEN_FILE")) {
        (Some(token), _) => Some(ConfiguredToken::Inline(token.value)),
        (None, Some(path)) => Some(ConfiguredToken::File(path.into())),
        (None, None) => environment
            .get("CONSUL_HTTP_TOKEN")
            .map(|token| ConfiguredToken::Inline(token.into())),
    };

    let service = take_consul_service(&mut section, api_url, report);
    let is_disabled = section.take_bool_or_default(DISABLE_REGISTRATION, report);
    section.finish(crate::ignored_settings::CONSUL_REGISTRATION, report);
    (!is_disabled).then_some(ServiceRegistration {
        address,
        tls,
        token,
        entry: RegistryEntry::Consul(service?),
    })
}

fn take_consul_service(
    section: &mut ConfigSection,
    api_url: Option<&NodeUrl>,
    report: &mut ConfigReport,
) -> Option<ConsulService> {
    let name = section.take_string(SERVICE, report);
    let name = name.map_or(SERVICE.default.to_owned(), |name| name.value);
    let empty_address = section.has_key(SERVICE_ADDRESS.key).then(String::new);
    let address = section.take_string(SERVICE_ADDRESS, report);
    let address = address.map(|address| address.value).or(empty_address);
    let tags = section.take_list(SERVICE_TAGS, report);
    let check_ttl = section.take_duration(CHECK_TIMEOUT, report);
    let check_ttl = check_ttl.map_or(CHECK_TIMEOUT.default, |ttl| ttl.value);

    let mut meta = BTreeMap::new();
    let blocks = section.take_blocks("service_meta", report);
    for entry in blocks.into_iter().flat_map(|block| block.value) {
        if let ConfigValue::Text(text) = &entry.node.value {
            meta.insert(entry.name, text.to_string());
        } else {
            report.add_error(&entry.origin, "a value of service_meta must be a string");
        }
    }

    let NodeUrl { host, port, .. } = api_url?;
    let host = host.trim_matches(['[', ']']);
    Some(ConsulService {
        id: format!("{name}:{host}:{port}"),
        name,
        address: address.unwrap_or_else(|| host.to_owned()),
        port: *port,
        tags: tags.into_iter().map(|tag| tag.value).collect(),
        meta,
        check_ttl: check_ttl.max(MIN_CHECK_TTL),
    })
}

//! Lists the server's own files, which plugins must not reach even if a grant contains them.
//!
//! A plugin can access only what is granted, so the list matters for a broad grant such as `/etc`,
//! and for secrets below a directory that every plugin can read, such as `/usr/lib`. It includes
//! paths that do not exist yet.

use std::path::{Path, PathBuf, absolute};

use strongroom_base::environment::Environment;
use strongroom_client::{ClientTlsSettings, PemSource};

use super::{
    RetryJoinTarget, SealSettings, ServerConfig,
    discovery::AutoJoinProvider,
    limited_file::read_limited_file,
    plugins::PluginConfig,
    report::{ConfigReport, SettingOrigin},
    syntax::{ConfigEntry, ConfigNode, ConfigValue},
    transit_seal::ConfiguredToken,
};

/// The variables that name a file or directory with credentials, or with an HSM client's settings.
const VARIABLES: &[&str] = &[
    "AWS_CONFIG_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AZURE_CLIENT_CERTIFICATE_PATH",
    "AZURE_FEDERATED_TOKEN_FILE",
    "CLOUDSDK_CONFIG",
    "CREDENTIALS_DIRECTORY",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_CREDENTIALS",
    "TPM2_PKCS11_STORE",
    "YUBIHSM_PKCS11_CONF",
];
/// Credentials below `$HOME`.
const IN_HOME: &[&str] = &[".aws", ".config/gcloud", ".tpm2_pkcs11", ".vault-token"];
/// Where Kubernetes mounts the tokens of a pod's identities.
const POD_SECRETS: &str = "/var/run/secrets";
/// SoftHSM's configuration and token directory, in Debian's, Red Hat's and the default build.
const SOFTHSM_CONFIGS: &[&str] = &["/etc/softhsm/softhsm2.conf", "/etc/softhsm2.conf"];
const SOFTHSM_DATA: &str = "/var/lib/softhsm";
const MAX_SOFTHSM_CONFIG_BYTES: u64 = 64 << 10;

/// The files that `audit` stanzas write and `initialize` blocks read. Both keep their settings as
/// free-form values.
pub(super) fn in_free_form_stanzas(entries: &[ConfigEntry]) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for entry in entries {
        if matches!(entry.name.as_str(), "audit" | "initialize") {
            collect_files(&entry.node, &mut paths);
        }
    }
    paths
}

fn collect_files(node: &ConfigNode, paths: &mut Vec<PathBuf>) {
    if let ConfigValue::List(items) = &node.value {
        items.iter().for_each(|item| collect_files(item, paths));
    }
    let ConfigValue::Block(entries) = &node.value else {
        return;
    };
    let text = |key: &str| {
        let entry = entries.iter().find(|entry| entry.name == key)?;
        let ConfigValue::Text(text) = &entry.node.value else {
            return None;
        };
        Some(text.as_str())
    };
    let files = [
        text("file_path").filter(|path| !matches!(*path, "stdout" | "stderr" | "discard")),
        text("address").filter(|_| text("socket_type").is_some_and(|it| it.starts_with("unix"))),
        text("path").filter(|_| text("eval_source") == Some("file")),
    ];
    // A device such as /dev/null or /dev/stdout is not the server's own.
    let files = files.into_iter().flatten();
    let is_device = |path: &str| path.starts_with("/dev/") && !path.starts_with("/dev/shm/");
    paths.extend(files.filter(|path| !is_device(path)).map(PathBuf::from));
    for entry in entries {
        collect_files(&entry.node, paths);
    }
}

/// Sets `config.plugins.protected_paths`, and warns about the grants that overlap them. `sources` are
/// the `-config` arguments, and `paths` the files that `config` does not record.
pub(super) fn assign(
    config: &mut ServerConfig,
    sources: &[PathBuf],
    mut paths: Vec<PathBuf>,
    environment: &Environment,
    report: &mut ConfigReport,
) {
    if config.plugins.directory.is_none() {
        return;
    }
    paths.append(&mut report.secret_paths);
    // `plugin_directory` is often inside the configuration's directory, whose files are listed.
    let holds_grant = |dir: &Path| {
        let mut grants = config.plugins.grants();
        grants.any(|(_, grant)| resolve(grant).starts_with(resolve(dir)))
    };
    paths.extend(sources.iter().filter(|it| !holds_grant(it)).cloned());
    add_node_files(config, &mut paths);
    add_seal_files(config, environment, &mut paths);
    add_credentials(|name| environment.get(name), &mut paths);

    // An empty path, such as that of `storage "inmem"`, has no absolute form.
    let mut paths: Vec<_> = paths.iter().filter_map(|it| absolute(it).ok()).collect();
    paths.sort();
    paths.dedup();
    config.plugins.protected_paths = paths;
    for warning in overlaps(&config.plugins) {
        report.add_warning(&SettingOrigin::Unlocated, warning);
    }
}

fn add_node_files(config: &ServerConfig, paths: &mut Vec<PathBuf>) {
    paths.push(config.storage.path.clone());
    paths.extend(config.log_file.path.clone());
    paths.extend(config.pid_file.clone());
    let listener_tls = config.listeners.iter().filter_map(|it| it.tls.as_ref());
    paths.extend(listener_tls.map(|tls| tls.key_file.clone()));
    let sockets = config.unix_listeners.iter();
    paths.extend(sockets.map(|listener| listener.socket.path.clone()));
    for join in &config.storage.retry_join {
        paths.extend(client_key(&join.tls));
        if let RetryJoinTarget::AutoJoin { provider, .. } = &join.target
            && let AutoJoinProvider::Kubernetes(discovery) = &**provider
        {
            paths.push(discovery.service_account_dir.clone());
        }
    }
    if let Some(registration) = &config.service_registration {
        paths.extend(client_key(&registration.tls));
        if let Some(ConfiguredToken::File(path)) = &registration.token {
            paths.push(path.clone());
        }
    }
}

fn add_seal_files(config: &ServerConfig, environment: &Environment, paths: &mut Vec<PathBuf>) {
    paths.extend(config.kms_libraries.iter().map(|it| it.path.clone()));
    for seal in config.seals().iter() {
        match seal {
            SealSettings::Pkcs11(hsm) => paths.push(hsm.module_path.clone()),
            SealSettings::Transit(transit) => paths.extend(client_key(&transit.tls)),
            SealSettings::Kmip(kmip) => paths.extend(client_key(&kmip.tls)),
            SealSettings::Cloud(cloud) => add_credentials(|name| cloud.variable(name), paths),
            SealSettings::Static(_) | SealSettings::Shamir => {}
        }
    }

    // SoftHSM may be behind another library, such as p11-kit, so its name proves nothing.
    let mut softhsm: Vec<_> = SOFTHSM_CONFIGS.iter().map(PathBuf::from).collect();
    softhsm.extend(environment.get("SOFTHSM2_CONF").map(PathBuf::from));
    let home = environment.get("HOME");
    softhsm.extend(home.map(|home| Path::new(&home).join(".config/softhsm2/softhsm2.conf")));
    for file in softhsm.iter().filter(|file| file.is_file()) {
        let text = read_limited_file(file, MAX_SOFTHSM_CONFIG_BYTES).unwrap_or_default();
        paths.extend(token_directories(&String::from_utf8_lossy(&text)));
    }
    paths.extend(softhsm);
    paths.push(SOFTHSM_DATA.into());
}

fn token_directories(softhsm_config: &str) -> impl Iterator<Item = PathBuf> {
    softhsm_config.lines().filter_map(|line| {
        let (key, value) = line.split('#').next()?.split_once('=')?;
        (key.trim() == "directories.tokendir").then(|| value.trim().into())
    })
}

fn add_credentials(variable: impl Fn(&str) -> Option<String>, paths: &mut Vec<PathBuf>) {
    // GOOGLE_CREDENTIALS is a path, or the secret itself as JSON.
    let values = VARIABLES.iter().filter_map(|name| variable(name));
    let values = values.map(zeroize::Zeroizing::new);
    paths.extend(
        values
            .filter(|it| !it.contains('{'))
            .map(|it| it.trim().into()),
    );
    if let Some(home) = variable("HOME") {
        paths.extend(IN_HOME.iter().map(|name| Path::new(&home).join(name)));
    }
    paths.push(POD_SECRETS.into());
}

fn client_key(tls: &ClientTlsSettings) -> Option<PathBuf> {
    match &tls.client_identity.as_ref()?.1 {
        PemSource::File(path) => Some(path.clone()),
        PemSource::Inline(_) => None,
    }
}

/// The path without symbolic links, if it exists.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// A warning for each grant that contains protected files, or is inside a protected directory.
fn overlaps(plugins: &PluginConfig) -> Vec<String> {
    let existing = plugins.protected_paths.iter();
    let existing: Vec<_> = existing.filter_map(|it| it.canonicalize().ok()).collect();
    let warnings = plugins.grants().filter_map(|(key, grant)| {
        let resolved = resolve(grant);
        if let Some(outer) = existing.iter().find(|it| resolved.starts_with(it)) {
            return Some(format!(
                "{key}: {grant:?} is not granted to plugins, because {outer:?} belongs to the server"
            ));
        }
        let inner = existing.iter().filter(|it| it.starts_with(&resolved));
        let inner: Vec<_> = inner.map(|path| format!("{path:?}")).collect();
        (!inner.is_empty()).then(|| {
            format!(
                "{key}: {grant:?} contains files of the server, which plugins cannot access: {}; \
                 grant a narrower path",
                inner.join(", ")
            )
        })
    });
    warnings.collect()
}

//! `sys/audit`, `sys/audit-hash` and the request headers that audit records include.
//!
//! The whole configuration is one stored value, [`AuditTable`], so the node that handles a request
//! can tell from that value's `mod_index` whether the running devices are current. As the only
//! record of its type, it is stored under the empty name.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Endpoint, Failure, Feature, IntoResponse, Response, TopLevelData, delete, random, read,
    write,
};
use strongroom_responses::audit::{AuditDeviceResponse, SYSTEM_RECORDS_OPTION};

use crate::{
    audit::{
        AuditBroker, AuditDeviceRecord, AuditTable, AuditedHeader, ClusterAuditing, MAX_HEADERS,
    },
    state::import_state::{ImportPhase, ImportState},
    sys::Sys,
};

/// A request context that knows the audit devices of the executing node.
pub(crate) trait AuditContext: Sync + 'static {
    fn audit(&self) -> Result<&AuditBroker, Failure>;
}

impl AuditContext for Sys {
    fn audit(&self) -> Result<&AuditBroker, Failure> {
        Ok(self.core()?.audit())
    }
}

/// The audit endpoints. Paths are relative to `sys/`.
#[rustfmt::skip]
pub(crate) fn endpoints<E: AuditContext>() -> Vec<Endpoint<E>> {
    vec![
        read  ("audit",                                    list_devices,   "Lists the enabled audit devices").sudo(),
        write ("audit/{*path}",                            enable_device,  "Enables an audit device").with_side_effects().sudo(),
        delete("audit/{*path}",                            disable_device, "Disables an audit device").sudo(),
        write ("audit-hash/{*path}",                       hash_input,     "Hashes a string with an audit device's salt, so that it can be found in the audit log"),
        read  ("config/auditing/request-headers",          list_headers,   "Lists the request headers that are included in audit records").sudo(),
        read  ("config/auditing/request-headers/{header}", read_header,    "Reads the audit settings of a request header").sudo(),
        write ("config/auditing/request-headers/{header}", write_header,   "Includes a request header in audit records").sudo(),
        delete("config/auditing/request-headers/{header}", delete_header,  "Removes a request header from future audit records").sudo(),
    ]
}

async fn load_audit_table(cx: Cx<'_, impl Sync>) -> Result<AuditTable, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

/// The stored devices, and those of this node's configuration. Must not be stored.
async fn load_with_declared(cx: Cx<'_, impl AuditContext>) -> Result<AuditTable, Failure> {
    let mut table = load_audit_table(cx).await?;
    table.devices.extend(cx.engine.audit()?.declared_devices());
    Ok(table)
}

/// The devices that record this node's requests, which may be those of another node.
async fn load_in_use(cx: Cx<'_, impl AuditContext>) -> Result<AuditTable, Failure> {
    let mut table = load_with_declared(cx).await?;
    if table.devices.is_empty() {
        table.devices.extend(cx.engine.audit()?.recipient_devices());
    }
    Ok(table)
}

/// The devices by path, with a warning for each further one that has the path of a listed one.
struct AuditDeviceList(BTreeMap<String, AuditDeviceResponse>, Vec<String>);

impl IntoResponse for AuditDeviceList {
    type Body = BTreeMap<String, AuditDeviceResponse>;

    fn answer(self) -> Result<Response, Failure> {
        let mut response = TopLevelData(self.0).answer()?;
        response.warnings = self.1;
        Ok(response)
    }
}

async fn list_devices(cx: Cx<'_, impl AuditContext>, (): ()) -> Result<AuditDeviceList, Failure> {
    let stored = load_audit_table(cx).await?;
    let config = cx.engine.audit()?.config();
    let warnings = config.hidden_devices(&stored).map(|(path, device)| {
        let options = &device.options;
        let target = options.get("file_path").or_else(|| options.get("address"));
        format!(
            "{path}/ is declared in the configuration, but a second device with that path also \
             writes records, to {}; `strongroom audit disable {path}` disables only the second",
            target.unwrap_or(&device.kind)
        )
    });
    let devices = load_in_use(cx)
        .await?
        .devices
        .into_iter()
        .map(|(path, device)| {
            let path = format!("{path}/");
            let response = AuditDeviceResponse {
                r#type: device.kind,
                description: device.description,
                local: device.local,
                options: device.options,
                path: path.clone(),
            };
            (path, response)
        });
    Ok(AuditDeviceList(devices.collect(), warnings.collect()))
}

#[derive(Deserialize, JsonSchema)]
struct AuditDevicePath {
    /// The path of the audit device.
    #[serde(default)]
    path: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(default)]
#[derive(Default)]
struct EnableAuditDeviceRequest {
    /// The path of the audit device.
    path: String,
    /// The device type.
    #[schemars(extend("enum" = ["file", "syslog", "socket"]))]
    r#type: String,
    /// A human-readable description of the device.
    description: String,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local
    /// devices too.
    local: bool,
    /// The device's options, which depend on its type. A `file` device requires `file_path`, and a
    /// `socket` device requires `address`.
    options: BTreeMap<String, String>,
}

async fn enable_device(
    cx: Cx<'_, impl AuditContext>,
    params: EnableAuditDeviceRequest,
) -> Result<Response, Failure> {
    let path = params.path.trim_matches('/');
    let existing = load_with_declared(cx).await?;
    existing
        .check_can_enable(path)
        .map_err(Failure::BadRequest)?;

    let mut import: ImportState = cx.store.get("").await?.unwrap_or_default();
    // If an import from Vault or OpenBao could not enable a device at this path, reuse that
    // device's salt, so that its old logs stay searchable.
    let salt = match import.unused_salts.remove(path) {
        Some(salt) => {
            cx.store.put("", &import)?;
            salt
        }
        None => random::base62(43)?.into(),
    };
    let device = AuditDeviceRecord {
        kind: params.r#type,
        description: params.description,
        local: params.local,
        options: params.options,
        salt,
    };

    let allowed = cx.engine.audit()?.config().check_api_creation(&device);
    allowed.map_err(|error| Failure::BadRequest(error.to_string()))?;
    Feature::SystemAuditRecords.require_for(
        SYSTEM_RECORDS_OPTION,
        device.has_system_records(),
        cx.store.feature_level(),
    )?;
    if let Some(timeout) = device.options.get("write_timeout") {
        strongroom_kit::duration::require_level(
            "write_timeout",
            timeout,
            cx.store.feature_level(),
        )?;
    }
    device
        .probe(&existing)
        .await
        .map_err(|error| Failure::BadRequest(error.to_string()))?;
    let mut table = load_audit_table(cx).await?;
    table.devices.insert(path.to_owned(), device);
    cx.store.put("", &table)?;
    Ok(warn_if_all_filtered(cx.engine.audit()?, &table))
}

async fn disable_device(
    cx: Cx<'_, impl AuditContext>,
    AuditDevicePath { path }: AuditDevicePath,
) -> Result<Response, Failure> {
    let mut table = load_audit_table(cx).await?;
    let path = path.trim_matches('/');
    if let Some(device) = table.devices.remove(path) {
        let auditing: ClusterAuditing = cx.store.get("").await?.unwrap_or_default();
        if auditing.required
            && table.devices.is_empty()
            && !cx.engine.audit()?.has_any_node_declared_devices().await
        {
            return Err(Failure::bad_request(
                "auditing is required, and this is the last audit device; enable another one \
                 first, or run `strongroom delete sys/config/auditing/cluster`",
            ));
        }
        pass_on_imported_salt(cx, &device).await?;
        cx.store.put("", &table)?;
    } else if cx.engine.audit()?.config().devices().contains_key(path) {
        return Err(Failure::bad_request(
            "this audit device is declared in the server's configuration; remove its stanza and \
             send SIGHUP",
        ));
    }
    Ok(warn_if_all_filtered(cx.engine.audit()?, &table))
}

/// After an import, a declared device keeps the salt that it has taken from the disabled `device`,
/// so that the source's logs and the records since the import stay searchable.
async fn pass_on_imported_salt(
    cx: Cx<'_, impl AuditContext>,
    device: &AuditDeviceRecord,
) -> Result<(), Failure> {
    let mut heirs = cx.engine.audit()?.declared_devices();
    heirs.retain(|_, declared| declared.salt == device.salt);
    let mut import: ImportState = cx.store.get("").await?.unwrap_or_default();
    if !heirs.is_empty() && import.phase != ImportPhase::None {
        let salts = heirs.into_iter().map(|(path, heir)| (path, heir.salt));
        import.unused_salts.extend(salts);
        cx.store.put("", &import)?;
    }
    Ok(())
}

fn warn_if_all_filtered(audit: &AuditBroker, stored: &AuditTable) -> Response {
    if !audit.config().has_only_filtered_devices(stored) {
        return Response::default();
    }
    Response::default().with_warning(
        "every audit device has a filter, so a request that matches none is executed without a \
         record; enable a device without a filter, or with fallback=true",
    )
}

#[derive(Deserialize, JsonSchema)]
struct AuditHashRequest {
    /// The path of the audit device.
    #[serde(default)]
    path: String,
    /// The string to hash.
    #[serde(default)]
    input: strongroom_kit::Secret,
}

#[derive(Serialize, JsonSchema)]
struct AuditHashResponse {
    /// The HMAC of the input, as it appears in the device's audit records.
    hash: String,
}

async fn hash_input(
    cx: Cx<'_, impl AuditContext>,
    AuditHashRequest { path, input }: AuditHashRequest,
) -> Result<TopLevelData<AuditHashResponse>, Failure> {
    if input.reveal().is_empty() {
        return Err(Failure::bad_request("the \"input\" parameter is empty"));
    }
    let path = path.trim_matches('/');
    let table = load_in_use(cx).await?;
    let Some(device) = table.devices.get(path) else {
        return Err(Failure::BadRequest(format!(
            "unknown audit backend \"{path}/\""
        )));
    };
    let hash = device.hash(input.reveal());
    Ok(TopLevelData(AuditHashResponse { hash }))
}

#[derive(Serialize, JsonSchema)]
struct AuditedHeadersResponse {
    /// The settings of each audited header, by lowercase header name.
    headers: BTreeMap<String, AuditedHeader>,
}

async fn list_headers(
    cx: Cx<'_, impl Sync>,
    (): (),
) -> Result<TopLevelData<AuditedHeadersResponse>, Failure> {
    let headers = load_audit_table(cx).await?.headers;
    Ok(TopLevelData(AuditedHeadersResponse { headers }))
}

#[derive(Deserialize, JsonSchema)]
struct AuditedHeaderPath {
    /// The name of the HTTP header.
    header: String,
}

async fn read_header(
    cx: Cx<'_, impl Sync>,
    AuditedHeaderPath { header }: AuditedHeaderPath,
) -> Result<TopLevelData<BTreeMap<String, AuditedHeader>>, Failure> {
    let settings = load_audit_table(cx)
        .await?
        .headers
        .remove(&header.to_ascii_lowercase());
    let settings =
        settings.ok_or_else(|| Failure::bad_request("Could not find header in config"))?;
    // Terraform looks for the name exactly as it was requested.
    Ok(TopLevelData(BTreeMap::from([(header, settings)])))
}

#[derive(Deserialize, JsonSchema)]
struct WriteAuditedHeaderRequest {
    /// The name of the HTTP header.
    header: String,
    /// Whether audit records contain the HMAC of the header's value instead of the value.
    #[serde(default)]
    hmac: bool,
}

async fn write_header(
    cx: Cx<'_, impl Sync>,
    WriteAuditedHeaderRequest { header, hmac }: WriteAuditedHeaderRequest,
) -> Result<(), Failure> {
    let mut table = load_audit_table(cx).await?;
    table
        .headers
        .insert(header.to_ascii_lowercase(), AuditedHeader { hmac });
    if table.headers.len() > MAX_HEADERS {
        return Err(Failure::BadRequest(format!(
            "cannot audit more than {MAX_HEADERS} request headers"
        )));
    }
    cx.store.put("", &table)
}

async fn delete_header(
    cx: Cx<'_, impl Sync>,
    AuditedHeaderPath { header }: AuditedHeaderPath,
) -> Result<(), Failure> {
    let mut table = load_audit_table(cx).await?;
    if table.headers.remove(&header.to_ascii_lowercase()).is_some() {
        cx.store.put("", &table)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use strongroom_kit::{
        Endpoints,
        Operation::{self, Delete, Read, Write},
        testing::TestMount,
    };

    use super::*;

    impl AuditContext for () {
        fn audit(&self) -> Result<&AuditBroker, Failure> {
            static BROKER: std::sync::OnceLock<AuditBroker> = std::sync::OnceLock::new();
            Ok(BROKER.get_or_init(AuditBroker::default))
        }
    }

    #[tokio::test]
    async fn audit_endpoints_respond_like_vault() {
        let table = Endpoints::new("system", "The part about auditing", endpoints());
        let sys = TestMount::new(&table);
        let device = |kind: &str, path: &str| json!({ "description": "", "local": false, "options": { "file_path": "discard" }, "path": path, "type": kind });
        let bad = |text: &str| Err(Failure::bad_request(text));
        let nothing = || Ok(Value::Null);
        const HEADERS: &str = "config/auditing/request-headers";
        let header = |name: &str| [HEADERS, "/", name].concat();
        let steps: Vec<(Operation, String, Value, Result<Value, Failure>)> = vec![
            (Read, "audit".into(), json!({}), Ok(json!({}))),
            (
                Write,
                "audit/file".into(),
                json!({ "type": "file", "options": { "file_path": "discard" } }),
                nothing(),
            ),
            (
                Write,
                "audit/file".into(),
                json!({ "type": "nothing" }),
                bad("path already in use"),
            ),
            (
                Write,
                "audit/file/b".into(),
                json!({ "type": "file" }),
                bad("path already in use"),
            ),
            (
                Write,
                "audit/fil".into(),
                json!({ "type": "file" }),
                bad("file_path is required"),
            ),
            (
                Write,
                "audit/x".into(),
                json!({}),
                bad("unknown backend type: \"\""),
            ),
            (
                Write,
                "audit/a/b/".into(),
                json!({ "type": "file", "options": { "file_path": "discard" } }),
                nothing(),
            ),
            (
                Read,
                "audit".into(),
                json!({}),
                Ok(json!({ "a/b/": device("file", "a/b/"), "file/": device("file", "file/") })),
            ),
            (
                Write,
                "audit-hash/file".into(),
                json!({}),
                bad("the \"input\" parameter is empty"),
            ),
            (
                Write,
                "audit-hash/x".into(),
                json!({ "input": "a" }),
                bad("unknown audit backend \"x/\""),
            ),
            (Delete, "audit/a/b".into(), json!({}), nothing()),
            (Delete, "audit/a/b".into(), json!({}), nothing()),
            (
                Read,
                "audit".into(),
                json!({}),
                Ok(json!({ "file/": device("file", "file/") })),
            ),
            (
                Read,
                HEADERS.into(),
                json!({}),
                Ok(json!({ "headers": {} })),
            ),
            (
                Read,
                header("X-Foo"),
                json!({}),
                bad("Could not find header in config"),
            ),
            (Write, header("X-Foo"), json!({ "hmac": "true" }), nothing()),
            (Write, header("X-Bar"), json!({}), nothing()),
            (
                Read,
                HEADERS.into(),
                json!({}),
                Ok(json!({ "headers": { "x-bar": { "hmac": false }, "x-foo": { "hmac": true } } })),
            ),
            (
                Read,
                header("X-FOO"),
                json!({}),
                Ok(json!({ "X-FOO": { "hmac": true } })),
            ),
            (Delete, header("x-foo"), json!({}), nothing()),
            (Delete, header("x-foo"), json!({}), nothing()),
            (
                Read,
                HEADERS.into(),
                json!({}),
                Ok(json!({ "headers": { "x-bar": { "hmac": false } } })),
            ),
        ];
        for (operation, path, body, want) in steps {
            let response = sys.run(operation, &path, &body).await;
            let response = response.map(|response| {
                response
                    .data
                    .map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap())
            });
            assert_eq!(response, want, "{operation:?} {path} {body}");
        }
        let hash = sys
            .data(Write, "audit-hash/file", json!({ "input": "a" }))
            .unwrap();
        assert!(hash["hash"].as_str().unwrap().starts_with("hmac-sha256:"));
        let folder = tempfile::tempdir().unwrap();
        let file = json!({ "type": "file", "options": { "file_path": folder.path().join("log") } });
        sys.run(Write, "audit/b", &file).await.unwrap();
        let again = sys.run(Write, "audit/c", &file).await.unwrap_err();
        assert!(
            again
                .to_string()
                .ends_with("already in use on device: \"b/\""),
            "{again}"
        );
    }

    #[tokio::test]
    async fn a_second_device_for_the_same_file_is_refused_even_through_a_link() {
        let table = Endpoints::new("system", "The part about auditing", endpoints());
        let sys = TestMount::new(&table);
        let folder = tempfile::tempdir().unwrap();
        let at = |name: &str| folder.path().join(name);
        let file = |name| json!({ "type": "file", "options": { "file_path": at(name) } });
        sys.run(Write, "audit/a", &file("logs/log")).await.unwrap();
        std::os::unix::fs::symlink(at("logs"), at("symbolic")).unwrap();
        std::fs::hard_link(at("logs/log"), at("hard")).unwrap();
        for name in ["logs/../logs/log", "symbolic/log", "hard"] {
            let error = sys.run(Write, "audit/b", &file(name)).await.unwrap_err();
            assert!(error.to_string().contains("already in use"), "{error}");
        }
    }

    #[tokio::test]
    async fn a_change_that_leaves_only_filtered_devices_gets_a_warning() {
        let table = Endpoints::new("system", "The part about auditing", endpoints());
        let sys = TestMount::new(&table);
        let with = |name: &str, value: &str| {
            let options = json!({ "file_path": "discard", name: value });
            json!({ "type": "file", "options": options })
        };
        for (operation, path, body, warnings) in [
            (Write, "audit/a", with("filter", "path == a"), 1),
            (Write, "audit/b", with("fallback", "true"), 0),
            (Write, "audit/c", with("fallback", "false"), 0),
            (Delete, "audit/b", json!({}), 0),
            (Delete, "audit/c", json!({}), 1),
            (Delete, "audit/a", json!({}), 0),
        ] {
            let response = sys.run(operation, path, &body).await.unwrap();
            assert_eq!(response.warnings.len(), warnings, "{operation:?} {path}");
        }
    }

    #[tokio::test]
    async fn the_exclude_option_is_refused() {
        let table = Endpoints::new("system", "The part about auditing", endpoints());
        let sys = TestMount::new(&table);
        let exclude = r#"[{"fields":["/request/data"]}]"#;
        let device =
            json!({ "type": "file", "options": { "file_path": "discard", "exclude": exclude } });
        let error = sys.run(Write, "audit/a", &device).await.unwrap_err();
        assert!(
            error.to_string().contains("\"exclude\" is not supported"),
            "{error}"
        );
    }
}

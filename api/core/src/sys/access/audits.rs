//! `sys/audit`, `sys/audit-hash` and the request headers that audit devices write.
//!
//! All of it is one stored value, [`Table`]: who answers a request sees by its log index whether the devices at work are current.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{AtTop, Cx, Endpoint, Failure, delete, made, read, write};

use crate::{
    audit::{Device, Header, MAX_HEADERS, Table},
    state::import_state::Import,
};

/// Rows of the table of `sys/`.
#[rustfmt::skip]
pub(crate) fn endpoints<E: Sync + 'static>() -> Vec<Endpoint<E>> {
    vec![
        read  ("audit",                                      devices,       "Lists the enabled audit devices").sudo(),
        write ("audit/{*path}",                              enable,        "Enables an audit device").with_effects().sudo(),
        delete("audit/{*path}",                              disable,       "Disables an audit device").sudo(),
        write ("audit-hash/{*path}",                         hash,          "Hashes a string with an audit device's salt, so that it can be found in the audit log"),
        read  ("config/auditing/request-headers",            headers,       "Lists the request headers that are included in audit records").sudo(),
        read  ("config/auditing/request-headers/{header}",   header,        "Reads the audit settings of a request header").sudo(),
        write ("config/auditing/request-headers/{header}",   add_header,    "Includes a request header in audit records").sudo(),
        delete("config/auditing/request-headers/{header}",   remove_header, "Removes a request header from future audit records").sudo(),
    ]
}

async fn table(cx: Cx<'_, impl Sync>) -> Result<Table, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

/// An audit device.
#[derive(Serialize, JsonSchema)]
struct Shown {
    /// The device type: `file`, `syslog` or `socket`.
    r#type: String,
    /// A human-readable description of the device.
    description: String,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local devices too.
    local: bool,
    /// The device's options, which depend on its type.
    options: BTreeMap<String, String>,
    /// The path of the device, with a trailing slash.
    path: String,
}

async fn devices(cx: Cx<'_, impl Sync>, (): ()) -> Result<AtTop<BTreeMap<String, Shown>>, Failure> {
    let devices = table(cx).await?.devices.into_iter().map(|(path, device)| {
        let path = format!("{path}/");
        let shown = Shown {
            r#type: device.kind,
            description: device.description,
            local: device.local,
            options: device.options,
            path: path.clone(),
        };
        (path, shown)
    });
    Ok(AtTop(devices.collect()))
}

#[derive(Deserialize, JsonSchema)]
struct Path {
    /// The path of the audit device.
    #[serde(default)]
    path: String,
}

#[derive(Deserialize, JsonSchema)]
#[serde(default)]
#[derive(Default)]
struct New {
    /// The path of the audit device.
    path: String,
    /// The device type.
    #[schemars(extend("enum" = ["file", "syslog", "socket"]))]
    r#type: String,
    /// A human-readable description of the device.
    description: String,
    /// Stored for compatibility with Vault. It has no effect, because DR replication copies local devices too.
    local: bool,
    /// The device's options, which depend on its type. A `file` device requires `file_path`, and a `socket` device requires `address`.
    options: BTreeMap<String, String>,
}

async fn enable(cx: Cx<'_, impl Sync>, new: New) -> Result<(), Failure> {
    let path = new.path.trim_matches('/');
    let mut table = table(cx).await?;
    table.check_room(path).map_err(Failure::BadRequest)?;
    let mut import: Import = cx.store.get("").await?.unwrap_or_default();
    // So that the logs of the imported device with this path stay searchable.
    let salt = match import.unused_salts.remove(path) {
        Some(salt) => {
            cx.store.put("", &import)?;
            salt
        }
        None => made::base62(43)?.into(),
    };
    let device = Device {
        kind: new.r#type,
        description: new.description,
        local: new.local,
        options: new.options,
        salt,
    };
    if let Some(timeout) = device.options.get("write_timeout") {
        strongroom_kit::duration::require_level(
            "write_timeout",
            timeout,
            cx.store.feature_level(),
        )?;
    }
    device.try_out(&table).await.map_err(Failure::BadRequest)?;
    table.devices.insert(path.to_owned(), device);
    cx.store.put("", &table)
}

async fn disable(cx: Cx<'_, impl Sync>, Path { path }: Path) -> Result<(), Failure> {
    let mut table = table(cx).await?;
    if table.devices.remove(path.trim_matches('/')).is_some() {
        cx.store.put("", &table)?;
    }
    Ok(())
}

#[derive(Deserialize, JsonSchema)]
struct ToHash {
    /// The path of the audit device.
    #[serde(default)]
    path: String,
    /// The string to hash.
    #[serde(default)]
    input: strongroom_kit::Secret,
}

#[derive(Serialize, JsonSchema)]
struct Hashed {
    /// The HMAC of the input, as it appears in the device's audit records.
    hash: String,
}

async fn hash(
    cx: Cx<'_, impl Sync>,
    ToHash { path, input }: ToHash,
) -> Result<AtTop<Hashed>, Failure> {
    if input.reveal().is_empty() {
        return Err(Failure::bad("the \"input\" parameter is empty"));
    }
    let path = path.trim_matches('/');
    let table = table(cx).await?;
    let device = table.devices.get(path);
    let device =
        device.ok_or_else(|| Failure::BadRequest(format!("unknown audit backend \"{path}/\"")))?;
    let hash = device.hash(input.reveal());
    Ok(AtTop(Hashed { hash }))
}

#[derive(Serialize, JsonSchema)]
struct Headers {
    /// The settings of each audited header, by lowercase header name.
    headers: BTreeMap<String, Header>,
}

async fn headers(cx: Cx<'_, impl Sync>, (): ()) -> Result<AtTop<Headers>, Failure> {
    let headers = table(cx).await?.headers;
    Ok(AtTop(Headers { headers }))
}

#[derive(Deserialize, JsonSchema)]
struct Name {
    /// The name of the HTTP header.
    header: String,
}

async fn header(
    cx: Cx<'_, impl Sync>,
    Name { header }: Name,
) -> Result<AtTop<BTreeMap<String, Header>>, Failure> {
    let found = table(cx)
        .await?
        .headers
        .remove(&header.to_ascii_lowercase());
    let found = found.ok_or_else(|| Failure::bad("Could not find header in config"))?;
    // Under the name as it was asked for: Terraform looks for that.
    Ok(AtTop(BTreeMap::from([(header, found)])))
}

#[derive(Deserialize, JsonSchema)]
struct NewHeader {
    /// The name of the HTTP header.
    header: String,
    /// Whether audit records contain the HMAC of the header's value instead of the value.
    #[serde(default)]
    hmac: bool,
}

async fn add_header(
    cx: Cx<'_, impl Sync>,
    NewHeader { header, hmac }: NewHeader,
) -> Result<(), Failure> {
    let mut table = table(cx).await?;
    table
        .headers
        .insert(header.to_ascii_lowercase(), Header { hmac });
    if table.headers.len() > MAX_HEADERS {
        return Err(Failure::BadRequest(format!(
            "cannot audit more than {MAX_HEADERS} request headers"
        )));
    }
    cx.store.put("", &table)
}

async fn remove_header(cx: Cx<'_, impl Sync>, Name { header }: Name) -> Result<(), Failure> {
    let mut table = table(cx).await?;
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

    #[tokio::test]
    async fn answers_are_vaults() {
        let table = Endpoints::new("system", "The part about auditing", endpoints());
        let sys = TestMount::new(&table);
        let device = |kind: &str, path: &str| json!({ "description": "", "local": false, "options": { "file_path": "discard" }, "path": path, "type": kind });
        let bad = |text: &str| Err(Failure::bad(text));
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
            let answer = sys.run(operation, &path, &body).await;
            let answer = answer.map(|answer| {
                answer
                    .data
                    .map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap())
            });
            assert_eq!(answer, want, "{operation:?} {path} {body}");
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
    async fn a_file_in_use_is_refused_under_any_name() {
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
    async fn exclusions_are_refused() {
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

//! `sys/config/auditing/cluster`: whether the cluster is audited, and what it does without a device.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Data, Endpoint, Failure, Feature, Response, delete, read, write};

use crate::{
    audit::{AuditTable, ClusterAuditing},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Delete, Read};
    vec![
        read  ("config/auditing/cluster", read_auditing,  "Returns whether the cluster is audited").sudo()
            .vault_equivalents("config/auditing/", &[(Read, "audit")]),
        write ("config/auditing/cluster", write_auditing, "Sets whether requests are refused while no node has an audit device").sudo()
            .vault_equivalents("config/auditing/", &[(Delete, "audit/+")]),
        delete("config/auditing/cluster", end_auditing,   "Ends auditing, after the audit stanzas were removed from all nodes").sudo()
            .vault_equivalents("config/auditing/", &[(Delete, "audit/+")]),
    ]
}

#[derive(Serialize, JsonSchema)]
struct AuditingResponse {
    /// Whether a device is enabled, or a node has had an `audit` stanza since auditing was last
    /// ended.
    audited: bool,
    /// Whether requests are refused while no node has an audit device.
    required: bool,
}

async fn has_stored_devices(cx: SysContext<'_>) -> Result<bool, Failure> {
    let table: AuditTable = cx.store.get("").await?.unwrap_or_default();
    Ok(!table.devices.is_empty())
}

async fn has_any_device(cx: SysContext<'_>) -> Result<bool, Failure> {
    let audit = cx.engine.core()?.audit();
    Ok(has_stored_devices(cx).await? || audit.has_any_node_declared_devices().await)
}

async fn read_auditing(cx: SysContext<'_>, (): ()) -> Result<Data<AuditingResponse>, Failure> {
    let auditing: ClusterAuditing = cx.store.get("").await?.unwrap_or_default();
    Ok(Data(AuditingResponse {
        audited: auditing.audited || has_stored_devices(cx).await?,
        required: auditing.required,
    }))
}

#[derive(Deserialize, JsonSchema)]
struct WriteAuditingRequest {
    /// Whether to refuse requests while no node has an audit device. By default, the cluster then
    /// serves them and warns.
    required: bool,
}

async fn write_auditing(cx: SysContext<'_>, params: WriteAuditingRequest) -> Result<(), Failure> {
    let mut auditing: ClusterAuditing = cx.store.get("").await?.unwrap_or_default();
    let required = params.required;
    Feature::RequiredAudit.require_for("required", required, cx.store.feature_level())?;
    if required && !has_any_device(cx).await? {
        return Err(Failure::bad_request(
            "no node has an audit device, so every request would be refused; enable one first",
        ));
    }
    auditing.audited |= required;
    auditing.required = required;
    store(cx, auditing)
}

/// Also logs the request, because no device may have recorded it.
fn store(cx: SysContext<'_>, auditing: ClusterAuditing) -> Result<(), Failure> {
    let client = &cx.request.client;
    tracing::info!(?auditing, %client, "changing whether the cluster is audited");
    cx.store.put("", &auditing)
}

async fn end_auditing(cx: SysContext<'_>, (): ()) -> Result<Response, Failure> {
    // While a node has a stanza, clearing the fact would only leave the other nodes unaudited until
    // that node stores it again.
    let audit = cx.engine.core()?.audit();
    let audited = audit.has_any_node_declared_devices().await;
    let required = false;
    store(cx, ClusterAuditing { audited, required })?;
    let response = Response::default();
    Ok(if audited {
        response.with_warning(
            "auditing is no longer required, but has not ended, because a node has an audit \
             stanza; remove the stanzas, send SIGHUP, and repeat this command",
        )
    } else if has_stored_devices(cx).await? {
        response.with_warning(
            "the enabled audit devices keep recording until `strongroom audit disable`",
        )
    } else {
        response
    })
}

//! `sys/config/state/sanitized`: reads a node's configuration.

use serde_json::{Map, Value, json};
use strongroom_kit::{Data, Endpoint, Failure, read};

use crate::{
    message::response::to_json_object,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("config/state/sanitized", read_sanitized_config, "Returns this node's configuration, without secrets"),
    ]
}

async fn read_sanitized_config(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<Map<String, Value>>, Failure> {
    let status = cx.engine.node.seal_status();
    let mut config = to_json_object(&json!({
        "seals": [{ "type": status.seal_type, "disabled": false }],
        "storage": { "type": status.storage_type },
        "cluster_name": status.cluster_name,
    }))?;
    config.extend(cx.engine.node.diagnostics().configuration());
    Ok(Data(config))
}

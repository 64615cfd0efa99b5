//! `sys/seal` and `sys/config/state/sanitized`: seals a single node manually, and reads its
//! configuration.

use serde_json::{Map, Value, json};
use strongroom_kit::{Data, Endpoint, Failure, read, write};

use crate::{
    message::response::to_json_object,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // `seal` is declared `read_only`, because it changes nothing that is stored and applies to
        // the node that receives the request.
        write("seal",                   seal_node,             "Seals this node, which removes the keys from its memory").read_only().with_side_effects().sudo(),
        read ("config/state/sanitized", read_sanitized_config, "Returns this node's configuration, without secrets"),
    ]
}

async fn seal_node(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    cx.engine.node.lifecycle().seal().await?;
    tracing::warn!("this node was sealed through the API");
    Ok(())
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

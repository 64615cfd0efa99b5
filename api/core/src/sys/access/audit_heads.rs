//! `sys/audit-heads`: what `strongroom audit verify -cluster` checks collected logs against.

use strongroom_kit::{Data, Endpoint, Failure, Feature, Operation, read};
use strongroom_responses::audit::AuditHeadsResponse;

use crate::{
    state::audit_heads,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("audit-heads", read_heads, "Returns the heads of the audit logs of all present and former nodes")
            .requires_feature(Feature::AuditHeads)
            .vault_equivalents("audit-h", &[(Operation::Read, "audit")]),
    ]
}

async fn read_heads(cx: SysContext<'_>, (): ()) -> Result<Data<AuditHeadsResponse>, Failure> {
    let storage = cx.engine.core()?.storage();
    Ok(Data(audit_heads::read_heads(storage).await?))
}

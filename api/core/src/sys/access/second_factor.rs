//! `sys/mfa/validate`: completes a login that waits for its second factor.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_identity::{self as identity, Constraints, Verdict, Waiting};
use strongroom_kit::{Answer, Endpoint, Failure, Secret, Text, Transaction, answer, write};

use crate::{
    state::{
        mount_rows::{MountRows, gather},
        mounts::{Mount, MountTable},
        token::{self, Login},
    },
    storage::{Batch, Storage},
    sys::{At, Sys},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("mfa/validate", validate, "Completes a login that requires MFA, and returns its token").for_anybody(),
    ]
}

/// What a login's answer says instead of a token.
pub(crate) const WARNING: &str =
    "This login is subject to MFA validation. Complete it with a request to sys/mfa/validate.";

#[derive(Serialize)]
struct Requirement<'a> {
    mfa_request_id: &'a str,
    mfa_constraints: &'a Constraints,
}

/// `auth` without a token.
#[derive(Serialize)]
struct NoToken<'a> {
    client_token: &'static str,
    accessor: &'static str,
    policies: Option<()>,
    metadata: Option<()>,
    lease_duration: u64,
    renewable: bool,
    entity_id: &'static str,
    token_type: &'static str,
    orphan: bool,
    mfa_requirement: Requirement<'a>,
    num_uses: u64,
}

/// What stands in the place of a token while a login waits.
pub(crate) fn required(id: &str, constraints: &Constraints) -> Result<Text, Failure> {
    answer::text(&NoToken {
        client_token: "",
        accessor: "",
        policies: None,
        metadata: None,
        lease_duration: 0,
        renewable: false,
        entity_id: "",
        token_type: "default",
        orphan: false,
        mfa_requirement: Requirement {
            mfa_request_id: id,
            mfa_constraints: constraints,
        },
        num_uses: 0,
    })
}

/// The MFA that a login of `who` through `mount` needs, by the enforcements of its namespace, which are in `store`, and of all namespaces
/// above. `batch` becomes conditional on the latter.
pub(crate) async fn demands(
    (storage, mounts): (&Storage, &MountTable),
    mount: &Mount,
    store: &Transaction<'_>,
    who: &identity::Standing,
    batch: &mut Batch,
) -> Result<Constraints, Failure> {
    let mut demands = identity::demands(store, who, &mount.accessor, &mount.kind).await?;
    for above in mounts.identity_stores_above(&mount.namespace) {
        let rows = MountRows::new(storage, above).writing();
        let store = Transaction::new(&rows);
        for (mut name, any) in identity::demands(&store, who, &mount.accessor, &mount.kind).await? {
            // A namespace must not replace an enforcement of its parent by one of the same name.
            if demands.contains_key(&name) {
                name = format!("/{}{name}", above.namespace.path());
            }
            demands.insert(name, any);
        }
        batch.append(gather(&rows, store.finish()));
    }
    Ok(demands)
}

/// The MFA credentials for a pending login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Ask {
    /// The `mfa_requirement.mfa_request_id` of the login response.
    mfa_request_id: String,
    /// A map from MFA method ID to a list that contains the TOTP code.
    mfa_payload: BTreeMap<String, Vec<Secret>>,
}

/// A wrong code refuses the request, but is counted.
async fn validate(cx: At<'_>, ask: Ask) -> Result<Result<Answer, Failure>, Failure> {
    if ask.mfa_request_id.is_empty() {
        return Err(Failure::bad("missing request ID"));
    }
    let core = cx.engine.core()?;
    let (storage, now) = (core.storage(), cx.now());
    let mounts = core.mounts().current(storage).await?;
    let identities = mounts.of(&cx.engine.namespace).get("identity/");
    let identities = identities.ok_or(Failure::Internal(
        "the identity mount is missing".to_owned(),
    ))?;
    let rows = MountRows::new(storage, identities);
    let store = Transaction::new(&rows);
    let invalid = || Failure::bad("invalid request ID");
    let found = identity::take(&store, &ask.mfa_request_id, now).await?;
    let (login, place) = found.ok_or_else(invalid)?;
    // By its path: the token is revoked with the mount that is there, and this one may have been moved since.
    let method = mounts.route(&login.path).map(|(mount, _)| mount);
    let method = method.filter(|mount| mount.accessor == login.accessor && !mount.tainted);
    let method = method.ok_or_else(invalid)?;
    let who = identity::standing(&store, &login.entity_id).await?;
    let who = who.filter(|who| !who.entity.disabled).ok_or_else(invalid)?;
    let mut batch = Batch::default();
    let demands = demands((storage, &mounts), method, &store, &who, &mut batch).await?;
    if demands.is_empty() {
        // Any code would pass.
        return Err(Failure::bad(
            "no MFA enforcement applies to this login; log in again",
        ));
    }
    let verdict = identity::check(&store, &demands, &who.entity.id, &ask.mfa_payload, now).await?;
    if let Verdict::Wrong(why) = verdict {
        let batch = core.gather_login(&rows, store.finish()).await?;
        cx.engine.commits(batch);
        return Ok(Err(Failure::DeniedBecause(why)));
    }
    store.remove::<Waiting>(&place);
    batch.append(core.gather_login(&rows, store.finish()).await?);
    mounts.stays(&mut batch);
    let wanted = Login {
        grant: &login.grant,
        mount: method,
        path: &login.path,
        entity_id: who.entity.id,
        now_ms: cx.request.now_ms,
    };
    let issued = token::log_in(storage, wanted, &mut batch)?;
    let mut policies = who.policies;
    policies.retain(|name| name != token::ROOT_POLICY);
    let answer = Answer {
        auth: Some(token::auth(&issued.entry, &issued.token, &policies)?),
        warnings: issued.warnings.clone(),
        ..Answer::default()
    };
    cx.engine.gives_out(issued);
    cx.engine.commits(batch);
    Ok(Ok(answer))
}

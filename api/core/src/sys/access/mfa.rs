//! `sys/mfa/validate`: completes a login that is waiting for MFA.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_identity::{self as identity, MfaConstraints, MfaOutcome, PendingMfaLogin};
use strongroom_kit::{
    Endpoint, Failure, Response, Secret, Transaction, ZeroizingVec, response, write,
};
use strongroom_responses::envelope::{MfaMethodChoice, MfaRequirement, TokenAuthResponse};

use crate::{
    state::{
        mount_storage::{MountStorage, to_batch},
        mounts::{Mount, MountTable},
        token::{self, GrantedLogin},
    },
    storage::{Batch, Storage},
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write("mfa/validate", validate_mfa, "Completes a login that requires MFA, and returns its token").unauthenticated(),
    ]
}

/// The warning in a login response that requires MFA and so contains no token.
pub(crate) const MFA_REQUIRED_WARNING: &str =
    "This login is subject to MFA validation. Complete it with a request to sys/mfa/validate.";

/// Encodes the `auth` object of a login that is waiting for MFA.
pub(crate) fn mfa_required_auth(
    id: &str,
    constraints: &MfaConstraints,
) -> Result<ZeroizingVec, Failure> {
    let choices = constraints
        .iter()
        .map(|(name, methods)| (name.clone(), MfaMethodChoice::from(methods)));
    response::to_json_bytes(&TokenAuthResponse {
        token_type: "default".into(),
        mfa_requirement: Some(MfaRequirement {
            mfa_request_id: id.to_owned(),
            mfa_constraints: choices.collect(),
        }),
        ..TokenAuthResponse::default()
    })
}

/// Collects the MFA constraints for an entity's login through `mount`. They come from the login
/// enforcements of the mount's namespace, whose identity store is `store`, and of all its
/// ancestors. `batch` becomes conditional on the ancestors' enforcements being unchanged.
pub(crate) async fn collect_mfa_constraints(
    (storage, mounts): (&Storage, &MountTable),
    mount: &Mount,
    store: &Transaction<'_>,
    resolved_identity: &identity::ResolvedIdentity,
    batch: &mut Batch,
) -> Result<MfaConstraints, Failure> {
    let mut constraints =
        identity::required_mfa(store, resolved_identity, &mount.accessor, mount.type_name())
            .await?;
    for ancestor_mount in mounts.identity_stores_above(&mount.namespace) {
        let mount_storage = MountStorage::new(storage, ancestor_mount).for_write();
        let store = Transaction::new(&mount_storage);
        for (mut name, methods) in identity::required_mfa(
            &store,
            resolved_identity,
            &mount.accessor,
            mount.type_name(),
        )
        .await?
        {
            // A namespace must not replace an enforcement of its parent by one of the same name.
            if constraints.contains_key(&name) {
                name = format!("/{}{name}", ancestor_mount.namespace.path());
            }
            constraints.insert(name, methods);
        }
        batch.append(to_batch(&mount_storage, store.finish()));
    }
    Ok(constraints)
}

/// The MFA credentials for a pending login.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ValidateMfaRequest {
    /// The `mfa_requirement.mfa_request_id` of the login response.
    mfa_request_id: String,
    /// A map from MFA method ID to a list that contains the TOTP code.
    mfa_payload: BTreeMap<String, Vec<Secret>>,
}

/// A wrong code returns `Ok(Err(_))`: the request is denied, but the count of failed attempts is
/// still committed.
async fn validate_mfa(
    cx: SysContext<'_>,
    params: ValidateMfaRequest,
) -> Result<Result<Response, Failure>, Failure> {
    if params.mfa_request_id.is_empty() {
        return Err(Failure::bad_request("missing request ID"));
    }

    let core = cx.engine.core()?;
    let storage = core.storage();
    let now = cx.now();
    let mounts = core.mounts().current(storage).await?;
    let identity_mount = mounts.in_namespace(&cx.engine.namespace).get("identity/");
    let identity_mount = identity_mount.ok_or(Failure::Internal(
        "the identity mount is missing".to_owned(),
    ))?;
    let mount_storage = MountStorage::new(storage, identity_mount);
    let store = Transaction::new(&mount_storage);

    let invalid = || Failure::bad_request("invalid request ID");
    let pending = identity::find_pending_login(&store, &params.mfa_request_id, now).await?;
    let (login, pending_key) = pending.ok_or_else(invalid)?;
    // The login's mount must still be at the login's path: tokens are revoked by path when a mount
    // is disabled or moved, which would miss a token issued under a former path.
    let auth_mount = mounts
        .route(&login.path)
        .map(|(mount, _)| mount)
        .filter(|mount| mount.accessor == login.accessor && !mount.tainted)
        .ok_or_else(invalid)?;
    let resolved_identity = identity::effective_policies(&store, &login.entity_id).await?;
    let resolved_identity = resolved_identity
        .filter(|resolved_identity| !resolved_identity.entity.disabled)
        .ok_or_else(invalid)?;

    let mut batch = Batch::default();
    let constraints = collect_mfa_constraints(
        (storage, &mounts),
        auth_mount,
        &store,
        &resolved_identity,
        &mut batch,
    )
    .await?;
    if constraints.is_empty() {
        // Without constraints, any code would be accepted.
        return Err(Failure::bad_request(
            "no MFA enforcement applies to this login; log in again",
        ));
    }

    let outcome = identity::validate_mfa(
        &store,
        &constraints,
        &resolved_identity.entity.id,
        &params.mfa_payload,
        now,
    )
    .await?;
    if let MfaOutcome::Wrong(reason) = outcome {
        let batch = core.login_batch(&mount_storage, store.finish()).await?;
        cx.engine.commit_with_response(batch);
        return Ok(Err(Failure::DeniedBecause(reason)));
    }

    store.remove::<PendingMfaLogin>(&pending_key);
    batch.append(core.login_batch(&mount_storage, store.finish()).await?);
    mounts.require_unchanged(&mut batch);
    let token_params = GrantedLogin {
        grant: &login.grant,
        mount: auth_mount,
        path: &login.path,
        entity_id: resolved_identity.entity.id,
        now_ms: cx.request.now_ms,
    };
    let issued = token::issue_for_login(storage, token_params, &mut batch).await?;

    let mut policies = resolved_identity.policies;
    policies.retain(|name| name != token::ROOT_POLICY);
    let response = Response {
        auth: Some(token::encode_auth(&issued.entry, &issued.token, &policies)?),
        warnings: issued.warnings.clone(),
        ..Response::default()
    };
    cx.engine.set_issued_token(issued);
    cx.engine.commit_with_response(batch);
    Ok(Ok(response))
}

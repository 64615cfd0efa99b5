//! IAM users that last as long as a lease.
//!
//! IAM is eventually consistent: for a while after `CreateUser`, it may report that there is no
//! such user. A creation then waits, and a revocation does not believe it.

use std::time::Duration;

use strongroom_cloud::aws::{
    iam::{IamClient, IamListing},
    query::AwsCallError,
};
use strongroom_kit::{
    Cx, Failure, Lease, Response, backoff::Backoff, weak_map::WeakMap, with_external_timeout,
};
use tokio::sync::Mutex;

use super::{
    clients,
    config::AwsEngineConfig,
    lease::{self, AwsLease},
    origin::{self, AwsOrigin},
    parameters::AwsCallParameters,
    response::AwsCredentialsResponse,
    roles::AwsEngineRole,
};
use crate::generated_name;

/// How long after its creation a user that IAM does not find may still exist.
const PROPAGATION_SECONDS: u64 = 300;
/// How often a call is repeated while IAM does not find a new user: for about 3 seconds.
const PROPAGATION_RETRIES: usize = 5;

/// By mount and username. Held from the existence check to the creation.
static USER_LOCKS: WeakMap<(String, String), Mutex<()>> = WeakMap::empty();

/// Something that must be removed from a user before it can be deleted.
struct IamUserAttachment {
    listing: IamListing,
    removal: &'static str,
    parameter: &'static str,
}

const GROUPS: IamListing = IamListing {
    action: "ListGroupsForUser",
    list: "Groups",
    name: &["GroupName"],
};
/// Keys come first: removing a policy that denies something would give them more permissions.
const ATTACHMENTS: [IamUserAttachment; 4] = [
    IamUserAttachment {
        listing: IamListing {
            action: "ListAccessKeys",
            list: "AccessKeyMetadata",
            name: &["AccessKeyId"],
        },
        removal: "DeleteAccessKey",
        parameter: "AccessKeyId",
    },
    IamUserAttachment {
        listing: IamListing {
            action: "ListAttachedUserPolicies",
            list: "AttachedPolicies",
            name: &["PolicyArn"],
        },
        removal: "DetachUserPolicy",
        parameter: "PolicyArn",
    },
    IamUserAttachment {
        listing: IamListing {
            action: "ListUserPolicies",
            list: "PolicyNames",
            name: &[],
        },
        removal: "DeleteUserPolicy",
        parameter: "PolicyName",
    },
    IamUserAttachment {
        listing: GROUPS,
        removal: "RemoveUserFromGroup",
        parameter: "GroupName",
    },
];

pub(super) async fn issue(
    cx: Cx<'_>,
    config: &AwsEngineConfig,
    role_name: &str,
    role: &AwsEngineRole,
) -> Result<Response, Failure> {
    let iam = clients::iam(cx, config).await?;
    let username = config.generate_name(cx, role_name)?;
    let lock = USER_LOCKS.get_or_default((
        cx.request.mount.accessor.to_owned(),
        username.to_ascii_lowercase(),
    ));
    let _guard = lock.lock().await;
    if config.has_custom_template() {
        require_free_name(&iam, &username).await?;
    }

    let origin = AwsOrigin::from_config(cx, config).await?;
    let mut user = AwsLease {
        username: username.clone(),
        created_at: cx.now(),
        origin: Some(origin.clone()),
        ..AwsLease::default()
    };
    let lease = lease::for_user(cx, user.clone()).await?;
    cx.store.commit_provisional_lease(&lease).await?;

    let path = match role.user_path.as_str() {
        "" => "/",
        configured => configured,
    };
    let parameters = user_parameters(&username)
        .with("Path", path)
        .with("PermissionsBoundary", &role.permissions_boundary_arn);
    let created = iam
        .0
        .call_at_most_once("CreateUser", &parameters.pairs())
        .await;
    if created
        .as_ref()
        .is_err_and(|error| !error.may_have_applied())
    {
        // A user of that name would be someone else's.
        cx.store.discard_provisional_lease().await?;
    }
    let arn = iam
        .0
        .result_text("CreateUser", &created?, &["User", "Arn"])?;
    user.origin = Some(origin.with_account_of(&arn));

    for (action, parameters) in grant_calls(&username, role_name, role) {
        let parameters = parameters.pairs();
        retry_while_not_found(|| iam.apply(action, &parameters)).await?;
    }
    let key = retry_while_not_found(|| iam.create_access_key(&username)).await?;
    user.access_key.clone_from(&key.access_key_id);
    let lease = Lease::new(&user)?.with_ttl(lease.ttl, lease.max_ttl);
    Ok(Response::from_data(&AwsCredentialsResponse::from(key))?.with_lease(lease))
}

fn user_parameters(username: &str) -> AwsCallParameters {
    AwsCallParameters::default().with("UserName", username)
}

/// A provisional lease deletes by name, so it must not name someone else's user. Unlike `GetUser`,
/// this call needs no permission beyond those for revocation.
async fn require_free_name(iam: &IamClient, username: &str) -> Result<(), Failure> {
    match iam.list_names(GROUPS, &[("UserName", username)]).await {
        Ok(_) => Err(Failure::BadRequest(format!(
            "the IAM user {username:?} already exists; username_template must generate unique names"
        ))),
        // A policy for one `user_path` denies calls about other users, including missing ones. It
        // then denies their revocation too.
        Err(error) if error.is_not_found() || error.code() == "AccessDenied" => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The actions and parameters that give a new user the role's policies, groups and tags.
fn grant_calls(
    username: &str,
    role_name: &str,
    role: &AwsEngineRole,
) -> Vec<(&'static str, AwsCallParameters)> {
    let user = || user_parameters(username);
    let mut calls = Vec::new();
    for arn in role.policy_arns.iter().flatten() {
        calls.push(("AttachUserPolicy", user().with("PolicyArn", arn)));
    }
    if !role.policy_document.is_empty() {
        let policy = user()
            .with("PolicyName", role_name)
            .with("PolicyDocument", &role.policy_document);
        calls.push(("PutUserPolicy", policy));
    }
    for group in role.iam_groups.iter().flatten() {
        calls.push(("AddUserToGroup", user().with("GroupName", group)));
    }
    if role.iam_tags.as_ref().is_some_and(|tags| !tags.is_empty()) {
        calls.push(("TagUser", user().with_tags(role.iam_tags.as_ref())));
    }
    calls
}

async fn retry_while_not_found<T, F: Future<Output = Result<T, AwsCallError>>>(
    call: impl Fn() -> F,
) -> Result<T, AwsCallError> {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(2));
    for _ in 0..PROPAGATION_RETRIES {
        match call().await {
            Err(error) if error.is_not_found() => {}
            outcome => return outcome,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    call().await
}

pub(super) async fn revoke(cx: Cx<'_>, lease: AwsLease) -> Result<(), Failure> {
    if lease.is_sts {
        return Ok(());
    }
    // Without a name, IAM would list and delete the keys of the engine's own user.
    if lease.username.is_empty() {
        return Err(Failure::bad_request("the lease names no IAM user"));
    }
    let config = AwsEngineConfig::load(cx).await?;
    let iam = clients::iam(cx, &config).await?;
    let is_new = cx.now().abs_diff(lease.created_at) < PROPAGATION_SECONDS;

    with_external_timeout(Box::pin(async {
        let confirm_origin = || origin::confirm(cx, &config, lease.origin.as_ref());
        // Another account may have a user of this name, but not with this key.
        if !generated_name::is_unique(&lease.username)
            && let Err(failure) = confirm_origin().await
            && !origin::lists_key(&iam, &lease.username, &lease.access_key).await
        {
            return Err(failure);
        }
        match delete_user(&iam, &lease.username).await {
            Err(error) if error.is_not_found() => confirm_origin().await?,
            outcome => return Ok(outcome?),
        }
        origin::require_not_renamed(&iam, &lease.username, &lease.access_key).await?;
        if is_new {
            return Err(Failure::Refused(format!(
                "IAM does not find the user, but may lag behind; the revocation is retried until \
                 {PROPAGATION_SECONDS}s after its creation"
            )));
        }
        Ok(())
    }))
    .await
}

/// If a list is out of date, `DeleteUser` fails with `DeleteConflict` until a later attempt.
async fn delete_user(iam: &IamClient, username: &str) -> Result<(), AwsCallError> {
    let user = ("UserName", username);
    for attachment in &ATTACHMENTS {
        for name in iam
            .list_names(attachment.listing, &[("MaxItems", "1000"), user])
            .await?
        {
            match iam
                .apply(attachment.removal, &[(attachment.parameter, &name), user])
                .await
            {
                Err(error) if error.is_not_found() => {}
                outcome => outcome?,
            }
        }
    }
    iam.apply("DeleteUser", &[user]).await
}

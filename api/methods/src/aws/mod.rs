//! AWS: IAM users and roles log in with a signed `sts:GetCallerIdentity` request, which the server sends on to STS.
//!
//! Stored: how AWS is asked, what entities are recognised by, and roles.
//!
//! Invariants
//! - A client chooses neither where the request goes, nor what it asks, nor the form of the answer (`sts.rs`; CVE-2020-16250).
//! - What IAM says of a name counts only for the account that it is said of (`iam.rs`; CVE-2025-11621).
//! - There are no logins by EC2 identity documents, and a role with bounds on instances is refused.

use strongroom_kit::{
    Alias, Cx, Endpoints, Failure, Grant, Unsupported, delete, list, names, read, remove,
    show_or_default, write,
};

use self::{
    arn::Arn,
    config::{Client, Identity},
    iam::LookupError,
    role::{Principal, Role},
};
use crate::{cloud, named, texts};

mod arn;
mod config;
pub mod credentials;
mod iam;
pub mod partition;
mod role;
pub mod sigv4;
mod sts;
#[cfg(test)]
mod tests;
mod xml;

const NO_EC2: &str = "only the iam auth type is supported, not ec2";
const UNSUPPORTED_CLIENT: &[Unsupported] =
    &[Unsupported::ignored("role_arn", cloud::NO_FEDERATION)];
const UNSUPPORTED_LOGIN: &[Unsupported] = &[
    Unsupported::refused("identity", NO_EC2),
    Unsupported::ignored("nonce", NO_EC2),
    Unsupported::refused("pkcs7", NO_EC2),
    Unsupported::refused("signature", NO_EC2),
];

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("aws", "Authenticates AWS IAM users and roles with a signed STS request", [
        read  ("config/client",   config::show_client,         "Reads the AWS client configuration").gives::<Client>(),
        write ("config/client",   config::change_client,       "Configures the credentials and endpoints for calls to AWS").unsupported(UNSUPPORTED_CLIENT).unsupported(cloud::ENTERPRISE_SETTINGS),
        delete("config/client",   remove::<Client>,            "Deletes the AWS client configuration"),
        read  ("config/identity", show_or_default::<Identity>, "Reads how logins map to entity aliases"),
        write ("config/identity", config::change_identity,     "Configures how logins map to entity aliases"),
        write ("login",           login,                       "Logs in with a signed `sts:GetCallerIdentity` request").for_anybody().unsupported(UNSUPPORTED_LOGIN),
        list  ("role",            names::<Role>,               "Lists roles"),
        list  ("roles",           names::<Role>,               "Lists roles"),
        read  ("role/{name}",     cloud::read_role::<Role>,    "Reads a role").gives::<Role>(),
        write ("role/{name}",     role::change,                "Creates or updates a role").also(cloud::NUM_USES).unsupported(role::UNSUPPORTED).unsupported(strongroom_kit::settings::UNSUPPORTED).creates_unless(named::exists::<Role>),
        delete("role/{name}",     named::remove::<Role>,       "Deletes a role"),
    ])
    .renews_by(cloud::renew::<Role>)
    .tells_roles_by(cloud::role_name::<Role>)
}

async fn login(cx: Cx<'_>, login: sts::Login) -> Result<Grant, Failure> {
    let client: Client = cx.store.get("").await?.unwrap_or_default();
    let (said, user_id) = sts::caller(&client, &login).await?;
    let arn =
        Arn::parse(&said).ok_or_else(|| Failure::bad("only IAM users and roles can log in"))?;
    // What follows the colon is the name of a session, which the client has chosen.
    let id = user_id.split(':').next().unwrap_or_default();
    let name = if login.role.is_empty() {
        arn.name
    } else {
        &login.role
    };
    let role: Role = cloud::role(cx, name).await?;
    let mut who = Principal {
        id: id.to_owned(),
        canonical: arn.canonical(),
        full: (!arn.is_role).then(|| said.clone()),
    };
    if role.needs_path(&who) {
        // The cause is in the log: it may name the server's files and endpoints.
        let failed = |error| {
            let why = "the path of the IAM role cannot be looked up";
            match error {
                LookupError::Unknown(cause) => Failure::BadRequest(format!("{why}: {cause}")),
                LookupError::Misconfigured(_) | LookupError::Unavailable(_) => {
                    Failure::Away(why.to_owned())
                }
            }
        };
        who.full = Some(iam::full_arn(cx, &client, &arn, id).await.map_err(failed)?);
    }
    let grant = cloud::grant(cx, name, &role, &who)?;
    let identity: Identity = cx.store.get("").await?.unwrap_or_default();
    let alias = match identity.iam_alias.as_str() {
        "unique_id" => &who.id,
        "canonical_arn" => &who.canonical,
        "full_arn" => &said,
        _ => &role.role_id,
    };
    let known = texts([
        ("account_id", arn.account),
        ("auth_type", "iam"),
        ("canonical_arn", &who.canonical),
        ("client_arn", &said),
        ("client_user_id", id),
    ]);
    let mut metadata = cloud::chosen(known, &identity.iam_metadata);
    let alias = Alias {
        name: alias.clone(),
        metadata: metadata.clone(),
    };
    metadata.insert("role_id".to_owned(), role.role_id);
    Ok(Grant {
        display_name: arn.name.to_owned(),
        alias: Some(alias),
        metadata,
        ..grant
    })
}

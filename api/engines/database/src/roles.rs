//! Dynamic roles: their settings, and how their users are created, renewed and revoked.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Lease, Name, Secret, fields::Texts};

use crate::{
    connections::named,
    drivers,
    records::{connection::Connection, role::Role, static_role::StaticRole},
    server::{User, done, refused},
    statements::plain,
};

/// Seconds that a user outlives its lease in the database: it is the lease that ends it.
const GRACE: u64 = 5;

/// Of the credentials that a role gives.
pub(crate) fn check_credential(kind: &mut String) -> Result<(), Failure> {
    if kind.is_empty() {
        "password".clone_into(kind);
    }
    match kind.as_str() {
        "password" | "rsa_private_key" | "client_certificate" => Ok(()),
        kind => Err(Failure::BadRequest(format!(
            "invalid credential_type {kind:?}"
        ))),
    }
}

/// Finds out that no such credentials can be made.
pub(crate) fn must_be_password(kind: &str) -> Result<(), Failure> {
    match kind {
        "password" => Ok(()),
        kind => Err(Failure::BadRequest(format!(
            "unsupported credential_type: {kind:?}"
        ))),
    }
}

pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Role>, Failure> {
    cx.store.need(&name).await.map(Data)
}

pub(crate) async fn change(cx: Cx<'_>, change: Change<Role>) -> Result<(), Failure> {
    if cx.store.get::<StaticRole>(&change.name).await?.is_some() {
        return Err(Failure::bad("Role and Static Role names must be unique"));
    }
    let old = cx.store.get(&change.name).await?;
    let mut role = change.onto(old)?;
    if role.db_name.is_empty() {
        return Err(Failure::bad("database name is required"));
    }
    check_credential(&mut role.credential_type)?;
    cx.store.put(&change.name, &role)
}

/// What a lease keeps of a user.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct Made {
    username: String,
    role: String,
    db_name: String,
    /// Those of the day: the role may be gone when they are needed.
    #[serde(default)]
    revocation_statements: Vec<String>,
}

impl Made {
    fn lease(&self, role: &Role) -> Result<Lease, Failure> {
        let lease = Lease::new(self)?.at(&self.db_name);
        Ok(lease.lasting(role.default_ttl.0, role.max_ttl.0))
    }
}

#[derive(Serialize, JsonSchema)]
struct Credentials {
    username: String,
    password: Secret,
}

/// When a user ends that has `ttl` seconds more, as databases take it.
fn expiration(cx: Cx<'_>, ttl: u64) -> Result<String, Failure> {
    let seconds = i64::try_from(cx.now().saturating_add(ttl).saturating_add(GRACE));
    let moment = seconds.ok().and_then(|at| Timestamp::from_second(at).ok());
    let moment = moment.ok_or_else(|| Failure::bad("the time is too long"))?;
    Ok(moment.strftime("%Y-%m-%d %H:%M:%S+0000").to_string())
}

pub(crate) fn must_allow(connection: &Connection, role: &str) -> Result<(), Failure> {
    if connection.allows(role) {
        return Ok(());
    }
    Err(refused(format!("{role:?} is not an allowed role")))
}

pub(crate) async fn give_out(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    let role = cx.store.get::<Role>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = named(cx, &role.db_name).await?;
    must_allow(&connection, &name)?;
    must_be_password(&role.credential_type)?;
    if !connection.kind()?.makes_by_itself()
        && role
            .creation_statements
            .iter()
            .all(|text| text.trim().is_empty())
    {
        return Err(refused("empty creation statements"));
    }
    let ttl = cx.time_of(role.default_ttl.0, role.max_ttl.0)?;
    let expiration = expiration(cx, ttl)?;
    let password = new_password(cx, &role.credential_config, &connection).await?;
    let display_name = cx.request.caller.map_or("", |caller| caller.display_name);
    let fields = [
        ("DisplayName", plain(display_name)),
        ("RoleName", plain(&name)),
    ];
    let fields = fields
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let username = connection.template()?.make(&fields, cx.request.now_ms)?;
    let server = drivers::of(cx, &role.db_name, &connection)?;
    let made = Made {
        username,
        role: name,
        db_name: role.db_name.clone(),
        revocation_statements: role.revocation_statements.clone(),
    };
    let lease = made.lease(&role)?;
    cx.store.announce(&lease).await?;
    let user = User {
        name: &made.username,
        password: &password,
        expiration: &expiration,
    };
    done(server.make(&role.creation_statements, user)).await?;
    let given = Answer::of(&Credentials {
        username: made.username,
        password,
    })?;
    Ok(given.leased(lease))
}

/// A password as the role wants it, or else the database.
pub(crate) async fn new_password(
    cx: Cx<'_>,
    config: &Texts,
    connection: &Connection,
) -> Result<Secret, Failure> {
    let own = config.get("password_policy");
    let policy = own.filter(|policy| !policy.is_empty());
    let policy = policy.unwrap_or(&connection.password_policy);
    let password = cx.store.new_password(policy).await;
    password.map_err(|error| {
        if let Failure::BadRequest(why) = error {
            refused(format!("failed to generate password: {why}"))
        } else {
            error
        }
    })
}

pub(crate) async fn renew(cx: Cx<'_>, made: Made) -> Result<Lease, Failure> {
    let role = cx.store.get::<Role>(&made.role).await?;
    let role = role.ok_or_else(|| {
        refused(format!(
            "error during renew: could not find role with name {:?}",
            made.role
        ))
    })?;
    let connection = named(cx, &made.db_name).await?;
    let ttl = cx.time_of(role.default_ttl.0, role.max_ttl.0)?;
    let expiration = expiration(cx, ttl)?;
    let server = drivers::of(cx, &made.db_name, &connection)?;
    server
        .set_end(&role.renew_statements, &made.username, &expiration)
        .await?;
    made.lease(&role)
}

pub(crate) async fn revoke(cx: Cx<'_>, made: Made) -> Result<(), Failure> {
    let connection = named(cx, &made.db_name).await?;
    let server = drivers::of(cx, &made.db_name, &connection)?;
    server
        .remove(&made.revocation_statements, &made.username)
        .await
}

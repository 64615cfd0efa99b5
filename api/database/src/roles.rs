//! Dynamic roles: their settings, and how their users are created, renewed and revoked.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Answer, Change, Cx, Data, Failure, Lease, Name, Secret, fields::Texts};

use crate::{
    connections::named,
    drivers, locks,
    records::{connection::Connection, role::Role, static_role::StaticRole},
    server::{CreateError, GENERATED, Revocation, Server, User, done, refused},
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
    /// The role's when the user was created, for when the role is gone; or those of [`Server::exact_revocation`].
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
    /// Name of the generated database user.
    username: String,
    /// Password of the generated database user.
    password: Secret,
}

/// When a user ends that has `ttl` seconds more, as databases take it.
fn expiration(cx: Cx<'_>, ttl: u64) -> Result<String, Failure> {
    let seconds = i64::try_from(cx.now().saturating_add(ttl).saturating_add(GRACE));
    let moment = seconds.ok().and_then(|at| Timestamp::from_second(at).ok());
    let moment = moment.ok_or_else(|| Failure::bad("the TTL is too long"))?;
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
    if !connection.kind()?.makes_by_itself() && is_blank(&role.creation_statements) {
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
    // Held from the existence check to the creation: two requests must not both take one user for their own.
    let lock = locks::user(cx, &username);
    let (_guard, existed) =
        done(async { Ok((lock.lock().await, server.exists(&username).await?)) }).await?;
    let mut revocation_statements = role.revocation_statements.clone();
    if existed != Some(false) && is_blank(&revocation_statements) {
        revocation_statements = server.exact_revocation(&role.creation_statements);
    }
    let made = Made {
        username,
        role: name,
        db_name: role.db_name.clone(),
        revocation_statements,
    };
    let lease = made.lease(&role)?;
    let user = User {
        name: &made.username,
        password: &password,
        expiration: &expiration,
    };
    if existed == Some(true) {
        // The statements may be meant for an existing user. If they fail, it must stay, so nothing is announced.
        let created = done(async { Ok(server.make(&role.creation_statements, user).await) });
        created.await?.map_err(|error| error.failure)?;
    } else {
        create(cx, &*server, &role, user, &lease).await?;
    }
    let given = Answer::of(&Credentials {
        username: made.username,
        password,
    })?;
    Ok(given.leased(lease))
}

/// Creates a user under an announced lease, which revokes whatever a failure or a crash leaves behind.
async fn create(
    cx: Cx<'_>,
    server: &dyn Server,
    role: &Role,
    user: User<'_>,
    lease: &Lease,
) -> Result<(), Failure> {
    let name = user.name;
    cx.store.announce(lease).await?;
    let created = done(async { Ok(server.make(&role.creation_statements, user).await) }).await?;
    let Err(CreateError {
        failure,
        may_have_created,
    }) = created
    else {
        return Ok(());
    };
    // Statements can commit by themselves, so the database is asked too.
    if !may_have_created && matches!(done(server.exists(name)).await, Ok(Some(false) | None)) {
        cx.store.withdraw().await?;
    }
    Err(failure)
}

fn is_blank(statements: &[String]) -> bool {
    statements.iter().all(|text| text.trim().is_empty())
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
            "the lease cannot be renewed, because its role {:?} no longer exists",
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
    let role = cx.store.get::<Role>(&made.role).await?;
    // The statements of a role that has moved are for another database.
    let role = role.filter(|role| role.db_name == made.db_name);
    let is_generated = made
        .revocation_statements
        .iter()
        .any(|text| text.starts_with(GENERATED));
    let statements = match &role {
        Some(role) if !(is_generated && is_blank(&role.revocation_statements)) => {
            &role.revocation_statements
        }
        Some(_) | None => &made.revocation_statements,
    };
    let revocation = Revocation {
        name: &made.username,
        statements,
        creation_statements: role.as_ref().map_or(&[], |role| &role.creation_statements),
    };
    server.remove(revocation).await
}

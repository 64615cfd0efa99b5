//! Dynamic roles: their settings, and how their users are created, renewed and revoked.

use std::collections::BTreeMap;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Lease, NamePath, PartialUpdate, Response,
    lease_origin::{self, LeasedUser},
};
use strongroom_responses::engines::DatabaseCredentialsResponse;

use crate::{
    credentials::{CredentialType, RSA_PRIVATE_KEY, normalize_credential_type},
    driver_api::{
        CreateUserError, DatabaseDriver, DatabaseUserRevocation, GENERATED_SQL_MARKER,
        NewDatabaseUser, rejected, sql_timestamp, with_database_timeout,
    },
    drivers::{
        load_connection,
        plugin::{NewPluginUser, hold_leadership},
    },
    locks,
    login::guarded_driver,
    plugin_users,
    records::{connection::DatabaseConnection, role::DatabaseRole, static_role::StaticRole},
    statements::sanitize_name,
};

/// How long a user's expiration in the database exceeds its lease, so that the lease's revocation
/// comes first.
const EXPIRATION_GRACE_SECONDS: u64 = 5;

pub(crate) async fn read_role(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<DatabaseRole>, Failure> {
    cx.store.get_or_not_found(&name).await.map(Data)
}

pub(crate) async fn write_role(
    cx: Cx<'_>,
    change: PartialUpdate<DatabaseRole>,
) -> Result<(), Failure> {
    if cx.store.get::<StaticRole>(&change.name).await?.is_some() {
        return Err(Failure::bad_request(
            "Role and Static Role names must be unique",
        ));
    }
    let old = cx.store.get(&change.name).await?;
    let mut role = change.apply_to(old)?;
    if role.db_name.is_empty() {
        return Err(Failure::bad_request("database name is required"));
    }
    normalize_credential_type(&mut role.credential_type)?;
    cx.store.put(&change.name, &role)
}

/// The internal data of a lease: the database user that it renews and revokes.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct LeasedDatabaseUser {
    username: String,
    role: String,
    db_name: String,
    /// The role's revocation statements when the user was created, used if the role is deleted or
    /// now uses another connection. Or the result of
    /// [`DatabaseDriver::exact_revocation_statements`], which is also used while the role has no
    /// revocation statements.
    #[serde(default)]
    revocation_statements: Vec<String>,
    /// See [`lease_origin`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<String>,
}

impl LeasedDatabaseUser {
    fn to_lease(&self, role: &DatabaseRole) -> Result<Lease, Failure> {
        let lease = Lease::new(self)?.with_system(&self.db_name);
        Ok(lease.with_ttl(role.default_ttl.0, role.max_ttl.0))
    }
}

/// When a user of `role` expires in the database if its lease is issued or renewed now.
fn user_expiration(cx: Cx<'_>, role: &DatabaseRole) -> Result<Timestamp, Failure> {
    let ttl = cx.lease_ttl(role.default_ttl.0, role.max_ttl.0)?;
    let seconds = i64::try_from(
        cx.now()
            .saturating_add(ttl)
            .saturating_add(EXPIRATION_GRACE_SECONDS),
    );
    let timestamp = seconds
        .ok()
        .and_then(|unix_seconds| Timestamp::from_second(unix_seconds).ok());
    timestamp.ok_or_else(|| Failure::bad_request("the TTL is too long"))
}

pub(crate) fn require_allowed_role(
    connection: &DatabaseConnection,
    role: &str,
) -> Result<(), Failure> {
    if connection.allows_role(role) {
        return Ok(());
    }
    Err(rejected(format!("{role:?} is not an allowed role")))
}

pub(crate) async fn issue_credentials(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Response, Failure> {
    let role = cx.store.get::<DatabaseRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = load_connection(cx, &role.db_name).await?;
    require_allowed_role(&connection, &name)?;
    let credential_type = CredentialType::supported_by(&connection, &role.credential_type)?;
    if !connection.is_external()
        && !connection.kind()?.has_default_creation_statements()
        && is_blank(&role.creation_statements)
    {
        return Err(rejected("empty creation statements"));
    }

    let expiration = user_expiration(cx, &role)?;
    let password = credential_type
        .generate(cx, &role.credential_config, &connection)
        .await?;
    let display_name = cx.request.caller.map_or("", |caller| caller.display_name);
    if connection.is_external() {
        let user = NewPluginUser {
            display_name: sanitize_name(display_name),
            role_name: name,
            role,
            credential_type,
            secret: password,
            expiration,
        };
        return issue_with_plugin(cx, &connection, user).await;
    }

    let fields = [
        ("DisplayName", sanitize_name(display_name)),
        ("RoleName", sanitize_name(&name)),
    ];
    let fields = fields
        .each_ref()
        .map(|(name, value)| (*name, value.as_str()));
    let username = connection
        .parse_username_template()?
        .render(&fields, cx.request.now_ms)?;

    let driver = guarded_driver(cx, &role.db_name, &connection).await?;
    // Held from the existence check to the creation, so that two requests cannot both claim the
    // same user.
    let lock = locks::for_user(cx, &username);
    let (_guard, user_existed) = with_database_timeout(async {
        Ok((lock.lock().await, driver.user_exists(&username).await?))
    })
    .await?;

    let mut revocation_statements = role.revocation_statements.clone();
    // The user may exist already, so the default revocation could drop accounts that this lease did
    // not create.
    if user_existed != Some(false) && is_blank(&revocation_statements) {
        revocation_statements = driver.exact_revocation_statements(&role.creation_statements);
    }
    let mut leased_user = LeasedDatabaseUser {
        username,
        role: name,
        db_name: role.db_name.clone(),
        revocation_statements,
        origin: lease_origin::for_new_lease(cx, String::new()),
    };
    let lease = leased_user.to_lease(&role)?;

    let user = NewDatabaseUser {
        name: &leased_user.username,
        password: &password,
        expiration: &sql_timestamp(expiration),
    };
    if user_existed == Some(true) {
        // The creation statements may be written to modify an existing user. If they fail, that
        // user must not be revoked, so no lease is committed in advance.
        let created = with_database_timeout(async {
            Ok(driver.create_user(&role.creation_statements, user).await)
        });
        created.await?.map_err(|error| error.failure)?;
    } else {
        create_leased_user(cx, &*driver, &role, user, &lease).await?;
    }

    // Statements that create no user of this name leave nothing to look for at another server.
    if let Some(origin) = lease_origin::for_new_lease(cx, driver.address())
        && with_database_timeout(driver.user_exists(&leased_user.username)).await != Ok(Some(false))
    {
        leased_user.origin = Some(origin);
    }
    let lease = leased_user.to_lease(&role)?;
    let response = Response::from_data(&DatabaseCredentialsResponse {
        username: leased_user.username,
        password,
    })?;
    Ok(response.with_lease(lease))
}

async fn issue_with_plugin(
    cx: Cx<'_>,
    connection: &DatabaseConnection,
    user: NewPluginUser,
) -> Result<Response, Failure> {
    let (role, role_name, secret) = (
        user.role.clone(),
        user.role_name.clone(),
        user.secret.clone(),
    );
    let secret_field = match user.credential_type {
        CredentialType::Password => "password",
        CredentialType::RsaPrivateKey => RSA_PRIVATE_KEY,
    };
    let lease_for = |username: &str| {
        let leased_user = LeasedDatabaseUser {
            username: username.to_owned(),
            role: role_name,
            db_name: role.db_name.clone(),
            revocation_statements: role.revocation_statements.clone(),
            origin: lease_origin::for_new_lease(cx, String::new()),
        };
        leased_user.to_lease(&role)
    };
    let (username, lease) =
        plugin_users::create_leased_user(cx, connection, user, lease_for).await?;
    let data = BTreeMap::from([("username", username.into()), (secret_field, secret)]);
    Ok(Response::from_data(&data)?.with_lease(lease))
}

/// Creates a user under a provisional lease, committed in advance, which revokes
/// whatever a failure or a crash leaves behind.
async fn create_leased_user(
    cx: Cx<'_>,
    driver: &dyn DatabaseDriver,
    role: &DatabaseRole,
    user: NewDatabaseUser<'_>,
    lease: &Lease,
) -> Result<(), Failure> {
    let name = user.name;
    cx.store.commit_provisional_lease(lease).await?;
    let created = with_database_timeout(async {
        Ok(driver.create_user(&role.creation_statements, user).await)
    })
    .await?;
    let Err(CreateUserError {
        failure,
        may_have_created,
    }) = created
    else {
        return Ok(());
    };

    // Delete the lease without revoking it only if nothing was created. The creation statements may
    // have committed before one failed, so also check whether the user exists.
    if !may_have_created
        && matches!(
            with_database_timeout(driver.user_exists(name)).await,
            Ok(Some(false) | None)
        )
    {
        cx.store.discard_provisional_lease().await?;
    }
    Err(failure)
}

fn is_blank(statements: &[String]) -> bool {
    statements.iter().all(|text| text.trim().is_empty())
}

pub(crate) async fn renew(cx: Cx<'_>, leased_user: LeasedDatabaseUser) -> Result<Lease, Failure> {
    let role = cx.store.get::<DatabaseRole>(&leased_user.role).await?;
    let role = role.ok_or_else(|| {
        rejected(format!(
            "the lease cannot be renewed, because its role {:?} no longer exists",
            leased_user.role
        ))
    })?;
    let connection = load_connection(cx, &leased_user.db_name).await?;
    let expiration = user_expiration(cx, &role)?;
    let _leadership = hold_leadership(cx, &connection)?;
    let driver = guarded_driver(cx, &leased_user.db_name, &connection).await?;
    driver
        .set_expiration(&role.renew_statements, &leased_user.username, expiration)
        .await?;
    leased_user.to_lease(&role)
}

pub(crate) async fn revoke(cx: Cx<'_>, leased_user: LeasedDatabaseUser) -> Result<(), Failure> {
    let connection = load_connection(cx, &leased_user.db_name).await?;
    let driver = guarded_driver(cx, &leased_user.db_name, &connection).await?;

    let role = cx.store.get::<DatabaseRole>(&leased_user.role).await?;
    // If the role now uses another connection, its statements are for another database.
    let role = role.filter(|role| role.db_name == leased_user.db_name);
    // The role's current statements apply, unless it has none and the lease has ones that the
    // driver generated.
    let has_generated_statements = leased_user
        .revocation_statements
        .iter()
        .any(|text| text.starts_with(GENERATED_SQL_MARKER));
    let statements = match &role {
        Some(role) if !(has_generated_statements && is_blank(&role.revocation_statements)) => {
            &role.revocation_statements
        }
        Some(_) | None => &leased_user.revocation_statements,
    };

    let revocation = DatabaseUserRevocation {
        name: &leased_user.username,
        statements,
        creation_statements: role.as_ref().map_or(&[], |role| &role.creation_statements),
    };
    if connection.is_external() {
        // The protocol reveals neither the database's address nor whether a user exists.
        let _leadership = hold_leadership(cx, &connection)?;
        return driver.revoke_user(revocation).await;
    }
    let user = LeasedUser {
        name: revocation.name,
        origin: leased_user.origin.as_deref(),
        connection: &leased_user.db_name,
        address: &driver.address(),
    };
    user.revoke(
        cx,
        driver.has_user_to_revoke(revocation),
        driver.revoke_user(revocation),
    )
    .await
}

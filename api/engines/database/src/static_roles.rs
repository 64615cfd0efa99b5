//! Static roles: rotates the passwords of existing users.
//!
//! A new password is stored before it is set, and set again until the database has taken it. Which of them are to be changed is found by time:
//! `turn/<moment>/<name>`.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{
    Change, Cx, Data, Failure, Name, Seconds, Secret, fields::Texts, store::nothing,
};

use crate::{
    connections::named,
    drivers,
    records::{
        role::Role,
        static_role::{Account, StaticRole},
    },
    roles::{check_credential, must_allow, must_be_password, new_password},
    server::{done, explained, refused},
};

/// The shortest time between two passwords, seconds: Vault's.
const SHORTEST: u64 = 5;
/// Seconds after which it is tried again.
const AGAIN: u64 = 10;
const TURNS: &str = "turn";

fn time(ms: u64) -> String {
    let ms = i64::try_from(ms).unwrap_or_default();
    jiff::Timestamp::from_millisecond(ms).map_or_else(|_| String::new(), |at| at.to_string())
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Shown {
    db_name: String,
    username: String,
    rotation_period: Seconds,
    rotation_statements: Vec<String>,
    credential_type: String,
    #[serde(skip_serializing_if = "Texts::is_empty")]
    credential_config: Texts,
    last_vault_rotation: String,
}

pub(crate) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Shown>, Failure> {
    let role: StaticRole = cx.store.need(&name).await?;
    Ok(Data(Shown {
        db_name: role.db_name,
        username: role.username,
        rotation_period: role.rotation_period,
        rotation_statements: role.rotation_statements,
        credential_type: role.credential_type,
        credential_config: role.credential_config,
        last_vault_rotation: time(role.account.changed_ms),
    }))
}

#[derive(Serialize, JsonSchema)]
pub(crate) struct Credentials {
    username: String,
    password: Secret,
    /// Seconds until it is changed.
    ttl: u64,
    rotation_period: Seconds,
    last_vault_rotation: String,
}

pub(crate) async fn creds(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Credentials>, Failure> {
    let role = cx.store.get::<StaticRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))?;
    let connection = named(cx, &role.db_name).await?;
    must_allow(&connection, &name)?;
    let ends = role.account.changed_ms / 1000 + role.rotation_period.0;
    Ok(Data(Credentials {
        username: role.username,
        password: role.account.password,
        ttl: ends.saturating_sub(cx.now()),
        rotation_period: role.rotation_period,
        last_vault_rotation: time(role.account.changed_ms),
    }))
}

fn turn(due: u64, name: &str) -> String {
    format!("{TURNS}/{due:012}/{name}")
}

/// Stores a role, and when its turn is.
fn put(cx: Cx<'_>, name: &str, mut role: StaticRole, due: u64) -> Result<(), Failure> {
    if role.account.due != due {
        cx.store.write(turn(role.account.due, name), None, false);
        role.account.due = due;
    }
    cx.store.write(turn(due, name), Some(nothing()), false);
    cx.store.put(name, &role)
}

pub(crate) async fn change(cx: Cx<'_>, change: Change<StaticRole>) -> Result<(), Failure> {
    let name = &change.name;
    if cx.store.get::<Role>(name).await?.is_some() {
        return Err(Failure::bad("Role and Static Role names must be unique"));
    }
    let old = cx.store.get::<StaticRole>(name).await?;
    let mut role = change.onto(old.clone())?;
    role.account = old
        .as_ref()
        .map_or_else(Account::default, |old| old.account.clone());
    if role.db_name.is_empty() {
        return Err(Failure::bad("database name is a required field"));
    }
    if role.username.is_empty() {
        return Err(Failure::bad(
            "username is a required field to create a static account",
        ));
    }
    if old
        .as_ref()
        .is_some_and(|old| old.username != role.username)
    {
        return Err(Failure::bad("cannot update static account username"));
    }
    if role.rotation_period.0 == 0 {
        return Err(Failure::bad(
            "rotation_period is required to create static accounts",
        ));
    }
    if role.rotation_period.0 < SHORTEST {
        return Err(Failure::BadRequest(format!(
            "rotation_period must be {SHORTEST} seconds or more"
        )));
    }
    check_credential(&mut role.credential_type)?;
    must_be_password(&role.credential_type)?;
    if old.is_some() {
        let due = role.account.changed_ms / 1000 + role.rotation_period.0;
        return put(cx, name, role, due.max(cx.now()));
    }
    // The user must be there, and nobody else shall know its password from now on.
    set_password(cx, name, role).await
}

pub(crate) async fn forget(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    if let Some(role) = cx.store.get::<StaticRole>(&name).await? {
        cx.store.write(turn(role.account.due, &name), None, false);
        cx.store.remove::<StaticRole>(&name);
    }
    Ok(())
}

pub(crate) async fn rotate(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    let role = cx.store.get::<StaticRole>(&name).await?;
    let role = role.ok_or_else(|| Failure::bad("no static role found for role name"))?;
    let set = set_password(cx, &name, role).await;
    set.map_err(|error| {
        explained(error, |why| {
            Failure::Refused(format!(
                "unable to finish rotating credentials; retries will continue in the background but it is also safe to retry manually: {why}"
            ))
        })
    })
}

/// Gives the user a new password: the one that is on its way, if there is one.
async fn set_password(cx: Cx<'_>, name: &str, mut role: StaticRole) -> Result<(), Failure> {
    let connection = named(cx, &role.db_name).await?;
    must_allow(&connection, name)?;
    let server = drivers::of(cx, &role.db_name, &connection)?;
    let is_new = role.account.changed_ms == 0;
    if is_new {
        // Nothing is stored of a role that cannot work.
        done(server.check()).await?;
    }
    let password = match &role.account.next {
        Some(password) => password.clone(),
        None => new_password(cx, &role.credential_config, &connection).await?,
    };
    if !is_new {
        role.account.next = Some(password.clone());
        let due = role.account.due;
        put(cx, name, role.clone(), due)?;
        cx.store.save().await?;
    }
    let set = done(server.set_password(&role.rotation_statements, &role.username, &password));
    set.await.map_err(|error| {
        explained(error, |why| {
            refused(format!("error setting credentials: {why}"))
        })
    })?;
    if !is_new {
        // Somebody may have changed or removed it meanwhile.
        let Some(now) = cx.store.get::<StaticRole>(name).await? else {
            return Ok(());
        };
        role = now;
    }
    role.account.password = password;
    role.account.next = None;
    role.account.changed_ms = cx.request.now_ms;
    let due = cx.now() + role.rotation_period.0;
    put(cx, name, role, due)
}

/// Changes the passwords whose time has come.
pub(crate) async fn rotate_due(cx: Cx<'_>) -> Result<(), Failure> {
    let now = cx.now();
    // Databases that have just answered nobody: the others there have time.
    let mut away = Vec::new();
    for folder in cx.store.list(TURNS).await? {
        let folder = folder.trim_end_matches('/');
        if folder.parse::<u64>().is_ok_and(|due| due > now) {
            break;
        }
        for name in cx.store.list(&format!("{TURNS}/{folder}")).await? {
            let role = match cx.store.get::<StaticRole>(&name).await {
                Err(Failure::Internal(error)) => {
                    tracing::warn!(error, "the rotation of a static role is skipped");
                    continue;
                }
                role => role?,
            };
            let Some(role) = role.filter(|role| format!("{:012}", role.account.due) == folder)
            else {
                cx.store
                    .write(format!("{TURNS}/{folder}/{name}"), None, false);
                cx.store.save().await?;
                continue;
            };
            let database = role.db_name.clone();
            if !away.contains(&database) {
                match set_password(cx, &name, role).await {
                    Ok(()) => {
                        cx.store.save().await?;
                        continue;
                    }
                    Err(Failure::Away(_)) => away.push(database),
                    Err(Failure::Refused(_) | Failure::BadRequest(_)) => {}
                    Err(Failure::Internal(error)) => tracing::warn!(error, "a rotation failed"),
                    Err(error) => return Err(error),
                }
                tracing::warn!("a password could not be changed; it will be tried again");
            }
            if let Some(role) = cx.store.get::<StaticRole>(&name).await? {
                put(cx, &name, role, now + AGAIN)?;
            }
            cx.store.save().await?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Fields, testing::TestMount};

    use super::*;
    use crate::TABLE;

    #[tokio::test]
    async fn records_of_a_newer_version_are_kept_and_stop_no_other_rotation() {
        let (mount, no_fields) = (TestMount::new(&TABLE), Fields::default());
        let prepare = async |cx: Cx<'_>| {
            let newer = || Some(br#"{"since_ms":0,"newer":1}"#.to_vec().into());
            cx.store.write("rotation/a".to_owned(), newer(), false);
            cx.store.write("static-role/a".to_owned(), newer(), true);
            // The role `b` no longer exists, so its turn is only removed.
            for name in ["a", "b"] {
                cx.store.write(turn(1, name), Some(nothing()), false);
            }
            Ok(())
        };
        mount.within(&no_fields, prepare).await.unwrap();
        let mut expected = mount.data.all();
        expected.retain(|(path, _)| *path != turn(1, "b"));
        let work = mount.within(&no_fields, async |cx| TABLE.work(cx).await);
        assert_eq!(work.await, Ok(()));
        assert_eq!(mount.data.all(), expected);
    }
}

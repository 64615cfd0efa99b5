//! `config/rotate-root`: replaces the password of `binddn` with one that only this server knows.
//!
//! Invariant: a password is stored before it is sent. If the outcome is lost, logins use whichever of the two passwords the directory
//! accepts, and the next rotation completes this one.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Kept, Secret, Text, made};
use tokio::sync::Mutex;

use super::{
    config::Settings,
    connection::{Connection, away},
};

/// Vault's.
const PASSWORD_LEN: usize = 64;

/// The new password of a rotation that has not been completed.
#[derive(Serialize, Deserialize)]
struct PendingPassword {
    binddn: String,
    password: Secret,
    /// The `schema` under which it was sent.
    schema: String,
}

impl Kept for PendingPassword {
    const FOLDER: &str = "pending-bindpass";
    const WRAPPED: bool = true;
}

async fn pending(cx: Cx<'_>, binddn: &str) -> Result<Option<PendingPassword>, Failure> {
    let pending = cx.store.get::<PendingPassword>("").await?;
    Ok(pending.filter(|pending| pending.binddn == binddn))
}

/// Replaces `bindpass` in `settings` if an incomplete rotation has changed it in the directory.
pub(super) async fn use_pending_password(
    cx: Cx<'_>,
    settings: &mut Settings,
) -> Result<(), Failure> {
    let Some((dn, current)) = settings.service_account() else {
        return Ok(());
    };
    let Some(PendingPassword { password, .. }) = pending(cx, dn).await? else {
        return Ok(());
    };
    let mut connection = Connection::open(settings).await.map_err(away)?;
    if !connection.bind(dn, current).await.map_err(away)? {
        settings.bindpass = Some(password);
    }
    Ok(())
}

pub(super) async fn rotate(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    static ROTATING: Mutex<()> = Mutex::const_new(());
    let _turn = ROTATING.lock().await;
    let settings = Settings::of(cx).await?;
    let no_root =
        || Failure::bad("there is no password to rotate, because binddn and bindpass are not set");
    let (dn, current) = settings.service_account().ok_or_else(no_root)?;
    let failed = |error| Failure::Away(format!("failed to rotate bindpass: {error}"));
    let urls = settings.rotation_urls().map_err(Failure::bad)?;
    let mut connection = Connection::open_any(urls, &settings)
        .await
        .map_err(failed)?;
    let password = match pending(cx, dn).await? {
        // First, because Active Directory accepts the previous password for a while too.
        Some(PendingPassword { password, .. })
            if connection
                .bind(dn, password.reveal())
                .await
                .map_err(failed)? =>
        {
            return complete(cx, dn, password).await;
        }
        // Another server of the directory may have it already, so it is not replaced. But under the wrong schema it was written to an
        // ordinary attribute, which others may read.
        Some(PendingPassword {
            password, schema, ..
        }) if schema == settings.schema => password,
        _ if settings.password_policy.is_empty() => made::base62(PASSWORD_LEN)?.into(),
        _ => cx.store.new_password(&settings.password_policy).await?,
    };
    if !connection.bind(dn, current).await.map_err(failed)? {
        return Err(Failure::Refused(
            "failed to rotate bindpass: the directory rejected binddn and bindpass".to_owned(),
        ));
    }
    let was_pending = pending(cx, dn).await?.is_some();
    let record = PendingPassword {
        binddn: dn.to_owned(),
        password,
        schema: settings.schema.clone(),
    };
    cx.store.put("", &record)?;
    cx.store.save().await?;
    let (attribute, value) = password_attribute(&settings, record.password.reveal());
    let code = connection
        .modify(dn, attribute, &value)
        .await
        .map_err(failed)?;
    if code == 0 {
        // Active Directory accepts a write to `userPassword`, and by default does not change the password with it.
        if !connection
            .bind(dn, record.password.reveal())
            .await
            .map_err(failed)?
        {
            return Err(Failure::Refused(
                "failed to rotate bindpass: the directory accepted the change but rejects the new password; both passwords are \
                 stored. For Active Directory, set schema=ad and repeat the request".to_owned(),
            ));
        }
        return complete(cx, dn, record.password).await;
    }
    // Insufficient rights, a password policy, a wrong attribute or DN, or no TLS: the password has certainly not changed.
    if !was_pending && matches!(code, 8 | 13 | 16 | 17 | 19 | 21 | 32 | 34 | 50 | 53 | 65) {
        cx.store.remove::<PendingPassword>("");
        cx.store.save().await?;
    }
    Err(Failure::Refused(format!(
        "failed to rotate bindpass: the directory responds with LDAP result code {code}"
    )))
}

/// Stores the password that the directory now has for `dn`.
async fn complete(cx: Cx<'_>, dn: &str, password: Secret) -> Result<(), Failure> {
    let mut settings = Settings::of(cx).await?;
    if settings.binddn == dn {
        settings.bindpass = Some(password);
        cx.store.put("", &settings)?;
    }
    cx.store.remove::<PendingPassword>("");
    // Before the next rotation has its turn.
    cx.store.save().await
}

/// The attribute and value that set a password. Active Directory takes it in quotes, as UTF-16.
fn password_attribute(settings: &Settings, password: &str) -> (&'static str, Text) {
    if settings.schema != "ad" {
        return ("userPassword", password.as_bytes().to_vec().into());
    }
    let mut value = Text::new(Vec::with_capacity(2 * password.len() + 4));
    let units = ["\"", password, "\""]
        .into_iter()
        .flat_map(str::encode_utf16);
    value.extend(units.flat_map(u16::to_le_bytes));
    ("unicodePwd", value)
}

//! `config/rotate-root`: replaces the password of `binddn` with one that only this server knows.
//!
//! Invariant: a new password is stored before it is sent to the directory. If the directory's
//! response is lost, logins use whichever of the old and new passwords it accepts, and the next
//! rotation completes this one.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Secret, StoredRecord, ZeroizingVec, random};
use tokio::sync::Mutex;

use super::{
    config::LdapAuthConfig,
    connection::{LdapConnection, directory_unavailable},
};

/// The length of a generated password, as in Vault.
const PASSWORD_LEN: usize = 64;

/// The new password of a rotation that has not been completed.
#[derive(Serialize, Deserialize)]
struct PendingBindPassword {
    binddn: String,
    password: Secret,
    /// The setting `schema` when the password was sent, which selects the attribute that it was
    /// written to.
    schema: String,
}

impl StoredRecord for PendingBindPassword {
    const FOLDER: &str = "pending-bindpass";
    // Seal-wrapped, if the mount has seal wrap.
    const WRAPPED: bool = true;
}

async fn load_pending_password(
    cx: Cx<'_>,
    binddn: &str,
) -> Result<Option<PendingBindPassword>, Failure> {
    let pending = cx.store.get::<PendingBindPassword>("").await?;
    Ok(pending.filter(|pending| pending.binddn == binddn))
}

/// Replaces `bindpass` in `config` if an incomplete rotation has changed it in the directory.
pub(super) async fn use_pending_password(
    cx: Cx<'_>,
    config: &mut LdapAuthConfig,
) -> Result<(), Failure> {
    let Some((dn, current)) = config.bind_credentials() else {
        return Ok(());
    };
    let Some(PendingBindPassword { password, .. }) = load_pending_password(cx, dn).await? else {
        return Ok(());
    };
    let mut connection = LdapConnection::open(config)
        .await
        .map_err(directory_unavailable)?;
    if !connection
        .bind(dn, current)
        .await
        .map_err(directory_unavailable)?
    {
        config.bindpass = Some(password);
    }
    Ok(())
}

pub(super) async fn rotate_root(cx: Cx<'_>, (): ()) -> Result<(), Failure> {
    static ROTATION_LOCK: Mutex<()> = Mutex::const_new(());
    let _guard = ROTATION_LOCK.lock().await;

    let config = LdapAuthConfig::load_or_default(cx).await?;
    let no_bind_credentials = || {
        Failure::bad_request(
            "there is no password to rotate, because binddn and bindpass are not set",
        )
    };
    let (dn, current) = config.bind_credentials().ok_or_else(no_bind_credentials)?;
    let rotation_failed = |error| Failure::Away(format!("failed to rotate bindpass: {error}"));
    let urls = config.rotation_urls().map_err(Failure::bad_request)?;
    let mut connection = LdapConnection::open_any(urls, &config)
        .await
        .map_err(rotation_failed)?;

    let password = match load_pending_password(cx, dn).await? {
        // Try the pending password first, because Active Directory also accepts the previous one
        // for a while.
        Some(PendingBindPassword { password, .. })
            if connection
                .bind(dn, password.reveal())
                .await
                .map_err(rotation_failed)? =>
        {
            return complete_rotation(cx, dn, password).await;
        }
        // Reuse the pending password, because another server of the directory may already have it.
        // If the schema has changed, generate a new one: under the wrong schema it was written to
        // an ordinary attribute, which others may read.
        Some(PendingBindPassword {
            password, schema, ..
        }) if schema == config.schema => password,
        _ if config.password_policy.is_empty() => random::base62(PASSWORD_LEN)?.into(),
        _ => cx.store.generate_password(&config.password_policy).await?,
    };

    if !connection
        .bind(dn, current)
        .await
        .map_err(rotation_failed)?
    {
        return Err(Failure::Refused(
            "failed to rotate bindpass: the directory rejected binddn and bindpass".to_owned(),
        ));
    }

    // Store the password before sending it, in case the directory's response is lost.
    let was_pending = load_pending_password(cx, dn).await?.is_some();
    let record = PendingBindPassword {
        binddn: dn.to_owned(),
        password,
        schema: config.schema.clone(),
    };
    cx.store.put("", &record)?;
    cx.store.commit_now().await?;

    let (attribute, value) = password_attribute(&config, record.password.reveal());
    let code = connection
        .modify(dn, attribute, &value)
        .await
        .map_err(rotation_failed)?;
    if code == 0 {
        // Active Directory accepts a write to `userPassword`, and by default does not change the
        // password with it.
        if !connection
            .bind(dn, record.password.reveal())
            .await
            .map_err(rotation_failed)?
        {
            return Err(Failure::Refused(
                "failed to rotate bindpass: the directory accepted the change but rejects the new \
                 password; both passwords are stored. For Active Directory, set schema=ad and \
                 repeat the request"
                    .to_owned(),
            ));
        }
        return complete_rotation(cx, dn, record.password).await;
    }

    // These codes mean insufficient access rights, a password policy violation, a wrong attribute
    // or DN, or no TLS, so the password has certainly not changed.
    if !was_pending && matches!(code, 8 | 13 | 16 | 17 | 19 | 21 | 32 | 34 | 50 | 53 | 65) {
        cx.store.remove::<PendingBindPassword>("");
        cx.store.commit_now().await?;
    }
    Err(Failure::Refused(format!(
        "failed to rotate bindpass: the directory responds with LDAP result code {code}"
    )))
}

/// Stores the password that the directory now has for `dn`.
async fn complete_rotation(cx: Cx<'_>, dn: &str, password: Secret) -> Result<(), Failure> {
    let mut config = LdapAuthConfig::load_or_default(cx).await?;
    if config.binddn == dn {
        config.bindpass = Some(password);
        cx.store.put("", &config)?;
    }
    cx.store.remove::<PendingBindPassword>("");
    // Commit before the rotation lock admits the next rotation.
    cx.store.commit_now().await
}

/// The attribute and value that set a password. Active Directory takes it in quotes, as UTF-16.
fn password_attribute(config: &LdapAuthConfig, password: &str) -> (&'static str, ZeroizingVec) {
    if config.schema != "ad" {
        return ("userPassword", password.as_bytes().to_vec().into());
    }
    let mut value = ZeroizingVec::new(Vec::with_capacity(2 * password.len() + 4));
    let units = ["\"", password, "\""]
        .into_iter()
        .flat_map(str::encode_utf16);
    value.extend(units.flat_map(u16::to_le_bytes));
    ("unicodePwd", value)
}

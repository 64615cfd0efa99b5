//! The stored account and passwords of a static role. The scheduler stores its schedule.

use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Failure, Secret, StoredRecord};

use crate::ldap::{claims, directory::LdapAccount};

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LdapStaticRole {
    pub(super) username: String,
    /// Empty if the entry is searched by `username`.
    pub(super) dn: String,
    /// Empty until the first rotation.
    pub(super) password: Secret,
    pub(super) last_password: Secret,
    /// The password of an unfinished rotation, which the directory may have already.
    pub(super) pending_password: Option<Secret>,
    /// Whether the rotation that is part of the role's creation is unfinished.
    pub(super) awaits_first_password: bool,
}

impl StoredRecord for LdapStaticRole {
    const FOLDER: &str = "static-role";
    const WRAPPED: bool = true;
}

impl LdapStaticRole {
    pub(super) async fn load(cx: Cx<'_>, name: &str) -> Result<Self, Failure> {
        let role = cx.store.get(name).await?;
        role.ok_or_else(|| Failure::BadRequest(format!("unknown role: {name}")))
    }

    pub(super) fn account(&self) -> LdapAccount<'_> {
        LdapAccount {
            username: &self.username,
            dn: &self.dn,
        }
    }

    /// Reserves the username and `dn` for the role `name`.
    pub(super) async fn claim(&self, cx: Cx<'_>, name: &str, dn: &str) -> Result<(), Failure> {
        let account = LdapAccount {
            dn,
            ..self.account()
        };
        claims::claim(cx, account, &format!("static-role/{name}")).await
    }
}

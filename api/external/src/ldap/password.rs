//! Generates passwords, and builds the change that sets one.

use strongroom_kit::{Cx, Failure, Secret, ZeroizingVec, random};

use super::change::{LdapAttribute, LdapChange, ModifyOperation};

/// As in Vault.
const DEFAULT_LENGTH: usize = 64;

/// How a mount generates passwords.
pub struct PasswordRules {
    /// The name of a password policy, or empty.
    pub policy: String,
    /// Without a policy, the number of letters and digits. 0 uses the default.
    pub length: usize,
}

impl PasswordRules {
    /// Generates a password.
    pub async fn generate(&self, cx: Cx<'_>) -> Result<Secret, Failure> {
        match (self.policy.as_str(), self.length) {
            ("", 0) => Ok(random::base62(DEFAULT_LENGTH)?.into()),
            ("", length) => Ok(random::base62(length)?.into()),
            (policy, _) => cx.store.generate_password(policy).await,
        }
    }
}

/// Where a directory keeps passwords.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasswordSchema {
    /// In `userPassword`.
    OpenLdap,
    /// In `unicodePwd`, which takes them in quotes, as UTF-16.
    ActiveDirectory,
    /// In `racfPassword`.
    RacfPassword,
    /// In `racfPassPhrase`.
    RacfPhrase,
}

impl PasswordSchema {
    /// The name that is stored with a pending password.
    pub(super) fn stored_name(self) -> &'static str {
        match self {
            Self::OpenLdap => "",
            Self::ActiveDirectory => "ad",
            Self::RacfPassword => "racf",
            Self::RacfPhrase => "racf-phrase",
        }
    }

    /// The change that sets the password of the entry `dn`.
    pub fn change(self, dn: &str, password: &Secret) -> LdapChange {
        let replace = |name: &str, value: &[u8]| {
            let attribute = LdapAttribute {
                name: name.to_owned(),
                values: vec![value.to_vec().into()],
            };
            (ModifyOperation::Replace, attribute)
        };
        let bytes = password.reveal().as_bytes();
        // RACF would otherwise require another change at the first login.
        let unexpired = || replace("racfAttributes", b"noexpired");
        let changes = match self {
            Self::OpenLdap => vec![replace("userPassword", bytes)],
            Self::ActiveDirectory => vec![replace("unicodePwd", &quoted_utf16(password.reveal()))],
            Self::RacfPassword => vec![replace("racfPassword", bytes), unexpired()],
            Self::RacfPhrase => vec![replace("racfPassPhrase", bytes), unexpired()],
        };
        LdapChange::Modify {
            dn: dn.to_owned(),
            changes,
        }
    }
}

fn quoted_utf16(password: &str) -> ZeroizingVec {
    let mut value = ZeroizingVec::new(Vec::with_capacity(2 * password.len() + 4));
    let units = ["\"", password, "\""]
        .into_iter()
        .flat_map(str::encode_utf16);
    value.extend(units.flat_map(u16::to_le_bytes));
    value
}

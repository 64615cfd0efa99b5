//! Stores the login MFA that `operator import` has read from Vault or OpenBao.

use strongroom_kit::{Failure, Secret, Transaction, table::is_generic_name};

use super::{
    enforcements::LoginEnforcementRecord,
    records::{MfaMethodRecord, MfaSecretRecord, secret_record_name},
};
use crate::{
    import::check_id,
    totp::{self, TotpAlgorithm, TotpParameters},
};

/// How TOTP codes are computed.
#[derive(Clone, Copy, Debug)]
pub struct TotpSettings {
    /// `SHA1`, `SHA256` or `SHA512`.
    pub algorithm: &'static str,
    /// The number of digits in a code: 6 or 8.
    pub digits: u32,
    /// The time step, in seconds.
    pub period: u64,
    /// The number of time steps before and after the current one that are also accepted: 0 or 1.
    pub skew: u64,
}

impl TotpSettings {
    fn to_parameters(self) -> Result<TotpParameters, Failure> {
        let is_valid = matches!(self.digits, 6 | 8) && self.period > 0 && self.skew <= 1;
        let algorithm = match TotpAlgorithm::from_name(self.algorithm) {
            Some(algorithm) if is_valid => algorithm,
            Some(_) | None => return Err(Failure::bad_request("its TOTP settings are not valid")),
        };
        Ok(TotpParameters {
            algorithm,
            digits: self.digits,
            period: self.period,
            skew: self.skew,
        })
    }
}

/// A TOTP method.
#[derive(Clone, Debug)]
pub struct TotpMethod {
    /// Its ID.
    pub id: String,
    /// Its name, or empty.
    pub name: String,
    /// Shown in authenticator apps.
    pub issuer: String,
    /// The settings for new enrollments.
    pub settings: TotpSettings,
    /// The size of new secrets in bytes, up to 1024.
    pub key_size: i64,
    /// The width and height of the QR code in pixels, up to 2048.
    pub qr_size: i64,
    /// The number of invalid codes after which an entity is locked out.
    pub max_validation_attempts: u32,
}

/// Stores a TOTP method.
pub fn totp_method(store: &Transaction<'_>, method: TotpMethod) -> Result<(), Failure> {
    check_id(&method.id)?;
    let stored = MfaMethodRecord {
        id: method.id,
        name: method.name,
        issuer: method.issuer,
        parameters: method.settings.to_parameters()?,
        key_size: method.key_size,
        qr_size: method.qr_size,
        max_validation_attempts: method.max_validation_attempts,
    };
    store.put(&stored.id, &stored)
}

/// Stores an entity's TOTP secret, which is in base32, with the settings that the user's
/// authenticator app was enrolled with.
pub fn totp_secret(
    store: &Transaction<'_>,
    method_id: &str,
    entity_id: &str,
    key: Secret,
    settings: TotpSettings,
) -> Result<(), Failure> {
    check_id(method_id)?;
    check_id(entity_id)?;
    if totp::decode(key.reveal()).is_none() {
        return Err(Failure::bad_request("the TOTP secret is not in base32"));
    }
    let parameters = Some(settings.to_parameters()?);
    store.put(
        &secret_record_name(method_id, entity_id),
        &MfaSecretRecord { key, parameters },
    )
}

/// A login enforcement. The mounts, groups and entities that it names need not exist.
#[derive(Debug, Default)]
pub struct LoginEnforcement {
    /// Its ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// IDs of its MFA methods. If none of them exists, the logins that it selects are refused.
    pub method_ids: Vec<String>,
    /// Selects logins by their auth mount.
    pub accessors: Vec<String>,
    /// Selects logins by the type of their auth method.
    pub types: Vec<String>,
    /// Selects the logins of these groups' members.
    pub group_ids: Vec<String>,
    /// Selects the logins of these entities.
    pub entity_ids: Vec<String>,
}

/// Stores a login enforcement.
pub fn login_enforcement(
    store: &Transaction<'_>,
    enforcement: LoginEnforcement,
) -> Result<(), Failure> {
    if !is_generic_name(&enforcement.name) {
        return Err(Failure::bad_request("its name is not valid"));
    }
    enforcement
        .method_ids
        .iter()
        .try_for_each(|id| check_id(id))?;
    let stored = LoginEnforcementRecord {
        id: enforcement.id,
        mfa_method_ids: enforcement.method_ids,
        auth_method_accessors: enforcement.accessors,
        auth_method_types: enforcement.types,
        identity_group_ids: enforcement.group_ids,
        identity_entity_ids: enforcement.entity_ids,
    };
    store.put(&enforcement.name, &stored)
}

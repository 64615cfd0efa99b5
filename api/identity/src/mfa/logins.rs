//! MFA during a login: finds the methods that it requires, validates passcodes, and stores logins
//! that await MFA.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Failure, LoginGrant, Secret, StoredRecord, Transaction, random, table::is_generic_name,
};
use strongroom_responses::envelope::{MfaMethodChoice, MfaMethodSummary};

use super::{
    enforcements::LoginEnforcementRecord,
    records::{MfaMethodRecord, MfaSecretRecord, MfaUsageRecord, secret_record_name},
};
use crate::{ResolvedIdentity, totp};

/// How far a recorded failure may be ahead of a request's time: clocks differ, and requests wait.
const MAX_CLOCK_SKEW_SECS: u64 = 300;

/// An MFA method that satisfies an enforcement, in the form that clients receive.
#[derive(Clone, Debug, Serialize)]
pub struct MfaConstraint {
    #[serde(flatten)]
    summary: MfaMethodSummary,
    #[serde(skip)]
    method: MfaMethodRecord,
}

/// The MFA methods of one enforcement. Any one of them satisfies it.
#[derive(Clone, Debug, Serialize)]
pub struct MfaConstraintAny {
    any: Vec<MfaConstraint>,
}

impl MfaConstraintAny {
    /// If the entity is enrolled in none of the methods, the ID of the first. Reads no secret.
    pub async fn missing_enrollment(
        &self,
        store: &Transaction<'_>,
        entity_id: &str,
    ) -> Result<Option<&str>, Failure> {
        for MfaConstraint { method, .. } in &self.any {
            let record_name = secret_record_name(&method.id, entity_id);
            if store.contains::<MfaSecretRecord>(&record_name).await? {
                return Ok(None);
            }
        }
        Ok(self.any.first().map(|first| first.method.id.as_str()))
    }
}

impl From<&MfaConstraintAny> for MfaMethodChoice {
    fn from(methods: &MfaConstraintAny) -> Self {
        let summaries = methods.any.iter().map(|method| method.summary.clone());
        Self {
            any: summaries.collect(),
        }
    }
}

/// The enforcements that a login must all satisfy, by name. Empty if the login requires no MFA.
pub type MfaConstraints = BTreeMap<String, MfaConstraintAny>;

/// Finds the MFA that a login of `identity` requires, through the auth method with this accessor
/// and type.
pub async fn required_mfa(
    store: &Transaction<'_>,
    identity: &ResolvedIdentity,
    accessor: &str,
    auth_type: &str,
) -> Result<MfaConstraints, Failure> {
    let mut constraints = MfaConstraints::new();
    for name in store.names::<LoginEnforcementRecord>("").await? {
        // Use the cached, parsed record: an enforcement may name thousands of entities.
        let stored = store.get_cached::<LoginEnforcementRecord>(&name).await?;
        let Some(enforcement) =
            stored.filter(|candidate| candidate.applies_to(identity, accessor, auth_type))
        else {
            continue;
        };

        let mut any = Vec::new();
        for id in &enforcement.mfa_method_ids {
            let method = store.get::<MfaMethodRecord>(id).await?;
            any.extend(method.map(|method| MfaConstraint {
                summary: MfaMethodSummary {
                    r#type: "totp".into(),
                    id: method.id.clone(),
                    uses_passcode: true,
                    name: method.name.clone(),
                },
                method,
            }));
        }
        // If none of its methods exists, the enforcement still applies and cannot be satisfied.
        constraints.insert(name, MfaConstraintAny { any });
    }
    Ok(constraints)
}

/// The passcodes of a request, by the ID or name of their MFA method.
pub type MfaPasscodes = BTreeMap<String, Vec<Secret>>;

/// The result of [`validate_mfa`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MfaOutcome {
    /// MFA has passed: every enforcement is satisfied, and the login may proceed.
    Right,
    /// MFA has failed, and the login must be rejected. Holds the reason, in Vault's words.
    Wrong(String),
}

/// Validates `passcodes` against `constraints`. `now` is in seconds since the Unix epoch. The
/// caller must commit the transaction whatever the outcome, because it records used codes and
/// failed attempts.
pub async fn validate_mfa(
    store: &Transaction<'_>,
    constraints: &MfaConstraints,
    entity_id: &str,
    passcodes: &MfaPasscodes,
    now: u64,
) -> Result<MfaOutcome, Failure> {
    // Enforcements may share a method, and a second check would reject its passcode as already
    // used.
    let mut outcomes: BTreeMap<&str, Result<(), String>> = BTreeMap::new();
    for (name, MfaConstraintAny { any }) in constraints {
        let mut errors = Vec::new();
        let mut is_satisfied = false;
        for MfaConstraint { method, .. } in any {
            let mut codes = passcodes.get(&method.id);
            if codes.is_none() && !method.name.is_empty() {
                codes = passcodes.get(&method.name);
            }
            let outcome = match (outcomes.get(method.id.as_str()), codes) {
                (Some(earlier), _) => earlier.clone(),
                (None, None) => Err(format!(
                    "the request has no passcode for the MFA method with ID {} and name {}",
                    method.id, method.name
                )),
                (None, Some(codes)) => {
                    validate_passcode(store, method, entity_id, codes, now).await?
                }
            };
            outcomes.insert(&method.id, outcome.clone());
            match outcome {
                Ok(()) => {
                    is_satisfied = true;
                    break;
                }
                Err(reason) => errors.push(reason),
            }
        }

        if !is_satisfied {
            let ids: Vec<_> = any
                .iter()
                .map(|constraint| constraint.method.id.as_str())
                .collect();
            errors.push(format!(
                "login MFA validation failed for methodID: [{}]",
                ids.join(" ")
            ));
            return Ok(MfaOutcome::Wrong(format!(
                "failed to satisfy enforcement {name}. error: {} errors occurred:\n\t* {}\n\n",
                errors.len(),
                errors.join("\n\t* ")
            )));
        }
    }
    Ok(MfaOutcome::Right)
}

/// Checks the one code in `codes`, and records its use or the failure. The inner error is the
/// reason for a rejection.
async fn validate_passcode(
    store: &Transaction<'_>,
    method: &MfaMethodRecord,
    entity_id: &str,
    codes: &[Secret],
    now: u64,
) -> Result<Result<(), String>, Failure> {
    const INVALID_PASSCODE: &str = "MFA credentials not supplied or incorrect";
    let reject = |reason: &str| Ok(Err(reason.to_owned()));
    let [code] = codes else {
        return reject(INVALID_PASSCODE);
    };
    // Older clients send the prefix `passcode=`.
    let code = code.reveal().trim();
    let code = code.strip_prefix("passcode=").unwrap_or(code);

    let record_name = secret_record_name(&method.id, entity_id);
    let Some(secret) = store.get::<MfaSecretRecord>(&record_name).await? else {
        return reject("MFA secret for this method is not set up for the entity");
    };
    let parameters = secret.parameters.unwrap_or(method.parameters);
    let key = totp::decode(secret.key.reveal())
        .ok_or_else(|| Failure::Internal("a stored MFA secret is malformed".to_owned()))?;

    let mut usage = store
        .get::<MfaUsageRecord>(&record_name)
        .await?
        .unwrap_or_default();
    let lockout_secs = parameters.period.saturating_mul(2 + parameters.skew);
    // A clock that is ahead rejects valid codes, and must not lock users out after its correction.
    let is_postdated = usage.failed_at > now.saturating_add(MAX_CLOCK_SKEW_SECS);
    if is_postdated || now >= usage.failed_at.saturating_add(lockout_secs) {
        usage.failure_count = 0;
    }
    if usage.failure_count >= method.max_validation_attempts {
        let remaining_secs = usage
            .failed_at
            .saturating_add(lockout_secs)
            .saturating_sub(now);
        return Ok(Err(format!(
            "too many TOTP validation attempts ({}, with a limit of {}); try again in \
             {remaining_secs} seconds",
            usage.failure_count, method.max_validation_attempts
        )));
    }

    // A code that was already used counts as a failed attempt.
    let matching_step = parameters.find_matching_step(&key, code, now);
    let Some(step) = matching_step.filter(|step| !usage.used_time_steps.contains(step)) else {
        usage.failure_count = usage.failure_count.saturating_add(1);
        usage.failed_at = now;
        store.put(&record_name, &usage)?;
        return reject(INVALID_PASSCODE);
    };

    let oldest_step = parameters.time_step(now).saturating_sub(parameters.skew);
    usage.used_time_steps.retain(|step| *step >= oldest_step);
    usage.used_time_steps.push(step);
    usage.failure_count = 0;
    store.put(&record_name, &usage)?;
    Ok(Ok(()))
}

/// How long a login awaits MFA.
const PENDING_LOGIN_TTL_SECS: u64 = 300;

/// A login that an auth method has granted, and that awaits MFA.
#[derive(Serialize, Deserialize)]
pub struct PendingMfaLogin {
    /// The auth method's grant.
    pub grant: LoginGrant,
    /// The accessor of the auth mount.
    pub accessor: String,
    /// The path of the login request.
    pub path: String,
    /// The ID of the entity that logs in.
    pub entity_id: String,
    /// When the pending login expires, in seconds since the Unix epoch.
    pub until: u64,
}

impl StoredRecord for PendingMfaLogin {
    const FOLDER: &str = "mfa-login";
}

/// Stores a pending login, and returns its MFA request ID. Logins are stored in one folder for each
/// five minutes of expiry time, so that each call can find and delete abandoned ones.
pub async fn store_pending_login(
    store: &Transaction<'_>,
    mut login: PendingMfaLogin,
    now: u64,
) -> Result<String, Failure> {
    for folder in store.names::<PendingMfaLogin>("").await? {
        let expiry_window = folder.trim_end_matches('/').parse::<u64>();
        if expiry_window.is_ok_and(|expiry_window| expiry_window < now / PENDING_LOGIN_TTL_SECS) {
            for id in store
                .names::<PendingMfaLogin>(&folder)
                .await?
                .iter()
                .take(1000)
            {
                store.remove::<PendingMfaLogin>(&format!("{folder}{id}"));
            }
        }
    }

    login.until = now + PENDING_LOGIN_TTL_SECS;
    let id = random::uuid()?;
    let window = login.until / PENDING_LOGIN_TTL_SECS;
    // Only the grant of an auth plugin may hold secrets. A read accepts either layer.
    let seal_wrap = (login.grant.internal).contains_key(strongroom_kit::plugin::LOGIN_FIELD);
    let path = format!("{}/{window}/{id}", PendingMfaLogin::FOLDER);
    store.write(
        path,
        Some(strongroom_kit::Storable::encode(&login)?),
        seal_wrap,
    );
    Ok(id)
}

/// Finds an unexpired pending login. Also returns its record name, so that the caller can delete
/// the record when the login completes.
pub async fn find_pending_login(
    store: &Transaction<'_>,
    id: &str,
    now: u64,
) -> Result<Option<(PendingMfaLogin, String)>, Failure> {
    if !is_generic_name(id) || id.len() > 64 {
        return Ok(None);
    }
    for expires_at in [now, now + PENDING_LOGIN_TTL_SECS] {
        let record_name = format!("{}/{id}", expires_at / PENDING_LOGIN_TTL_SECS);
        if let Some(login) = store.get::<PendingMfaLogin>(&record_name).await? {
            return Ok(Some((login, record_name)).filter(|(login, _)| login.until > now));
        }
    }
    Ok(None)
}

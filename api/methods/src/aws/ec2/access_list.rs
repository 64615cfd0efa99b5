//! The identity access list: the nonce of each instance's first login, which later logins must
//! repeat.
//!
//! A *migration* is a stop and start of the instance, which loses its nonce. With
//! `allow_instance_migration`, it may then log in with a new one.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, NamePath, Secret, StoredRecord, random};

use super::{
    document::InstanceIdentityDocument,
    expiration::{self, ExpiringListEntry},
};
use crate::{aws::role::AwsAuthRole, check::require};

const MAX_NONCE_BYTES: usize = 128;

/// The record of an instance that has logged in, stored under its instance ID.
#[derive(Serialize, Deserialize)]
pub(in crate::aws) struct AccessListEntry {
    role: String,
    /// Empty if, and only if, the instance cannot log in again.
    nonce: Secret,
    /// The nonce of the first login. It differs from `nonce` after a migration. Roles that disallow
    /// migration require this one, so a migration through another role grants no access to them.
    first_nonce: Secret,
    /// When the instance was last started, according to the identity document of its latest login.
    pending_time: String,
    created_ms: u64,
    updated_ms: u64,
    expires_ms: u64,
}

impl StoredRecord for AccessListEntry {
    const FOLDER: &str = "identity-accesslist";
}

impl ExpiringListEntry for AccessListEntry {
    const SAFETY_BUFFER_SECONDS: u64 = 72 * 3600;

    fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

/// An `ec2` login that has passed every check except the access list.
pub(super) struct Ec2LoginAttempt<'a> {
    pub(super) role_name: &'a str,
    pub(super) role: &'a AwsAuthRole,
    pub(super) document: &'a InstanceIdentityDocument,
    pub(super) nonce: Option<&'a Secret>,
    /// Whether the role or the role tag disallows reauthentication.
    pub(super) disallows_reauthentication: bool,
}

fn parse_pending_time(text: &str) -> Result<Timestamp, Failure> {
    text.parse()
        .map_err(|_| Failure::bad_request("the identity document has an invalid pendingTime"))
}

impl AccessListEntry {
    fn check_reauthentication(
        &self,
        attempt: &Ec2LoginAttempt<'_>,
        started_at: Timestamp,
    ) -> Result<(), Failure> {
        let stored_nonce = self.nonce.reveal();
        let presented_nonce = attempt.nonce.map(Secret::reveal);
        require(
            !stored_nonce.is_empty() && presented_nonce != Some(""),
            "reauthentication is disabled",
        )?;

        let previous_started_at = parse_pending_time(&self.pending_time)?;
        let presented_nonce = presented_nonce.unwrap_or_default();
        let stored_nonce = if attempt.role.allow_instance_migration {
            stored_nonce
        } else {
            self.first_nonce.reveal()
        };
        if verify_slices_are_equal(stored_nonce.as_bytes(), presented_nonce.as_bytes()).is_err() {
            // A new nonce is accepted only as a migration: the instance was restarted since its
            // last login.
            require(
                attempt.role.allow_instance_migration,
                "client nonce mismatch",
            )?;
            require(
                started_at > previous_started_at,
                "client nonce mismatch and instance meta-data incorrect",
            )?;
        }

        require(
            started_at >= previous_started_at,
            "the identity document is older than that of this instance's last login",
        )
    }
}

/// Checks the attempt against the instance's entry, and records it. Returns the nonce if the server
/// has generated one.
pub(super) async fn check_and_record_login(
    cx: Cx<'_>,
    attempt: &Ec2LoginAttempt<'_>,
) -> Result<Option<String>, Failure> {
    let document = attempt.document;
    let now_ms = cx.request.now_ms;
    let started_at = parse_pending_time(&document.pending_time)?;
    let existing: Option<AccessListEntry> = cx.store.get(&document.instance_id).await?;
    if let Some(existing) = &existing {
        existing.check_reauthentication(attempt, started_at)?;
    }

    let (nonce, generated_nonce) = match attempt.nonce {
        _ if attempt.disallows_reauthentication => (Secret::default(), None),
        Some(nonce) => (nonce.clone(), None),
        None => {
            let nonce = random::uuid()?;
            (nonce.clone().into(), Some(nonce))
        }
    };
    require(
        nonce.reveal().len() <= MAX_NONCE_BYTES,
        &format!("client nonce exceeding the limit of {MAX_NONCE_BYTES} characters"),
    )?;

    let (role, created_ms, first_nonce) = match existing {
        Some(existing) => (existing.role, existing.created_ms, existing.first_nonce),
        None => (attempt.role_name.to_owned(), now_ms, nonce.clone()),
    };
    let entry = AccessListEntry {
        role,
        nonce,
        first_nonce,
        pending_time: document.pending_time.clone(),
        created_ms,
        updated_ms: now_ms,
        expires_ms: expiration::expiration_ms(cx, attempt.role),
    };
    cx.store.put(&document.instance_id, &entry)?;
    Ok(generated_nonce)
}

/// Extends the expiry of an instance's entry when its token is renewed.
pub(super) async fn extend_expiry(
    cx: Cx<'_>,
    role: &AwsAuthRole,
    instance_id: &str,
) -> Result<(), Failure> {
    let entry: Option<AccessListEntry> = cx.store.get(instance_id).await?;
    let mut entry = entry.ok_or_else(|| {
        Failure::bad_request("the instance is not in the identity access list, not renewing")
    })?;
    entry.updated_ms = cx.request.now_ms;
    entry.expires_ms = expiration::expiration_ms(cx, role);
    cx.store.put(instance_id, &entry)
}

/// An instance's entry in the identity access list.
#[derive(Serialize, JsonSchema)]
pub(in crate::aws) struct AccessListResponse {
    /// Nonce that the instance must send to log in again.
    client_nonce: Secret,
    /// Time of the first login.
    creation_time: String,
    /// Whether further logins are rejected.
    disallow_reauthentication: bool,
    /// Time after which tidying removes the entry, once the safety buffer has passed too.
    expiration_time: String,
    /// Time of the last login or renewal.
    last_updated_time: String,
    /// The `pendingTime` of the last login's identity document.
    pending_time: String,
    /// Role of the first login.
    role: String,
}

pub(in crate::aws) async fn read_entry(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<AccessListResponse>, Failure> {
    let entry: AccessListEntry = cx.store.get_or_not_found(&name).await?;
    Ok(Data(AccessListResponse {
        disallow_reauthentication: entry.nonce.reveal().is_empty(),
        client_nonce: entry.nonce,
        creation_time: expiration::format_rfc3339(entry.created_ms),
        expiration_time: expiration::format_rfc3339(entry.expires_ms),
        last_updated_time: expiration::format_rfc3339(entry.updated_ms),
        pending_time: entry.pending_time,
        role: entry.role,
    }))
}

/// An imported entry of the identity access list.
pub struct ImportedInstance {
    /// The role of its first login.
    pub role: String,
    /// The client nonce. Empty if the instance cannot log in again.
    pub nonce: Secret,
    /// The `pendingTime` of its latest identity document.
    pub pending_time: String,
    /// Time of the first login in milliseconds since the Unix epoch, the unit of all `_ms` fields
    /// here.
    pub created_ms: u64,
    /// Time of the latest login or renewal.
    pub updated_ms: u64,
    /// When the entry may be tidied.
    pub expires_ms: u64,
}

/// Adds an instance to the identity access list.
pub fn import_instance(cx: Cx<'_>, id: &str, imported: ImportedInstance) -> Result<(), Failure> {
    crate::import::normalize_name(id)?;
    let entry = AccessListEntry {
        role: imported.role,
        first_nonce: imported.nonce.clone(),
        nonce: imported.nonce,
        pending_time: imported.pending_time,
        created_ms: imported.created_ms,
        updated_ms: imported.updated_ms,
        expires_ms: imported.expires_ms,
    };
    cx.store.put(id, &entry)
}

//! The identity access list: the nonce of each instance's first login, which later logins must repeat.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Kept, Name, Secret, made};

use super::{
    document::Document,
    expiration::{self, Expiring},
};
use crate::{aws::role::Role, check::require};

const MAX_NONCE: usize = 128;

/// An instance that has logged in, by its ID.
#[derive(Serialize, Deserialize)]
pub(in crate::aws) struct KnownInstance {
    role: String,
    /// Empty if, and only if, the instance cannot log in again.
    nonce: Secret,
    /// Differs from `nonce` after a migration, which must not give access to roles that do not allow one.
    first_nonce: Secret,
    pending_time: String,
    created_ms: u64,
    updated_ms: u64,
    expires_ms: u64,
}

impl Kept for KnownInstance {
    const FOLDER: &str = "identity-accesslist";
}

impl Expiring for KnownInstance {
    const SAFETY_BUFFER: u64 = 72 * 3600;

    fn expires_ms(&self) -> u64 {
        self.expires_ms
    }
}

/// A login that is otherwise valid.
pub(super) struct Attempt<'a> {
    pub(super) role_name: &'a str,
    pub(super) role: &'a Role,
    pub(super) document: &'a Document,
    pub(super) nonce: Option<&'a Secret>,
    /// Whether the role or the role tag disallows reauthentication.
    pub(super) is_last: bool,
}

fn pending_time(text: &str) -> Result<Timestamp, Failure> {
    text.parse()
        .map_err(|_| Failure::bad("the identity document has an invalid pendingTime"))
}

impl KnownInstance {
    fn check(&self, attempt: &Attempt<'_>, started: Timestamp) -> Result<(), Failure> {
        let (known, sent) = (self.nonce.reveal(), attempt.nonce.map(Secret::reveal));
        require(
            !known.is_empty() && sent != Some(""),
            "reauthentication is disabled",
        )?;
        let started_before = pending_time(&self.pending_time)?;
        let sent = sent.unwrap_or_default();
        let known = if attempt.role.allow_instance_migration {
            known
        } else {
            self.first_nonce.reveal()
        };
        if verify_slices_are_equal(known.as_bytes(), sent.as_bytes()).is_err() {
            require(
                attempt.role.allow_instance_migration,
                "client nonce mismatch",
            )?;
            require(
                started > started_before,
                "client nonce mismatch and instance meta-data incorrect",
            )?;
        }
        require(
            started >= started_before,
            "the identity document is older than that of this instance's last login",
        )
    }
}

/// Checks the attempt against the instance's entry, and records it. Returns the nonce if the server has generated one.
pub(super) async fn admit(cx: Cx<'_>, attempt: &Attempt<'_>) -> Result<Option<String>, Failure> {
    let (document, now_ms) = (attempt.document, cx.request.now_ms);
    let started = pending_time(&document.pending_time)?;
    let known: Option<KnownInstance> = cx.store.get(&document.instance_id).await?;
    if let Some(known) = &known {
        known.check(attempt, started)?;
    }
    let (nonce, generated) = match attempt.nonce {
        _ if attempt.is_last => (Secret::default(), None),
        Some(nonce) => (nonce.clone(), None),
        None => {
            let nonce = made::uuid()?;
            (nonce.clone().into(), Some(nonce))
        }
    };
    require(
        nonce.reveal().len() <= MAX_NONCE,
        &format!("client nonce exceeding the limit of {MAX_NONCE} characters"),
    )?;
    let (role, created_ms, first_nonce) = match known {
        Some(known) => (known.role, known.created_ms, known.first_nonce),
        None => (attempt.role_name.to_owned(), now_ms, nonce.clone()),
    };
    let entry = KnownInstance {
        role,
        nonce,
        first_nonce,
        pending_time: document.pending_time.clone(),
        created_ms,
        updated_ms: now_ms,
        expires_ms: expiration::expiration_ms(cx, attempt.role),
    };
    cx.store.put(&document.instance_id, &entry)?;
    Ok(generated)
}

/// Keeps the entry of an instance whose token is renewed from expiring.
pub(super) async fn extend(cx: Cx<'_>, role: &Role, instance_id: &str) -> Result<(), Failure> {
    let entry: Option<KnownInstance> = cx.store.get(instance_id).await?;
    let mut entry = entry.ok_or_else(|| {
        Failure::bad("the instance is not in the identity access list, not renewing")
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

pub(in crate::aws) async fn show(
    cx: Cx<'_>,
    Name { name }: Name,
) -> Result<Data<AccessListResponse>, Failure> {
    let entry: KnownInstance = cx.store.need(&name).await?;
    Ok(Data(AccessListResponse {
        disallow_reauthentication: entry.nonce.reveal().is_empty(),
        client_nonce: entry.nonce,
        creation_time: expiration::rfc3339(entry.created_ms),
        expiration_time: expiration::rfc3339(entry.expires_ms),
        last_updated_time: expiration::rfc3339(entry.updated_ms),
        pending_time: entry.pending_time,
        role: entry.role,
    }))
}

/// An imported entry of the identity access list.
pub struct ImportedInstance {
    /// The role of its first login.
    pub role: String,
    /// Empty if it may not log in again.
    pub nonce: Secret,
    /// As in its latest identity document.
    pub pending_time: String,
    /// Milliseconds since the Unix epoch, as are the other times.
    pub created_ms: u64,
    /// Its latest login or renewal.
    pub updated_ms: u64,
    /// When the entry may be tidied.
    pub expires_ms: u64,
}

/// Adds an instance to the identity access list.
pub fn import_instance(cx: Cx<'_>, id: &str, new: ImportedInstance) -> Result<(), Failure> {
    crate::import::checked_name(id)?;
    let entry = KnownInstance {
        role: new.role,
        first_nonce: new.nonce.clone(),
        nonce: new.nonce,
        pending_time: new.pending_time,
        created_ms: new.created_ms,
        updated_ms: new.updated_ms,
        expires_ms: new.expires_ms,
    };
    cx.store.put(id, &entry)
}

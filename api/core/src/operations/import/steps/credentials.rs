//! Imported tokens, cubbyholes and leases.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use strongroom_kit::{Failure, Secret};

use crate::{
    state::{
        leases::{self, LeaseEntry},
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
        token::{self, TokenEntry, TokenOrigin},
    },
    storage::{Batch, Storage},
};

/// The maximum number of ancestors that a token can have.
pub const MAX_TOKEN_ANCESTORS: usize = token::MAX_ANCESTORS;

/// A token, or something that belongs to one.
#[derive(Debug, Serialize, Deserialize)]
pub enum ImportedCredential {
    /// A service token.
    Token(Box<ImportedToken>),
    /// A secret in a cubbyhole, or a wrapped response.
    Cubbyhole(CubbyholeSecret),
    /// The lease of a secret.
    Lease(Box<ImportedLease>),
}

/// A service token.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImportedToken {
    /// The token itself.
    pub token: Secret,
    /// The parent token itself; `None` for an orphan.
    pub parent: Option<Secret>,
    /// Whether the token has child tokens.
    pub has_children: bool,
    /// The token's properties, except `parent`.
    pub entry: TokenEntry,
}

/// A secret in a cubbyhole.
#[derive(Debug, Serialize, Deserialize)]
pub struct CubbyholeSecret {
    /// The UUID of the cubbyhole mount.
    pub mount: String,
    /// The accessor of the token that owns it.
    pub accessor: String,
    /// Its path in the token's cubbyhole.
    pub path: String,
    /// A JSON object.
    pub value: Secret,
}

/// The lease of a secret. Times are milliseconds since the Unix epoch, and TTLs are seconds.
#[derive(Debug, Serialize, Deserialize)]
pub struct ImportedLease {
    /// The lease ID, with the namespace's path as a prefix and without the namespace ID suffix.
    pub id: String,
    /// The UUID of the mount that issued it.
    pub mount: String,
    /// The name of the external system that holds the credential; see
    /// [`strongroom_kit::Lease::system`].
    pub system: String,
    /// The token that it is revoked with.
    pub token: Option<Secret>,
    /// When it was issued.
    pub issued_ms: u64,
    /// When it expires.
    pub expires_ms: u64,
    /// When it was last renewed, or 0 if never.
    pub renewed_ms: u64,
    /// If set, the lease has expired or was revoked by this time, and only its secret remains to be
    /// revoked.
    pub ended_ms: Option<u64>,
    /// See [`strongroom_kit::Lease::ttl`].
    pub ttl: u64,
    /// See [`strongroom_kit::Lease::max_ttl`].
    pub max_ttl: u64,
    /// Whether it can be renewed.
    pub renewable: bool,
    /// What the engine needs to renew and revoke it.
    pub internal: Map<String, Value>,
}

impl ImportedCredential {
    /// Adds the writes that store the credential to `batch`, without preconditions. Reads nothing,
    /// so items may come in any order.
    pub(crate) fn write(
        self,
        storage: &Storage,
        mounts: &MountTable,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        match self {
            Self::Token(token) => token.write(storage, batch),
            Self::Cubbyhole(secret) => secret.write(storage, mounts, batch),
            Self::Lease(lease) => lease.write(storage, mounts, batch),
        }
    }
}

fn require_mount<'t>(mounts: &'t MountTable, uuid: &str) -> Result<&'t Mount, Failure> {
    let mount = mounts.find_by_uuid(uuid).map(|mount| &**mount);
    mount.ok_or_else(|| Failure::BadRequest(format!("no mount has the UUID {uuid:?}")))
}

/// The salted ID under which `token` is stored, or an empty string for `None`.
fn salted_id_or_empty(storage: &Storage, token: Option<&Secret>) -> String {
    let id = token.map(|token| token::salted_id(storage.barrier(), token.reveal()));
    id.unwrap_or_default()
}

impl ImportedToken {
    #[expect(clippy::disallowed_methods, reason = "only a root token imports")]
    fn write(self, storage: &Storage, batch: &mut Batch) -> Result<(), Failure> {
        let mut entry = self.entry;
        if entry.is_batch || entry.accessor.is_empty() || self.token.reveal().is_empty() {
            return Err(Failure::bad_request(
                "an imported token must be a service token with an ID and an accessor",
            ));
        }
        entry.version = token::ENTRY_VERSION;
        entry.parent = salted_id_or_empty(storage, self.parent.as_ref());
        let id = salted_id_or_empty(storage, Some(&self.token));
        if self.has_children {
            token::put_parent_marker(&id, batch);
        }
        let origin = TokenOrigin::Operator;
        token::put(storage.barrier(), &id, &entry, origin, batch)
    }
}

impl CubbyholeSecret {
    fn write(
        self,
        storage: &Storage,
        mounts: &MountTable,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        let mount = require_mount(mounts, &self.mount)?;
        if mount.kind != "cubbyhole" {
            return Err(Failure::bad_request(
                "a cubbyhole secret names another mount",
            ));
        }
        let mount_storage = MountStorage::new(storage, mount);
        let owner = token::salted_accessor(storage.barrier(), &self.accessor);
        let path = mount_storage.full_path(&format!("{owner}/{}", self.path));
        let value = self.value.reveal().as_bytes().to_vec();
        batch.put(path, value, mount_storage.layer(true));
        Ok(())
    }
}

impl ImportedLease {
    /// Whether a lease can be stored under its ID.
    #[must_use]
    pub fn has_valid_id(&self) -> bool {
        leases::is_secret_lease_id(&self.id)
    }

    fn write(
        self,
        storage: &Storage,
        mounts: &MountTable,
        batch: &mut Batch,
    ) -> Result<(), Failure> {
        if !self.has_valid_id()
            || !self
                .id
                .starts_with(&require_mount(mounts, &self.mount)?.path)
        {
            return Err(Failure::bad_request(
                "the ID of an imported lease is not valid for its mount",
            ));
        }

        let entry = LeaseEntry {
            version: leases::ENTRY_VERSION,
            mount: self.mount,
            system: self.system,
            token: salted_id_or_empty(storage, self.token.as_ref()),
            issued_ms: self.issued_ms,
            expires_ms: self.expires_ms,
            renewed_ms: self.renewed_ms,
            ttl: self.ttl,
            max_ttl: self.max_ttl,
            batch_token_ttl: None,
            batch_token: None,
            renewable: self.renewable,
            is_provisional: false,
            internal: self.internal,
        };
        match self.ended_ms {
            Some(ended_ms) => leases::queue_revocation(&self.id, &entry, ended_ms, batch).map(drop),
            None => leases::put(&self.id, None, &entry, batch),
        }
    }
}

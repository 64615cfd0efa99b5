//! Renews and revokes the secrets of plugins, and renews the tokens of auth plugins.
//!
//! A plugin may need the credential itself for that, so a lease or token holds only the name of a
//! seal-wrapped record in the mount: see [`strongroom_plugins::records`].

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Map, Value, json};
use strongroom_kit::{
    Failure, Lease, RenewalParams, Request, Response, StoredRecord, TokenRenewalDecision,
    Transaction, TtlCalculation, lease::EXTERNAL_CALL_TIMEOUT,
};
use strongroom_plugins::{
    backend::{
        Backend,
        messages::{self, Alias, Auth, Connection, LeaseOptions, Secret, Timestamp, to_nanos},
    },
    records::{LOGIN_FIELD, SECRET_FIELD, StoredLogin, StoredSecret},
};

use super::{instances::server_request, leadership::Plugins};
use crate::{
    ports::RequestId,
    state::{
        core::Core,
        leases::{self, LeaseEntry, PendingRevocation},
        mount_storage::{MountStorage, to_batch},
        mounts::{Mount, MountTable},
        token::TokenEntry,
    },
    storage::Batch,
};

/// The protocol's number for a service token, the only type that is renewed.
const SERVICE_TOKEN: u32 = 1;
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores `secret` under `id`, and returns the lease that refers to it.
pub(crate) fn store_secret(
    (store, mount): (&Transaction<'_>, &Mount),
    id: &str,
    secret: &StoredSecret,
    renewal: RenewalParams,
) -> Result<Lease, Failure> {
    let lifetime = TtlCalculation {
        ttl: secret.ttl,
        max_ttl: secret.max_ttl,
        increment: renewal.increment,
        age: renewal.age,
        ..mount.ttl_limits()
    };
    let granted = StoredSecret {
        ttl: lifetime.ttl()?.0,
        ..secret.clone()
    };
    store.put(id, &granted)?;
    let mut lease = Lease::new(&json!({ SECRET_FIELD: id }))?;
    lease.renewable = secret.renewable;
    Ok(lease.with_ttl(secret.ttl, secret.max_ttl))
}

fn secret_id(internal: &Map<String, Value>) -> Option<&str> {
    internal.get(SECRET_FIELD)?.as_str()
}

/// Deletes the record of a plugin's secret whose revocation is given up.
pub(crate) fn discard_secret(
    mounts: &MountTable,
    revocation: &PendingRevocation,
    batch: &mut Batch,
) {
    let mount = mounts.find_by_uuid(&revocation.mount);
    let mount = mount.filter(|mount| mount.plugin().is_some());
    if let Some((mount, id)) = mount.zip(secret_id(&revocation.internal)) {
        batch.delete(format!("{}/{}/{id}", mount.folder(), StoredSecret::FOLDER));
    }
}

fn lease_options(ttl: u64, max_ttl: u64, issued_ms: u64, increment: u64) -> LeaseOptions {
    LeaseOptions {
        ttl: to_nanos(ttl),
        renewable: true,
        increment: to_nanos(increment),
        issue_time: Some(Timestamp::from_millis(issued_ms)),
        max_ttl: to_nanos(max_ttl),
    }
}

fn secret_request(
    mount: &Mount,
    operation: &str,
    secret: &StoredSecret,
    (lease_id, increment): (String, u64),
) -> messages::Request {
    let lease = LeaseOptions {
        renewable: secret.renewable,
        ..lease_options(secret.ttl, secret.max_ttl, secret.issued_ms, increment)
    };
    messages::Request {
        data: secret.data.clone(),
        secret: Some(Secret {
            lease: Some(lease),
            internal_data: secret.internal_data.clone(),
            lease_id,
        }),
        ..server_request(mount, operation, &secret.path)
    }
}

impl Plugins<'_> {
    /// Makes a call of the server's own. The inner error is the plugin's.
    async fn call(
        self,
        (mounts, mount): (&MountTable, &Mount),
        request: messages::Request,
    ) -> Result<Result<Option<messages::Response>, Failure>, Failure> {
        let _ticket = self.begin_request()?;
        let backend = self.backend(mounts, mount).await?;
        let reply = backend.handle(request, EXTERNAL_CALL_TIMEOUT).await;
        let reply = reply.map_err(|error| error.to_failure(mount.type_name()))?;
        Ok(reply.into_result())
    }

    /// Revokes a secret, and returns the batch that deletes its record.
    pub(crate) async fn revoke_secret(
        self,
        (mounts, mount): (&MountTable, &Mount),
        revocation: &PendingRevocation,
    ) -> Result<Batch, Failure> {
        let storage = MountStorage::new(self.core.storage(), mount);
        let id = secret_id(&revocation.internal).unwrap_or_default();
        let mut batch = Batch::default();
        // Only a revocation deletes the record, and a secret can have two: see `UnissuedSecret`.
        if let Some(secret) = Transaction::new(&storage).get(id).await? {
            let lease_id = mount.namespace.lease_id(&revocation.id);
            let request = secret_request(mount, "revoke", &secret, (lease_id, 0));
            let revoked = self.call((mounts, mount), request).await?;
            revoked.map_err(|error| Failure::BadRequest(error.to_string()))?;
            discard_secret(mounts, revocation, &mut batch);
        }
        Ok(batch)
    }

    /// Asks the plugin to renew a lease. Returns its response, which has the new lease unless the
    /// plugin declines, and the batch that updates the secret's record.
    pub(crate) async fn renew_secret(
        self,
        (mounts, mount): (&MountTable, &Mount),
        entry: &LeaseEntry,
        renewal: RenewalParams,
    ) -> Result<(Response, Batch), Failure> {
        let storage = MountStorage::new(self.core.storage(), mount);
        let store = Transaction::new(&storage);
        let id = secret_id(&entry.internal).unwrap_or_default();
        let stored: Option<StoredSecret> = store.get(id).await?;
        let stored = stored.ok_or_else(|| Failure::bad_request("lease not found"))?;
        let request = secret_request(mount, "renew", &stored, (String::new(), renewal.increment));
        let reply = self.call((mounts, mount), request).await?;
        let reply = reply.map_err(|error| Failure::BadRequest(error.to_string()))?;

        let mut response = Response::default();
        if let Some(reply) = reply
            && let Some(mut renewed) = reply.to_stored_secret(&stored.path, stored.issued_ms)
        {
            response.warnings = reply.warnings;
            if renewed.data == "null" {
                // The revocation may need the issued credential.
                renewed.data = stored.data;
            } else {
                response.data = Some(renewed.data.clone().into_bytes().into());
            }
            response = response.with_lease(store_secret((&store, mount), id, &renewed, renewal)?);
        }
        Ok((response, to_batch(&storage, store.finish())))
    }

    /// Asks the auth plugin that issued a token to renew it. `store` is on the plugin's mount.
    pub(crate) async fn renew_token(
        self,
        (mounts, mount): (&MountTable, &Mount),
        store: &Transaction<'_>,
        entry: &TokenEntry,
        renewal: &Request<'_>,
    ) -> Result<TokenRenewalDecision, Failure> {
        let path = entry.internal.get(LOGIN_FIELD);
        let id = path.and_then(|path| path.rsplit('/').next());
        let id = id.unwrap_or_default();
        let login: Option<StoredLogin> = store.get(id).await?;
        let login = login.ok_or_else(|| Failure::bad_request("lease is not renewable"))?;

        let alias = |name: &str| Alias {
            mount_type: mount.type_name().to_owned(),
            mount_accessor: mount.accessor.clone(),
            name: name.to_owned(),
            ..Alias::default()
        };
        let increment = renewal.renewal.increment;
        let auth = Auth {
            lease: Some(lease_options(
                entry.ttl,
                entry.max_ttl,
                entry.issued_ms,
                increment,
            )),
            internal_data: login.internal_data.clone(),
            display_name: entry.display_name.clone(),
            policies: Vec::from_iter(entry.policies.iter().filter(|it| *it != "default").cloned()),
            token_policies: entry.policies.clone(),
            metadata: entry.metadata.clone(),
            accessor: entry.accessor.clone(),
            period: to_nanos(entry.period),
            num_uses: i64::try_from(entry.num_uses).unwrap_or_default(),
            entity_id: entry.entity_id.clone(),
            alias: login.alias.as_ref().map(|login_alias| Alias {
                metadata: login_alias.metadata.clone(),
                ..alias(&login_alias.name)
            }),
            group_aliases: login.group_aliases.iter().map(|it| alias(it)).collect(),
            bound_cidrs: entry.bound_cidrs.iter().map(ToString::to_string).collect(),
            explicit_max_ttl: to_nanos(entry.explicit_max_ttl),
            token_type: SERVICE_TOKEN,
            no_default_policy: !entry.policies.iter().any(|name| name == "default"),
        };
        let request = messages::Request {
            auth: Some(auth),
            connection: Some(Connection::of_client(renewal)),
            ..server_request(mount, "renew", &login.path)
        };

        let reply = self.call((mounts, mount), request).await??;
        let auth = reply.and_then(|reply| reply.auth);
        let auth =
            auth.ok_or_else(|| Failure::bad_request("the auth method declined the renewal"))?;
        let renewed = auth.to_stored_login(&login.path);
        let group_aliases = Some(renewed.group_aliases.clone());
        if (&renewed.internal_data, &renewed.group_aliases)
            != (&login.internal_data, &login.group_aliases)
        {
            store.put(id, &renewed)?;
        }
        let settings = auth.token_settings();
        Ok(TokenRenewalDecision {
            settings: settings.map_err(|error| error.to_failure(mount.type_name())),
            group_aliases,
        })
    }
}

/// A secret that a plugin has created, and whose request has ended without a lease for it: a quota
/// has refused the lease, the client has gone, or the commit has failed.
pub(crate) struct UnissuedSecret {
    pub(crate) core: Arc<Core>,
    pub(crate) mount: Arc<Mount>,
    pub(crate) backend: Arc<Backend>,
    /// The name of its record. If the commit's outcome is unknown, a lease may refer to it too.
    pub(crate) id: String,
    pub(crate) secret: StoredSecret,
}

impl UnissuedSecret {
    /// Stores a pending revocation. If this node no longer can, its plugin gets one chance to revoke
    /// the secret.
    pub(crate) async fn revoke(self) {
        if self.queue().await.is_ok() {
            return self.core.request_sweep();
        }
        let request = secret_request(&self.mount, "revoke", &self.secret, (String::new(), 0));
        let reply = self.backend.handle(request, EXTERNAL_CALL_TIMEOUT).await;
        if !reply.is_ok_and(|reply| reply.into_result().is_ok()) {
            tracing::error!(
                plugin = self.mount.type_name(),
                mount_uuid = self.mount.uuid,
                "a plugin has created a credential that no client received, and it cannot be revoked"
            );
        }
    }

    async fn queue(&self) -> Result<(), Failure> {
        let storage = self.core.storage();
        let mounts = self.core.mount_table().await?;
        let mount = mounts.find_by_uuid(&self.mount.uuid);
        let mount = mount.ok_or(Failure::NotFound)?;
        let mount_storage = MountStorage::new(storage, mount);
        let store = Transaction::new(&mount_storage);
        let lease = store_secret(
            (&store, mount),
            &self.id,
            &self.secret,
            RenewalParams::default(),
        )?;
        let mut batch = to_batch(&mount_storage, store.finish());
        (mount.require_same_state(storage, &mut batch)).await?;
        let path = [mount.path.as_str(), &self.secret.path].concat();
        leases::queue_unissued(
            (&path, &mount.uuid),
            &lease,
            self.secret.issued_ms,
            &mut batch,
        )?;
        let deadline = Instant::now() + COMMIT_TIMEOUT;
        (storage.commit_maintenance(batch, &RequestId::random(), deadline)).await?;
        Ok(())
    }
}

//! Serves a plugin's calls for one mount.
//!
//! The calls carry no request ID, so each write is a command of its own. Nor does a read say whether
//! its value was marked for seal wrap, so every value is seal-wrapped.

use std::{
    sync::{Arc, Weak},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use strongroom_identity as identity;
use strongroom_kit::{
    Failure, ReadWriteSet, Response, Secret, StorageView as _, StorageWrite, Transaction,
    ZeroizingVec, time::UnixMillis,
};
use strongroom_plugins::backend::{
    MountServices, MountSettings,
    messages::{Alias, ClusterInfo, Entity, Group, Timestamp, WrapInfo, to_nanos},
};

use crate::{
    message::response::HttpResponse,
    state::{
        core::Core,
        leases::EarlyCommit,
        mount_storage::MountStorage,
        mounts::{Mount, MountTable},
        response_wrapping::{self, ResponseOrigin},
        token,
    },
    storage::Batch,
};

const COMMIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The number of attempts at a write while the mount's entry or layer keeps changing.
const MAX_ATTEMPTS: usize = 8;
/// The path that a wrapping token reports, as in Vault.
const WRAP_PATH: &str = "sys/wrapping/wrap";

pub(super) struct Services {
    pub(super) core: Weak<Core>,
    /// The mount as it was when the instance started.
    pub(super) mount: Mount,
    /// `None` for an instance that is only inspected, whose mount does not exist yet.
    pub(super) term: Option<u64>,
}

/// The current state of the mount.
struct Current {
    core: Arc<Core>,
    mounts: Arc<MountTable>,
    mount: Arc<Mount>,
}

impl Current {
    fn storage(&self) -> MountStorage<'_> {
        MountStorage::new(self.core.storage(), &self.mount)
            .with_synchronous_dr(Instant::now() + COMMIT_TIMEOUT)
    }

    /// Commits `batch`, unless the mount has been changed or removed.
    async fn commit(&self, mut batch: Batch) -> Result<(), Failure> {
        let storage = self.core.storage();
        let mount = &self.mount;
        (mount.require_same_state(storage, &mut batch)).await?;
        let commit = EarlyCommit::new(storage, Instant::now() + COMMIT_TIMEOUT, None);
        commit.commit(batch, None).await
    }
}

impl Services {
    async fn current(&self) -> Result<Current, Failure> {
        let core = self.core.upgrade().ok_or(Failure::Sealed)?;
        let mounts = core.mount_table().await?;
        let mount = match self.term {
            None => Arc::new(self.mount.clone()),
            Some(term) if core.plugins()?.term(&mounts)? != term => return Err(Failure::NotLeader),
            Some(_) => (mounts.find_by_uuid(&self.mount.uuid).cloned())
                .ok_or_else(|| Failure::bad_request("the mount has been disabled"))?,
        };
        Ok(Current {
            core,
            mounts,
            mount,
        })
    }

    async fn current_for_write(&self) -> Result<Current, Failure> {
        if self.term.is_none() {
            return Err(Failure::bad_request("cannot write to storage during setup"));
        }
        self.current().await
    }
}

#[async_trait]
impl MountServices for Services {
    async fn get(&self, path: &str) -> Result<Option<ZeroizingVec>, Failure> {
        let current = self.current().await?;
        let stored = current.storage().get(path, true).await?;
        Ok(stored.map(|stored| stored.value))
    }

    async fn write(&self, path: String, value: Option<ZeroizingVec>) -> Result<(), Failure> {
        for _ in 0..MAX_ATTEMPTS {
            let current = self.current_for_write().await?;
            let mut changes = ReadWriteSet::default();
            changes.writes.push(StorageWrite {
                path: path.clone(),
                value: value.clone(),
                wrapped: true,
            });
            let batch = current.storage().prepare_batch(changes).await?;
            match current.commit(batch).await {
                Err(Failure::Overtaken) => {}
                result => return result,
            }
        }
        Err(Failure::Overtaken)
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.current().await?.storage().list(folder).await
    }

    async fn settings(&self) -> Result<MountSettings, Failure> {
        let Current { core, mount, .. } = self.current().await?;
        let limits = mount.ttl_limits();
        Ok(MountSettings {
            default_ttl: limits.default,
            max_ttl: limits.longest,
            is_tainted: mount.tainted,
            is_local: mount.local,
            may_cache: mount.data_layer().may_be_cached(),
            cluster: ClusterInfo {
                name: core.cluster().name.clone(),
                id: core.cluster().id.clone(),
            },
        })
    }

    async fn identity(&self, entity_id: &str) -> Result<Option<(Entity, Vec<Group>)>, Failure> {
        let current = self.current().await?;
        let namespace = &current.mount.namespace;
        let identity_mount = current.mounts.in_namespace(namespace).get("identity/");
        let is_id = strongroom_kit::table::is_generic_name(entity_id);
        let Some(identity_mount) = identity_mount.filter(|_| is_id) else {
            return Ok(None);
        };
        let storage = MountStorage::new(current.core.storage(), identity_mount);
        let resolved = identity::effective_policies(&Transaction::new(&storage), entity_id).await?;
        let Some(identity::ResolvedIdentity { entity, groups, .. }) = resolved else {
            return Ok(None);
        };

        let namespace_id = || namespace.id().to_owned();
        let aliases = entity.aliases.into_iter().map(|(accessor, alias)| Alias {
            mount_type: (current.mounts.find_by_accessor(&accessor))
                .map_or_else(String::new, |mount| mount.type_name().to_owned()),
            mount_accessor: accessor,
            name: alias.name,
            metadata: alias.metadata,
            id: alias.id,
            namespace_id: namespace_id(),
            custom_metadata: alias.custom_metadata,
        });
        let entity = Entity {
            id: entity.id,
            name: entity.name,
            aliases: aliases.collect(),
            metadata: entity.metadata,
            disabled: entity.disabled,
            namespace_id: namespace_id(),
        };
        let groups = groups.into_iter().map(|group| Group {
            id: group.id,
            name: group.name,
            metadata: group.metadata,
            namespace_id: namespace_id(),
        });
        Ok(Some((entity, groups.collect())))
    }

    async fn generate_password(&self, policy: &str) -> Result<Secret, Failure> {
        let current = self.current().await?;
        let storage = current.storage();
        Transaction::new(&storage).generate_password(policy).await
    }

    async fn wrap(&self, data: ZeroizingVec, ttl: u64) -> Result<WrapInfo, Failure> {
        if ttl == 0 {
            return Err(Failure::bad_request("a wrapped response needs a TTL"));
        }
        let current = self.current_for_write().await?;
        let Current { mounts, mount, .. } = &current;
        let storage = current.core.storage();
        (mounts
            .quotas()
            .admit_lease(storage, mounts, mount, &mount.path))
        .await?;

        let response = Response {
            data: Some(data),
            ..Response::default()
        };
        let body = HttpResponse::from_response(&response, "")?.body;
        let value = response_wrapping::encode_wrapped_response(&body)?;
        let now = UnixMillis((current.core.plugins()?.runtime.now_ms)());
        let path = mount.namespace.full_path(WRAP_PATH);
        let ttl = ttl.min(mount.ttl_limits().longest);
        let entry = token::wrapping_token_entry(&mount.namespace, &path, &mount.uuid, ttl, now);
        let (origin, mut batch) = (ResponseOrigin::from_mount(mount), Batch::default());
        let issued =
            response_wrapping::store((storage, mounts), entry, value, &origin, &mut batch)?;
        current.commit(batch).await?;
        Ok(WrapInfo {
            ttl: to_nanos(ttl),
            token: issued.token.to_string(),
            accessor: issued.entry.accessor,
            creation_time: Some(Timestamp::from_millis(now.0)),
            creation_path: WRAP_PATH.to_owned(),
        })
    }
}

//! What a plugin can ask of the server: its mount's storage, and Vault's "system view".
//!
//! Each mount has a socket of its own, so a call cannot name another mount.

use std::{
    path::PathBuf,
    sync::{Arc, Weak},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use strongroom_kit::{Failure, Secret, ZeroizingVec};
use tokio::{net::UnixListener, task::JoinSet};
use tokio_util::task::AbortOnDropHandle;
use tonic::Status;

use super::messages::{
    ClusterInfo, Entity, EntityReply, EntryMessage, EnvironmentReply, Group, GroupsReply, Number,
    StorageEntry, Text, TextList, WrapArgs, WrapInfo, WrapReply, to_nanos, to_seconds,
};
use crate::{
    error::PluginError,
    grpc::{self, Handler, encode},
    instance::Instance,
    process::{VAULT_VERSION, is_peer},
    records::{folder_of_prefix, keys_with_prefix, storage_path},
};

/// A plugin needs one connection, and a second while it reconnects.
const MAX_CONNECTIONS: usize = 8;
/// Vault's flags for "performance replication is disabled" and "DR replication is disabled". Only a
/// cluster that accepts writes runs plugins, so they need to know no more.
const REPLICATION_DISABLED: i64 = 0x3000;
const INVALIDATE_TIMEOUT: Duration = Duration::from_secs(2);

/// The instance of a mount that was set up last. An earlier one may still be finishing its calls.
pub(crate) type NewestInstance = Arc<Mutex<Weak<Instance>>>;

/// The current settings of a mount and its cluster.
pub struct MountSettings {
    /// The default TTL of leases, in seconds.
    pub default_ttl: u64,
    /// The maximum TTL of leases, in seconds.
    pub max_ttl: u64,
    /// Whether the mount is being disabled.
    pub is_tainted: bool,
    /// The mount's `local` setting.
    pub is_local: bool,
    /// Whether the mount's secrets may be kept in memory.
    pub may_cache: bool,
    /// The cluster's name and ID.
    pub cluster: ClusterInfo,
}

/// The server's side of one mount. Paths are relative to the mount's folder.
#[async_trait]
pub trait MountServices: Send + Sync + 'static {
    /// Reads a value.
    async fn get(&self, path: &str) -> Result<Option<ZeroizingVec>, Failure>;

    /// Commits a value, or its deletion.
    async fn write(&self, path: String, value: Option<ZeroizingVec>) -> Result<(), Failure>;

    /// Lists the names in a folder.
    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure>;

    /// Returns the mount's settings.
    async fn settings(&self) -> Result<MountSettings, Failure>;

    /// Returns an entity of the mount's namespace, and its groups.
    async fn identity(&self, entity_id: &str) -> Result<Option<(Entity, Vec<Group>)>, Failure>;

    /// Generates a password from a policy of the mount's namespace.
    async fn generate_password(&self, policy: &str) -> Result<Secret, Failure>;

    /// Stores the JSON object `data` under a new wrapping token that lasts `ttl` seconds.
    async fn wrap(&self, data: ZeroizingVec, ttl: u64) -> Result<WrapInfo, Failure>;
}

/// The services of one instance.
pub(super) struct InstanceServices {
    pub(super) mount: Arc<dyn MountServices>,
    pub(super) instance: Weak<Instance>,
    pub(super) newest: NewestInstance,
}

impl InstanceServices {
    /// Commits a value or its deletion. If this instance has been replaced, its successor may have
    /// cached the old value, and is told to forget it.
    async fn write(&self, key: String, value: Option<ZeroizingVec>) -> ZeroizingVec {
        let written = self.mount.write(storage_path(&key), value).await;
        let newest = self.newest.lock().clone();
        if let Some(successor) = newest.upgrade().filter(|_| !newest.ptr_eq(&self.instance)) {
            let (method, key) = ("/pb.Backend/InvalidateKey", Text { text: key });
            let told = successor.request::<()>(method, &key, INVALIDATE_TIMEOUT);
            if told.await.is_err() {
                tracing::warn!(
                    "a plugin may have cached a value that its replaced process has changed; reload the plugin"
                );
            }
        }
        let text = written.err().map(describe).unwrap_or_default();
        encode(&Text { text })
    }
}

/// Serves a mount's services until it is dropped.
pub(super) struct ServiceSocket {
    path: PathBuf,
    _task: AbortOnDropHandle<()>,
}

impl ServiceSocket {
    pub(super) fn open(
        instance: &Instance,
        services: Arc<InstanceServices>,
    ) -> Result<Self, PluginError> {
        let process = &instance.process;
        let path = process.directory.join(format!("host{}", instance.id));
        let listener = UnixListener::bind(&path);
        let listener = listener.map_err(|error| PluginError::TemporaryDirectory(error.into()))?;
        process.offer_services(instance.id, &path)?;

        let session = process.session;
        let accepting = async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((socket, _)) = listener.accept().await else {
                    // The node has run out of file descriptors.
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                if is_peer(&socket, session) && connections.len() < MAX_CONNECTIONS {
                    connections.spawn(grpc::serve(socket, Arc::clone(&services)));
                }
            }
        };
        Ok(Self {
            path,
            _task: AbortOnDropHandle::new(tokio::spawn(accepting)),
        })
    }
}

impl Drop for ServiceSocket {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

impl Handler for Arc<InstanceServices> {
    async fn handle(self, method: String, message: ZeroizingVec) -> Result<ZeroizingVec, Status> {
        let reply = match method.rsplit_once('/') {
            Some(("/pb.Storage", name)) => storage(&self, name, &message).await,
            Some(("/pb.SystemView", name)) => system_view(&*self.mount, name, &message).await,
            // Nobody can subscribe to these, and a plugin may fail its request if it cannot send one.
            Some(("/pb.Events" | "/pb.Observations", _)) => Ok(Some(encode(&()))),
            _ => Ok(None),
        };
        match reply {
            Ok(Some(reply)) => Ok(reply),
            Ok(None) => Err(Status::unimplemented(format!("{method} is not supported"))),
            Err(failure) => Err(Status::unknown(describe(failure))),
        }
    }
}

/// The text for the plugin. As for a client, the details of an internal error go to the log only.
fn describe(failure: Failure) -> String {
    if let Failure::Internal(details) = &failure {
        tracing::error!(%details, "a plugin's call to the server failed");
    }
    failure.to_string()
}

fn decode<M: prost::Message + Default>(message: &[u8]) -> Result<M, Failure> {
    M::decode(message).map_err(|_| Failure::bad_request("the message is not valid"))
}

/// Returns `None` for a method that is not offered. OpenBao's SDK then does without transactions and
/// pagination.
async fn storage(
    services: &InstanceServices,
    method: &str,
    message: &[u8],
) -> Result<Option<ZeroizingVec>, Failure> {
    Ok(Some(match method {
        "Get" => {
            let Text { text: key } = decode(message)?;
            let mut reply = EntryMessage::default();
            match services.mount.get(&storage_path(&key)).await {
                Ok(None) => {}
                Ok(Some(mut value)) => {
                    let value = std::mem::take(&mut *value);
                    reply.entry = Some(StorageEntry { key, value });
                }
                Err(failure) => reply.error = describe(failure),
            }
            let encoded = encode(&reply);
            drop(reply.entry.map(|entry| ZeroizingVec::new(entry.value)));
            encoded
        }
        "Put" => {
            let StorageEntry { key, value } = (decode::<EntryMessage>(message)?.entry)
                .ok_or_else(|| Failure::bad_request("the entry is missing"))?;
            services.write(key, Some(value.into())).await
        }
        "Delete" => {
            let Text { text: key } = decode(message)?;
            services.write(key, None).await
        }
        "List" => {
            let Text { text: prefix } = decode(message)?;
            let mut reply = TextList::default();
            match services.mount.list(&folder_of_prefix(&prefix)).await {
                Ok(names) => reply.texts = keys_with_prefix(&prefix, &names),
                Err(failure) => reply.error = describe(failure),
            }
            encode(&reply)
        }
        _ => return Ok(None),
    }))
}

async fn system_view(
    services: &dyn MountServices,
    method: &str,
    message: &[u8],
) -> Result<Option<ZeroizingVec>, Failure> {
    let number = |number| encode(&Number { number });
    Ok(Some(match method {
        "DefaultLeaseTTL" => number(to_nanos(services.settings().await?.default_ttl)),
        "MaxLeaseTTL" => number(to_nanos(services.settings().await?.max_ttl)),
        "Tainted" => number(services.settings().await?.is_tainted.into()),
        "LocalMount" => number(services.settings().await?.is_local.into()),
        "CachingDisabled" => number((!services.settings().await?.may_cache).into()),
        "ClusterInfo" => encode(&services.settings().await?.cluster),
        "MlockEnabled" => number(0),
        "ReplicationState" => number(REPLICATION_DISABLED),
        "PluginEnv" => {
            let text = VAULT_VERSION.to_owned();
            let version = Some(Text { text });
            encode(&EnvironmentReply { version })
        }
        "EntityInfo" | "GroupsForEntity" => {
            let Text { text: id } = decode(message)?;
            let (entity, groups) = services.identity(&id).await?.unzip();
            if method == "EntityInfo" {
                encode(&EntityReply { entity })
            } else {
                let groups = groups.unwrap_or_default();
                encode(&GroupsReply { groups })
            }
        }
        "GeneratePasswordFromPolicy" => {
            let Text { text: policy } = decode(message)?;
            if policy.is_empty() {
                return Err(Failure::bad_request("no password policy is named"));
            }
            let password = services.generate_password(&policy).await?;
            let text = password.reveal().to_owned();
            encode(&Text { text })
        }
        "ResponseWrapData" => {
            let WrapArgs { data, ttl } = decode(message)?;
            super::reply::parse_object(&data).map_err(|it| Failure::BadRequest(it.to_string()))?;
            let wrapping = services.wrap(data.into_bytes().into(), to_seconds(ttl));
            let wrap_info = Some(wrapping.await?);
            encode(&WrapReply { wrap_info })
        }
        _ => return Ok(None),
    }))
}

//! What all snapshots of an unsealed node share.

use std::{io, sync::Arc};

use strongroom_backup::destination::{DestinationClient, DiskReserve};
use strongroom_core::destination::Destination;
use tokio::sync::Semaphore;

use super::retained::Retained;
use crate::handles::{HostHandle, KeyStore, NodeClusterHandle, ServingHandle};

/// The handles and limits for saving a snapshot, for a client, a schedule or the continuous backup.
pub(crate) struct Snapshots {
    pub(crate) host: Arc<HostHandle>,
    pub(crate) cluster: Arc<NodeClusterHandle>,
    pub(crate) key_store: Arc<KeyStore>,
    pub(crate) serving: Arc<ServingHandle>,
    /// One permit for each snapshot that may be taken at the same time.
    pub(crate) slots: Arc<Semaphore>,
    /// The scheduled snapshots that this node has written.
    pub(crate) retained: Retained,
}

impl Snapshots {
    /// A client whose writes leave this node's `disk_reserve` free.
    pub(super) async fn open_destination(&self, to: &Destination) -> io::Result<DestinationClient> {
        let storage = &self.host.config.storage;
        let reserve = DiskReserve {
            data_dir: storage.path.clone(),
            bytes: storage.disk_reserve_bytes,
        };
        DestinationClient::open(to, Some(reserve)).await
    }
}

//! Does for an engine's tests what the core does in the server: leases, the periodic task, and the
//! loss of a leader.

use std::{
    fmt::Display,
    sync::atomic::{AtomicUsize, Ordering},
};

use async_trait::async_trait;
use serde_json::{Map, Value};
use strongroom_kit::{
    Failure, Lease, Operation, ReadWriteSet, Request, RequestFields, StorageView, StoredValue,
    Transaction,
    testing::{MemoryStorageView, TestMount},
};
use tokio::sync::Notify;

/// Executes a request, and returns the response's `data`, or `null` if it has none.
pub(crate) async fn data(
    mount: &TestMount<'_>,
    operation: Operation,
    path: &str,
    body: impl Display,
) -> Result<Value, Failure> {
    let data = mount.run(operation, path, body).await?.data;
    Ok(data.map_or(Value::Null, |data| serde_json::from_slice(&data).unwrap()))
}

fn fields(json: &[u8]) -> RequestFields {
    serde_json::from_slice::<Map<_, _>>(json).unwrap().into()
}

pub(crate) async fn revoke(mount: &TestMount<'_>, lease: &Lease) -> Result<(), Failure> {
    let internal = fields(&lease.internal);
    mount
        .with_transaction(&internal, async |cx| {
            mount.table.revoke_lease(cx, &internal).await
        })
        .await
}

pub(crate) async fn renew(mount: &TestMount<'_>, lease: &Lease) -> Result<Lease, Failure> {
    let internal = fields(&lease.internal);
    let renewed = mount.with_transaction(&internal, async |cx| {
        mount.table.renew_lease(cx, &internal).await
    });
    renewed.await.map(Option::unwrap)
}

pub(crate) async fn run_periodic(mount: &TestMount<'_>) -> Result<(), Failure> {
    mount
        .with_transaction(&RequestFields::default(), async |cx| {
            mount.table.run_periodic_task(cx).await
        })
        .await
}

/// The moment at which the leader dies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Crash {
    /// The number of the request's commit, from 0.
    pub(crate) commit: usize,
    /// Whether that commit takes effect.
    pub(crate) is_applied: bool,
}

/// Executes a request until the crash. Returns false if the request ends before it.
pub(crate) async fn crash(
    mount: &TestMount<'_>,
    crash: Crash,
    operation: Operation,
    path: &str,
    body: Value,
) -> bool {
    let storage = CrashingStorage {
        data: &mount.data,
        crash,
        commits: AtomicUsize::new(0),
        crashed: Notify::new(),
    };
    let body = fields(body.to_string().as_bytes());
    let execution = mount.with_transaction(&body, async |cx| {
        let request = Request {
            operation,
            path,
            ..*cx.request
        };
        let transaction = Transaction::new(&storage);
        mount
            .table
            .handle_request(&(), &transaction, &request)
            .await?;
        transaction.commit_now().await
    });
    tokio::select! {
        _ = execution => false,
        () = storage.crashed.notified() => true,
    }
}

struct CrashingStorage<'a> {
    data: &'a MemoryStorageView,
    crash: Crash,
    commits: AtomicUsize,
    crashed: Notify,
}

#[async_trait]
impl StorageView for CrashingStorage<'_> {
    fn feature_level(&self) -> u32 {
        self.data.feature_level()
    }

    async fn get(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure> {
        self.data.get(path, seal_wrap).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.data.list(folder).await
    }

    async fn commit(&self, changes: ReadWriteSet, lease: Option<&Lease>) -> Result<(), Failure> {
        if self.commits.fetch_add(1, Ordering::SeqCst) < self.crash.commit {
            return StorageView::commit(self.data, changes, lease).await;
        }
        if self.crash.is_applied {
            StorageView::commit(self.data, changes, lease).await?;
        }
        self.crashed.notify_one();
        std::future::pending().await
    }

    async fn withdraw(&self) -> Result<(), Failure> {
        self.data.withdraw().await
    }
}

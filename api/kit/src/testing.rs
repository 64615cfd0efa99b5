//! A mount in memory, for tests of tables: a request runs as it does behind the API, in a transaction that is committed at its end.
//!
//! Part of the library so that every crate with a table can use it. No server does: nothing here is encrypted, or outlives the test.

mod mutations;
mod stand_in;

use std::{
    collections::BTreeMap,
    fmt::Display,
    net::IpAddr,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc},
    task::{Context, Poll, Wake, Waker},
    time::Duration,
};

use async_trait::async_trait;
use serde_json::{Map, Value};

pub use self::{
    mutations::mutations,
    stand_in::{Asked, Said, StandIn, answer_one},
};
use super::{
    Answer, Caller, Cx, Endpoints, Failure, Fields, Gathered, Identities, Lease, Lockout, Mount,
    Mounts, Operation, Renewal, Request, Rights, Rows, Stored, Text, TokenSettings, Transaction,
    Write,
};

/// A mount, who asks it, and when. Change what a test is about.
pub struct TestMount<'t, E: 'static = ()> {
    /// What answers.
    pub table: &'t Endpoints<E>,
    /// What the table is about besides stored data.
    pub engine: &'t E,
    /// The mount's data.
    pub data: MemoryRows,
    /// `None`: without a token.
    pub rights: Option<Rights>,
    /// See [`Caller::owner`].
    pub owner: &'t str,
    /// See [`Caller::entity_id`].
    pub entity_id: &'t str,
    /// See [`Request::authorization`].
    pub authorization: &'t str,
    /// Who sends the requests.
    pub client: IpAddr,
    /// What is sent to endpoints that take bytes.
    pub body: Vec<u8>,
    /// See [`Request::certificates`].
    pub certificates: Vec<Vec<u8>>,
    /// Milliseconds since the Unix epoch. Stands still.
    pub now_ms: u64,
    /// See [`Mount::accessor`].
    pub accessor: &'t str,
    /// For who renews a lease.
    pub renewal: Renewal,
    /// The mount's options.
    pub options: Option<BTreeMap<String, String>>,
    /// See [`Mount::lockout`].
    pub lockout: Option<Lockout>,
    /// Names of entities by their ids: all that templates know here.
    pub names: BTreeMap<String, String>,
    /// All mounts: by accessor, path and type.
    pub mounts: BTreeMap<String, (String, String)>,
}

impl Mounts for BTreeMap<String, (String, String)> {
    fn by_accessor(&self, accessor: &str) -> Option<(String, String)> {
        self.get(accessor).cloned()
    }
}

#[async_trait]
impl Identities for BTreeMap<String, String> {
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, Failure> {
        let name = self.get(entity_id);
        Ok(name.map(|name| template.replace("{{identity.entity.name}}", name)))
    }
}

impl<'t> TestMount<'t> {
    /// An empty mount, asked by somebody who may do everything.
    #[must_use]
    pub fn new(table: &'t Endpoints) -> Self {
        Self::with(table, &())
    }
}

impl<'t, E: Sync + 'static> TestMount<'t, E> {
    /// The same, for a table that needs an `E`.
    #[must_use]
    pub fn with(table: &'t Endpoints<E>, engine: &'t E) -> Self {
        Self {
            table,
            engine,
            data: MemoryRows::default(),
            rights: Some(Rights::ROOT),
            owner: "somebody",
            entity_id: "",
            authorization: "",
            client: IpAddr::from([127, 0, 0, 1]),
            body: Vec::new(),
            certificates: Vec::new(),
            now_ms: 1_700_000_000_000,
            accessor: "test_1",
            renewal: Renewal::default(),
            options: None,
            lockout: Some(Lockout::default()),
            names: BTreeMap::new(),
            mounts: BTreeMap::new(),
        }
    }

    /// Carries out a request and commits what it writes. `body` is a JSON object, as text or as a [`Value`].
    pub async fn run(
        &self,
        operation: Operation,
        path: &str,
        body: impl Display,
    ) -> Result<Answer, Failure> {
        let body = body.to_string();
        // As behind the API: once more if somebody was faster.
        for _ in 0..10 {
            let (answer, gathered) = self.decide(operation, path, &body).await?;
            if self.data.commit(gathered) {
                return match answer.refusal {
                    Some(failure) => Err(*failure),
                    None => Ok(answer),
                };
            }
        }
        Err(Failure::Overtaken)
    }

    /// The same without committing: to inspect what would be written, and for requests that meet.
    pub async fn decide(
        &self,
        operation: Operation,
        path: &str,
        body: impl Display,
    ) -> Result<(Answer, Gathered), Failure> {
        let fields: Map<String, Value> = serde_json::from_str(&body.to_string())
            .map_err(|_| Failure::bad("the body is no JSON object"))?;
        let fields = Fields::from(fields);
        let is_folder = operation != Operation::List || path.is_empty() || path.ends_with('/');
        let path = [path, if is_folder { "" } else { "/" }].concat();
        let request = self.request(operation, &path, &fields);
        let transaction = Transaction::new(&self.data);
        let answer = self.table.answer(self.engine, &transaction, &request);
        let answer = answer.await?;
        Ok((answer, transaction.finish()))
    }

    /// How a token shall be now whose login kept `internal`.
    pub async fn renew(
        &self,
        internal: &BTreeMap<String, String>,
    ) -> Result<Option<TokenSettings>, Failure> {
        let fields = internal.iter();
        let fields: Map<_, _> = fields
            .map(|(name, value)| (name.clone(), Value::from(value.as_str())))
            .collect();
        let fields = Fields::from(fields);
        let cx = Cx {
            engine: self.engine,
            store: &Transaction::new(&self.data),
            request: &self.request(Operation::Write, "", &fields),
        };
        self.table.renewed(cx, &fields).await
    }

    /// Does something for the mount that no endpoint does, and commits what that writes: revokes a lease, renews it, does the regular work.
    pub async fn within<T>(
        &self,
        internal: &Fields,
        work: impl AsyncFnOnce(Cx<'_, E>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let transaction = Transaction::new(&self.data);
        let cx = Cx {
            engine: self.engine,
            store: &transaction,
            request: &self.request(Operation::Write, "", internal),
        };
        let done = work(cx).await?;
        if self.data.commit(transaction.finish()) {
            Ok(done)
        } else {
            Err(Failure::Overtaken)
        }
    }

    fn request<'a>(
        &'a self,
        operation: Operation,
        path: &'a str,
        fields: &'a Fields,
    ) -> Request<'a> {
        Request {
            operation,
            path,
            fields,
            body: &self.body,
            authorization: self.authorization,
            wants_help: false,
            rights: self.rights,
            caller: self.rights.map(|_| Caller {
                owner: self.owner,
                accessor: "accessor",
                display_name: "somebody",
                entity_id: self.entity_id,
                since_ms: self.now_ms,
            }),
            client: self.client,
            certificates: &self.certificates,
            now_ms: self.now_ms,
            renewal: self.renewal,
            mount: Mount {
                path: "test/",
                accessor: self.accessor,
                options: self.options.as_ref(),
                default_lease_ttl: 2_764_800,
                max_lease_ttl: 2_764_800,
                seal_wrap: false,
                lockout: self.lockout,
            },
            mounts: &self.mounts,
            identities: &self.names,
            managed_keys: &crate::managed::NoManagedKeys,
        }
    }

    /// As [`TestMount::run`], but without a runtime, for handlers that wait for nothing but storage and the CPU pool.
    pub fn ask(
        &self,
        operation: Operation,
        path: &str,
        body: impl Display,
    ) -> Result<Answer, Failure> {
        struct Signal(mpsc::Sender<()>);
        impl Wake for Signal {
            fn wake(self: Arc<Self>) {
                let _ = self.0.send(());
            }
        }
        let (signal, woken) = mpsc::channel();
        let waker = Waker::from(Arc::new(Signal(signal)));
        // Inside a runtime, an exhausted budget would wait for this very thread to yield.
        let mut work = pin!(tokio::task::coop::unconstrained(
            self.run(operation, path, body)
        ));
        loop {
            if let Poll::Ready(answer) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                return answer;
            }
            if woken.recv_timeout(Duration::from_secs(60)).is_err() {
                return Err(Failure::Internal("it waits: use `run`".to_owned()));
            }
        }
    }

    /// What stands under `data` in the answer; `null` if there is none.
    pub fn data(
        &self,
        operation: Operation,
        path: &str,
        body: impl Display,
    ) -> Result<Value, Failure> {
        match self.ask(operation, path, body)?.data {
            Some(data) => serde_json::from_slice(&data)
                .map_err(|_| Failure::Internal("the response is not JSON".to_owned())),
            None => Ok(Value::Null),
        }
    }
}

/// Values by path.
#[derive(Default)]
pub struct MemoryRows(Mutex<Shelf>);

#[derive(Default)]
struct Shelf {
    /// Number of the last write.
    last: u64,
    values: BTreeMap<String, Entry>,
    /// `None`: the highest.
    feature_level: Option<u32>,
    announced: Vec<Lease>,
}

struct Entry {
    value: Text,
    written_at: u64,
    wrapped: bool,
}

impl MemoryRows {
    /// Sets the cluster's feature level, which is the highest otherwise.
    pub fn set_feature_level(&self, level: u32) {
        self.shelf().feature_level = Some(level);
    }

    /// The leases that were announced since the last call, and not withdrawn.
    #[must_use]
    pub fn take_announced(&self) -> Vec<Lease> {
        std::mem::take(&mut self.shelf().announced)
    }

    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Everything that is stored, and whether the HSM wraps it.
    #[must_use]
    pub fn all(&self) -> Vec<(String, bool)> {
        let shelf = self.shelf();
        let paths = shelf.values.iter();
        paths
            .map(|(path, entry)| (path.clone(), entry.wrapped))
            .collect()
    }

    /// All the writes, or none if something that was read has changed since.
    #[must_use]
    pub fn commit(&self, gathered: Gathered) -> bool {
        let mut shelf = self.shelf();
        let is_same = |(path, written_at): &(String, Option<u64>)| {
            shelf.values.get(path).map(|entry| entry.written_at) == *written_at
        };
        if !gathered.reads.iter().all(is_same) {
            return false;
        }
        shelf.last += 1;
        let written_at = shelf.last;
        for Write {
            path,
            value,
            wrapped,
        } in gathered.writes
        {
            match value {
                Some(value) => shelf.values.insert(
                    path,
                    Entry {
                        value,
                        written_at,
                        wrapped,
                    },
                ),
                None => shelf.values.remove(&path),
            };
        }
        true
    }
}

#[async_trait]
impl Rows for MemoryRows {
    fn feature_level(&self) -> u32 {
        self.shelf()
            .feature_level
            .unwrap_or(crate::feature::MAX_LEVEL)
    }

    async fn get(&self, path: &str, wrapped: bool) -> Result<Option<Stored>, Failure> {
        let shelf = self.shelf();
        let Some(entry) = shelf.values.get(path) else {
            return Ok(None);
        };
        if entry.wrapped != wrapped {
            return Err(Failure::Internal(format!(
                "{path} was written with wrapped = {}",
                entry.wrapped
            )));
        }
        Ok(Some(Stored {
            value: entry.value.clone(),
            written_at: entry.written_at,
        }))
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        let folder = match folder {
            "" => String::new(),
            folder => format!("{folder}/"),
        };
        let shelf = self.shelf();
        let inside = shelf
            .values
            .keys()
            .filter_map(|path| path.strip_prefix(&folder));
        let mut names: Vec<_> = inside
            .filter_map(|path| path.split_inclusive('/').next())
            .map(str::to_owned)
            .collect();
        names.dedup();
        Ok(names)
    }

    /// What was announced is never revoked here.
    async fn commit(&self, gathered: Gathered, lease: Option<&Lease>) -> Result<(), Failure> {
        if Self::commit(self, gathered) {
            self.shelf().announced.extend(lease.cloned());
            Ok(())
        } else {
            Err(Failure::Overtaken)
        }
    }

    async fn withdraw(&self) -> Result<(), Failure> {
        self.shelf().announced.pop();
        Ok(())
    }
}

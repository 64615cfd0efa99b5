//! The callers' side of the PKCS#11 module that this process has loaded: a call joins the queue and waits for its answer, not longer than its
//! deadline.

use std::{
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};

use cryptoki::session::Session;
use tokio::sync::{oneshot, watch};

use super::{
    connector::Connector,
    job::{Call, Job},
    shared::{self, Order, SeedSink, Shared},
    worker,
};
use crate::{
    blob::{Cipher, Which},
    config::{KeyOrigin, SealConfig, SealKey},
    error::{Class, Fault, Health, HsmError, class, stopping, unavailable},
    pkcs11::{
        config::HsmConfig,
        keys::{
            attributes::{self, KeyAttributes},
            conn::Conn,
            crypto::KeyShape,
            find,
            make::{self, SLOW, Wanted},
            managed::operation::Operation,
            proof::Proving,
            trial,
        },
    },
    secret::{SecretBytes, SecretString},
};

/// Jobs that may wait for a worker.
pub(crate) const QUEUE: usize = 256;

/// See [`crate::hsm::Hsm`], which says what each method does.
#[derive(Clone)]
pub(crate) struct Local {
    shared: Arc<Shared>,
    queue: async_channel::Sender<Job>,
}

impl Local {
    /// `pinned`: keys that must be proven before any call is let through.
    pub(crate) fn start(
        config: Arc<HsmConfig>,
        pin: SecretString,
        pinned: Option<SealConfig>,
        seeds: SeedSink,
    ) -> Result<Self, HsmError> {
        let (queue, jobs) = async_channel::bounded(QUEUE);
        let shared = Arc::new(Shared::new(config, pin, jobs));
        let no_threads =
            |error: std::io::Error| unavailable(format!("failed to start a thread: {error}"));
        for _ in 0..shared.config.threads() {
            worker::spawn(&shared).map_err(no_threads)?;
        }
        let watched = Arc::clone(&shared);
        std::thread::Builder::new()
            .name("hsm-watcher".to_owned())
            .spawn(move || worker::watch(&watched))
            .map_err(no_threads)?;
        let connector = Connector::new(Arc::clone(&shared), queue.downgrade(), pinned, seeds);
        std::thread::Builder::new()
            .name("hsm-connector".to_owned())
            .spawn(move || connector.run())
            .map_err(no_threads)?;
        Ok(Self { shared, queue })
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Health> {
        self.shared.subscribe()
    }

    pub(crate) async fn plan(&self, wanted: Wanted) -> Result<SealKey, HsmError> {
        let shared = Arc::clone(&self.shared);
        self.call(1, None, move |conn, session| {
            make::plan(session, conn, &shared.config, &wanted)
        })
        .await
    }

    pub(crate) fn shared(&self) -> &Shared {
        &self.shared
    }

    /// The keys that were found; `None`: there is no connection just now.
    pub(crate) fn keys(&self) -> Option<Vec<KeyShape>> {
        let conn = self.shared.gate.current()?;
        Some(conn.keys.iter().map(|key| key.handles.shape()).collect())
    }

    pub(crate) async fn establish_key(&self, intent: &SealKey) -> Result<SealKey, HsmError> {
        let (shared, intent) = (Arc::clone(&self.shared), intent.clone());
        self.call(SLOW, None, move |conn, session| {
            let key = make::establish(session, conn, &shared.config, &intent)?;
            if key.version == make::FIRST && key.origin == KeyOrigin::Generated {
                shared.first_key_made.store(true, Ordering::Relaxed);
            }
            Ok(key)
        })
        .await
    }

    /// `again`: also if they are open, because one may be there now that was not.
    pub(crate) async fn open(&self, config: &SealConfig, again: bool) -> Result<(), HsmError> {
        let patience = self.shared.config.call_deadline.saturating_mul(SLOW);
        let until = Instant::now() + patience;
        self.ready(until).await?;
        let (reply, answer) = oneshot::channel();
        self.shared.order(Order::Open {
            config: Box::new(config.clone()),
            again,
            reply,
        });
        match tokio::time::timeout_at(until.into(), answer).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(stopping()),
            Err(_) => Err(HsmError::Timeout),
        }
    }

    /// Has the next [`Local::open`] restart the context.
    pub(crate) fn mark_stale(&self) {
        self.shared.is_stale.store(true, Ordering::Relaxed);
    }

    /// Has a worker do `work` with one of the cluster's keys.
    pub(crate) async fn with<T, F>(&self, which: Which, mut work: F) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        self.call(1, Some(which), move |conn, session| {
            let key = conn.key(which.version());
            let key = key.ok_or_else(|| which.not_there())?;
            if !which.decrypts() {
                trial::learn(conn, &key.handles)?;
            }
            match which {
                Which::Chunk(_) => work(&key.handles.in_session(session)),
                Which::Version(_) | Which::Next(_) => work(&Proving::new(key, session)),
            }
        })
        .await
    }

    pub(crate) async fn attributes(&self, version: u32) -> Result<KeyAttributes, HsmError> {
        self.call(1, None, move |conn, session| {
            let key = conn.key(version).ok_or(HsmError::KeyUnknown { version })?;
            Ok(attributes::read(session, &key.handles))
        })
        .await
    }

    pub(crate) async fn managed(
        &self,
        operation: Operation,
        input: SecretBytes,
    ) -> Result<SecretBytes, HsmError> {
        self.call(operation.deadlines(), None, move |conn, session| {
            operation.run(conn, session, &input)
        })
        .await
    }

    pub(crate) async fn shutdown(&self) {
        let (done, ended) = oneshot::channel();
        self.shared.shut_down(done);
        self.queue.close();
        let patience = self
            .shared
            .config
            .call_deadline
            .saturating_mul(2)
            .min(Duration::from_secs(3));
        // Either it ends in time, or its thread hangs inside the module and dies with the process.
        let _ = tokio::time::timeout(patience, ended).await;
    }

    async fn ready(&self, until: Instant) -> Result<(), HsmError> {
        if self.shared.stopping.load(Ordering::Relaxed) {
            return Err(stopping());
        }
        shared::admitted(self.subscribe(), until).await
    }

    /// Has a worker run `work`, within `deadlines` times the configured deadline.
    pub(crate) async fn call<T, F>(
        &self,
        deadlines: u32,
        key: Option<Which>,
        work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&Conn, &Session) -> Result<T, Fault> + Send + 'static,
    {
        let patience = self.shared.config.call_deadline.saturating_mul(deadlines);
        let deadline = Instant::now() + patience;
        self.ready(deadline).await?;
        let (reply, answer) = oneshot::channel();
        let job = Job {
            deadline,
            limit: patience.saturating_mul(2),
            key,
            run: Box::new(Call {
                work,
                result: None,
                reply,
            }),
        };
        match tokio::time::timeout(patience / 4, self.queue.send(job)).await {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(stopping()),
            Err(_) => return Err(HsmError::Overloaded),
        }
        match tokio::time::timeout_at(deadline.into(), answer).await {
            Ok(Ok(outcome)) => outcome,
            // The job was dropped with the queue.
            Ok(Err(_)) => Err(stopping()),
            Err(_) => Err(HsmError::Timeout),
        }
    }
}

impl Local {
    /// Has a worker do `work` with one of the keys of `own`, which need not be pinned. Every call locates its key and checks the canary
    /// anew, so nothing that the connection has pinned counts or changes. No call logs in or restarts the context.
    pub(crate) async fn with_unpinned<T, F>(
        &self,
        own: SealConfig,
        which: Which,
        mut work: F,
    ) -> Result<T, HsmError>
    where
        T: Send + 'static,
        F: FnMut(&dyn Cipher) -> Result<T, Fault> + Send + 'static,
    {
        let opens = which.decrypts();
        let hsm = Arc::clone(&self.shared().config);
        self.call(1, None, move |conn, session| {
            let record = own.key(which.version()).ok_or_else(|| which.not_there())?;
            let key = find::resolve_one(conn, &own, record, &hsm)?;
            if !opens {
                trial::learn(conn, &key.handles)?;
            }
            match work(&Proving::new(&key, session)) {
                // This key's canary decides: the connection may have none, and would be given up for a damaged blob.
                Err(Fault::Module(error))
                    if opens && matches!(class(&error), Class::Data | Class::Ambiguous) =>
                {
                    find::resolve_one(conn, &own, record, &hsm)?;
                    Err(HsmError::Rejected.into())
                }
                outcome => outcome,
            }
        })
        .await
    }
}

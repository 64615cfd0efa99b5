//! A mount whose catalog has a fake plugin, with the plugin's database.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use async_trait::async_trait;
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;
use strongroom_kit::{
    Cx, Failure, Lease, Operation, ReadWriteSet, Request, RequestFields, Response, StorageView,
    StoredValue, Transaction, ZeroizingVec,
    plugin::{DatabasePlugins, PluginChannel},
};

use crate::{
    drivers::plugin::messages::{
        DeleteUserRequest, InitializeRequest, InitializeResponse, NewUserRequest, NewUserResponse,
        UpdateUserRequest,
    },
    table::TABLE,
    tests::{Mount, mount},
};

#[derive(Default)]
pub(super) struct FakeState {
    /// The version of each registered plugin.
    pub(super) catalog: BTreeMap<&'static str, &'static str>,
    /// The password of each user.
    pub(super) users: BTreeMap<String, String>,
    /// The details of each call of `Initialize`.
    pub(super) configs: Vec<Value>,
    pub(super) instances: Vec<Weak<FakeChannel>>,
    /// Instances of an earlier generation are closed.
    pub(super) generation: u32,
    pub(super) is_away: bool,
    pub(super) ignores_verification: bool,
    /// Returned once by `UpdateUser`, after it has made the change.
    pub(super) late_error: Option<Failure>,
    pub(super) refuses_leases: bool,
    /// Has a reference for each request that holds the leadership.
    pub(super) leadership: Arc<()>,
    pub(super) created: u32,
}

#[derive(Clone, Default)]
pub(super) struct FakePlugins(pub(super) Arc<Mutex<FakeState>>);

pub(super) struct FakeChannel {
    plugins: FakePlugins,
    generation: u32,
    password: Mutex<String>,
}

#[async_trait]
impl DatabasePlugins for FakePlugins {
    async fn find(&self, name: &str, version: &str) -> Result<Option<String>, Failure> {
        let found = self.0.lock().catalog.get(name).copied();
        let found = found.filter(|found| version.is_empty() || *found == version);
        Ok(found.map(str::to_owned))
    }

    async fn connect(&self, name: &str, version: &str) -> Result<Arc<dyn PluginChannel>, Failure> {
        tokio::task::yield_now().await;
        let mut state = self.0.lock();
        if state.is_away || state.catalog.get(name) != Some(&version) {
            return Err(Failure::Away("the plugin is unavailable".to_owned()));
        }
        let channel = Arc::new(FakeChannel {
            plugins: self.clone(),
            generation: state.generation,
            password: Mutex::default(),
        });
        state.instances.push(Arc::downgrade(&channel));
        Ok(channel)
    }

    fn begin_request(&self) -> Result<Box<dyn Send + Sync>, Failure> {
        Ok(Box::new(Arc::clone(&self.0.lock().leadership)))
    }
}

#[async_trait]
impl PluginChannel for FakeChannel {
    async fn call(
        &self,
        method: &'static str,
        message: ZeroizingVec,
    ) -> Result<ZeroizingVec, Failure> {
        tokio::task::yield_now().await;
        let (mut state, mut password) = (self.plugins.0.lock(), self.password.lock());
        let log_in = |state: &FakeState, password: &str| match state.users["root"] == password {
            true => Ok(()),
            false => Err(Failure::Refused(format!("{password} is wrong"))),
        };
        let message = message.as_slice();
        let mut reply = Vec::new();
        match method.rsplit_once('/').unwrap().1 {
            "Initialize" => {
                let request = InitializeRequest::decode(message).unwrap();
                let config = Value::from(request.config.as_ref().unwrap().to_json());
                *password = config["password"].as_str().unwrap().to_owned();
                state.configs.push(config);
                if request.verify_connection && !state.ignores_verification {
                    log_in(&state, &password)?;
                }
                let config = request.config;
                reply = InitializeResponse { config }.encode_to_vec();
            }
            "NewUser" => {
                log_in(&state, &password)?;
                assert!(Arc::strong_count(&state.leadership) > 1);
                state.created += 1;
                let username = format!("user-{}", state.created);
                let request = NewUserRequest::decode(message).unwrap();
                state
                    .users
                    .insert(username.clone(), request.password.clone());
                reply = NewUserResponse { username }.encode_to_vec();
            }
            "UpdateUser" => {
                log_in(&state, &password)?;
                let request = UpdateUserRequest::decode(message).unwrap();
                let new_password = request.password.unwrap().value.clone();
                state.users.insert(request.username, new_password);
                state.late_error.take().map_or(Ok(()), Err)?;
            }
            "DeleteUser" => {
                let request = DeleteUserRequest::decode(message).unwrap();
                state.users.remove(&request.username);
            }
            other => assert_eq!(other, "Type"),
        }
        Ok(reply.into())
    }

    fn is_closed(&self) -> bool {
        self.plugins.0.lock().generation != self.generation
    }
}

pub(super) struct PluginMount {
    pub(super) mount: Mount,
    plugins: FakePlugins,
}

#[async_trait]
impl StorageView for PluginMount {
    async fn get(&self, path: &str, seal_wrap: bool) -> Result<Option<StoredValue>, Failure> {
        self.mount.data.get(path, seal_wrap).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<String>, Failure> {
        self.mount.data.list(folder).await
    }

    fn feature_level(&self) -> u32 {
        self.mount.data.feature_level()
    }

    fn database_plugins(&self) -> Option<Arc<dyn DatabasePlugins>> {
        Some(Arc::new(self.plugins.clone()))
    }

    async fn commit(&self, writes: ReadWriteSet, lease: Option<&Lease>) -> Result<(), Failure> {
        if lease.is_some() && self.state().refuses_leases {
            return Err(Failure::NoLeader);
        }
        StorageView::commit(&self.mount.data, writes, lease).await
    }
}

impl PluginMount {
    /// The catalog has the plugin `fake`, and its database the user `root` with the password `first`.
    pub(super) fn new(accessor: &'static str) -> Self {
        let (mount, plugins) = (mount(accessor), FakePlugins::default());
        let this = Self { mount, plugins };
        this.state().catalog.insert("fake", "v1.0.0");
        this.state()
            .users
            .insert("root".to_owned(), "first".to_owned());
        this
    }

    pub(super) fn state(&self) -> parking_lot::MutexGuard<'_, FakeState> {
        self.plugins.0.lock()
    }

    pub(super) fn open_instances(&self) -> usize {
        self.state()
            .instances
            .iter()
            .map(Weak::strong_count)
            .filter(|count| *count > 0)
            .count()
    }

    pub(super) async fn with_transaction<T>(
        &self,
        fields: &RequestFields,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let with_plugins = async |cx: Cx<'_>| {
            let store = &Transaction::new(self);
            let output = work(Cx { store, ..cx }).await?;
            store.commit_now().await.map(|()| output)
        };
        self.mount.with_transaction(fields, with_plugins).await
    }

    pub(super) async fn run(
        &self,
        operation: Operation,
        path: &str,
        body: Value,
    ) -> Result<Response, Failure> {
        let fields = RequestFields::from(body.as_object().cloned().unwrap_or_default());
        let handle = async |cx: Cx<'_>| {
            let request = Request {
                operation,
                path,
                ..*cx.request
            };
            TABLE.handle_request(&(), cx.store, &request).await
        };
        self.with_transaction(&fields, handle).await
    }
}

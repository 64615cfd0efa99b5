//! Runs a mount's own engine in memory, so that imported settings pass the same checks as requests.
//!
//! *Readback* means that later calls can read a write, because it is cached in memory. The write is
//! sent to the server that is being imported into either way.

use std::{cell::RefCell, collections::HashMap, net::Ipv4Addr};

use serde_json::Value;
use strongroom_api::import;
use strongroom_kit::{
    Capabilities, Cx, Failure, Operation, RenewalParams, Request, RequestFields, Response, Row,
    Transaction, managed::NoManagedKeys,
};

use super::{MountJob, storage::WriteMode};
use crate::error::ConversionError;

/// Stands in for the source's server-wide `max_lease_ttl`, which is in its configuration file and
/// not in the snapshot.
const UNLIMITED_TTL_SECONDS: u64 = 100 * 365 * 86_400;

thread_local! {
    /// The field names of each endpoint, by the memory address of its row.
    static FIELD_NAME_CACHE: RefCell<HashMap<usize, Vec<String>>> = RefCell::default();
}

impl MountJob<'_, '_> {
    /// In an [atomic conversion](MountJob::convert_atomically): sends a write request to an
    /// endpoint of the mount. Its handler must not call an external system. The handler's writes
    /// are cached, so later calls can read them.
    pub(crate) fn write_endpoint(
        &self,
        path: &str,
        fields: &RequestFields,
    ) -> Result<Response, ConversionError> {
        self.call_endpoint(path, fields, WriteMode::Cached)
    }

    /// Like [`MountJob::write_endpoint`], for objects that can be numerous. Its writes are not
    /// cached.
    pub(crate) fn write_endpoint_without_readback(
        &self,
        path: &str,
        fields: &RequestFields,
    ) -> Result<Response, ConversionError> {
        self.call_endpoint(path, fields, WriteMode::Uncached)
    }

    /// In an atomic conversion: runs a function of the mount's engine in a transaction. Its writes
    /// are cached, so later calls can read them.
    pub(crate) fn run_in_engine<T>(
        &self,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, ConversionError> {
        self.transact("", &RequestFields::default(), WriteMode::Cached, work)
    }

    /// Like [`MountJob::run_in_engine`], for objects that can be numerous. Its writes are not
    /// cached.
    pub(crate) fn run_in_engine_without_readback<T>(
        &self,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, ConversionError> {
        self.transact("", &RequestFields::default(), WriteMode::Uncached, work)
    }

    fn call_endpoint(
        &self,
        path: &str,
        fields: &RequestFields,
        write_mode: WriteMode,
    ) -> Result<Response, ConversionError> {
        let table = import::engine(&self.mount.target);
        let table = table.ok_or_else(|| ConversionError::skipped("the mount has no engine"))?;
        let row = table.row(Operation::Write, path);
        let row =
            row.map_err(|_| ConversionError::skipped("its name is not valid in Strongroom"))?;
        check_field_names(row, fields)?;
        let mut response = self.transact(path, fields, write_mode, async |cx: Cx<'_>| {
            table.handle_request(&(), cx.store, cx.request).await
        })?;
        // A `refusal` is an error with which a handler still commits its writes. Here it fails the
        // conversion.
        match response.refusal.take() {
            Some(refusal) => Err((*refusal).into()),
            None => Ok(response),
        }
    }

    /// Runs `work` in a transaction, as a write request to `path` with root capabilities.
    fn transact<T>(
        &self,
        path: &str,
        fields: &RequestFields,
        write_mode: WriteMode,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, ConversionError> {
        // The mount's settings, as its engine sees them.
        let mut mount = import::facts(&self.mount.target);
        if self.mount.target.config.max_lease_ttl == 0 {
            mount.max_lease_ttl = UNLIMITED_TTL_SECONDS;
        }
        let request = Request {
            operation: Operation::Write,
            path,
            fields,
            body: &[],
            authorization: "",
            wants_help: false,
            rights: Some(Capabilities::ROOT),
            caller: None,
            client: Ipv4Addr::UNSPECIFIED.into(),
            certificates: &[],
            now_ms: self.context.now_ms,
            renewal: RenewalParams::default(),
            mount,
            mounts: self.namespace,
            identities: &self.storage,
            managed_keys: &NoManagedKeys,
        };

        self.storage.set_write_mode(write_mode);
        let store = Transaction::new(&self.storage);
        let cx = Cx {
            engine: &(),
            store: &store,
            request: &request,
        };
        let outcome = self.context.runtime.block_on(work(cx));

        if outcome.is_ok() {
            self.storage.apply(store.finish());
        }
        for write in self.storage.take_unsent_writes() {
            self.put(write);
        }
        Ok(outcome?)
    }
}

/// Fails for a field that the endpoint would silently ignore.
fn check_field_names(row: &'static Row, fields: &RequestFields) -> Result<(), ConversionError> {
    FIELD_NAME_CACHE.with_borrow_mut(|cache| {
        let row_address = std::ptr::from_ref(row).addr();
        let supported_names = cache.entry(row_address).or_insert_with(|| field_names(row));
        match fields.keys().find(|name| !supported_names.contains(name)) {
            Some(name) if !supported_names.is_empty() => {
                Err(ConversionError::Skipped(format!("{name} is not supported")))
            }
            Some(_) | None => Ok(()),
        }
    })
}

/// Returns the names of the fields that an endpoint recognizes, or an empty list if it accepts any
/// field.
fn field_names(row: &Row) -> Vec<String> {
    // `ask` generates the JSON Schema of the request's fields.
    let schema = (row.ask)();
    let declared = schema.get("properties").and_then(Value::as_object);
    let declared = declared
        .into_iter()
        .flat_map(|fields| fields.keys().cloned());
    let aliases = row.aliases.iter().map(|(old, _)| *old);
    let unsupported = row.unsupported.iter().map(|field| field.name);
    declared
        .chain(aliases.chain(unsupported).map(str::to_owned))
        .collect()
}

//! Runs a mount's own engine in memory, so that imported settings pass the same checks as requests.

use std::{cell::RefCell, collections::HashMap, net::Ipv4Addr};

use serde_json::Value;
use strongroom_api::import;
use strongroom_kit::{
    Answer, Cx, Failure, Fields, Operation, Renewal, Request, Rights, Row, Transaction,
    managed::NoManagedKeys,
};

use super::Job;
use crate::error::Problem;

/// Seconds. The source's server-wide limit is in its configuration file, not in the snapshot.
const NO_LIMIT: u64 = 100 * 365 * 86_400;

thread_local! {
    /// The fields that each endpoint has, by the address of its row.
    static FIELDS: RefCell<HashMap<usize, Vec<String>>> = RefCell::default();
}

impl Job<'_, '_> {
    /// In an attempt: writes to an endpoint of the mount that calls no other system. What it stores can be read by later calls.
    pub(crate) fn write(&self, path: &str, fields: &Fields) -> Result<Answer, Problem> {
        self.call(path, fields, true)
    }

    /// As [`Job::write`], for objects that may be very many. What it stores does not stay in memory.
    pub(crate) fn write_once(&self, path: &str, fields: &Fields) -> Result<Answer, Problem> {
        self.call(path, fields, false)
    }

    /// In an attempt: runs a function of the mount's engine in a transaction. What it stores can be read by later calls.
    pub(crate) fn run<T>(
        &self,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, Problem> {
        self.transact("", &Fields::default(), true, work)
    }

    /// As [`Job::run`], for objects that may be very many. What it stores does not stay in memory.
    pub(crate) fn run_once<T>(
        &self,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, Problem> {
        self.transact("", &Fields::default(), false, work)
    }

    fn call(&self, path: &str, fields: &Fields, keeps: bool) -> Result<Answer, Problem> {
        let table = import::engine(&self.mount.target);
        let table = table.ok_or_else(|| Problem::new("the mount has no engine"))?;
        let row = table.row(Operation::Write, path);
        let row = row.map_err(|_| Problem::new("its name is not valid in Strongroom"))?;
        check_names(row, fields)?;
        let mut answer = self.transact(path, fields, keeps, async |cx: Cx<'_>| {
            table.answer(&(), cx.store, cx.request).await
        })?;
        match answer.refusal.take() {
            Some(refusal) => Err((*refusal).into()),
            None => Ok(answer),
        }
    }

    fn transact<T>(
        &self,
        path: &str,
        fields: &Fields,
        keeps: bool,
        work: impl AsyncFnOnce(Cx<'_>) -> Result<T, Failure>,
    ) -> Result<T, Problem> {
        let mut mount = import::facts(&self.mount.target);
        if self.mount.target.config.max_lease_ttl == 0 {
            mount.max_lease_ttl = NO_LIMIT;
        }
        let request = Request {
            operation: Operation::Write,
            path,
            fields,
            body: &[],
            authorization: "",
            wants_help: false,
            rights: Some(Rights::ROOT),
            caller: None,
            client: Ipv4Addr::UNSPECIFIED.into(),
            certificates: &[],
            now_ms: self.context.now_ms,
            renewal: Renewal::default(),
            mount,
            mounts: self.namespace,
            identities: &self.rows,
            managed_keys: &NoManagedKeys,
        };
        self.rows.keep(keeps);
        let store = Transaction::new(&self.rows);
        let cx = Cx {
            engine: &(),
            store: &store,
            request: &request,
        };
        let outcome = self.context.runtime.block_on(work(cx));
        if outcome.is_ok() {
            self.rows.apply(store.finish());
        }
        for write in self.rows.take_unsent() {
            self.put(write);
        }
        Ok(outcome?)
    }
}

/// Fails for a field that the endpoint would silently ignore.
fn check_names(row: &'static Row, fields: &Fields) -> Result<(), Problem> {
    FIELDS.with_borrow_mut(|all| {
        let key = std::ptr::from_ref(row).addr();
        let known = all.entry(key).or_insert_with(|| field_names(row));
        match fields.keys().find(|name| !known.contains(name)) {
            Some(name) if !known.is_empty() => {
                Err(Problem::Record(format!("{name} is not supported")))
            }
            Some(_) | None => Ok(()),
        }
    })
}

/// Empty for an endpoint that takes any field.
fn field_names(row: &Row) -> Vec<String> {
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

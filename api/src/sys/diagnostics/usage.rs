//! `sys/internal/counters` and `sys/in-flight-req`: usage counts, and this node's requests in flight.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, Plain, read};

use crate::{
    message::in_flight,
    state::token,
    storage::MAX_LISTED,
    sys::{At, Sys},
};

/// Of one namespace.
#[rustfmt::skip]
pub(in crate::sys) fn counters() -> Vec<Endpoint<Sys>> {
    vec![
        read("internal/counters/tokens",   tokens,    "How many service tokens there are"),
        read("internal/counters/entities", entities,  "How many entities there are"),
    ]
}

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("internal/counters/requests", requests,  "Nothing: Vault has removed it").unlisted(),
        read("in-flight-req",              in_flight, "What this node is waiting for, for whom, and since when"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Counters<T> {
    counters: T,
}

#[derive(Serialize, JsonSchema)]
struct Tokens {
    service_tokens: Total,
}

#[derive(Serialize, JsonSchema)]
struct Entities {
    entities: Total,
}

#[derive(Serialize, JsonSchema)]
struct Total {
    /// A million stands for more, too.
    total: usize,
}

async fn tokens(cx: At<'_>, (): ()) -> Result<Data<Counters<Tokens>>, Failure> {
    let total = token::count(
        cx.engine.core()?.storage(),
        &cx.engine.namespace,
        MAX_LISTED,
    )
    .await?;
    let service_tokens = Total { total };
    Ok(Data(Counters {
        counters: Tokens { service_tokens },
    }))
}

async fn entities(cx: At<'_>, (): ()) -> Result<Data<Counters<Entities>>, Failure> {
    let storage = cx.engine.core()?.storage();
    let mounts = cx.engine.core()?.mounts().current(storage).await?;
    let mount = mounts
        .of(&cx.engine.namespace)
        .get("identity/")
        .ok_or(Failure::NotFound)?;
    let folder = format!(
        "{}/{}",
        mount.folder(),
        strongroom_engines::identity::ENTITIES
    );
    let total = storage.count(&folder, MAX_LISTED).await?;
    let entities = Total { total };
    Ok(Data(Counters {
        counters: Entities { entities },
    }))
}

async fn requests(_: At<'_>, (): ()) -> Result<(), Failure> {
    let why = "The functionality has been removed on this path";
    Err(Failure::NoRoute(why.to_owned()))
}

#[derive(Serialize, JsonSchema)]
struct InFlight {
    start_time: Option<String>,
    client_remote_address: String,
    request_path: String,
    request_method: String,
}

/// By id; a request whose body has not come yet has none, and its place among the others instead.
async fn in_flight(cx: At<'_>, (): ()) -> Result<Plain<BTreeMap<String, InFlight>>, Failure> {
    let shown = in_flight::all().into_iter().map(|(number, request)| {
        let id = request
            .id
            .get()
            .map_or(number.to_string(), ToString::to_string);
        let took = u64::try_from(request.began.elapsed().as_millis()).unwrap_or(u64::MAX);
        let client = request
            .client
            .get()
            .map_or(String::new(), ToString::to_string);
        let shown = InFlight {
            start_time: token::time(cx.request.now_ms.saturating_sub(took)),
            client_remote_address: client,
            request_path: request.uri.path().to_owned(),
            request_method: request.method.to_string(),
        };
        (id, shown)
    });
    Ok(Plain(shown.collect()))
}

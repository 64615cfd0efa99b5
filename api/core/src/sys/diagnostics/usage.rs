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
        read("internal/counters/tokens",   tokens,    "Returns the number of service tokens"),
        read("internal/counters/entities", entities,  "Returns the number of entities"),
    ]
}

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("internal/counters/requests", requests,  "Returns an error: Vault has removed this endpoint").unlisted(),
        read("in-flight-req",              in_flight, "Lists the requests in flight on this node"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct Counters<T> {
    /// The counts for the request's namespace.
    counters: T,
}

#[derive(Serialize, JsonSchema)]
struct Tokens {
    /// The number of service tokens.
    service_tokens: Total,
}

#[derive(Serialize, JsonSchema)]
struct Entities {
    /// The number of entities.
    entities: Total,
}

#[derive(Serialize, JsonSchema)]
struct Total {
    /// The count, capped at 1,000,000.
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
    let folder = format!("{}/{}", mount.folder(), strongroom_identity::ENTITIES);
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
    /// When the request was received, in RFC 3339 format.
    start_time: Option<String>,
    /// The address of the client.
    client_remote_address: String,
    /// The URL path of the request.
    request_path: String,
    /// The HTTP method of the request.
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

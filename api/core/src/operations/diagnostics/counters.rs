//! `sys/internal/counters` and `sys/in-flight-req`: usage counts, and this node's requests in
//! flight.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, PlainJson, read, time::UnixMillis};

use crate::{
    message::in_flight,
    state::token,
    storage::MAX_LISTED,
    sys::{Sys, SysContext},
};

/// The counters that every namespace has.
#[rustfmt::skip]
pub(crate) fn counter_endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("internal/counters/tokens",   count_tokens,   "Returns the number of service tokens"),
        read("internal/counters/entities", count_entities, "Returns the number of entities"),
    ]
}

#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read("internal/counters/requests", reject_request_counters, "Returns an error: Vault has removed this endpoint").undocumented(),
        read("in-flight-req",              list_in_flight,          "Lists the requests in flight on this node"),
    ]
}

#[derive(Serialize, JsonSchema)]
struct CountersResponse<T> {
    /// The counts for the request's namespace.
    counters: T,
}

#[derive(Serialize, JsonSchema)]
struct TokenCounters {
    /// The number of service tokens.
    service_tokens: CounterTotal,
}

#[derive(Serialize, JsonSchema)]
struct EntityCounters {
    /// The number of entities.
    entities: CounterTotal,
}

#[derive(Serialize, JsonSchema)]
struct CounterTotal {
    /// The count, capped at 1,000,000.
    total: usize,
}

async fn count_tokens(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<CountersResponse<TokenCounters>>, Failure> {
    let total = token::count(
        cx.engine.core()?.storage(),
        &cx.engine.namespace,
        MAX_LISTED,
    )
    .await?;
    let service_tokens = CounterTotal { total };
    Ok(Data(CountersResponse {
        counters: TokenCounters { service_tokens },
    }))
}

async fn count_entities(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<CountersResponse<EntityCounters>>, Failure> {
    let storage = cx.engine.core()?.storage();
    let mounts = cx.engine.core()?.mounts().current(storage).await?;
    let mount = mounts
        .in_namespace(&cx.engine.namespace)
        .get("identity/")
        .ok_or(Failure::NotFound)?;
    let folder = format!("{}/{}", mount.folder(), strongroom_identity::ENTITY_FOLDER);
    let total = storage.count(&folder, MAX_LISTED).await?;
    let entities = CounterTotal { total };
    Ok(Data(CountersResponse {
        counters: EntityCounters { entities },
    }))
}

async fn reject_request_counters(_: SysContext<'_>, (): ()) -> Result<(), Failure> {
    let reason = "The functionality has been removed on this path";
    Err(Failure::NoRoute(reason.to_owned()))
}

#[derive(Serialize, JsonSchema)]
struct InFlightRequestInfo {
    /// When the request was received, in RFC 3339 format.
    start_time: Option<String>,
    /// The address of the client.
    client_remote_address: String,
    /// The URL path of the request.
    request_path: String,
    /// The HTTP method of the request.
    request_method: String,
}

/// Lists the requests by ID. A request whose body has not arrived has no ID yet, and is listed by
/// its sequence number on this node instead.
async fn list_in_flight(
    cx: SysContext<'_>,
    (): (),
) -> Result<PlainJson<BTreeMap<String, InFlightRequestInfo>>, Failure> {
    let listing = in_flight::list_requests()
        .into_iter()
        .map(|(number, request)| {
            let id = request
                .id
                .get()
                .map_or(number.to_string(), ToString::to_string);
            let started_at = UnixMillis(cx.request.now_ms) - request.started_at.elapsed();
            let client = request
                .client
                .get()
                .map_or(String::new(), ToString::to_string);
            let listing = InFlightRequestInfo {
                start_time: token::format_timestamp(started_at.0),
                client_remote_address: client,
                request_path: request.uri.path().to_owned(),
                request_method: request.method.to_string(),
            };
            (id, listing)
        });
    Ok(PlainJson(listing.collect()))
}

//! The SDK for Strongroom's secrets engines and auth methods. An engine is a table of endpoints
//! with one handler function for each.
//!
//! Input: authenticated requests that were routed to a mount. Output: responses, and the writes
//! that must be committed before they are sent.
//!
//! Invariants
//! - A request is an optimistic transaction. A handler's writes are buffered, and are committed
//!   atomically when it succeeds, provided that no value it has read has changed. Otherwise the
//!   handler is called again. A handler therefore needs no locking, and by default any node can
//!   execute it. [`store`] has the exceptions.
//! - A handler's transaction reaches only the data of its own mount. Anything else comes through
//!   narrow interfaces: password policies, [`MountLookup`], [`IdentityLookup`], managed keys and
//!   [`Cx::engine`].
//! - Routing, authorization, help and documentation all read the endpoint's row in the table.
//! - An error never quotes the value of a field that holds a secret. It may quote others, such as a
//!   name or a key type, so audit devices hash errors.
#![cfg_attr(
    test,
    allow(
        clippy::unwrap_used,
        clippy::expect_used,
        clippy::indexing_slicing,
        clippy::panic
    )
)]

pub mod addresses;
pub mod backoff;
pub mod ber;
pub mod case;
mod compat;
pub mod cpu_pool;
pub mod crypto;
pub mod duration;
pub mod encoding;
pub mod equivalent;
#[doc(hidden)]
pub mod errors;
pub mod external_json;
pub mod failure;
pub mod feature;
pub mod fetch_cache;
pub mod fields;
pub mod fips;
#[doc(hidden)]
pub mod future;
pub mod glob;
mod handlers;
pub mod hcl;
pub mod http_client;
#[doc(hidden)]
pub mod jose;
mod json_schema;
mod json_text;
pub mod lease;
pub mod lockout;
pub mod managed;
#[doc(hidden)]
pub mod ocsp;
pub mod outage;
pub mod page;
pub mod password;
pub mod pem;
pub mod random;
pub mod record;
pub mod reference;
pub mod remote;
pub mod request;
pub mod response;
mod row;
pub mod settings;
pub mod store;
pub mod table;
pub mod template;
pub mod testing;
pub mod time;
pub mod tls;
pub mod tools;
pub mod unsupported;
#[doc(hidden)]
pub mod weak_map;

pub use self::{
    failure::Failure,
    feature::Feature,
    fields::{Params, PartialUpdate, RequestFields, Seconds, Secret, UntypedParams},
    lease::{Lease, RenewalParams, TtlCalculation, with_external_timeout},
    page::{Labeled, Page},
    request::{
        Caller, Capabilities, Cx, IdentityLookup, LockoutConfig, MountLookup, Operation, Request,
        RequestMount,
    },
    response::{
        Data, Envelope, IntoResponse, KeyList, LoginAlias, LoginGrant, PlainJson, RawResponse,
        Response, TokenRenewalDecision, TopLevelData, ZeroizingVec,
    },
    settings::TokenSettings,
    store::{
        NamePath, ReadWriteSet, Storable, StorageView, StorageWrite, StoredRecord, StoredValue,
        Transaction, delete_record, exists, list_records, read_record, read_record_or_default,
        write_record,
    },
    table::{
        AuthRequirement, Endpoint, Endpoints, Placement, Row, delete, list, patch, read, write,
    },
    unsupported::UnsupportedField,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::root::*;

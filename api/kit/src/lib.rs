//! What an engine or an auth method of Strongroom is written with: a table of endpoints, and a function for each.
//!
//! In: requests, routed to a mount and with their caller known. Out: answers, and the writes that make them true.
//!
//! Invariants
//! - A request is a transaction: what a handler writes is gathered, and committed at once when it succeeds, if nothing that it has read
//!   has changed since. Else it is called again. So a handler need not think of others, and any node can carry it out.
//! - A handler sees the data of its own mount and nothing else.
//! - Everything that must know about an endpoint (routing, rights, help, documentation) reads its row in the table.
//! - An error never quotes the value of a field that holds a secret. It may quote others, such as a name or a key type, so audit devices hash errors.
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
pub mod ber;
pub mod case;
mod compat;
pub mod cpu_pool;
pub mod crypto;
pub mod duration;
pub mod encoding;
pub mod equivalent;
pub mod failure;
pub mod feature;
pub mod fetch_cache;
pub mod fields;
pub mod fips;
pub mod glob;
mod handlers;
pub mod hcl;
mod json_schema;
mod json_text;
pub mod lease;
pub mod lockout;
pub mod managed;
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
pub mod tls;
pub mod tools;
pub mod unsupported;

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

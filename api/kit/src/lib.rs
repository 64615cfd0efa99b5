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
//!
//! # Example
//!
//! An engine that stores notes, tested on a mount in memory. `CONTRIBUTING.md` says where to
//! register an engine with the server.
//!
//! ```
//! use schemars::JsonSchema;
//! use serde::{Deserialize, Serialize};
//! use strongroom_kit::{
//!     Cx, Data, Endpoints, Failure, NamePath, Operation, StoredRecord, read, testing::TestMount,
//!     write,
//! };
//!
//! #[derive(Serialize, Deserialize, JsonSchema)]
//! struct Note {
//!     text: String,
//! }
//!
//! impl StoredRecord for Note {
//!     const FOLDER: &'static str = "note";
//!     // Seal-wrapped in a mount that has seal wrap enabled.
//!     const WRAPPED: bool = true;
//! }
//!
//! // The fields come from the path and the body. Their comments become the endpoint's help.
//! #[derive(Deserialize, JsonSchema)]
//! struct WriteNoteRequest {
//!     /// The name of the note.
//!     name: String,
//!     /// The text to store.
//!     text: String,
//! }
//!
//! async fn write_note(cx: Cx<'_>, request: WriteNoteRequest) -> Result<(), Failure> {
//!     cx.store.put(&request.name, &Note { text: request.text })
//! }
//!
//! async fn read_note(cx: Cx<'_>, path: NamePath) -> Result<Data<Note>, Failure> {
//!     cx.store.get_or_not_found(&path.name).await.map(Data)
//! }
//!
//! let engine = Endpoints::new("notes", "Stores notes", [
//!     write("notes/{name}", write_note, "Creates or replaces a note"),
//!     read("notes/{name}", read_note, "Reads a note"),
//! ]);
//!
//! let mount = TestMount::new(&engine);
//! mount.data(Operation::Write, "notes/first", r#"{"text": "hello"}"#)?;
//! assert_eq!(mount.data(Operation::Read, "notes/first", "{}")?["text"], "hello");
//! # Ok::<(), Failure>(())
//! ```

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
pub mod header_warning;
pub mod http_client;
#[doc(hidden)]
pub mod jose;
mod json_schema;
mod json_text;
pub mod lease;
pub mod lease_origin;
pub mod lockout;
pub mod managed;
#[doc(hidden)]
pub mod ocsp;
pub mod outage;
pub mod page;
pub mod password;
pub mod pem;
pub mod plugin;
#[doc(hidden)]
pub mod printable;
pub mod random;
pub mod record;
pub mod reference;
pub mod remote;
pub mod request;
pub mod response;
mod row;
pub mod settings;
#[doc(hidden)]
pub mod shell;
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

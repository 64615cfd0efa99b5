//! The names of version 0.2.0 that have changed, as deprecated aliases for outside programs.
//!
//! Each module here is re-exported by the module of the same path, and `root` by the crate.
//! Only [`Row`](crate::Row) uses any of this: it keeps its fields `who` and `runs`.
#![allow(deprecated, reason = "the aliases name each other")]

use std::{fmt::Display, sync::Arc, time::Duration};

use schemars::JsonSchema;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::{
    AuthRequirement, Capabilities, Cx, Data, Endpoint, Endpoints, Failure, Feature, KeyList, Lease,
    Operation, Page, Params, PartialUpdate, Placement, ReadWriteSet, Request, RequestFields,
    Response, Secret, Storable, TokenRenewalDecision, TokenSettings, Transaction, UnsupportedField,
    ZeroizingVec,
    fetch_cache::{CacheMaxAges, FetchCache},
    fields::RawField,
    hcl::{HclError, HclItem, HclNode},
    managed::ManagedKeyRef,
    remote::{OutboundRequest, Retry, ServerTrust},
    table::{Handler, HandlerFuture},
    template::UsernameTemplate,
    testing::{MemoryStorageView, MockHttpServer, MockRequest, TestMount},
};

/// Marks each item as deprecated, with the note that follows it, and hides it from the
/// documentation. For the `compat` modules of this workspace; not a stable interface.
#[doc(hidden)]
#[macro_export]
macro_rules! deprecated_aliases {
    ($($item:item $note:literal)*) => {$(
        #[deprecated(since = "0.3.0", note = $note)]
        #[doc(hidden)]
        $item
    )*};
}

pub(crate) mod root {
    pub use self::answer::{Alias, Answer, AtTop, Grant, Keys, Plain, Raw, Renewed, Reply, Text};
    pub use super::fields::{Any, Ask, Change, Fields};
    pub use super::lease::{Lifetime, Renewal, elsewhere};
    pub use super::request::{Identities, Lockout, Mount, Mounts, Rights};
    pub use super::store::{
        Gathered, Kept, Name, Rows, Stored, Write, change, names, remove, show, show_or_default,
    };
    pub use super::table::{Where, Who};
    pub use super::unsupported::Unsupported;

    #[deprecated(since = "0.3.0", note = "use `response`")]
    #[doc(hidden)]
    pub mod answer {
        pub use crate::response::{Data, Envelope};

        deprecated_aliases! {
            pub type Alias = crate::response::LoginAlias; "use `LoginAlias`"
            pub type Answer = crate::response::Response; "use `Response`"
            pub use crate::response::TopLevelData as AtTop; "use `TopLevelData`"
            pub type Grant = crate::response::LoginGrant; "use `LoginGrant`"
            pub type Keys = crate::response::KeyList; "use `KeyList`"
            pub use crate::response::PlainJson as Plain; "use `PlainJson`"
            pub use crate::response::RawResponse as Raw; "use `RawResponse`"
            pub type Renewed = crate::response::TokenRenewalDecision; "use `TokenRenewalDecision`"
            pub use crate::response::IntoResponse as Reply; "use `IntoResponse`"
            pub type Text = crate::response::ZeroizingVec; "use `ZeroizingVec`"
            pub use crate::response::object_to_json_bytes as object_text; "use `object_to_json_bytes`"
            pub use crate::response::to_json_bytes as text; "use `to_json_bytes`"
            pub use crate::response::value_to_json_bytes as value_text; "use `value_to_json_bytes`"
        }
    }

    #[deprecated(since = "0.3.0", note = "use `cpu_pool`")]
    #[doc(hidden)]
    pub mod aside {
        pub use crate::cpu_pool::configure;

        deprecated_aliases! {
            pub const INLINE_BYTES: usize = crate::cpu_pool::MAX_INLINE_BYTES; "use `MAX_INLINE_BYTES`"
            pub use crate::cpu_pool::run_on_cpu_pool as aside; "use `run_on_cpu_pool`"
            pub use crate::cpu_pool::run_on_cpu_pool_if as aside_if; "use `run_on_cpu_pool_if`"
            pub use crate::cpu_pool::run_background as background; "use `run_background`"
            pub use crate::cpu_pool::map_on_cpu_pool as each; "use `map_on_cpu_pool`"
            pub use crate::cpu_pool::offload_if_heavy as in_place; "use `offload_if_heavy`"
            pub use crate::cpu_pool::offload_if_heavy_throttled as in_turn; "use `offload_if_heavy_throttled`"
            pub use crate::cpu_pool::run_long as long; "use `run_long`"
        }
    }

    #[deprecated(since = "0.3.0", note = "use `random`")]
    #[doc(hidden)]
    pub mod made {
        pub use crate::random::{Augmentation, RandomError, augment_entropy, base62, bytes, uuid};

        deprecated_aliases! { pub use crate::random::uuid_from_bytes as uuid_of; "use `uuid_from_bytes`" }
    }

    #[deprecated(since = "0.3.0", note = "use `fetch_cache`")]
    #[doc(hidden)]
    pub mod memory {
        deprecated_aliases! {
            pub type Ages = crate::fetch_cache::CacheMaxAges; "use `CacheMaxAges`"
            pub type Memory<T, E> = crate::fetch_cache::FetchCache<T, E>; "use `FetchCache`"
        }
    }
}

pub(crate) mod addresses {
    deprecated_aliases! {
        pub use crate::addresses::allows as admit; "use `allows`"
        pub use crate::addresses::parse_cidr as block; "use `parse_cidr`"
        pub use crate::addresses::normalize as settle; "use `normalize`"
        pub use crate::addresses::format_cidr as shown; "use `format_cidr`"
        pub use crate::addresses::is_subset as within; "use `is_subset`"
    }
}

pub(crate) mod duration {
    deprecated_aliases! {
        pub use crate::duration::parse_exact as exact; "use `parse_exact`"
        pub use crate::duration::format_go as go; "use `format_go`"
        pub use crate::duration::from_json as seconds; "use `from_json`"
    }
}

pub(crate) mod fields {
    deprecated_aliases! {
        pub type Any<P = (), T = serde_json::Map<String, serde_json::Value>> = crate::fields::UntypedParams<P, T>; "use `UntypedParams`"
        pub use crate::fields::Params as Ask; "use `Params`"
        pub type Change<T> = crate::fields::PartialUpdate<T>; "use `PartialUpdate`"
        pub type Fields = crate::fields::RequestFields; "use `RequestFields`"
        pub type Sent<'a> = crate::fields::RawField<'a>; "use `RawField`"
        pub type Texts = crate::fields::StringMap; "use `StringMap`"
        pub type Wrong = crate::fields::FieldDecodeError; "use `FieldDecodeError`"
        pub use crate::fields::parse_bool as boolean; "use `parse_bool`"
        pub use crate::fields::from_object as from_json; "use `from_object`"
        pub use crate::fields::to_object as json; "use `to_object`"
    }
}

pub(crate) mod fips {
    deprecated_aliases! {
        pub type Algorithm = crate::fips::NonFipsAlgorithm; "use `NonFipsAlgorithm`"
        pub use crate::fips::unapproved_message as refusal; "use `unapproved_message`"
        pub use crate::fips::reject_unapproved as refuse; "use `reject_unapproved`"
    }
}

pub(crate) mod hcl {
    deprecated_aliases! {
        pub type Item = crate::hcl::HclItem; "use `HclItem`"
        pub use crate::hcl::HclNode as Node; "use `HclNode`"
        pub use crate::hcl::labelled_blocks as labelled; "use `labelled_blocks`"
    }
}

pub(crate) mod hcl_syntax {
    deprecated_aliases! {
        pub use crate::hcl::syntax::HclDialect as Dialect; "use `HclDialect`"
        pub type Document = crate::hcl::syntax::HclDocument; "use `HclDocument`"
        pub type Entry = crate::hcl::syntax::HclEntry; "use `HclEntry`"
        pub type Node = crate::hcl::syntax::HclSyntaxNode; "use `HclSyntaxNode`"
        pub type Position = crate::hcl::syntax::HclPosition; "use `HclPosition`"
        pub type Token<'t> = crate::hcl::syntax::HclToken<'t>; "use `HclToken`"
        pub use crate::hcl::syntax::HclValue as Value; "use `HclValue`"
    }
}

pub(crate) mod lease {
    deprecated_aliases! {
        pub const ANNOUNCED: std::time::Duration = crate::lease::PROVISIONAL_LEASE_TIMEOUT; "use `PROVISIONAL_LEASE_TIMEOUT`"
        pub const ELSEWHERE: std::time::Duration = crate::lease::EXTERNAL_CALL_TIMEOUT; "use `EXTERNAL_CALL_TIMEOUT`"
        pub type Lifetime = crate::lease::TtlCalculation; "use `TtlCalculation`"
        pub type Renewal = crate::lease::RenewalParams; "use `RenewalParams`"
        pub use crate::lease::with_external_timeout as elsewhere; "use `with_external_timeout`"
    }
}

pub(crate) mod lockout {
    deprecated_aliases! { pub use crate::lockout::locked_users as locked; "use `locked_users`" }
}

pub(crate) mod managed {
    deprecated_aliases! {
        pub use crate::managed::ManagedKeyCipher as Cipher; "use `ManagedKeyCipher`"
        pub use crate::managed::ManagedKeyType as KeyType; "use `ManagedKeyType`"
        pub use crate::managed::ManagedKeyRef as Reference; "use `ManagedKeyRef`"
        pub use crate::managed::ManagedKeySigner as Signer; "use `ManagedKeySigner`"
    }
}

pub(crate) mod page {
    deprecated_aliases! { pub type Label = crate::page::LabelFn; "use `LabelFn`" }
}

pub(crate) mod password {
    deprecated_aliases! {
        pub const USUAL: &str = crate::password::DEFAULT_POLICY; "use `DEFAULT_POLICY`"
        pub use crate::password::generate_on_cpu_pool as generate_aside; "use `generate_on_cpu_pool`"
    }
}

pub(crate) mod pem {
    deprecated_aliases! { pub type Block = crate::pem::PemBlock; "use `PemBlock`" }
}

pub(crate) mod reference {
    deprecated_aliases! {
        pub type Field<'a> = crate::reference::SchemaField<'a>; "use `SchemaField`"
        pub use crate::reference::describe_fields as described; "use `describe_fields`"
    }
}

pub(crate) mod remote {
    deprecated_aliases! {
        pub type Call<'a> = crate::remote::OutboundRequest<'a>; "use `OutboundRequest`"
        pub use crate::remote::OutboundError as CallError; "use `OutboundError`"
        pub const LONGEST: std::time::Duration = crate::remote::REQUEST_TIMEOUT; "use `REQUEST_TIMEOUT`"
        pub type Response = crate::remote::OutboundResponse; "use `OutboundResponse`"
        pub type Trust = crate::remote::ServerTrust; "use `ServerTrust`"
    }
}

pub(crate) mod request {
    deprecated_aliases! {
        pub use crate::request::IdentityLookup as Identities; "use `IdentityLookup`"
        pub type Lockout = crate::request::LockoutConfig; "use `LockoutConfig`"
        pub type Mount<'a> = crate::request::RequestMount<'a>; "use `RequestMount`"
        pub use crate::request::MountLookup as Mounts; "use `MountLookup`"
        pub use crate::request::Capabilities as Rights; "use `Capabilities`"
    }
}

pub(crate) mod store {
    // Outside the macro: the schema check rejects a macro that names this trait.
    #[deprecated(since = "0.3.0", note = "use `StoredRecord`")]
    #[doc(hidden)]
    pub use crate::store::StoredRecord as Kept;

    deprecated_aliases! {
        pub type Gathered = crate::store::ReadWriteSet; "use `ReadWriteSet`"
        pub type Name = crate::store::NamePath; "use `NamePath`"
        pub type Parse = crate::store::ParseFn; "use `ParseFn`"
        pub type Parsed = crate::store::ParsedValue; "use `ParsedValue`"
        pub use crate::store::StorageView as Rows; "use `StorageView`"
        pub type Stored = crate::store::StoredValue; "use `StoredValue`"
        pub type Write = crate::store::StorageWrite; "use `StorageWrite`"
        pub use crate::store::write_record as change; "use `write_record`"
        pub use crate::store::list_records as names; "use `list_records`"
        pub use crate::store::empty_value as nothing; "use `empty_value`"
        pub use crate::store::delete_record as remove; "use `delete_record`"
        pub use crate::store::read_record as show; "use `read_record`"
        pub use crate::store::read_record_or_default as show_or_default; "use `read_record_or_default`"
    }
}

pub(crate) mod table {
    pub use super::{Where, Who};

    deprecated_aliases! {
        pub type Pending<'a, T> = crate::table::HandlerFuture<'a, T>; "use `HandlerFuture`"
        pub use crate::table::is_generic_name as is_name; "use `is_generic_name`"
    }
}

pub(crate) mod template {
    deprecated_aliases! { pub type Template = crate::template::UsernameTemplate; "use `UsernameTemplate`" }
}

pub(crate) mod testing {
    deprecated_aliases! {
        pub type Asked = crate::testing::MockRequest; "use `MockRequest`"
        pub type MemoryRows = crate::testing::MemoryStorageView; "use `MemoryStorageView`"
        pub type Said = crate::testing::MockResponse; "use `MockResponse`"
        pub type StandIn = crate::testing::MockHttpServer; "use `MockHttpServer`"
        pub use crate::testing::serve_one_request as answer_one; "use `serve_one_request`"
    }
}

pub(crate) mod tls {
    deprecated_aliases! {
        pub use crate::tls::TlsSetupError as TlsError; "use `TlsSetupError`"
        pub use crate::tls::CertificatePurpose as Usage; "use `CertificatePurpose`"
        pub use crate::tls::ServerVerificationMode as Verification; "use `ServerVerificationMode`"
    }
}

pub(crate) mod tools {
    deprecated_aliases! {
        pub type Hash = crate::tools::HashDataResponse; "use `HashDataResponse`"
        pub type ToHash = crate::tools::HashDataRequest; "use `HashDataRequest`"
        pub type Wanted = crate::tools::GenerateRandomRequest; "use `GenerateRandomRequest`"
    }
}

pub(crate) mod unsupported {
    deprecated_aliases! { pub type Unsupported = crate::unsupported::UnsupportedField; "use `UnsupportedField`" }
}

/// An enum of its own, because variants cannot be aliased.
#[deprecated(since = "0.3.0", note = "use `AuthRequirement`")]
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Who {
    Anybody,
    Visitor,
    Either,
    Holder,
    Capable,
    Sudo,
}

impl From<Who> for AuthRequirement {
    fn from(old: Who) -> Self {
        match old {
            Who::Anybody => Self::None,
            Who::Visitor => Self::ValidIfPresent,
            Who::Either => Self::Optional,
            Who::Holder => Self::AnyToken,
            Who::Capable => Self::Capability,
            Who::Sudo => Self::Sudo,
        }
    }
}

impl From<AuthRequirement> for Who {
    fn from(new: AuthRequirement) -> Self {
        match new {
            AuthRequirement::None => Self::Anybody,
            AuthRequirement::ValidIfPresent => Self::Visitor,
            AuthRequirement::Optional => Self::Either,
            AuthRequirement::AnyToken => Self::Holder,
            AuthRequirement::Capability => Self::Capable,
            AuthRequirement::Sudo => Self::Sudo,
        }
    }
}

/// An enum of its own, because variants cannot be aliased.
#[deprecated(since = "0.3.0", note = "use `Placement`")]
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Where {
    Here,
    Anywhere,
    Leader,
}

impl From<Where> for Placement {
    fn from(old: Where) -> Self {
        match old {
            Where::Here => Self::ThisNode,
            Where::Anywhere => Self::AnyNode,
            Where::Leader => Self::Leader,
        }
    }
}

impl From<Placement> for Where {
    fn from(new: Placement) -> Self {
        match new {
            Placement::ThisNode => Self::Here,
            Placement::AnyNode => Self::Anywhere,
            Placement::Leader => Self::Leader,
        }
    }
}

impl Response {
    deprecated_aliases! {
        #[must_use] pub fn leased(self, lease: Lease) -> Self { self.with_lease(lease) } "use `with_lease`"
        pub fn of(data: &impl Serialize) -> Result<Self, Failure> { Self::from_data(data) } "use `from_data`"
        #[must_use] pub fn warn(self, warning: impl Into<String>) -> Self { self.with_warning(warning) } "use `with_warning`"
        #[must_use] pub fn warn_of(self, unknown_fields: &[String]) -> Self { self.with_unknown_fields_warning(unknown_fields) } "use `with_unknown_fields_warning`"
    }
}

impl KeyList {
    deprecated_aliases! { pub fn of(keys: Vec<String>) -> Result<Data<Self>, Failure> { Self::or_not_found(keys) } "use `or_not_found`" }
}

impl Failure {
    deprecated_aliases! {
        #[must_use] pub fn bad(reason: &str) -> Self { Self::bad_request(reason) } "use `bad_request`"
        #[must_use] pub fn listed(reason: &str) -> Self { Self::bad_request_multierror(reason) } "use `bad_request_multierror`"
        #[must_use] pub fn not_allowed() -> Self { Self::permission_denied() } "use `permission_denied`"
    }
}

impl<T: Serialize + DeserializeOwned + Default> PartialUpdate<T> {
    deprecated_aliases! {
        #[must_use] pub fn names(&self, field: &str) -> bool { self.has_field(field) } "use `has_field`"
        pub fn onto(&self, old: Option<T>) -> Result<T, Failure> { self.apply_to(old) } "use `apply_to`"
        pub fn renamed<V: Clone>(&self, old: (&str, &mut Option<V>), new: (&str, &mut V)) { self.sync_renamed_field(old, new) } "use `sync_renamed_field`"
    }
}

impl RequestFields {
    deprecated_aliases! {
        pub fn refuse(&self, is_unsupported: impl Fn(&str) -> bool) -> Result<(), Failure> { self.reject_unsupported(is_unsupported) } "use `reject_unsupported`"
    }
}

impl<'a> RawField<'a> {
    deprecated_aliases! {
        #[must_use] pub fn in_path(name: &'a str, value: &'a str) -> Self { Self::from_path(name, value) } "use `from_path`"
        #[must_use] pub fn json(name: &'a str, value: &'a Value) -> Self { Self::from_json(name, value) } "use `from_json`"
    }
}

impl HclItem {
    deprecated_aliases! { pub fn texts(&self) -> Result<Vec<String>, HclError> { self.strings() } "use `strings`" }
}

impl HclNode {
    deprecated_aliases! { #[must_use] pub fn json(&self) -> Value { self.to_json() } "use `to_json`" }
}

impl Lease {
    deprecated_aliases! {
        #[must_use] pub fn at(self, system: &str) -> Self { self.with_system(system) } "use `with_system`"
        #[must_use] pub fn lasting(self, ttl: u64, max_ttl: u64) -> Self { self.with_ttl(ttl, max_ttl) } "use `with_ttl`"
    }
}

impl<'a> ManagedKeyRef<'a> {
    deprecated_aliases! {
        pub fn given(name: &'a str, id: &'a str) -> Result<Option<Self>, Failure> { Self::from_fields(name, id) } "use `from_fields`"
        pub fn given_if(is_required: bool, name: &'a str, id: &'a str) -> Result<Option<Self>, Failure> { Self::from_fields_if_required(is_required, name, id) } "use `from_fields_if_required`"
    }
}

impl<T, E: Clone> FetchCache<T, E> {
    deprecated_aliases! {
        pub async fn get(&self, key: &str, max_ages: CacheMaxAges, fetch: impl Future<Output = Result<T, E>>) -> Result<Arc<T>, E> { self.get_or_fetch(key, max_ages, fetch).await } "use `get_or_fetch`"
        pub fn keep(&self, key: &str, value: &Arc<T>) { self.insert(key, value) } "use `insert`"
        pub fn known(&self, key: &str, max_ages: CacheMaxAges) -> Option<Arc<T>> { self.get_fresh(key, max_ages) } "use `get_fresh`"
        pub fn try_again(&self, key: &str) { self.clear_failure(key) } "use `clear_failure`"
    }
}

impl Page {
    deprecated_aliases! {
        #[must_use] pub fn is_whole(&self) -> bool { self.is_unbounded() } "use `is_unbounded`"
        pub fn of(&self, keys: impl IntoIterator<Item = String>) -> Vec<String> { self.select(keys) } "use `select`"
        #[must_use] pub fn of_unsorted(&self, keys: Vec<String>) -> Vec<String> { self.select_unsorted(keys) } "use `select_unsorted`"
    }
}

impl<'a> OutboundRequest<'a> {
    deprecated_aliases! {
        #[must_use] pub fn at_most(self, max_bytes: usize) -> Self { self.max_response_bytes(max_bytes) } "use `max_response_bytes`"
        #[must_use] pub fn basic(self, name: &'a str, password: &'a str) -> Self { self.basic_auth(name, password) } "use `basic_auth`"
        #[must_use] pub fn direct(self) -> Self { self.no_proxy() } "use `no_proxy`"
        #[must_use] pub fn retrying(self, retry: Retry) -> Self { self.with_retry(retry) } "use `with_retry`"
        #[must_use] pub fn with(self, name: &'a str, value: &str) -> Self { self.header(name, value) } "use `header`"
    }
}

impl ServerTrust {
    deprecated_aliases! { #[must_use] pub fn in_ca(ca_pem: &str) -> Self { Self::from_ca_pem(ca_pem) } "use `from_ca_pem`" }
}

impl<E> Cx<'_, E> {
    deprecated_aliases! {
        pub fn time_of(&self, ttl: u64, max_ttl: u64) -> Result<u64, Failure> { self.lease_ttl(ttl, max_ttl) } "use `lease_ttl`"
    }
}

impl Capabilities {
    deprecated_aliases! {
        #[must_use] pub fn and(self, other: Self) -> Self { self.union(other) } "use `union`"
        #[must_use] pub fn has(self, required: Self) -> bool { self.contains(required) } "use `contains`"
    }
}

impl<'a> Transaction<'a> {
    deprecated_aliases! {
        pub async fn announce(&self, lease: &Lease) -> Result<(), Failure> { self.commit_provisional_lease(lease).await } "use `commit_provisional_lease`"
        pub async fn glance(&self, path: &str, seal_wrap: bool) -> Result<Option<ZeroizingVec>, Failure> { self.read_untracked(path, seal_wrap).await } "use `read_untracked`"
        pub async fn has(&self, path: &str, seal_wrap: bool) -> Result<bool, Failure> { self.exists(path, seal_wrap).await } "use `exists`"
        pub async fn need<T: Storable>(&self, name: &str) -> Result<T, Failure> { self.get_or_not_found(name).await } "use `get_or_not_found`"
        pub async fn new_password(&self, policy: &str) -> Result<Secret, Failure> { self.generate_password(policy).await } "use `generate_password`"
        pub async fn save(&self) -> Result<(), Failure> { self.commit_now().await } "use `commit_now`"
        pub async fn shared<T: Storable>(&self, name: &str) -> Result<Option<Arc<T>>, Failure> { self.get_cached(name).await } "use `get_cached`"
        pub async fn withdraw(&self) -> Result<(), Failure> { self.discard_provisional_lease().await } "use `discard_provisional_lease`"
    }
}

impl<E: Sync + 'static> Endpoint<E> {
    deprecated_aliases! {
        #[must_use] pub fn also(self, aliases: &'static [(&'static str, &'static str)]) -> Self { self.field_aliases(aliases) } "use `field_aliases`"
        #[must_use] pub fn answers_head(self) -> Self { self.accepts_head() } "use `accepts_head`"
        #[must_use] pub fn changes_other_system(self) -> Self { self.changes_external_system() } "use `changes_external_system`"
        #[must_use] pub fn changes_rights(self) -> Self { self.changes_capabilities() } "use `changes_capabilities`"
        #[must_use] pub fn creates_unless<A: Params>(self, exists: impl for<'a> Handler<'a, E, A, bool>) -> Self { self.existence_check(exists) } "use `existence_check`"
        #[must_use] pub fn for_anybody(self) -> Self { self.unauthenticated() } "use `unauthenticated`"
        #[must_use] pub fn for_either(self) -> Self { self.optional_token() } "use `optional_token`"
        #[must_use] pub fn gives<T: JsonSchema>(self) -> Self { self.response_schema::<T>() } "use `response_schema`"
        #[must_use] pub fn looks_up(self) -> Self { self.lookup_only() } "use `lookup_only`"
        #[must_use] pub fn makes(self) -> Self { self.issues_credentials() } "use `issues_credentials`"
        #[must_use] pub fn once(self) -> Self { self.not_idempotent() } "use `not_idempotent`"
        #[must_use] pub fn only_reads(self) -> Self { self.read_only() } "use `read_only`"
        #[must_use] pub fn runs(self, runs: Where) -> Self { self.runs_on(runs.into()) } "use `runs_on`"
        #[must_use] pub fn since(self, feature: Feature) -> Self { self.requires_feature(feature) } "use `requires_feature`"
        #[must_use] pub fn takes_bytes(self) -> Self { self.accepts_raw_body() } "use `accepts_raw_body`"
        #[must_use] pub fn unlisted(self) -> Self { self.undocumented() } "use `undocumented`"
        #[must_use] pub fn who(self, who: Who) -> Self { self.auth(who.into()) } "use `auth`"
        #[must_use] pub fn with_effects(self) -> Self { self.with_side_effects() } "use `with_side_effects`"
    }
}

impl<E: Sync + 'static> Endpoints<E> {
    deprecated_aliases! {
        pub fn answer<'a>(&'a self, engine: &'a E, store: &'a Transaction<'a>, request: &'a Request<'a>) -> HandlerFuture<'a, Response> { self.handle_request(engine, store, request) } "use `handle_request`"
        pub fn every(&self) -> Option<Duration> { self.periodic_interval() } "use `periodic_interval`"
        #[must_use] pub fn regularly(self, interval: Duration, task: impl for<'a> Handler<'a, E, (), ()>) -> Self { self.with_periodic_task(interval, task) } "use `with_periodic_task`"
        pub async fn renewed(&self, cx: Cx<'_, E>, internal: &RequestFields) -> Result<Option<TokenSettings>, Failure> { self.renew_token(cx, internal).await } "use `renew_token`"
        pub async fn renewed_lease(&self, cx: Cx<'_, E>, internal: &RequestFields) -> Result<Option<Lease>, Failure> { self.renew_lease(cx, internal).await } "use `renew_lease`"
        pub async fn renewed_with_groups(&self, cx: Cx<'_, E>, internal: &RequestFields) -> Result<Option<TokenRenewalDecision>, Failure> { self.renew_token_with_groups(cx, internal).await } "use `renew_token_with_groups`"
        #[must_use] pub fn renews_by<A: Params>(self, renew: impl for<'a> Handler<'a, E, A, TokenSettings>) -> Self { self.on_token_renewal(renew) } "use `on_token_renewal`"
        #[must_use] pub fn renews_leases_by<A: Params>(self, renew: impl for<'a> Handler<'a, E, A, Lease>) -> Self { self.on_lease_renewal(renew) } "use `on_lease_renewal`"
        #[must_use] pub fn renews_with_groups_by<A: Params>(self, renew: impl for<'a> Handler<'a, E, A, TokenRenewalDecision>) -> Self { self.on_token_renewal_with_groups(renew) } "use `on_token_renewal_with_groups`"
        pub async fn revoke(&self, cx: Cx<'_, E>, internal: &RequestFields) -> Result<(), Failure> { self.revoke_lease(cx, internal).await } "use `revoke_lease`"
        #[must_use] pub fn revokes_by<A: Params>(self, revoke: impl for<'a> Handler<'a, E, A, ()>) -> Self { self.on_lease_revocation(revoke) } "use `on_lease_revocation`"
        pub async fn role(&self, cx: Cx<'_, E>) -> Result<String, Failure> { self.resolve_role(cx).await } "use `resolve_role`"
        pub fn tells_roles(&self) -> bool { self.has_role_resolver() } "use `has_role_resolver`"
        #[must_use] pub fn tells_roles_by<A: Params>(self, resolver: impl for<'a> Handler<'a, E, A, String>) -> Self { self.with_role_resolver(resolver) } "use `with_role_resolver`"
        pub async fn work(&self, cx: Cx<'_, E>) -> Result<(), Failure> { self.run_periodic_task(cx).await } "use `run_periodic_task`"
    }
}

impl UsernameTemplate {
    deprecated_aliases! {
        pub fn make(&self, fields: &[(&str, &str)], now_ms: u64) -> Result<String, Failure> { self.render(fields, now_ms) } "use `render`"
    }
}

impl MemoryStorageView {
    deprecated_aliases! {
        #[must_use] pub fn all(&self) -> Vec<(String, bool)> { self.paths() } "use `paths`"
        #[must_use] pub fn take_announced(&self) -> Vec<Lease> { self.take_provisional_leases() } "use `take_provisional_leases`"
    }
}

impl<'t, E: Sync + 'static> TestMount<'t, E> {
    deprecated_aliases! {
        pub fn ask(&self, operation: Operation, path: &str, body: impl Display) -> Result<Response, Failure> { self.run_blocking(operation, path, body) } "use `run_blocking`"
        pub async fn decide(&self, operation: Operation, path: &str, body: impl Display) -> Result<(Response, ReadWriteSet), Failure> { self.run_uncommitted(operation, path, body).await } "use `run_uncommitted`"
        #[must_use] pub fn with(table: &'t Endpoints<E>, engine: &'t E) -> Self { Self::with_engine(table, engine) } "use `with_engine`"
        pub async fn within<T>(&self, internal: &RequestFields, work: impl AsyncFnOnce(Cx<'_, E>) -> Result<T, Failure>) -> Result<T, Failure> { self.with_transaction(internal, work).await } "use `with_transaction`"
    }
}

impl MockHttpServer {
    deprecated_aliases! { #[must_use] pub fn asked(&self) -> Vec<MockRequest> { self.requests() } "use `requests`" }
}

impl UnsupportedField {
    deprecated_aliases! {
        #[must_use] pub const fn default_is(self, default: &'static str) -> Self { self.with_default(default) } "use `with_default`"
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Row;

    async fn handler(_: Cx<'_>, (): ()) -> Result<(), Failure> {
        Ok(())
    }

    fn check_row(configure: impl FnOnce(Endpoint) -> Endpoint, check: impl FnOnce(&Row)) {
        let table = Endpoints::new("test", "", [configure(crate::read("path", handler, ""))]);
        check(table.rows().next().unwrap());
    }

    #[test]
    fn who_agrees_with_auth() {
        check_row(
            |endpoint| endpoint,
            |row| assert_eq!(row.who, row.auth.into()),
        );
        for (old, new) in [
            (Who::Anybody, AuthRequirement::None),
            (Who::Visitor, AuthRequirement::ValidIfPresent),
            (Who::Either, AuthRequirement::Optional),
            (Who::Holder, AuthRequirement::AnyToken),
            (Who::Capable, AuthRequirement::Capability),
            (Who::Sudo, AuthRequirement::Sudo),
        ] {
            let check = |row: &Row| assert_eq!((row.who, row.auth), (old, new));
            check_row(|endpoint| endpoint.who(old), check);
            check_row(|endpoint| endpoint.auth(new), check);
        }
    }

    #[test]
    fn runs_agrees_with_placement() {
        check_row(
            |endpoint| endpoint,
            |row| assert_eq!(row.runs, row.placement.into()),
        );
        for (old, new) in [
            (Where::Here, Placement::ThisNode),
            (Where::Anywhere, Placement::AnyNode),
            (Where::Leader, Placement::Leader),
        ] {
            let check = |row: &Row| assert_eq!((row.runs, row.placement), (old, new));
            check_row(|endpoint| endpoint.runs(old), check);
            check_row(|endpoint| endpoint.runs_on(new), check);
        }
    }
}

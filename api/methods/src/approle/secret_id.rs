//! Secret ids: generation, look-up and destruction.
//!
//! Invariant: a secret id is stored nowhere. Its accessor follows from it, by an HMAC under a key that only the role has, and what it may
//! do is stored under the accessor. So one read finds it, nothing is compared, and an accessor is of no use for a login.
//!
//! An imported secret ID is stored in the same way, but keeps the accessor that it had. An empty row beside it, named
//! `<accessor>.<name of the record>`, leads from that accessor to the record, and expires and is deleted with it.

use std::collections::BTreeSet;

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Failure, Kept, Keys, Name, Seconds, Secret, addresses,
    fields::Texts,
    made::{self, hmac_uuid as hmac},
    page::Page,
    table::is_name,
};

use super::{Role, expiry, need};

/// What a secret id may do.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct SecretId {
    /// Addresses that it may be used from; none: all.
    pub(super) cidr_list: Vec<String>,
    /// Addresses that its tokens may be used from; none: the role's.
    pub(super) token_bound_cidrs: Vec<String>,
    pub(super) metadata: Texts,
    /// Logins it is still good for; 0: any number.
    pub(super) num_uses: u64,
    pub(super) ttl: Seconds,
    pub(super) created_ms: u64,
    pub(super) updated_ms: u64,
    /// 0: never.
    pub(super) expires_ms: u64,
    /// Empty unless it was imported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) imported_accessor: String,
}

impl Kept for SecretId {
    const FOLDER: &str = "secret-id";
    const WRAPPED: bool = true;
}

impl SecretId {
    /// Whether it has not expired.
    fn lives(&self, now_ms: u64) -> bool {
        self.expires_ms == 0 || now_ms < self.expires_ms
    }

    /// Where the row of its imported accessor is, if it is stored at `place`.
    pub(super) fn accessor_place(&self, place: &str) -> Option<String> {
        let accessor = &self.imported_accessor;
        let (folder, name) = place.split_once('/').filter(|_| !accessor.is_empty())?;
        Some(format!("{folder}/{accessor}.{name}"))
    }

    /// Removes the rows that lead to it.
    fn unlink(&self, cx: Cx<'_>, place: &str) {
        expiry::forget(cx, place, self.expires_ms);
        if let Some(place) = self.accessor_place(place) {
            cx.store.remove::<Self>(&place);
            expiry::forget(cx, &place, self.expires_ms);
        }
    }
}

/// A secret id that is stored, and where.
pub(super) struct Found {
    pub(super) accessor: String,
    pub(super) place: String,
    pub(super) secret_id: SecretId,
}

impl Role {
    fn place_of(&self, accessor: &str) -> String {
        [&self.folder, "/", accessor].concat()
    }

    /// The secret id, if it is one of this role and has not expired.
    pub(super) async fn find(
        &self,
        cx: Cx<'_>,
        secret_id: &Secret,
    ) -> Result<Option<Found>, Failure> {
        self.find_accessor(cx, hmac(self.key.reveal(), secret_id.reveal())?)
            .await
    }

    async fn find_accessor(&self, cx: Cx<'_>, accessor: String) -> Result<Option<Found>, Failure> {
        let place = self.place_of(&accessor);
        let stored = cx.store.get::<SecretId>(&place).await?;
        let living = stored.filter(|secret_id| secret_id.lives(cx.request.now_ms));
        Ok(living.map(|secret_id| Found {
            accessor: match secret_id.imported_accessor.as_str() {
                "" => accessor,
                imported => imported.to_owned(),
            },
            place,
            secret_id,
        }))
    }

    /// The name of the record that `accessor` stands for.
    async fn record_name(&self, cx: Cx<'_>, accessor: &str) -> Result<String, Failure> {
        if !self.has_imported_accessors {
            return Ok(accessor.to_owned());
        }
        let page = Page {
            after: format!("{accessor}."),
            limit: Some(1),
        };
        let next = cx.store.names_page::<SecretId>(&self.folder, &page).await?;
        let name = next.first().and_then(|row| row.strip_prefix(&page.after));
        Ok(name.unwrap_or(accessor).to_owned())
    }
}

impl Found {
    pub(super) fn destroy(&self, cx: Cx<'_>) {
        cx.store.remove::<SecretId>(&self.place);
        self.secret_id.unlink(cx, &self.place);
    }
}

pub(super) async fn accessors(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Keys>, Failure> {
    let role = need(cx, &name).await?;
    let page = cx.page()?;
    if !role.has_imported_accessors {
        return Keys::of(cx.store.names_page::<SecretId>(&role.folder, &page).await?);
    }
    let rows = cx.store.names::<SecretId>(&role.folder).await?;
    let links = rows.iter().filter_map(|row| row.split_once('.'));
    let imported: BTreeSet<_> = links.map(|(_, name)| name).collect();
    let accessors = rows.iter().filter(|row| !imported.contains(row.as_str()));
    let accessors = accessors.filter_map(|row| row.split('.').next());
    Keys::of(page.of_unsorted(accessors.map(str::to_owned).collect()))
}

/// Parameters of a new secret ID.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Wanted {
    /// Name of the role.
    name: String,
    /// The secret ID to register. Required by `custom-secret-id` and ignored by `secret-id`.
    secret_id: Secret,
    /// Metadata for tokens issued with the secret ID: a JSON-encoded object of strings, or comma-separated `key=value` pairs.
    metadata: String,
    /// IP addresses or CIDR blocks from which the secret ID can be used. Must be within the role's `secret_id_bound_cidrs`, if that is set.
    cidr_list: Vec<String>,
    /// IP addresses or CIDR blocks from which tokens issued with the secret ID can be used. Must be within the role's `token_bound_cidrs`,
    /// which applies if this is empty.
    token_bound_cidrs: Vec<String>,
    /// Number of logins that the secret ID allows. Defaults to the role's `secret_id_num_uses` and cannot exceed it.
    num_uses: Option<u64>,
    /// TTL of the secret ID. Defaults to the role's `secret_id_ttl` and cannot exceed it.
    ttl: Option<Seconds>,
}

/// A new secret ID.
#[derive(Serialize, JsonSchema)]
pub(super) struct Made {
    /// The secret ID. It cannot be read again.
    secret_id: Secret,
    /// Accessor with which the secret ID can be looked up or destroyed.
    secret_id_accessor: String,
    /// Number of logins that the secret ID allows. 0 means unlimited.
    secret_id_num_uses: u64,
    /// TTL of the secret ID in seconds. 0 means that it does not expire.
    secret_id_ttl: Seconds,
}

pub(super) async fn make(cx: Cx<'_>, mut wanted: Wanted) -> Result<Data<Made>, Failure> {
    wanted.secret_id = made::uuid()?.into();
    take(cx, wanted).await
}

pub(super) async fn take(cx: Cx<'_>, wanted: Wanted) -> Result<Data<Made>, Failure> {
    let role = need(cx, &wanted.name).await?;
    let limits = &role.settings;
    if !limits.bind_secret_id {
        return Err(Failure::bad("bind_secret_id is not set on the role"));
    }
    if wanted.secret_id.reveal().trim().is_empty() {
        return Err(Failure::bad("missing secret_id"));
    }
    let num_uses = at_most(limits.secret_id_num_uses, wanted.num_uses);
    let num_uses = num_uses.ok_or_else(|| {
        Failure::bad("num_uses cannot be higher than the role's secret_id_num_uses")
    })?;
    let ttl = at_most(limits.secret_id_ttl.0, wanted.ttl.map(|Seconds(ttl)| ttl));
    let ttl =
        ttl.ok_or_else(|| Failure::bad("ttl cannot be longer than the role's secret_id_ttl"))?;
    let ttl = ttl.min(cx.request.mount.max_lease_ttl);
    for (field, blocks, bound) in [
        (
            "cidr_list",
            &wanted.cidr_list,
            &limits.secret_id_bound_cidrs,
        ),
        (
            "token_bound_cidrs",
            &wanted.token_bound_cidrs,
            &limits.token_bound_cidrs,
        ),
    ] {
        addresses::check(field, blocks)?;
        if !addresses::within(blocks, bound) {
            return Err(Failure::BadRequest(format!(
                "{field} must be a subset of the role's CIDR blocks"
            )));
        }
    }

    let accessor = hmac(role.key.reveal(), wanted.secret_id.reveal())?;
    let place = role.place_of(&accessor);
    if let Some(old) = cx.store.get::<SecretId>(&place).await? {
        if old.lives(cx.request.now_ms) {
            return Err(Failure::bad("SecretID is already registered"));
        }
        old.unlink(cx, &place);
    }
    let now_ms = cx.request.now_ms;
    let made = SecretId {
        cidr_list: wanted.cidr_list,
        token_bound_cidrs: wanted.token_bound_cidrs,
        metadata: parse_metadata(&wanted.metadata)?,
        num_uses,
        ttl: Seconds(ttl),
        created_ms: now_ms,
        updated_ms: now_ms,
        imported_accessor: String::new(),
        expires_ms: if ttl == 0 {
            0
        } else {
            now_ms.saturating_add(ttl.saturating_mul(1000))
        },
    };
    cx.store.put(&place, &made)?;
    expiry::remember(cx, &place, made.expires_ms);
    Ok(Data(Made {
        secret_id: wanted.secret_id,
        secret_id_accessor: accessor,
        secret_id_num_uses: num_uses,
        secret_id_ttl: Seconds(ttl),
    }))
}

/// What is `wanted`, or else the `limit`; `None` if it is more. 0 has no end.
fn at_most(limit: u64, wanted: Option<u64>) -> Option<u64> {
    let number = wanted.unwrap_or(limit);
    (limit == 0 || (1..=limit).contains(&number)).then_some(number)
}

/// A JSON object of texts, or `name=value` with commas between.
fn parse_metadata(text: &str) -> Result<Texts, Failure> {
    if text.is_empty() {
        return Ok(Texts::new());
    }
    if let Ok(metadata) = serde_json::from_str(text) {
        return Ok(metadata);
    }
    let pairs = text.split(',').map(|pair| {
        let (name, value) = pair.split_once('=')?;
        Some((name.trim().to_owned(), value.trim().to_owned()))
    });
    let metadata: Option<Texts> = pairs.collect();
    metadata
        .ok_or_else(|| Failure::bad("failed to parse metadata: expected a JSON object of strings"))
}

/// Identifies a secret ID of a role.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Which {
    /// Name of the role.
    name: String,
    /// The secret ID to look up or destroy.
    secret_id: Secret,
}

impl Which {
    async fn find(&self, cx: Cx<'_>) -> Result<Option<Found>, Failure> {
        if self.secret_id.reveal().is_empty() {
            return Err(Failure::bad("missing secret_id"));
        }
        need(cx, &self.name).await?.find(cx, &self.secret_id).await
    }
}

/// Properties of a secret ID.
#[derive(Serialize, JsonSchema)]
pub(super) struct Shown {
    /// IP addresses or CIDR blocks from which the secret ID can be used. Empty adds no restriction to the role's.
    cidr_list: Vec<String>,
    /// When the secret ID was created, in RFC 3339 format.
    creation_time: String,
    /// When the secret ID expires, in RFC 3339 format. `0001-01-01T00:00:00Z` means never.
    expiration_time: String,
    /// When the secret ID was created or its use count last changed, in RFC 3339 format.
    last_updated_time: String,
    /// Metadata for tokens issued with the secret ID.
    metadata: Texts,
    /// Accessor with which the secret ID can be looked up or destroyed.
    secret_id_accessor: String,
    /// Number of logins remaining. 0 means unlimited.
    secret_id_num_uses: u64,
    /// TTL in seconds with which the secret ID was created. 0 means that it does not expire.
    secret_id_ttl: Seconds,
    /// IP addresses or CIDR blocks from which tokens issued with the secret ID can be used. Empty uses the role's.
    token_bound_cidrs: Vec<String>,
}

impl From<Found> for Shown {
    fn from(
        Found {
            accessor,
            secret_id,
            ..
        }: Found,
    ) -> Self {
        Self {
            cidr_list: secret_id.cidr_list,
            creation_time: time(secret_id.created_ms),
            expiration_time: time(secret_id.expires_ms),
            last_updated_time: time(secret_id.updated_ms),
            metadata: secret_id.metadata,
            secret_id_accessor: accessor,
            secret_id_num_uses: secret_id.num_uses,
            secret_id_ttl: secret_id.ttl,
            token_bound_cidrs: secret_id.token_bound_cidrs,
        }
    }
}

/// RFC 3339; Go's zero time for 0.
fn time(ms: u64) -> String {
    let time = i64::try_from(ms).ok().filter(|ms| *ms > 0);
    let time = time.and_then(|ms| Timestamp::from_millisecond(ms).ok());
    time.map_or_else(
        || "0001-01-01T00:00:00Z".to_owned(),
        |time| time.to_string(),
    )
}

pub(super) async fn show(cx: Cx<'_>, which: Which) -> Result<Option<Data<Shown>>, Failure> {
    let found = which.find(cx).await?;
    Ok(found.map(|found| Data(found.into())))
}

pub(super) async fn destroy(cx: Cx<'_>, which: Which) -> Result<(), Failure> {
    if let Some(found) = which.find(cx).await? {
        found.destroy(cx);
    }
    Ok(())
}

/// Identifies a secret ID of a role by its accessor.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Accessor {
    /// Name of the role.
    name: String,
    /// Accessor of the secret ID to look up or destroy.
    secret_id_accessor: String,
}

impl Accessor {
    async fn find(self, cx: Cx<'_>) -> Result<Found, Failure> {
        if self.secret_id_accessor.is_empty() {
            return Err(Failure::bad("missing secret_id_accessor"));
        }
        let role = need(cx, &self.name).await?;
        let accessor = self.secret_id_accessor;
        if !is_name(&accessor) || accessor.contains('.') {
            return Err(Failure::NotFound);
        }
        let name = role.record_name(cx, &accessor).await?;
        let found = role.find_accessor(cx, name).await?;
        let found = found.filter(|found| found.accessor == accessor);
        found.ok_or(Failure::NotFound)
    }
}

pub(super) async fn show_accessor(cx: Cx<'_>, which: Accessor) -> Result<Data<Shown>, Failure> {
    Ok(Data(which.find(cx).await?.into()))
}

pub(super) async fn destroy_accessor(cx: Cx<'_>, which: Accessor) -> Result<(), Failure> {
    which.find(cx).await?.destroy(cx);
    Ok(())
}

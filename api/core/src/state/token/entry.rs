//! The stored properties of a token, and its expiry.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, time::UnixMillis};
use strongroom_responses::events::TokenName;

use super::{CREATORS_KEY, REQUESTER_KEY, ROOT_POLICY, WRAPPING_POLICY, held_requests_folder};
use crate::state::{import_state::ImportState, namespaces::Namespace};

/// How many creators a token records, starting with the earliest.
const MAX_CREATORS: usize = 16;

/// The stored properties of a token. They never include the token itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenEntry {
    /// The format version of this entry.
    pub(crate) version: u32,
    /// Identifies the token without revealing it. Empty for batch tokens.
    pub accessor: String,
    /// Sorted policy names.
    pub policies: Vec<String>,
    /// The namespace in which the token was created, and to which its policies and entity belong.
    #[serde(skip_serializing_if = "Namespace::is_root")]
    pub namespace: Namespace,
    /// The full path of the request that created the token.
    pub path: String,
    /// The human-readable name.
    pub display_name: String,
    /// The metadata that the token's creator supplied.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// When the token was issued, in milliseconds since the Unix epoch.
    pub issued_ms: u64,
    /// The TTL at creation, in seconds. 0 if the token never expires.
    pub creation_ttl: u64,
    /// The TTL granted at creation or at the last renewal, in seconds.
    pub ttl: u64,
    /// When the token expires, in milliseconds since the Unix epoch. 0 if it never does.
    pub expires_ms: u64,
    /// When the token was last renewed, in milliseconds since the Unix epoch. 0 if it never was.
    #[serde(skip_serializing_if = "is_zero")]
    pub renewed_ms: u64,
    /// The maximum lifetime through renewals, in seconds. 0 uses the mount's maximum.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_ttl: u64,
    /// A hard limit on the lifetime that no other setting can raise, in seconds. 0 for none.
    #[serde(skip_serializing_if = "is_zero")]
    pub explicit_max_ttl: u64,
    /// The TTL that each renewal grants, in seconds. 0 if the token is not periodic.
    #[serde(skip_serializing_if = "is_zero")]
    pub period: u64,
    /// The number of remaining uses. 0 for unlimited.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_uses: u64,
    /// Whether the token can be renewed.
    pub renewable: bool,
    /// Whether this is a batch token, whose entry is contained in the token instead of being
    /// stored.
    pub is_batch: bool,
    /// The salted ID (HMAC) of the parent token, with which this one is revoked. Empty for an
    /// orphan.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub parent: String,
    /// The ID of the token's entity. Empty if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub entity_id: String,
    /// The networks from which the token may be used. Empty allows all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bound_cidrs: Vec<IpNet>,
    /// The token role that the token was created with.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// The data that the auth method needs for renewals. For a wrapping token, the mount that
    /// produced its response.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub internal: BTreeMap<String, String>,
    /// For an imported token, the group aliases that its login had. A renewal keeps the entity in
    /// the external groups with these aliases, but never adds it to one.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_aliases: Vec<String>,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl TokenEntry {
    /// What a system record says about the token.
    pub(crate) fn to_name(&self) -> TokenName {
        TokenName {
            accessor: self.accessor.clone(),
            path: self.path.clone(),
            entity_id: self.entity_id.clone(),
        }
    }

    /// Whether the token has the `root` policy.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.policies.iter().any(|policy| policy == ROOT_POLICY)
    }

    /// If this is the wrapping token of a request that a control group holds, the ID of the
    /// requester's entity.
    pub(crate) fn requester_id(&self) -> Option<&str> {
        if self.policies != [WRAPPING_POLICY] {
            return None;
        }
        self.internal.get(REQUESTER_KEY).map(String::as_str)
    }

    pub(crate) fn set_requester_id(&mut self, entity_id: &str) {
        self.internal
            .insert(REQUESTER_KEY.to_owned(), entity_id.to_owned());
    }

    /// The other entities that created this token or an ancestor, and so may hold it.
    pub(crate) fn creator_ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.internal.get(CREATORS_KEY);
        ids.into_iter().flat_map(|ids| ids.split(','))
    }

    pub(crate) fn record_creator(&mut self, creator: &Self) {
        let mut ids: Vec<_> = creator.creator_ids().collect();
        let id = creator.entity_id.as_str();
        if !id.is_empty() && id != self.entity_id && !ids.contains(&id) {
            ids.push(id);
        }
        ids.truncate(MAX_CREATORS);
        if !ids.is_empty() {
            self.internal.insert(CREATORS_KEY.to_owned(), ids.join(","));
        }
    }

    /// The storage path of the record of the request that this token holds, if it holds one.
    pub(crate) fn held_request_path(&self) -> Option<String> {
        let folder = held_requests_folder(&self.namespace, self.requester_id()?);
        Some(format!("{folder}/{}", self.accessor))
    }

    /// Whether the token has expired.
    #[must_use]
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= now_ms
    }

    /// Whether this is a batch token issued before `import` began, for example under an earlier
    /// import that was never activated. Discarding that import could not delete batch tokens, and
    /// their policy names must not grant the policies of the same names in the new import.
    pub(crate) fn is_invalidated_by(&self, import: &ImportState) -> bool {
        self.is_batch && self.issued_ms < import.began_ms
    }

    /// Whether the token may be used from `address`.
    #[must_use]
    pub fn allows_address(&self, address: IpAddr) -> bool {
        let networks = &self.bound_cidrs;
        networks.is_empty() || networks.iter().any(|network| network.contains(&address))
    }

    /// The remaining TTL in seconds. 0 if the token never expires.
    #[must_use]
    pub fn ttl_left(&self, now_ms: u64) -> u64 {
        self.expires_ms.saturating_sub(now_ms) / 1000
    }

    pub(super) fn to_json(&self) -> Result<Vec<u8>, Failure> {
        serde_json::to_vec(self)
            .map_err(|_| Failure::Internal("failed to encode a token entry as JSON".to_owned()))
    }

    /// Sets the expiry to `ttl` seconds after `now`. A `ttl` of 0 means that the token never
    /// expires.
    pub(crate) fn set_ttl(&mut self, ttl: u64, now: UnixMillis) {
        self.ttl = ttl;
        self.expires_ms = match ttl {
            0 => 0,
            ttl => (now + Duration::from_secs(ttl)).0,
        };
    }
}

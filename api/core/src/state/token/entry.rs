//! What is stored of a token, and for how long it is valid.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::IpNet;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::ROOT_POLICY;
use crate::state::{import_state::ImportState, namespaces::Namespace};

/// What is stored of a token. The token itself is not.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TokenEntry {
    /// Layout of this.
    pub(crate) version: u32,
    /// Names the token without giving it away; empty for batch tokens.
    pub accessor: String,
    /// Sorted policy names.
    pub policies: Vec<String>,
    /// Where it was made: whose policies and entity it names.
    #[serde(skip_serializing_if = "Namespace::is_root")]
    pub namespace: Namespace,
    /// Full path that made it.
    pub path: String,
    /// For people.
    pub display_name: String,
    /// What its maker said of it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub metadata: BTreeMap<String, String>,
    /// Milliseconds since the Unix epoch.
    pub issued_ms: u64,
    /// Seconds for which it was valid at first; 0: it never expires.
    pub creation_ttl: u64,
    /// Seconds that it got last.
    pub ttl: u64,
    /// Milliseconds since the Unix epoch; 0: never.
    pub expires_ms: u64,
    /// Milliseconds since the Unix epoch; 0: never.
    #[serde(skip_serializing_if = "is_zero")]
    pub renewed_ms: u64,
    /// Seconds that renewing can make it; 0: as the mount says.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_ttl: u64,
    /// The same, whatever else is said; 0: none.
    #[serde(skip_serializing_if = "is_zero")]
    pub explicit_max_ttl: u64,
    /// Seconds that each renewal gives; 0: it is not periodic.
    #[serde(skip_serializing_if = "is_zero")]
    pub period: u64,
    /// Requests left; 0: any number.
    #[serde(skip_serializing_if = "is_zero")]
    pub num_uses: u64,
    /// Whether it can be renewed.
    pub renewable: bool,
    /// Not stored: the token itself says all this.
    pub is_batch: bool,
    /// Id of the token that it ends with; empty: an orphan.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub parent: String,
    /// Whose it is; empty: nobody's.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub entity_id: String,
    /// Networks it may be used from; none: all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub bound_cidrs: Vec<IpNet>,
    /// Token role it was made by.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub role: String,
    /// What the auth method wants to know when it is renewed. Of a wrapping token: which mount produced its response.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub internal: BTreeMap<String, String>,
    /// Of an imported token: the group aliases of its login. A renewal keeps the entity in their groups, but adds it to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub group_aliases: Vec<String>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde calls it so")]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl TokenEntry {
    /// Whether it carries the policy that may do everything.
    #[must_use]
    pub fn is_root(&self) -> bool {
        self.policies.iter().any(|policy| policy == ROOT_POLICY)
    }

    /// Whether its time is over.
    #[must_use]
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms != 0 && self.expires_ms <= now_ms
    }

    /// Whether it is a batch token from before `import`, such as from a rehearsal. No discard can delete one, and its policy names must
    /// not select the imported policies.
    pub(crate) fn is_invalidated_by(&self, import: &ImportState) -> bool {
        self.is_batch && self.issued_ms < import.began_ms
    }

    /// Whether it may be used from `address`.
    #[must_use]
    pub fn allows_address(&self, address: IpAddr) -> bool {
        let networks = &self.bound_cidrs;
        networks.is_empty() || networks.iter().any(|network| network.contains(&address))
    }

    /// Seconds left; 0: it never expires.
    #[must_use]
    pub fn ttl_left(&self, now_ms: u64) -> u64 {
        self.expires_ms.saturating_sub(now_ms) / 1000
    }

    /// Gives it `ttl` seconds from now on; 0: for ever.
    pub(crate) fn set_ttl(&mut self, ttl: u64, now_ms: u64) {
        self.ttl = ttl;
        self.expires_ms = match ttl {
            0 => 0,
            ttl => now_ms.saturating_add(ttl.saturating_mul(1000)),
        };
    }
}

/// RFC 3339; `None` for 0.
pub(crate) fn format_timestamp(ms: u64) -> Option<String> {
    let ms = i64::try_from(ms).ok().filter(|ms| *ms > 0)?;
    Timestamp::from_millisecond(ms)
        .ok()
        .map(|time| time.to_string())
}

//! Rate limit quotas and lease count quotas.
//!
//! Invariants
//! - Without quotas, the cost to a request is one check of an empty list.
//! - A request is compared only with the quotas of its own mount and path, and of its enclosing
//!   namespaces.
//! - Each node counts the requests that it handles, in bounded memory. An IPv6 /64 network is one
//!   client address.
//! - A rate limit's counts and blocks last until that quota itself changes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::{Duration, Instant},
};

use moka::{policy::EvictionPolicy, sync::Cache};
use parking_lot::Mutex;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Failure, Feature, Seconds, StoredRecord, time::UnixMillis};

use super::namespaces::Namespace;
use crate::message::{client::client_network, rate_limit_decision::RateLimitDecision};

/// The maximum number of clients that are tracked. The least recently seen one is evicted.
const MAX_CLIENTS: u64 = 100_000;

/// All quotas as they are stored, and this node's counters.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quotas {
    pub(crate) config: QuotaConfig,
    /// The rate limit quotas, by name.
    #[serde(rename = "rates")]
    pub(crate) rate_limits: BTreeMap<String, RateLimitQuota>,
    /// The lease count quotas, by name.
    #[serde(rename = "counts")]
    pub(crate) lease_counts: BTreeMap<String, LeaseCountQuota>,
    /// This node's counters and lookup indexes, which are not stored.
    #[serde(skip)]
    pub(super) counters: QuotaCounters,
}

impl StoredRecord for Quotas {
    const FOLDER: &str = "quotas";
}

/// The global quota configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct QuotaConfig {
    /// Whether requests that a rate limit quota rejects are audited.
    pub(crate) enable_rate_limit_audit_logging: bool,
    /// Whether responses include headers with the rate limit and the number of remaining requests.
    pub(crate) enable_rate_limit_response_headers: bool,
    /// Paths that are exempt from rate limit quotas, relative to the root namespace. A trailing `*`
    /// matches a prefix.
    pub(crate) rate_limit_exempt_paths: Vec<String>,
    /// Additional paths that are exempt from rate limit quotas, relative to the root namespace. A
    /// trailing `*` matches a prefix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) absolute_rate_limit_exempt_paths: Vec<String>,
}

/// Vault's defaults, which exempt the endpoints for status, unsealing and root token generation.
impl Default for QuotaConfig {
    fn default() -> Self {
        let exempt = [
            "sys/generate-recovery-token/attempt",
            "sys/generate-recovery-token/update",
            "sys/generate-root/attempt",
            "sys/generate-root/update",
            "sys/health",
            "sys/seal-status",
            "sys/unseal",
        ];
        Self {
            enable_rate_limit_audit_logging: false,
            enable_rate_limit_response_headers: false,
            rate_limit_exempt_paths: exempt.map(str::to_owned).to_vec(),
            absolute_rate_limit_exempt_paths: Vec::new(),
        }
    }
}

/// The requests or leases that a quota applies to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaScope {
    #[serde(default, skip_serializing_if = "Namespace::is_root")]
    pub(crate) namespace: Namespace,
    /// The accessor of the mount, so that its quotas follow a remount and stop applying when the
    /// mount is disabled. Empty for the whole namespace.
    pub(crate) mount: String,
    /// The path relative to the mount. A trailing `*` matches a prefix, and an empty path matches
    /// everything.
    #[serde(rename = "inside")]
    pub(crate) relative_path: String,
    /// Restricts the quota to logins with this role. Empty for all requests.
    pub(crate) role: String,
}

/// Limits the number of requests that a client may send.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RateLimitQuota {
    pub(crate) scope: QuotaScope,
    /// The number of requests allowed per `interval`.
    pub(crate) rate: f64,
    pub(crate) interval: Seconds,
    /// How long a client that exceeds the rate is blocked.
    pub(crate) block_interval: Seconds,
    /// Whether a quota for a whole namespace also applies to its descendants.
    pub(crate) inheritable: bool,
    #[serde(default, skip_serializing_if = "RateLimitGrouping::is_ip")]
    pub(crate) group_by: RateLimitGrouping,
    /// The rate of requests without an entity. `None` unless requests are grouped by entity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secondary_rate: Option<f64>,
}

/// Which requests share a rate limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RateLimitGrouping {
    #[default]
    Ip,
    None,
    EntityThenIp,
    EntityThenNone,
}

impl RateLimitGrouping {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        serde_json::from_value(name.into()).ok()
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Ip => "ip",
            Self::None => "none",
            Self::EntityThenIp => "entity_then_ip",
            Self::EntityThenNone => "entity_then_none",
        }
    }

    pub(crate) fn is_by_entity(self) -> bool {
        matches!(self, Self::EntityThenIp | Self::EntityThenNone)
    }

    fn is_ip(&self) -> bool {
        *self == Self::Ip
    }
}

/// The sender of a request.
#[derive(Clone, Copy)]
pub(crate) struct RateLimitClient<'a> {
    pub(crate) address: IpAddr,
    /// Empty without a valid token, or if the token has no entity.
    pub(crate) entity_id: &'a str,
}

/// Requests that are counted together.
#[derive(PartialEq, Eq, Hash)]
enum RateLimitGroup {
    Address(IpAddr),
    Entity(String),
    Shared,
}

impl RateLimitQuota {
    fn group_and_rate(&self, client: RateLimitClient<'_>) -> (RateLimitGroup, f64) {
        if self.group_by.is_by_entity() && !client.entity_id.is_empty() {
            return (
                RateLimitGroup::Entity(client.entity_id.to_owned()),
                self.rate,
            );
        }
        let group = match self.group_by {
            RateLimitGrouping::Ip | RateLimitGrouping::EntityThenIp => {
                RateLimitGroup::Address(client_network(client.address))
            }
            RateLimitGrouping::None | RateLimitGrouping::EntityThenNone => RateLimitGroup::Shared,
        };
        (group, self.secondary_rate.unwrap_or(self.rate))
    }
}

/// Limits the number of leases.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseCountQuota {
    pub(crate) scope: QuotaScope,
    pub(crate) max_leases: usize,
    /// Whether a quota for a whole namespace also applies to its descendants.
    pub(crate) inheritable: bool,
}

/// This node's request counts.
struct RateLimitCounters {
    /// By the name and revision of the quota, and by group.
    windows: Cache<(String, u64, RateLimitGroup), Arc<Mutex<RateLimitWindow>>>,
    /// For each quota, the log index at which this node first saw its present settings.
    revisions: HashMap<String, u64>,
}

impl Default for RateLimitCounters {
    fn default() -> Self {
        Self {
            windows: Cache::builder()
                .max_capacity(MAX_CLIENTS)
                .eviction_policy(EvictionPolicy::lru())
                .build(),
            revisions: HashMap::new(),
        }
    }
}

impl RateLimitCounters {
    fn revision(&self, name: &str) -> u64 {
        self.revisions.get(name).copied().unwrap_or_default()
    }
}

#[derive(Default)]
pub(super) struct QuotaCounters {
    requests: OnceLock<RateLimitCounters>,
    /// The lease count of each quota. It is locked during a recount, so that concurrent requests
    /// share one recount.
    pub(super) leases: OnceLock<HashMap<String, tokio::sync::Mutex<Option<CachedLeaseCount>>>>,
    rate_quota_index: OnceLock<QuotaIndex>,
    lease_quota_index: OnceLock<QuotaIndex>,
}

/// The quotas of one type, by the accessor of their mount or, if they have none, the path of their
/// namespace.
#[derive(Default)]
pub(super) struct QuotaIndex(HashMap<String, QuotaIndexEntry>);

/// The quotas of one mount or namespace.
#[derive(Default)]
struct QuotaIndexEntry {
    /// The quota names by role, then by the path inside the mount without a trailing `*`.
    names: HashMap<String, HashMap<String, Vec<String>>>,
    /// The lengths of these paths.
    path_lengths: BTreeSet<usize>,
}

impl QuotaIndex {
    fn new<'q>(scopes: impl Iterator<Item = (&'q String, &'q QuotaScope)>) -> Self {
        let mut index = Self::default();
        for (name, scope) in scopes {
            let key = match scope.mount.as_str() {
                "" => scope.namespace.path(),
                accessor => accessor,
            };
            let entry = index.0.entry(key.to_owned()).or_default();
            let prefix = scope
                .relative_path
                .strip_suffix('*')
                .unwrap_or(&scope.relative_path);
            entry.path_lengths.insert(prefix.len());
            let names_by_path = entry.names.entry(scope.role.clone()).or_default();
            let names = names_by_path.entry(prefix.to_owned()).or_default();
            names.push(name.clone());
        }
        index
    }

    /// Calls `visit` with the name of every quota that may apply to a request.
    pub(super) fn visit_candidates(
        &self,
        namespace: &Namespace,
        (mount_accessor, path, role): (&str, &str, &str),
        mut visit: impl FnMut(&str),
    ) {
        let namespace_path = namespace.path();
        let ancestor_paths = namespace_path
            .match_indices('/')
            .filter_map(|(index, _)| namespace_path.get(..=index));
        let keys = ancestor_paths
            .chain([""])
            .chain((!mount_accessor.is_empty()).then_some(mount_accessor));
        for entry in keys.filter_map(|key| self.0.get(key)) {
            let roles = [Some(""), (!role.is_empty()).then_some(role)];
            for names_by_path in roles.into_iter().filter_map(|role| entry.names.get(role?)) {
                let lengths = entry.path_lengths.range(..=path.len());
                let matched = lengths.filter_map(|len| names_by_path.get(path.get(..*len)?));
                for name in matched.flatten() {
                    visit(name);
                }
            }
        }
    }
}

impl std::fmt::Debug for QuotaCounters {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Counted")
    }
}

/// A client's requests in the current interval.
#[derive(Clone, Copy, Debug, Default)]
struct RateLimitWindow {
    started_at: UnixMillis,
    request_count: u64,
    blocked_until: UnixMillis,
}

/// The last known number of leases under a quota.
#[derive(Clone, Copy)]
pub(super) struct CachedLeaseCount {
    pub(super) count: usize,
    /// When the leases must be counted again.
    pub(super) valid_until: Instant,
}

/// How specific a quota's scope is. The greatest applies, and earlier fields weigh more.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct QuotaSpecificity {
    namespace_path_len: usize,
    has_role: bool,
    has_mount: bool,
    is_exact_path: bool,
    path_len: usize,
}

impl QuotaScope {
    /// The scope's specificity, if it applies to a request to `path` in the mount with this
    /// accessor.
    pub(super) fn specificity_for(
        &self,
        mount_accessor: &str,
        path: &str,
        role: &str,
    ) -> Option<QuotaSpecificity> {
        let is_exact = !self.relative_path.is_empty() && !self.relative_path.ends_with('*');
        let applies = (self.mount.is_empty() || self.mount == mount_accessor)
            && (self.role.is_empty() || self.role == role)
            && matches_path(&self.relative_path, path);
        let specificity = QuotaSpecificity {
            namespace_path_len: self.namespace.path().len(),
            has_role: !self.role.is_empty(),
            has_mount: !self.mount.is_empty(),
            is_exact_path: is_exact,
            path_len: self.relative_path.len(),
        };
        applies.then_some(specificity)
    }
}

/// Whether `path` matches `pattern`. A trailing `*` matches a prefix, and an empty pattern matches
/// everything.
pub(super) fn matches_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern.is_empty() || pattern == path.trim_end_matches('/'),
    }
}

impl Quotas {
    /// Rejects quotas that some node of a cluster at `feature_level` may be unable to read.
    pub(crate) fn require_level(&self, feature_level: u32) -> Result<(), Failure> {
        let is_grouped = self
            .rate_limits
            .values()
            .any(|quota| !quota.group_by.is_ip());
        Feature::QuotaGrouping.require_for("group_by", is_grouped, feature_level)
    }

    /// Continues the counts of the rate limits that the write at `mod_index` left unchanged.
    pub(super) fn inherit_counters(&self, previous: &Self, mod_index: u64) {
        let Some(inherited) = previous.counters.requests.get() else {
            return;
        };
        let revisions = self.rate_limits.iter().map(|(name, quota)| {
            if previous.rate_limits.get(name) == Some(quota) {
                (name.clone(), inherited.revision(name))
            } else {
                (name.clone(), mod_index)
            }
        });
        self.counters.requests.get_or_init(|| RateLimitCounters {
            windows: inherited.windows.clone(),
            revisions: revisions.collect(),
        });
    }

    /// Counts a request against the rate limit `name`.
    pub(super) fn count_against(
        &self,
        name: &str,
        quota: &RateLimitQuota,
        client: RateLimitClient<'_>,
        now: UnixMillis,
    ) -> RateLimitDecision {
        let counters = self
            .counters
            .requests
            .get_or_init(RateLimitCounters::default);
        let (group, rate) = quota.group_and_rate(client);
        let key = (name.to_owned(), counters.revision(name), group);
        let window = counters.windows.get_with(key, Arc::default);
        window.lock().count_request(quota, rate, now)
    }

    pub(super) fn rate_quota_index(&self) -> &QuotaIndex {
        let scopes = self
            .rate_limits
            .iter()
            .map(|(name, rate)| (name, &rate.scope));
        self.counters
            .rate_quota_index
            .get_or_init(|| QuotaIndex::new(scopes))
    }

    pub(super) fn lease_quota_index(&self) -> &QuotaIndex {
        let scopes = self
            .lease_counts
            .iter()
            .map(|(name, count)| (name, &count.scope));
        self.counters
            .lease_quota_index
            .get_or_init(|| QuotaIndex::new(scopes))
    }

    /// Whether the mount with this accessor has a role-specific rate limit, so that a login's role
    /// must be resolved.
    pub(crate) fn needs_login_role(&self, accessor: &str) -> bool {
        let entry = self.rate_quota_index().0.get(accessor);
        entry.is_some_and(|entry| entry.names.keys().any(|role| !role.is_empty()))
    }
}

impl RateLimitWindow {
    fn count_request(
        &mut self,
        quota: &RateLimitQuota,
        rate: f64,
        now: UnixMillis,
    ) -> RateLimitDecision {
        let interval = Duration::from_secs(quota.interval.0.max(1));
        // If the clock was set back, shift the window so that the client need not wait for the
        // clock to catch up. A backward step of up to one interval is ignored, because concurrent
        // requests are counted out of order.
        if now + interval < self.started_at {
            self.blocked_until =
                self.blocked_until - self.started_at.saturating_duration_since(now);
            self.started_at = now;
        }
        if now >= self.started_at + interval {
            self.started_at = now;
            self.request_count = 0;
        }

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rate is positive, and the cast saturates for a large one"
        )]
        let limit = (rate.round() as u64).max(1);
        let secs_until = |end: UnixMillis| end.0.saturating_sub(now.0).div_ceil(1000);
        let is_blocked = now < self.blocked_until;
        let is_rejected = is_blocked || self.request_count >= limit;
        if !is_rejected {
            self.request_count += 1;
        } else if !is_blocked {
            self.blocked_until = now + Duration::from_secs(quota.block_interval.0);
        }

        let window_end = self.started_at + interval;
        RateLimitDecision {
            is_rejected,
            sends_headers: false,
            limit,
            remaining: if is_rejected {
                0
            } else {
                limit - self.request_count
            },
            reset_secs: secs_until(if self.request_count < limit && is_rejected {
                self.blocked_until
            } else {
                window_end.max(self.blocked_until)
            }),
        }
    }
}

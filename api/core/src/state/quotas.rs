//! Quotas: how many requests a client may send in a time, and how many tokens a mount may have given out.
//!
//! Invariants
//! - Without a quota this costs a request one check of an empty list.
//! - A request is compared only with the quotas of its own mount and path, and of the namespaces around it.
//! - Clients are counted by address, on the node that they ask, in bounded memory; an IPv6 network of 64 bits is one client.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock},
    time::Instant,
};

use moka::sync::Cache;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Seconds, StoredRecord};

use super::namespaces::Namespace;
use crate::message::rate_limit_decision::RateLimitDecision;

/// All quotas, as they are stored, and what was counted for them on this node since they were read.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quotas {
    pub(crate) config: QuotaConfig,
    pub(crate) rates: BTreeMap<String, RateLimitQuota>,
    pub(crate) counts: BTreeMap<String, LeaseCountQuota>,
    #[serde(skip)]
    pub(super) counted: QuotaCounters,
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
    /// Paths that are exempt from rate limit quotas, relative to the root namespace. A trailing `*` matches a prefix.
    pub(crate) rate_limit_exempt_paths: Vec<String>,
    /// Additional paths that are exempt from rate limit quotas, relative to the root namespace. A trailing `*` matches a prefix.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) absolute_rate_limit_exempt_paths: Vec<String>,
}

/// Vault's. A node never limits who asks how it is.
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

/// Where a quota counts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct QuotaScope {
    #[serde(default, skip_serializing_if = "Namespace::is_root")]
    pub(crate) namespace: Namespace,
    /// Accessor of the mount, so that it keeps its quotas when it moves and takes them along when it goes; empty: all of the namespace.
    pub(crate) mount: String,
    /// Inside the mount; with a `*` at the end, all that begins so; empty: everywhere.
    pub(crate) inside: String,
    /// For logins with this role only; empty: for all.
    pub(crate) role: String,
}

/// How many requests a client may send.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RateLimitQuota {
    pub(crate) scope: QuotaScope,
    /// In each interval.
    pub(crate) rate: f64,
    pub(crate) interval: Seconds,
    /// For so long a client that has sent too many gets nothing.
    pub(crate) block_interval: Seconds,
    /// Whether a quota for a whole namespace counts in those below it too.
    pub(crate) inheritable: bool,
}

/// How many leases there may be.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct LeaseCountQuota {
    pub(crate) scope: QuotaScope,
    pub(crate) max_leases: usize,
    /// Whether a quota for a whole namespace counts in those below it too.
    pub(crate) inheritable: bool,
}

/// By quota and address.
type ClientWindows = Cache<(String, IpAddr), Arc<Mutex<RateLimitWindow>>>;

#[derive(Default)]
pub(super) struct QuotaCounters {
    pub(super) clients: OnceLock<ClientWindows>,
    /// By quota. Locked while they are counted, so that concurrent requests do it once.
    pub(super) leases: OnceLock<HashMap<String, tokio::sync::Mutex<Option<CachedLeaseCount>>>>,
    rate_index: OnceLock<QuotaIndex>,
    count_index: OnceLock<QuotaIndex>,
}

/// The quotas of one type, by the accessor of their mount or, if they have none, the path of their namespace.
#[derive(Default)]
pub(super) struct QuotaIndex(HashMap<String, QuotaIndexEntry>);

/// The quotas of one mount or namespace.
#[derive(Default)]
struct QuotaIndexEntry {
    /// Their names by role, and then by the path inside the mount, without a final `*`.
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
            let prefix = scope.inside.strip_suffix('*').unwrap_or(&scope.inside);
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
        (mount, path, role): (&str, &str, &str),
        mut visit: impl FnMut(&str),
    ) {
        let namespace_path = namespace.path();
        let ancestor_paths = namespace_path
            .match_indices('/')
            .filter_map(|(index, _)| namespace_path.get(..=index));
        let keys = ancestor_paths
            .chain([""])
            .chain((!mount.is_empty()).then_some(mount));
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

/// What a client has sent in an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RateLimitWindow {
    started_ms: u64,
    request_count: u64,
    blocked_until_ms: u64,
}

/// Leases of a quota.
#[derive(Clone, Copy)]
pub(super) struct CachedLeaseCount {
    pub(super) count: usize,
    /// Then they are counted again.
    pub(super) valid_until: Instant,
}

impl QuotaScope {
    /// How specific it is, if it counts for a request to `path` inside the mount with this accessor.
    pub(super) fn specificity_for(
        &self,
        mount: &str,
        path: &str,
        role: &str,
    ) -> Option<(usize, bool, bool, bool, usize)> {
        let is_exact = !self.inside.is_empty() && !self.inside.ends_with('*');
        let applies = (self.mount.is_empty() || self.mount == mount)
            && (self.role.is_empty() || self.role == role)
            && matches_path(&self.inside, path);
        let specificity = (
            self.namespace.path().len(),
            !self.role.is_empty(),
            !self.mount.is_empty(),
            is_exact,
            self.inside.len(),
        );
        applies.then_some(specificity)
    }
}

/// Whether `path` is what `pattern` says: the same; with a `*` at the end, beginning so; anything for nothing.
pub(super) fn matches_path(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(prefix) => path.starts_with(prefix),
        None => pattern.is_empty() || pattern == path.trim_end_matches('/'),
    }
}

impl Quotas {
    pub(super) fn rate_index(&self) -> &QuotaIndex {
        let scopes = self.rates.iter().map(|(name, rate)| (name, &rate.scope));
        self.counted
            .rate_index
            .get_or_init(|| QuotaIndex::new(scopes))
    }

    pub(super) fn count_index(&self) -> &QuotaIndex {
        let scopes = self.counts.iter().map(|(name, count)| (name, &count.scope));
        self.counted
            .count_index
            .get_or_init(|| QuotaIndex::new(scopes))
    }

    /// Whether it must be known which role a login to the mount with this accessor is for.
    pub(crate) fn needs_login_role(&self, accessor: &str) -> bool {
        let entry = self.rate_index().0.get(accessor);
        entry.is_some_and(|entry| entry.names.keys().any(|role| !role.is_empty()))
    }
}

impl RateLimitWindow {
    pub(super) fn count_request(
        &mut self,
        rate: &RateLimitQuota,
        now_ms: u64,
    ) -> RateLimitDecision {
        let interval_ms = rate.interval.0.saturating_mul(1000).max(1000);
        // The clock was set back: nobody is to wait until it has caught up. Less than an interval is requests that overtake each other.
        if now_ms.saturating_add(interval_ms) < self.started_ms {
            self.blocked_until_ms = self
                .blocked_until_ms
                .saturating_sub(self.started_ms - now_ms);
            self.started_ms = now_ms;
        }
        if now_ms >= self.started_ms.saturating_add(interval_ms) {
            (self.started_ms, self.request_count) = (now_ms, 0);
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rate is positive, and a cast of a large one gives the largest number"
        )]
        let limit = (rate.rate.round() as u64).max(1);
        let secs_until = |end_ms: u64| end_ms.saturating_sub(now_ms).div_ceil(1000);
        let is_blocked = now_ms < self.blocked_until_ms;
        let is_rejected = is_blocked || self.request_count >= limit;
        if !is_rejected {
            self.request_count += 1;
        } else if !is_blocked {
            self.blocked_until_ms =
                now_ms.saturating_add(rate.block_interval.0.saturating_mul(1000));
        }
        let window_end_ms = self.started_ms.saturating_add(interval_ms);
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
                self.blocked_until_ms
            } else {
                window_end_ms.max(self.blocked_until_ms)
            }),
        }
    }
}

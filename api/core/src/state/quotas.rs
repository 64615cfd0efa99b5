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
use strongroom_kit::{Kept, Seconds};

use super::namespaces::Namespace;
use crate::message::verdict::Verdict;

/// All quotas, as they are stored, and what was counted for them on this node since they were read.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quotas {
    pub(crate) config: Config,
    pub(crate) rates: BTreeMap<String, Rate>,
    pub(crate) counts: BTreeMap<String, Count>,
    #[serde(skip)]
    pub(super) counted: Counted,
}

impl Kept for Quotas {
    const FOLDER: &str = "quotas";
}

/// The global quota configuration.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Config {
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
impl Default for Config {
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
pub(crate) struct Scope {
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
pub(crate) struct Rate {
    pub(crate) scope: Scope,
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
pub(crate) struct Count {
    pub(crate) scope: Scope,
    pub(crate) max_leases: usize,
    /// Whether a quota for a whole namespace counts in those below it too.
    pub(crate) inheritable: bool,
}

/// By quota and address.
type Clients = Cache<(String, IpAddr), Arc<Mutex<Window>>>;

#[derive(Default)]
pub(super) struct Counted {
    pub(super) clients: OnceLock<Clients>,
    /// By quota. Locked while they are counted, so that concurrent requests do it once.
    pub(super) leases: OnceLock<HashMap<String, tokio::sync::Mutex<Option<Leases>>>>,
    rate_index: OnceLock<Index>,
    count_index: OnceLock<Index>,
}

/// The quotas of one type, by the accessor of their mount or, if they have none, the path of their namespace.
#[derive(Default)]
pub(super) struct Index(HashMap<String, Place>);

/// The quotas of one mount or namespace.
#[derive(Default)]
struct Place {
    /// Their names by role, and then by the path inside the mount, without a final `*`.
    names: HashMap<String, HashMap<String, Vec<String>>>,
    /// The lengths of these paths.
    lengths: BTreeSet<usize>,
}

impl Index {
    fn new<'q>(scopes: impl Iterator<Item = (&'q String, &'q Scope)>) -> Self {
        let mut index = Self::default();
        for (name, scope) in scopes {
            let key = match scope.mount.as_str() {
                "" => scope.namespace.path(),
                accessor => accessor,
            };
            let place = index.0.entry(key.to_owned()).or_default();
            let start = scope.inside.strip_suffix('*').unwrap_or(&scope.inside);
            place.lengths.insert(start.len());
            let of_role = place.names.entry(scope.role.clone()).or_default();
            let names = of_role.entry(start.to_owned()).or_default();
            names.push(name.clone());
        }
        index
    }

    /// Calls `visit` with the name of every quota that may apply to a request.
    pub(super) fn candidates(
        &self,
        namespace: &Namespace,
        (mount, path, role): (&str, &str, &str),
        mut visit: impl FnMut(&str),
    ) {
        let full = namespace.path();
        let around = full
            .match_indices('/')
            .filter_map(|(at, _)| full.get(..=at));
        let keys = around
            .chain([""])
            .chain((!mount.is_empty()).then_some(mount));
        for place in keys.filter_map(|key| self.0.get(key)) {
            let roles = [Some(""), (!role.is_empty()).then_some(role)];
            for of_role in roles.into_iter().filter_map(|role| place.names.get(role?)) {
                let lengths = place.lengths.range(..=path.len());
                let found = lengths.filter_map(|len| of_role.get(path.get(..*len)?));
                for name in found.flatten() {
                    visit(name);
                }
            }
        }
    }
}

impl std::fmt::Debug for Counted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Counted")
    }
}

/// What a client has sent in an interval.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Window {
    began_ms: u64,
    sent: u64,
    blocked_until_ms: u64,
}

/// Leases of a quota.
#[derive(Clone, Copy)]
pub(super) struct Leases {
    pub(super) count: usize,
    /// Then they are counted again.
    pub(super) until: Instant,
}

impl Scope {
    /// How specific it is, if it counts for a request to `path` inside the mount with this accessor.
    pub(super) fn holds(
        &self,
        mount: &str,
        path: &str,
        role: &str,
    ) -> Option<(usize, bool, bool, bool, usize)> {
        let is_exact = !self.inside.is_empty() && !self.inside.ends_with('*');
        let holds = (self.mount.is_empty() || self.mount == mount)
            && (self.role.is_empty() || self.role == role)
            && is_at(&self.inside, path);
        let order = (
            self.namespace.path().len(),
            !self.role.is_empty(),
            !self.mount.is_empty(),
            is_exact,
            self.inside.len(),
        );
        holds.then_some(order)
    }
}

/// Whether `path` is what `pattern` says: the same; with a `*` at the end, beginning so; anything for nothing.
pub(super) fn is_at(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => pattern.is_empty() || pattern == path.trim_end_matches('/'),
    }
}

impl Quotas {
    pub(super) fn rate_index(&self) -> &Index {
        let scopes = self.rates.iter().map(|(name, rate)| (name, &rate.scope));
        self.counted.rate_index.get_or_init(|| Index::new(scopes))
    }

    pub(super) fn count_index(&self) -> &Index {
        let scopes = self.counts.iter().map(|(name, count)| (name, &count.scope));
        self.counted.count_index.get_or_init(|| Index::new(scopes))
    }

    /// Whether it must be known which role a login to the mount with this accessor is for.
    pub(crate) fn ask_for_role(&self, accessor: &str) -> bool {
        let place = self.rate_index().0.get(accessor);
        place.is_some_and(|place| place.names.keys().any(|role| !role.is_empty()))
    }
}

impl Window {
    pub(super) fn count(&mut self, rate: &Rate, now_ms: u64) -> Verdict {
        let interval = rate.interval.0.saturating_mul(1000).max(1000);
        // The clock was set back: nobody is to wait until it has caught up. Less than an interval is requests that overtake each other.
        if now_ms.saturating_add(interval) < self.began_ms {
            self.blocked_until_ms = self.blocked_until_ms.saturating_sub(self.began_ms - now_ms);
            self.began_ms = now_ms;
        }
        if now_ms >= self.began_ms.saturating_add(interval) {
            (self.began_ms, self.sent) = (now_ms, 0);
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a rate is positive, and a cast of a large one gives the largest number"
        )]
        let limit = (rate.rate.round() as u64).max(1);
        let until = |end_ms: u64| end_ms.saturating_sub(now_ms).div_ceil(1000);
        let is_blocked = now_ms < self.blocked_until_ms;
        let is_refused = is_blocked || self.sent >= limit;
        if !is_refused {
            self.sent += 1;
        } else if !is_blocked {
            self.blocked_until_ms =
                now_ms.saturating_add(rate.block_interval.0.saturating_mul(1000));
        }
        let more_at = self.began_ms.saturating_add(interval);
        Verdict {
            is_refused,
            is_shown: false,
            limit,
            remaining: if is_refused { 0 } else { limit - self.sent },
            reset: until(if self.sent < limit && is_refused {
                self.blocked_until_ms
            } else {
                more_at.max(self.blocked_until_ms)
            }),
        }
    }
}

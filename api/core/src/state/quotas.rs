//! Quotas: how many requests a client may send in a time, and how many tokens a mount may have given out.
//!
//! Invariants
//! - Without a quota this costs a request one check of an empty list.
//! - A request is compared only with the quotas of its own mount and path, and of the namespaces around it.
//! - Clients are counted by address, on the node that they ask, in bounded memory; an IPv6 network of 64 bits is one client.
//! - Of several quotas for a path the most specific counts, and no other.
//! - A caller that may change quotas is never kept from it by one.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock, PoisonError},
    time::{Duration, Instant},
};

use metrics::{counter, describe_counter};
use moka::{policy::EvictionPolicy, sync::Cache};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Kept, Seconds};

use super::{
    mounts::{Mount, MountTable},
    namespaces::Namespace,
    token::LEASES,
};
use crate::{
    message::{client::source, error::ApiError, verdict::Verdict},
    storage::Storage,
};

/// Clients that are counted at a time; whoever has not come for the longest time is forgotten.
const MAX_CLIENTS: u64 = 100_000;
/// Leases are counted at most so often, and for this part of the time.
const COUNT_EVERY: Duration = Duration::from_secs(1);
const COUNT_SHARE: u32 = 20;
/// Where quotas are changed.
const OWN: &str = "sys/quotas/";

/// All quotas, as they are stored, and what was counted for them on this node since they were read.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Quotas {
    pub(crate) config: Config,
    pub(crate) rates: BTreeMap<String, Rate>,
    pub(crate) counts: BTreeMap<String, Count>,
    #[serde(skip)]
    counted: Counted,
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
struct Counted {
    clients: OnceLock<Clients>,
    /// By quota. Locked while they are counted, so that concurrent requests do it once.
    leases: OnceLock<HashMap<String, tokio::sync::Mutex<Option<Leases>>>>,
    rate_index: OnceLock<Index>,
    count_index: OnceLock<Index>,
}

/// The quotas of one type, by the accessor of their mount or, if they have none, the path of their namespace.
#[derive(Default)]
struct Index(HashMap<String, Place>);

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
    fn candidates(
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
struct Window {
    began_ms: u64,
    sent: u64,
    blocked_until_ms: u64,
}

/// Leases of a quota.
#[derive(Clone, Copy)]
struct Leases {
    count: usize,
    /// Then they are counted again.
    until: Instant,
}

impl Scope {
    /// How specific it is, if it counts for a request to `path` inside the mount with this accessor.
    fn holds(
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
fn is_at(pattern: &str, path: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => path.starts_with(start),
        None => pattern.is_empty() || pattern == path.trim_end_matches('/'),
    }
}

impl Quotas {
    /// The name and the quota that counts in `namespace`, of `all`. `scope` also says whether one is inheritable.
    fn nearest<'q, T>(
        (all, index): (&'q BTreeMap<String, T>, &Index),
        scope: impl Fn(&'q T) -> (&'q Scope, bool),
        (mounts, namespace): (&MountTable, &Namespace),
        (mount, path, role): (&str, &str, &str),
    ) -> Option<(&'q String, &'q T)> {
        let holding = |name: &str| {
            let (name, quota) = all.get_key_value(name)?;
            let (scope, inheritable) = scope(quota);
            let order = scope.holds(mount, path, role)?;
            let own = &scope.namespace;
            let reaches = own == namespace
                || (inheritable && own.contains(namespace) && mounts.is_alive(own));
            reaches.then_some((order, name))
        };
        let mut nearest = None;
        index.candidates(namespace, (mount, path, role), |name| {
            nearest = holding(name).max(nearest);
        });
        all.get_key_value(nearest?.1)
    }

    fn rate_index(&self) -> &Index {
        let scopes = self.rates.iter().map(|(name, rate)| (name, &rate.scope));
        self.counted.rate_index.get_or_init(|| Index::new(scopes))
    }

    fn count_index(&self) -> &Index {
        let scopes = self.counts.iter().map(|(name, count)| (name, &count.scope));
        self.counted.count_index.get_or_init(|| Index::new(scopes))
    }

    /// Whether it must be known which role a login to this mount is for.
    pub(crate) fn ask_for_role(&self, mount: &Mount) -> bool {
        let place = self.rate_index().0.get(&mount.accessor);
        place.is_some_and(|place| place.names.keys().any(|role| !role.is_empty()))
    }

    /// Counts a request by the client at `address` to `path`, which lies at `inside` of `mount`.
    pub(crate) fn count_request(
        &self,
        mounts: &MountTable,
        address: IpAddr,
        (path, mount, inside, role): (&str, &str, &str, &str),
        now_ms: u64,
    ) -> Option<Verdict> {
        let absolute = &self.config.absolute_rate_limit_exempt_paths;
        let mut exempt = self.config.rate_limit_exempt_paths.iter().chain(absolute);
        if path.starts_with(OWN)
            || exempt.any(|exempt| !exempt.is_empty() && is_at(exempt.trim_matches('/'), path))
        {
            return None;
        }
        let (name, rate) = Self::nearest(
            (&self.rates, self.rate_index()),
            |rate| (&rate.scope, rate.inheritable),
            (mounts, mounts.namespace_of(path)),
            (mount, inside, role),
        )?;
        let clients = self.counted.clients.get_or_init(|| {
            Cache::builder()
                .max_capacity(MAX_CLIENTS)
                .eviction_policy(EvictionPolicy::lru())
                .build()
        });
        let client = (name.clone(), source(address));
        let window = clients.get_with(client, Arc::default);
        let mut window = window.lock().unwrap_or_else(PoisonError::into_inner);
        let verdict = window.count(rate, now_ms);
        drop(window);
        if verdict.is_refused {
            count_violation(RATE_VIOLATIONS, name);
        }
        Some(Verdict {
            is_shown: self.config.enable_rate_limit_response_headers,
            ..verdict
        })
    }

    /// Refuses another lease under `mount`, where a request to `path` would make one, if there are as many as there may be. Counted now
    /// and then, and what was given out here since: in a cluster there may be some more.
    pub(crate) async fn admit_lease(
        &self,
        storage: &Storage,
        mounts: &MountTable,
        mount: &Mount,
        path: &str,
    ) -> Result<(), ApiError> {
        let asked = (mount.accessor.as_str(), "", "");
        let found = Self::nearest(
            (&self.counts, self.count_index()),
            |count| (&count.scope, count.inheritable),
            (mounts, &mount.namespace),
            asked,
        );
        let Some((name, quota)) = found else {
            return Ok(());
        };
        let all = self.counted.leases.get_or_init(|| {
            let names = self.counts.keys().cloned();
            names.map(|name| (name, None.into())).collect()
        });
        let Some(leases) = all.get(name) else {
            return Ok(());
        };
        let mut leases = leases.lock().await;
        let now = Instant::now();
        let known = match leases.filter(|known| now < known.until) {
            Some(known) => known,
            None => {
                let under = quota.scope.path(mounts).unwrap_or_default();
                let folder = match under.trim_end_matches('/') {
                    "" => LEASES.to_owned(),
                    under => format!("{LEASES}/{under}"),
                };
                let count = storage.count(&folder, quota.max_leases).await?;
                let pause = (now.elapsed() * COUNT_SHARE).max(COUNT_EVERY);
                Leases {
                    count,
                    until: Instant::now() + pause,
                }
            }
        };
        if known.count >= quota.max_leases {
            *leases = Some(known);
            counter!("strongroom.refused_total", "why" => "leases").increment(1);
            count_violation(LEASE_VIOLATIONS, name);
            return Err(ApiError::RateLimited(format!(
                "request path {path:?}: lease count quota exceeded"
            )));
        }
        let count = known.count + 1;
        *leases = Some(Leases { count, ..known });
        Ok(())
    }
}

const RATE_VIOLATIONS: &str = "vault.quota.rate_limit.violation";
const LEASE_VIOLATIONS: &str = "vault.quota.lease_count.violation";

fn count_violation(metric: &'static str, quota: &str) {
    static DESCRIBED: std::sync::Once = std::sync::Once::new();
    DESCRIBED.call_once(|| {
        describe_counter!(RATE_VIOLATIONS, "Requests rejected by a rate limit quota");
        describe_counter!(LEASE_VIOLATIONS, "Requests rejected by a lease count quota");
    });
    counter!(metric, "name" => quota.to_owned()).increment(1);
}

impl Scope {
    /// The path as operators write it; `None`: its mount or namespace is gone.
    pub(crate) fn path(&self, mounts: &MountTable) -> Option<String> {
        if self.mount.is_empty() {
            return mounts
                .is_alive(&self.namespace)
                .then(|| self.namespace.path().to_owned());
        }
        let mount = mounts
            .with_accessor(&self.mount)
            .filter(|mount| !mount.tainted)?;
        Some(format!("{}{}", mount.path, self.inside))
    }
}

impl Window {
    fn count(&mut self, rate: &Rate, now_ms: u64) -> Verdict {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn rate(mount: &str, inside: &str, role: &str, rate: f64) -> Rate {
        Rate {
            scope: Scope {
                namespace: Namespace::default(),
                mount: mount.to_owned(),
                inside: inside.to_owned(),
                role: role.to_owned(),
            },
            rate,
            interval: Seconds(10),
            block_interval: Seconds(0),
            inheritable: false,
        }
    }

    #[test]
    fn the_most_specific_quota_counts() {
        let rates = [
            ("all", rate("", "", "", 1.0)),
            ("kv", rate("kv_1", "", "", 2.0)),
            ("data", rate("kv_1", "data/*", "", 3.0)),
            ("team", rate("kv_1", "data/team/*", "", 4.0)),
            ("app", rate("kv_1", "data/app", "", 5.0)),
            ("role", rate("auth_1", "", "web", 6.0)),
        ];
        let quotas = Quotas {
            rates: rates.map(|(name, rate)| (name.to_owned(), rate)).into(),
            ..Quotas::default()
        };
        for (path, mount, inside, role, want) in [
            ("kv/data/app", "kv_1", "data/app", "", Some(5)),
            ("kv/data/app/x", "kv_1", "data/app/x", "", Some(3)),
            ("kv/data/team/x", "kv_1", "data/team/x", "", Some(4)),
            ("kv/metadata/", "kv_1", "metadata/", "", Some(2)),
            ("pki/issue/x", "pki_1", "issue/x", "", Some(1)),
            ("auth/ar/login", "auth_1", "login", "web", Some(6)),
            ("auth/ar/login", "auth_1", "login", "other", Some(1)),
            (
                "sys/quotas/rate-limit/all",
                "system_1",
                "quotas/rate-limit/all",
                "",
                None,
            ),
            (
                "sys/generate-root/attempt",
                "system_1",
                "generate-root/attempt",
                "",
                None,
            ),
        ] {
            let verdict = quotas.count_request(
                &MountTable::default(),
                [10, 0, 0, 1].into(),
                (path, mount, inside, role),
                0,
            );
            assert_eq!(verdict.map(|verdict| verdict.limit), want, "{path} {role}");
        }
    }

    #[test]
    fn a_request_is_compared_with_few_of_many_quotas() {
        let mut rates = BTreeMap::from([("all".to_owned(), rate("", "", "", 1.0))]);
        for n in 100..300 {
            let mut of_namespace = rate("", "", "", 1.0);
            of_namespace.scope.namespace =
                Namespace::default().child(&format!("n{n}"), n.to_string());
            rates.extend([
                (format!("namespace {n}"), of_namespace),
                (format!("mount {n}"), rate(&format!("m{n}"), "", "", 1.0)),
                (
                    format!("path {n}"),
                    rate("m100", &format!("{n}/*"), "", 1.0),
                ),
                (format!("role {n}"), rate("m100", "", &n.to_string(), 1.0)),
            ]);
        }
        let quotas = Quotas {
            rates,
            ..Quotas::default()
        };
        let namespace = Namespace::default().child("n101", "101".to_owned());
        let (index, mut compared) = (quotas.rate_index(), Vec::new());
        index.candidates(&namespace, ("m100", "102/x", "103"), |name| {
            compared.push(name.to_owned());
        });
        let want = ["namespace 101", "all", "mount 100", "path 102", "role 103"];
        assert_eq!(compared, want);
    }

    #[test]
    fn clients_have_their_own_intervals_and_are_blocked_for_a_while() {
        let mut limited = rate("", "", "", 2.0);
        limited.block_interval = Seconds(15);
        let quotas = Quotas {
            rates: [("all".to_owned(), limited)].into(),
            ..Quotas::default()
        };
        // Last byte of the address, seconds, and: refused, left, seconds until there are more.
        for (client, at, want) in [
            (1, 0, (false, 1, 10)),
            (1, 1, (false, 0, 9)),
            (2, 2, (false, 1, 10)),
            (1, 4, (true, 0, 15)),
            (1, 12, (true, 0, 7)),
            (2, 12, (false, 1, 10)),
            (1, 19, (false, 1, 3)),
            // A clock that was an hour ahead is put right.
            (3, 3600, (false, 1, 10)),
            (3, 3600, (false, 0, 10)),
            (3, 3600, (true, 0, 15)),
            (3, 20, (true, 0, 15)),
            (3, 35, (false, 1, 10)),
        ] {
            let asked = ("kv/a", "kv_1", "a", "");
            let verdict = quotas.count_request(
                &MountTable::default(),
                [10, 0, 0, client].into(),
                asked,
                1_000_000 + at * 1000,
            );
            let verdict = verdict.unwrap();
            let got = (verdict.is_refused, verdict.remaining, verdict.reset);
            assert_eq!(got, want, "{client} at {at} s");
        }
    }
}

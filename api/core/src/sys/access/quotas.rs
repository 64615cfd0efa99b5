//! `sys/quotas`: how many requests a client may send in a time, and how many leases there may be.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Change, Data, Endpoint, Failure, Feature, Keys, Name, Seconds, Unsupported, delete, fields,
    list, read, write,
};

use crate::{
    message::path::check_reachable,
    state::{
        mounts::MountTable,
        quotas::{Config, Count, Quotas, Rate, Scope},
    },
    sys::{At, Sys},
};

/// Quotas of a kind: all are stored in one record.
const MAX_QUOTAS: usize = 1000;
const ABSOLUTE: &str = "absolute_rate_limit_exempt_paths";
/// Clients send back the `type` that they have read.
const TYPE: Unsupported = Unsupported::ignored("type", "the path determines the type of a quota");

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("quotas/config",             config,        "Reads the global quota configuration").gives::<Config>(),
        write ("quotas/config",             change_config, "Updates the global quota configuration"),
        list  ("quotas/rate-limit",         rates,         "Lists the rate limit quotas"),
        read  ("quotas/rate-limit/{name}",  rate,          "Reads a rate limit quota"),
        write ("quotas/rate-limit/{name}",  set_rate,      "Creates or replaces a rate limit quota").unsupported(&[TYPE.default_is("rate-limit")]),
        delete("quotas/rate-limit/{name}",  drop_rate,     "Deletes a rate limit quota"),
        list  ("quotas/lease-count",        counts,        "Lists the lease count quotas"),
        read  ("quotas/lease-count/{name}", count,         "Reads a lease count quota"),
        write ("quotas/lease-count/{name}", set_count,     "Creates or replaces a lease count quota").unsupported(&[TYPE.default_is("lease-count")]),
        delete("quotas/lease-count/{name}", drop_count,    "Deletes a lease count quota"),
    ]
}

async fn stored(cx: At<'_>) -> Result<Quotas, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

async fn mounts(cx: At<'_>) -> Result<Arc<MountTable>, Failure> {
    let core = cx.engine.core()?;
    Ok(core.mounts().current(core.storage()).await?)
}

async fn config(cx: At<'_>, (): ()) -> Result<Data<Map<String, Value>>, Failure> {
    let mut config = fields::json(&stored(cx).await?.config)?;
    // It is not stored while it is empty.
    config.entry(ABSOLUTE).or_insert(json!([]));
    Ok(Data(config))
}

async fn change_config(cx: At<'_>, change: Change<Config>) -> Result<(), Failure> {
    let mut quotas = stored(cx).await?;
    quotas.config = change.onto(Some(quotas.config.clone()))?;
    let is_set = !quotas.config.absolute_rate_limit_exempt_paths.is_empty();
    Feature::VaultSettings.require_for(ABSOLUTE, is_set, cx.store.feature_level())?;
    cx.store.put("", &quotas)
}

/// Where a quota for `path` and `role` counts.
fn scope(mounts: &MountTable, path: &str, role: &str) -> Result<Scope, Failure> {
    let refused = |why: String| Err(Failure::BadRequest(why));
    let path = path.trim_matches('/');
    if let Err(why) = check_reachable(path) {
        return refused(format!("a quota's path {why}"));
    }
    let no_auth = |path: &str| {
        format!("a quota with a role needs the path of an auth method, which {path:?} is not")
    };
    let folder = [path, "/"].concat();
    let namespace = mounts.namespace_of(&folder).clone();
    if path.is_empty() || namespace.path() == folder {
        return if role.is_empty() {
            Ok(Scope {
                namespace,
                ..Scope::default()
            })
        } else {
            refused(no_auth(""))
        };
    }
    let found = mounts.route(path).filter(|(mount, _)| !mount.tainted);
    let Some((mount, inside)) = found else {
        return refused(format!("invalid mount path \"{path}/\""));
    };
    if !role.is_empty() {
        let tells = mount.engine().is_some_and(|engine| engine.tells_roles());
        if !mount.is_auth() {
            return refused(no_auth(&mount.path));
        }
        if !tells {
            return refused(format!(
                "the auth method at {:?} has no roles that a quota could name",
                mount.path
            ));
        }
    }
    Ok(Scope {
        namespace,
        mount: mount.accessor.clone(),
        inside: inside.to_owned(),
        role: role.to_owned(),
    })
}

/// Adds a quota to `all`, and takes out those of mounts that are gone.
fn add<T>(
    all: &mut BTreeMap<String, T>,
    scope: impl Fn(&T) -> &Scope,
    mounts: &MountTable,
    (name, quota): (String, T),
) -> Result<(), Failure> {
    all.retain(|known, other| *known != name && scope(other).path(mounts).is_some());
    let mut others = all.iter();
    if let Some((other, _)) = others.find(|(_, other)| scope(other) == scope(&quota)) {
        return Err(Failure::BadRequest(format!(
            "the quota {other:?} already covers the same requests"
        )));
    }
    if all.len() >= MAX_QUOTAS {
        return Err(Failure::BadRequest(format!(
            "cannot create more than {MAX_QUOTAS} quotas of one type"
        )));
    }
    all.insert(name, quota);
    Ok(())
}

/// Names of quotas whose mounts are there.
fn names<'q, T: 'q>(
    all: &'q BTreeMap<String, T>,
    scope: impl Fn(&T) -> &Scope,
    mounts: &MountTable,
) -> Result<Data<Keys>, Failure> {
    let there = all
        .iter()
        .filter(|(_, quota)| scope(quota).path(mounts).is_some());
    Keys::of(there.map(|(name, _)| name.clone()).collect())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct NewRate {
    /// The name of the quota.
    name: String,
    /// The namespace, mount, or path within a mount that the quota applies to. A trailing `*` matches a prefix within a mount. Empty
    /// means a global quota.
    path: String,
    /// The number of requests that one client address may send per `interval`. Must be positive.
    rate: f64,
    /// The period over which requests are counted.
    #[schemars(extend("default" = 1))]
    interval: Seconds,
    /// How long all requests of a client are rejected after it exceeds the rate. 0 disables blocking.
    block_interval: Seconds,
    /// Limits the quota to logins with this role of the auth method in `path`. Empty means all requests.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants. Defaults to true for a global quota, and to false otherwise.
    inheritable: Option<bool>,
    /// How requests are grouped for counting. Only grouping by client address is supported.
    #[schemars(extend("enum" = ["ip"], "default" = "ip"))]
    group_by: String,
    /// Must be 0. It applies only to grouping by entity, which is not supported.
    secondary_rate: f64,
}

impl NewRate {
    fn check_grouping(&self) -> Result<(), Failure> {
        Err(Failure::BadRequest(match self.group_by.as_str() {
            "" | "ip" if self.secondary_rate == 0.0 => return Ok(()),
            "" | "ip" => "secondary_rate needs a group_by that groups by entity".to_owned(),
            mode @ ("none" | "entity_then_ip" | "entity_then_none") => {
                format!("grouping mode {mode:?} is not supported; requests are grouped by \"ip\"")
            }
            mode => format!("invalid grouping mode {mode:?}"),
        }))
    }
}

#[derive(Serialize, JsonSchema)]
struct ShownRate {
    /// Always `rate-limit`.
    r#type: &'static str,
    /// The name of the quota.
    name: String,
    /// The namespace, mount, or path within a mount that the quota applies to. A trailing `*` matches a prefix within a mount. Empty
    /// means a global quota.
    path: String,
    /// The number of requests that one client address may send per `interval`. Must be positive.
    rate: f64,
    /// The period over which requests are counted, in seconds.
    interval: Seconds,
    /// How long all requests of a client are rejected after it exceeds the rate, in seconds. 0 disables blocking.
    block_interval: Seconds,
    /// Limits the quota to logins with this role of the auth method in `path`. Empty means all requests.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants.
    inheritable: bool,
    /// How requests are grouped for counting. Always `ip`.
    group_by: &'static str,
    /// Always 0, because grouping by entity is not supported.
    secondary_rate: u8,
}

async fn rates(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    names(
        &stored(cx).await?.rates,
        |rate| &rate.scope,
        &*mounts(cx).await?,
    )
}

async fn rate(cx: At<'_>, Name { name }: Name) -> Result<Data<ShownRate>, Failure> {
    let mounts = mounts(cx).await?;
    let found = mounts.quotas.1.rates.get(&name).cloned();
    let found = found.ok_or(Failure::NotFound)?;
    let path = found.scope.path(&mounts);
    Ok(Data(ShownRate {
        r#type: "rate-limit",
        name,
        path: path.ok_or(Failure::NotFound)?,
        rate: found.rate,
        interval: found.interval,
        block_interval: found.block_interval,
        group_by: "ip",
        secondary_rate: 0,
        role: found.scope.role,
        inheritable: found.inheritable,
    }))
}

async fn set_rate(cx: At<'_>, new: NewRate) -> Result<(), Failure> {
    let (mut quotas, mounts) = (stored(cx).await?, mounts(cx).await?);
    add_rate(&mut quotas, &mounts, new)?;
    cx.store.put("", &quotas)
}

/// Checks `new` and adds it to `quotas`.
pub(crate) fn add_rate(
    quotas: &mut Quotas,
    mounts: &MountTable,
    new: NewRate,
) -> Result<(), Failure> {
    if !new.rate.is_finite() || new.rate <= 0.0 {
        return Err(Failure::bad("'rate' is invalid"));
    }
    new.check_grouping()?;
    let scope = scope(mounts, &new.path, &new.role)?;
    let rate = Rate {
        inheritable: new.inheritable.unwrap_or(scope == Scope::default()),
        scope,
        rate: new.rate,
        interval: Seconds(new.interval.or(1)),
        block_interval: new.block_interval,
    };
    let named = (new.name, rate);
    add(&mut quotas.rates, |rate| &rate.scope, mounts, named)
}

async fn drop_rate(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    let mut quotas = stored(cx).await?;
    if quotas.rates.remove(&name).is_some() {
        cx.store.put("", &quotas)?;
    }
    Ok(())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct NewCount {
    /// The name of the quota.
    name: String,
    /// The namespace or mount that the quota applies to. Empty means a global quota.
    path: String,
    /// The maximum number of leases. Must be positive. A cluster can exceed it for about a second.
    max_leases: usize,
    /// Must be empty: lease count quotas for a role are not supported.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants. Defaults to true for a global quota, and to false otherwise.
    inheritable: Option<bool>,
}

#[derive(Serialize, JsonSchema)]
struct ShownCount {
    /// Always `lease-count`.
    r#type: &'static str,
    /// The name of the quota.
    name: String,
    /// The namespace or mount that the quota applies to. Empty means a global quota.
    path: String,
    /// The maximum number of leases.
    max_leases: usize,
    /// Always empty: lease count quotas for a role are not supported.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants.
    inheritable: bool,
}

async fn counts(cx: At<'_>, (): ()) -> Result<Data<Keys>, Failure> {
    names(
        &stored(cx).await?.counts,
        |count| &count.scope,
        &*mounts(cx).await?,
    )
}

async fn count(cx: At<'_>, Name { name }: Name) -> Result<Data<ShownCount>, Failure> {
    let mounts = mounts(cx).await?;
    let found = mounts.quotas.1.counts.get(&name).cloned();
    let found = found.ok_or(Failure::NotFound)?;
    let path = found.scope.path(&mounts);
    Ok(Data(ShownCount {
        r#type: "lease-count",
        name,
        path: path.ok_or(Failure::NotFound)?,
        max_leases: found.max_leases,
        role: found.scope.role,
        inheritable: found.inheritable,
    }))
}

async fn set_count(cx: At<'_>, new: NewCount) -> Result<(), Failure> {
    let (mut quotas, mounts) = (stored(cx).await?, mounts(cx).await?);
    add_count(&mut quotas, &mounts, new)?;
    cx.store.put("", &quotas)
}

/// Checks `new` and adds it to `quotas`.
pub(crate) fn add_count(
    quotas: &mut Quotas,
    mounts: &MountTable,
    new: NewCount,
) -> Result<(), Failure> {
    if new.max_leases == 0 {
        return Err(Failure::bad("'max_leases' is invalid"));
    }
    if !new.role.is_empty() {
        return Err(Failure::bad("role is not supported for lease count quotas"));
    }
    let scope = scope(mounts, &new.path, "")?;
    if !scope.inside.is_empty() {
        return Err(Failure::bad(
            "the path of a lease count quota must be a namespace or a mount, not a path within a mount",
        ));
    }
    let count = Count {
        inheritable: new.inheritable.unwrap_or(scope == Scope::default()),
        scope,
        max_leases: new.max_leases,
    };
    let named = (new.name, count);
    add(&mut quotas.counts, |count| &count.scope, mounts, named)
}

async fn drop_count(cx: At<'_>, Name { name }: Name) -> Result<(), Failure> {
    let mut quotas = stored(cx).await?;
    if quotas.counts.remove(&name).is_some() {
        cx.store.put("", &quotas)?;
    }
    Ok(())
}

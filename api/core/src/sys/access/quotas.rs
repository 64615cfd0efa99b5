//! `sys/quotas`: the endpoints for rate limit quotas and lease count quotas.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, KeyList, NamePath, PartialUpdate, Seconds, UnsupportedField,
    delete, fields, list, read, write,
};
use strongroom_responses::quotas::{LeaseCountQuotaResponse, RateLimitQuotaResponse};

use crate::{
    message::path::validate_path,
    state::{
        mounts::MountTable,
        quotas::{
            LeaseCountQuota, QuotaConfig, QuotaScope, Quotas, RateLimitGrouping, RateLimitQuota,
        },
    },
    sys::{Sys, SysContext},
};

/// The limit per quota type. All quotas are stored in one record under the empty name, which every
/// node caches with the mount table.
const MAX_QUOTAS: usize = 1000;
const ABSOLUTE_EXEMPT_PATHS_FIELD: &str = "absolute_rate_limit_exempt_paths";
/// Ignored, because clients that update a quota send back the `type` that a read returned.
const IGNORED_TYPE_FIELD: UnsupportedField =
    UnsupportedField::ignored("type", "the path determines the type of a quota");

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        read  ("quotas/config",             read_config,        "Reads the global quota configuration").response_schema::<QuotaConfig>(),
        write ("quotas/config",             update_config,      "Updates the global quota configuration"),
        list  ("quotas/rate-limit",         list_rate_limits,   "Lists the rate limit quotas"),
        read  ("quotas/rate-limit/{name}",  read_rate_limit,    "Reads a rate limit quota"),
        write ("quotas/rate-limit/{name}",  write_rate_limit,   "Creates or replaces a rate limit quota").unsupported(&[IGNORED_TYPE_FIELD.with_default("rate-limit")]),
        delete("quotas/rate-limit/{name}",  delete_rate_limit,  "Deletes a rate limit quota"),
        list  ("quotas/lease-count",        list_lease_counts,  "Lists the lease count quotas"),
        read  ("quotas/lease-count/{name}", read_lease_count,   "Reads a lease count quota"),
        write ("quotas/lease-count/{name}", write_lease_count,  "Creates or replaces a lease count quota").unsupported(&[IGNORED_TYPE_FIELD.with_default("lease-count")]),
        delete("quotas/lease-count/{name}", delete_lease_count, "Deletes a lease count quota"),
    ]
}

async fn load_quotas(cx: SysContext<'_>) -> Result<Quotas, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

async fn read_config(cx: SysContext<'_>, (): ()) -> Result<Data<Map<String, Value>>, Failure> {
    let mut config = fields::to_object(&load_quotas(cx).await?.config)?;
    // The field is not serialized while it is empty.
    config
        .entry(ABSOLUTE_EXEMPT_PATHS_FIELD)
        .or_insert(json!([]));
    Ok(Data(config))
}

async fn update_config(
    cx: SysContext<'_>,
    change: PartialUpdate<QuotaConfig>,
) -> Result<(), Failure> {
    let mut quotas = load_quotas(cx).await?;
    quotas.config = change.apply_to(Some(quotas.config.clone()))?;
    let is_set = !quotas.config.absolute_rate_limit_exempt_paths.is_empty();
    Feature::VaultSettings.require_for(
        ABSOLUTE_EXEMPT_PATHS_FIELD,
        is_set,
        cx.store.feature_level(),
    )?;
    cx.store.put("", &quotas)
}

/// Resolves a quota's `path` and `role` to the scope that it applies to.
fn resolve_scope(mounts: &MountTable, path: &str, role: &str) -> Result<QuotaScope, Failure> {
    let refused = |reason: String| Err(Failure::BadRequest(reason));
    let path = path.trim_matches('/');
    if let Err(reason) = validate_path(path) {
        return refused(format!("a quota's path {reason}"));
    }

    let not_auth_message = |path: &str| {
        format!("a quota with a role needs the path of an auth method, which {path:?} is not")
    };
    let folder = [path, "/"].concat();
    let namespace = mounts.namespace_of(&folder).clone();
    if path.is_empty() || namespace.path() == folder {
        return if role.is_empty() {
            Ok(QuotaScope {
                namespace,
                ..QuotaScope::default()
            })
        } else {
            refused(not_auth_message(""))
        };
    }

    let route = mounts.route(path).filter(|(mount, _)| !mount.tainted);
    let Some((mount, relative_path)) = route else {
        return refused(format!("invalid mount path \"{path}/\""));
    };
    if !role.is_empty() {
        let has_roles = mount
            .engine()
            .is_some_and(|engine| engine.has_role_resolver());
        if !mount.is_auth() {
            return refused(not_auth_message(&mount.path));
        }
        if !has_roles {
            return refused(format!(
                "the auth method at {:?} has no roles that a quota could name",
                mount.path
            ));
        }
    }

    Ok(QuotaScope {
        namespace,
        mount: mount.accessor.clone(),
        relative_path: relative_path.to_owned(),
        role: role.to_owned(),
    })
}

/// Inserts or replaces a quota, and removes the quotas whose mounts no longer exist.
fn insert_quota<T>(
    quotas: &mut BTreeMap<String, T>,
    scope_of: impl Fn(&T) -> &QuotaScope,
    mounts: &MountTable,
    (name, quota): (String, T),
) -> Result<(), Failure> {
    quotas.retain(|existing_name, other| {
        *existing_name != name && scope_of(other).path(mounts).is_some()
    });
    let mut others = quotas.iter();
    if let Some((other, _)) = others.find(|(_, other)| scope_of(other) == scope_of(&quota)) {
        return Err(Failure::BadRequest(format!(
            "the quota {other:?} already covers the same requests"
        )));
    }
    if quotas.len() >= MAX_QUOTAS {
        return Err(Failure::BadRequest(format!(
            "cannot create more than {MAX_QUOTAS} quotas of one type"
        )));
    }
    quotas.insert(name, quota);
    Ok(())
}

/// Lists the quotas whose mounts still exist.
fn quota_names<'q, T: 'q>(
    quotas: &'q BTreeMap<String, T>,
    scope_of: impl Fn(&T) -> &QuotaScope,
    mounts: &MountTable,
) -> Result<Data<KeyList>, Failure> {
    let live = quotas
        .iter()
        .filter(|(_, quota)| scope_of(quota).path(mounts).is_some());
    KeyList::or_not_found(live.map(|(name, _)| name.clone()).collect())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteRateLimitQuotaRequest {
    /// The name of the quota.
    name: String,
    /// The namespace, mount, or path within a mount that the quota applies to. A trailing `*`
    /// matches a prefix within a mount. Empty means a global quota.
    path: String,
    /// The number of requests that one group of clients may send per `interval`. Must be positive.
    rate: f64,
    /// The period over which requests are counted.
    #[schemars(extend("default" = 1))]
    interval: Seconds,
    /// How long all requests of a client are rejected after it exceeds the rate. 0 disables
    /// blocking.
    block_interval: Seconds,
    /// Limits the quota to logins with this role of the auth method in `path`. Empty means all
    /// requests.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants. Defaults to true for a
    /// global quota, and to false otherwise.
    inheritable: Option<bool>,
    /// Which requests share the rate: those of one client address, all, or those of one entity.
    /// Requests without an entity are then grouped by address, or all together.
    #[schemars(extend("enum" = ["ip", "none", "entity_then_ip", "entity_then_none"], "default" = "ip"))]
    group_by: String,
    /// With grouping by entity, the rate for requests that have no entity. 0 uses `rate`.
    secondary_rate: f64,
}

impl WriteRateLimitQuotaRequest {
    fn grouping(&self) -> Result<RateLimitGrouping, Failure> {
        match self.group_by.as_str() {
            "" => Ok(RateLimitGrouping::Ip),
            mode => RateLimitGrouping::from_name(mode)
                .ok_or_else(|| Failure::BadRequest(format!("invalid grouping mode {mode:?}"))),
        }
    }

    fn secondary_rate(&self, grouping: RateLimitGrouping) -> Result<Option<f64>, Failure> {
        if self.secondary_rate == 0.0 {
            return Ok(grouping.is_by_entity().then_some(self.rate));
        }
        if !grouping.is_by_entity() {
            return Err(Failure::bad_request(
                "secondary_rate needs a group_by that groups by entity",
            ));
        }
        if !self.secondary_rate.is_finite() || self.secondary_rate < 0.0 {
            return Err(Failure::bad_request("secondary_rate must be positive"));
        }
        Ok(Some(self.secondary_rate))
    }
}

async fn list_rate_limits(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    quota_names(
        &load_quotas(cx).await?.rate_limits,
        |rate| &rate.scope,
        &*cx.engine.core()?.mount_table().await?,
    )
}

async fn read_rate_limit(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<RateLimitQuotaResponse>, Failure> {
    let mounts = cx.engine.core()?.mount_table().await?;
    let quota = mounts.quotas().rate_limits.get(&name).cloned();
    let quota = quota.ok_or(Failure::NotFound)?;
    let path = quota.scope.path(&mounts);
    Ok(Data(RateLimitQuotaResponse {
        r#type: "rate-limit".to_owned(),
        name,
        path: path.ok_or(Failure::NotFound)?,
        rate: quota.rate,
        interval: quota.interval,
        block_interval: quota.block_interval,
        group_by: quota.group_by.name().to_owned(),
        secondary_rate: quota.secondary_rate.unwrap_or_default(),
        role: quota.scope.role,
        inheritable: quota.inheritable,
    }))
}

async fn write_rate_limit(
    cx: SysContext<'_>,
    params: WriteRateLimitQuotaRequest,
) -> Result<(), Failure> {
    let mut quotas = load_quotas(cx).await?;
    let mounts = cx.engine.core()?.mount_table().await?;
    add_rate_limit(&mut quotas, &mounts, params)?;
    quotas.require_level(cx.store.feature_level())?;
    cx.store.put("", &quotas)
}

/// Validates `params` and adds the quota to `quotas`.
pub(crate) fn add_rate_limit(
    quotas: &mut Quotas,
    mounts: &MountTable,
    params: WriteRateLimitQuotaRequest,
) -> Result<(), Failure> {
    if !params.rate.is_finite() || params.rate <= 0.0 {
        return Err(Failure::bad_request("'rate' is invalid"));
    }
    let group_by = params.grouping()?;
    let scope = resolve_scope(mounts, &params.path, &params.role)?;
    let rate = RateLimitQuota {
        inheritable: params.inheritable.unwrap_or(scope == QuotaScope::default()),
        scope,
        rate: params.rate,
        interval: Seconds(params.interval.or(1)),
        block_interval: params.block_interval,
        group_by,
        secondary_rate: params.secondary_rate(group_by)?,
    };
    let entry = (params.name, rate);
    insert_quota(&mut quotas.rate_limits, |rate| &rate.scope, mounts, entry)
}

async fn delete_rate_limit(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    let mut quotas = load_quotas(cx).await?;
    if quotas.rate_limits.remove(&name).is_some() {
        cx.store.put("", &quotas)?;
    }
    Ok(())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct WriteLeaseCountQuotaRequest {
    /// The name of the quota.
    name: String,
    /// The namespace or mount that the quota applies to. Empty means a global quota.
    path: String,
    /// The maximum number of leases. Must be positive. Leases are counted once a second, so a
    /// cluster can briefly exceed it.
    max_leases: usize,
    /// Must be empty: lease count quotas for a role are not supported.
    role: String,
    /// Whether a quota on a namespace also applies to its descendants. Defaults to true for a
    /// global quota, and to false otherwise.
    inheritable: Option<bool>,
}

async fn list_lease_counts(cx: SysContext<'_>, (): ()) -> Result<Data<KeyList>, Failure> {
    quota_names(
        &load_quotas(cx).await?.lease_counts,
        |count| &count.scope,
        &*cx.engine.core()?.mount_table().await?,
    )
}

async fn read_lease_count(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<LeaseCountQuotaResponse>, Failure> {
    let mounts = cx.engine.core()?.mount_table().await?;
    let quota = mounts.quotas().lease_counts.get(&name).cloned();
    let quota = quota.ok_or(Failure::NotFound)?;
    let path = quota.scope.path(&mounts);
    Ok(Data(LeaseCountQuotaResponse {
        r#type: "lease-count".to_owned(),
        name,
        path: path.ok_or(Failure::NotFound)?,
        max_leases: quota.max_leases,
        role: quota.scope.role,
        inheritable: quota.inheritable,
    }))
}

async fn write_lease_count(
    cx: SysContext<'_>,
    params: WriteLeaseCountQuotaRequest,
) -> Result<(), Failure> {
    let mut quotas = load_quotas(cx).await?;
    let mounts = cx.engine.core()?.mount_table().await?;
    add_lease_count(&mut quotas, &mounts, params)?;
    cx.store.put("", &quotas)
}

/// Validates `params` and adds the quota to `quotas`.
pub(crate) fn add_lease_count(
    quotas: &mut Quotas,
    mounts: &MountTable,
    params: WriteLeaseCountQuotaRequest,
) -> Result<(), Failure> {
    if params.max_leases == 0 {
        return Err(Failure::bad_request("'max_leases' is invalid"));
    }
    if !params.role.is_empty() {
        return Err(Failure::bad_request(
            "role is not supported for lease count quotas",
        ));
    }
    let scope = resolve_scope(mounts, &params.path, "")?;
    if !scope.relative_path.is_empty() {
        return Err(Failure::bad_request(
            "the path of a lease count quota must be a namespace or a mount, \
             not a path within a mount",
        ));
    }

    let count = LeaseCountQuota {
        inheritable: params.inheritable.unwrap_or(scope == QuotaScope::default()),
        scope,
        max_leases: params.max_leases,
    };
    let entry = (params.name, count);
    insert_quota(
        &mut quotas.lease_counts,
        |count| &count.scope,
        mounts,
        entry,
    )
}

async fn delete_lease_count(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<(), Failure> {
    let mut quotas = load_quotas(cx).await?;
    if quotas.lease_counts.remove(&name).is_some() {
        cx.store.put("", &quotas)?;
    }
    Ok(())
}

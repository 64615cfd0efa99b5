//! `sys/control-group`: reviewing and approving the requests that control groups hold.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_identity::ResolvedIdentity;
use strongroom_kit::{
    AuthRequirement, Capabilities, Data, Endpoint, Failure, Feature, KeyList, MountLookup,
    Operation, PartialUpdate, delete, encoding, list, read, time::rfc3339, write,
};
use strongroom_responses::control_groups::{
    ControlGroupApproval, ControlGroupAuthorization, ControlGroupEntity, ControlGroupFactor,
    ControlGroupInbox, ControlGroupRequest,
};

use crate::{
    state::{
        control_groups::{ControlGroupConfig, HeldRequest, enabled_identity},
        mounts::MountTable,
        namespaces::Namespace,
        token::{self, TokenEntry},
    },
    storage::Storage,
    sys::{Sys, SysContext},
};

/// The most requests in one response. `after` gives the next ones.
const MAX_LISTED_REQUESTS: usize = 1000;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write ("control-group/authorize", authorize,     "Approves a request that a control group holds").requires_feature(Feature::ControlGroups),
        write ("control-group/request",   read_request,  "Returns a held request and its approvals, without its secrets").read_only(),
        list  ("control-group/requests",  list_requests, "Lists up to 1,000 held requests that the caller has made or may approve").auth(AuthRequirement::AnyToken),
        read  ("config/control-group",    read_config,   "Reads the settings of control groups"),
        write ("config/control-group",    update_config, "Sets the longest time for which control groups hold a request").requires_feature(Feature::ControlGroups),
        delete("config/control-group",    delete_config, "Resets the settings of control groups"),
    ]
}

#[derive(Deserialize, JsonSchema)]
struct HeldRequestAccessor {
    /// The accessor of the request's wrapping token.
    accessor: String,
}

/// The caller, as one who looks at held requests.
struct RequestReviewer<'a> {
    cx: SysContext<'a>,
    storage: &'a Storage,
    mounts: Arc<MountTable>,
    /// The namespace of the caller's token.
    namespace: &'a Namespace,
    identity: Option<ResolvedIdentity>,
    /// Whether its policies allow `sys/control-group/authorize`.
    may_authorize: bool,
}

impl<'a> RequestReviewer<'a> {
    async fn new(cx: SysContext<'a>) -> Result<Self, Failure> {
        let caller = cx.engine.caller()?;
        let entry = &caller.cached_token.entry;
        let storage = cx.engine.core()?.storage();
        let mounts = cx.engine.mounts().await?;
        let identity =
            enabled_identity(storage, &mounts, &entry.namespace, &entry.entity_id).await?;
        Ok(Self {
            cx,
            storage,
            mounts,
            namespace: &entry.namespace,
            identity,
            may_authorize: caller.has_capabilities(
                &cx.engine.namespace,
                "sys/control-group/authorize",
                Operation::Write,
                Capabilities::UPDATE,
            ),
        })
    }

    /// The caller's identity, if it is in the same identity store as the requester of `entry`.
    fn identity_for(&self, entry: &TokenEntry) -> Option<&ResolvedIdentity> {
        (entry.namespace == *self.namespace).then_some(self.identity.as_ref()?)
    }

    async fn load(
        &self,
        namespace: &Namespace,
        accessor: &str,
    ) -> Result<Option<(TokenEntry, HeldRequest)>, Failure> {
        let Some(id) = token::id_for_accessor(self.storage, namespace, accessor).await? else {
            return Ok(None);
        };
        let Some(token::StoredToken { entry, .. }) = token::read(self.storage, &id).await? else {
            return Ok(None);
        };
        if !token::is_live(self.storage, &entry, self.cx.request.now_ms).await? {
            return Ok(None);
        }
        let held = HeldRequest::load(self.storage, &self.mounts, &entry).await?;
        Ok(held.map(|held| (entry, held)))
    }

    /// Finds a valid request. One that a token of the caller's namespace has sent to a descendant
    /// can be addressed in either.
    async fn find(&self, accessor: &str) -> Result<(TokenEntry, HeldRequest), Failure> {
        for namespace in [&self.cx.engine.namespace, self.namespace] {
            if let Some((entry, held)) = self.load(namespace, encoding::trimmed(accessor)).await?
                && self.is_in_scope(&entry)
            {
                self.require_valid(&entry, &held)?;
                return Ok((entry, held));
            }
        }
        Err(Failure::bad_request(
            "invalid accessor: no such request is held in this namespace; it may have been \
             executed or revoked, or have expired",
        ))
    }

    fn is_in_scope(&self, entry: &TokenEntry) -> bool {
        self.cx
            .engine
            .namespace
            .try_local_path(&entry.path)
            .is_some()
    }

    fn require_valid(&self, entry: &TokenEntry, held: &HeldRequest) -> Result<(), Failure> {
        let timeline = self.cx.engine.node.snapshots().timeline();
        held.require_valid(&self.mounts, &entry.path, timeline.as_deref())
    }

    fn has_in_inbox(&self, entry: &TokenEntry, held: &HeldRequest) -> bool {
        let is_involved = self.identity_for(entry).is_some_and(|identity| {
            held.is_requested_by(identity)
                || (self.may_authorize && held.accepts_approver(identity))
        });
        is_involved && self.is_in_scope(entry) && self.require_valid(entry, held).is_ok()
    }

    /// The accessors of all requests that tokens of the caller's namespace have made.
    async fn sorted_accessors(&self) -> Result<Vec<String>, Failure> {
        let requesters = self
            .namespace
            .storage_path(token::HELD_REQUESTS_FOLDER.to_owned());
        let mut accessors = Vec::new();
        for requester in self.storage.list(&requesters).await? {
            let folder =
                token::held_requests_folder(self.namespace, requester.trim_end_matches('/'));
            accessors.extend(self.storage.list(&folder).await?);
        }
        accessors.sort_unstable();
        Ok(accessors)
    }

    /// Omits AppRole's aliases, because a role ID is a credential.
    fn requester_aliases(&self, namespace: &Namespace, held: &HeldRequest) -> Vec<String> {
        let mounts = self.mounts.in_namespace(namespace);
        let aliases = held
            .requester
            .iter()
            .flat_map(|requester| &requester.entity.aliases);
        let described = aliases.filter_map(|(accessor, alias)| {
            let (path, kind) = MountLookup::by_accessor(&mounts, accessor)?;
            (kind != "approle").then(|| format!("{} ({path})", alias.name))
        });
        described.collect()
    }

    fn describe(&self, entry: &TokenEntry, held: HeldRequest) -> ControlGroupRequest {
        let identity = self.identity_for(entry);
        let factors = held.record.factors.iter().map(|factor| ControlGroupFactor {
            name: factor.name.clone(),
            group_names: factor.group_names.clone(),
            group_ids: factor.group_ids.clone(),
            approvals_required: factor.approvals,
            approvals_given: factor.given_by(&held.approvers),
        });
        let authorizations = held
            .approvers
            .iter()
            .map(|approver| ControlGroupAuthorization {
                entity_id: approver.entity.id.clone(),
                entity_name: approver.entity.name.clone(),
            });
        ControlGroupRequest {
            approved: held.is_approved(),
            factors: factors.collect(),
            authorizations: authorizations.collect(),
            can_authorize: identity.is_some_and(|identity| {
                self.may_authorize
                    && held.accepts_approver(identity)
                    && !held.is_approved_by(identity)
            }),
            is_own: identity.is_some_and(|identity| held.is_requested_by(identity)),
            requester_aliases: self.requester_aliases(&entry.namespace, &held),
            creation_time: rfc3339(entry.issued_ms),
            expire_time: rfc3339(entry.expires_ms),
            request_path: self.cx.engine.namespace.display_path(&entry.path),
            request_entity: ControlGroupEntity {
                id: entry.requester_id().unwrap_or_default().to_owned(),
                name: held
                    .requester
                    .map(|requester| requester.entity.name)
                    .unwrap_or_default(),
            },
            request_operation: held.record.operation,
            request_fields: held.record.field_names,
            request_data: held.record.plain_fields,
        }
    }
}

async fn authorize(
    cx: SysContext<'_>,
    params: HeldRequestAccessor,
) -> Result<Data<ControlGroupApproval>, Failure> {
    let reviewer = RequestReviewer::new(cx).await?;
    let (entry, mut held) = reviewer.find(&params.accessor).await?;
    let reason = match reviewer.identity_for(&entry) {
        Some(identity) if held.accepts_approver(identity) => {
            cx.engine
                .commit_with_response(held.approve(identity.clone())?);
            return Ok(Data(ControlGroupApproval {
                approved: held.is_approved(),
            }));
        }
        Some(identity) if held.is_requested_by(identity) => {
            "requesters cannot approve their own requests"
        }
        Some(_) => "the token's entity is in none of the groups that can approve this request",
        None => "an approver's token must have an entity in the requester's namespace",
    };
    Err(Failure::DeniedBecause(format!(
        "permission denied: {reason}"
    )))
}

async fn read_request(
    cx: SysContext<'_>,
    params: HeldRequestAccessor,
) -> Result<Data<ControlGroupRequest>, Failure> {
    let reviewer = RequestReviewer::new(cx).await?;
    let (entry, held) = reviewer.find(&params.accessor).await?;
    Ok(Data(reviewer.describe(&entry, held)))
}

async fn list_requests(cx: SysContext<'_>, (): ()) -> Result<Data<ControlGroupInbox>, Failure> {
    // No policy needs to allow the listing, but one can deny it.
    if cx.engine.caller()?.has_capabilities(
        &cx.engine.namespace,
        "sys/control-group/requests/",
        Operation::List,
        Capabilities::DENY,
    ) {
        return Err(Failure::permission_denied());
    }
    let reviewer = RequestReviewer::new(cx).await?;
    if reviewer.identity.is_none() {
        return Err(Failure::NotFound);
    }

    let page = cx.page()?;
    let mut key_info = BTreeMap::new();
    for accessor in reviewer.sorted_accessors().await? {
        if page.is_full(key_info.len()) || key_info.len() == MAX_LISTED_REQUESTS {
            break;
        }
        if accessor > page.after
            && let Some((entry, held)) = reviewer.load(reviewer.namespace, &accessor).await?
            && reviewer.has_in_inbox(&entry, &held)
        {
            key_info.insert(accessor, reviewer.describe(&entry, held));
        }
    }
    let Data(KeyList { keys }) = KeyList::or_not_found(key_info.keys().cloned().collect())?;
    Ok(Data(ControlGroupInbox { keys, key_info }))
}

async fn read_config(cx: SysContext<'_>, (): ()) -> Result<Data<ControlGroupConfig>, Failure> {
    Ok(Data(cx.store.get("").await?.unwrap_or_default()))
}

async fn update_config(
    cx: SysContext<'_>,
    change: PartialUpdate<ControlGroupConfig>,
) -> Result<(), Failure> {
    let current = cx.store.get::<ControlGroupConfig>("").await?;
    cx.store.put("", &change.apply_to(current)?)
}

async fn delete_config(cx: SysContext<'_>, (): ()) -> Result<(), Failure> {
    cx.store.remove::<ControlGroupConfig>("");
    Ok(())
}

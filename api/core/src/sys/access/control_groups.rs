//! `sys/control-group`: reviewing, approving and withdrawing the requests that control groups hold.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value};
use strongroom_identity::ResolvedIdentity;
use strongroom_kit::{
    AuthRequirement, Capabilities, Data, Endpoint, Failure, Feature, KeyList, MountLookup,
    Operation, PartialUpdate, cpu_pool::offload_if_heavy, delete, encoding, list, printable, read,
    time::rfc3339, write,
};
use strongroom_responses::{
    control_groups::{
        ControlGroupApproval, ControlGroupAuthorization, ControlGroupEntity, ControlGroupFactor,
        ControlGroupInbox, ControlGroupRequest,
    },
    phrases::INVALID_ACCESSOR,
};

use crate::{
    state::{
        control_groups::{
            ControlGroupConfig, HeldRequest, HeldRequestSecrets, enabled_identity,
            find_wrapping_token, visible_fields::visible_fields,
        },
        mounts::MountTable,
        namespaces::Namespace,
        token::{self, AuthenticatedCaller, CachedToken, TokenEntry},
    },
    storage::{Batch, Storage},
    sys::{MountEndpoints, Sys, SysContext},
};

/// The most requests in one response. `after` gives the next ones.
const MAX_LISTED_REQUESTS: usize = 1000;
/// Once a listing has read this many bytes of fields, it abridges the remaining requests.
const MAX_LISTED_FIELD_BYTES: usize = 1 << 20;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        write ("control-group/authorize", authorize,     "Approves a request that a control group holds").requires_feature(Feature::ControlGroups),
        write ("control-group/request",   read_request,  "Returns a held request and its approvals, without its secrets").read_only(),
        write ("control-group/complete",  complete,      "Executes an approved request of the caller's entity, and returns its response").auth(AuthRequirement::AnyToken),
        write ("control-group/withdraw",  withdraw,      "Deletes a held request of the caller's entity").auth(AuthRequirement::AnyToken),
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

pub(crate) fn invalid_accessor() -> Failure {
    Failure::BadRequest(format!(
        "{INVALID_ACCESSOR}: no such request is held in this namespace; it may have been executed \
         or revoked, or have expired"
    ))
}

/// No policy needs to allow the endpoints for the caller's own requests, but one can deny them.
pub(crate) fn is_denied(
    caller: &AuthenticatedCaller,
    namespace: &Namespace,
    endpoint: &str,
    operation: Operation,
) -> bool {
    let path = format!("sys/control-group/{endpoint}");
    caller.has_capabilities(namespace, &path, operation, Capabilities::DENY)
}

/// The caller, as one who looks at held requests.
struct RequestReviewer<'a> {
    cx: SysContext<'a>,
    storage: &'a Storage,
    mounts: Arc<MountTable>,
    token: &'a TokenEntry,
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
            token: entry,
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
        (entry.namespace == self.token.namespace).then_some(self.identity.as_ref()?)
    }

    async fn load(&self, accessor: &str) -> Result<Option<(CachedToken, HeldRequest)>, Failure> {
        let namespace = &self.cx.engine.namespace;
        let accessor = encoding::trimmed(accessor);
        let found = find_wrapping_token(self.storage, namespace, &self.token.namespace, accessor);
        let Some(wrapping) = found.await? else {
            return Ok(None);
        };
        if !token::is_live(self.storage, &wrapping.entry, self.cx.request.now_ms).await? {
            return Ok(None);
        }
        let held = HeldRequest::load(self.storage, &self.mounts, &wrapping.entry).await?;
        Ok(held.map(|held| (wrapping, held)))
    }

    /// Finds a valid request.
    async fn find(&self, accessor: &str) -> Result<(Arc<TokenEntry>, HeldRequest), Failure> {
        let (wrapping, held) = self.load(accessor).await?.ok_or_else(invalid_accessor)?;
        self.require_valid(&wrapping.entry, &held)?;
        Ok((wrapping.entry, held))
    }

    /// The wrapping token of a request of the caller's entity, for the endpoint `action`.
    async fn find_own(&self, accessor: &str, action: &str) -> Result<CachedToken, Failure> {
        let sys = self.cx.engine;
        if is_denied(sys.caller()?, &sys.namespace, action, Operation::Write) {
            return Err(Failure::permission_denied());
        }
        let (wrapping, held) = self.load(accessor).await?.ok_or_else(invalid_accessor)?;
        match self.identity_for(&wrapping.entry) {
            Some(identity) if held.is_requested_by(identity) => Ok(wrapping),
            Some(_) | None => Err(Failure::DeniedBecause(format!(
                "permission denied: only the requester's entity can {action} a request"
            ))),
        }
    }

    fn require_valid(&self, entry: &TokenEntry, held: &HeldRequest) -> Result<(), Failure> {
        let timeline = self.cx.engine.node.snapshots().timeline();
        held.require_valid(&self.mounts, &entry.path, timeline.as_deref())
    }

    fn is_involved(&self, entry: &TokenEntry, held: &HeldRequest) -> bool {
        self.identity_for(entry).is_some_and(|identity| {
            held.is_requested_by(identity)
                || (self.may_authorize && held.accepts_approver(identity))
        })
    }

    fn has_in_inbox(&self, entry: &TokenEntry, held: &HeldRequest) -> bool {
        self.is_involved(entry, held)
            && held.requester.is_some()
            && self.require_valid(entry, held).is_ok()
    }

    /// Adds the values that are not secret to those that `held` shows, and returns the size of all
    /// its fields. They are not stored in the record, which lacks the mount's seal wrap.
    async fn reveal_fields(
        &self,
        entry: &TokenEntry,
        held: &mut HeldRequest,
    ) -> Result<usize, Failure> {
        if held.record.field_names.is_empty() {
            return Ok(0);
        }
        let (mount, path) = self
            .mounts
            .route(&entry.path)
            .ok_or_else(invalid_accessor)?;
        let table = MountEndpoints::for_mount(mount).ok_or_else(invalid_accessor)?;
        let row = table.row(held.record.parse_operation()?, path)?;
        let secrets = HeldRequestSecrets::read(self.storage, &self.mounts, entry).await?;
        let secrets = secrets.ok_or_else(invalid_accessor)?;
        let fields = secrets.parse_fields()?;
        let visible = offload_if_heavy(fields.is_large(), || visible_fields(row, &fields));
        held.record.plain_fields.extend(visible);
        Ok(secrets.fields.reveal().len())
    }

    /// The accessors of all requests that tokens of the caller's namespace have made.
    async fn sorted_accessors(&self) -> Result<Vec<String>, Failure> {
        let requesters = self
            .token
            .namespace
            .storage_path(token::HELD_REQUESTS_FOLDER.to_owned());
        let mut accessors = Vec::new();
        for requester in self.storage.list(&requesters).await? {
            let folder =
                token::held_requests_folder(&self.token.namespace, requester.trim_end_matches('/'));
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
            (kind != "approle").then(|| printable::line(&format!("{} ({path})", alias.name)))
        });
        described.collect()
    }

    /// Escapes all text that users have chosen, so that no client shows an approver something else.
    fn describe(&self, entry: &TokenEntry, held: HeldRequest) -> ControlGroupRequest {
        let identity = self.identity_for(entry);
        let factors = held.record.factors.iter().map(|factor| ControlGroupFactor {
            name: printable::line(&factor.name),
            group_names: printable_names(&factor.group_names),
            group_ids: printable_names(&factor.group_ids),
            approvals_required: factor.approvals,
            approvals_given: factor.given_by(&held.approvers),
        });
        let authorizations = held
            .approvers
            .iter()
            .map(|approver| ControlGroupAuthorization {
                entity_id: approver.entity.id.clone(),
                entity_name: printable::line(&approver.entity.name),
            });
        ControlGroupRequest {
            approved: held.is_approved(),
            factors: factors.collect(),
            authorizations: authorizations.collect(),
            can_authorize: identity.is_some_and(|identity| {
                self.may_authorize
                    && held.accepts_approver(identity)
                    && !held.shares_holder_with(self.token)
                    && !held.is_approved_by(identity)
            }),
            is_own: identity.is_some_and(|identity| held.is_requested_by(identity)),
            requester_aliases: self.requester_aliases(&entry.namespace, &held),
            creation_time: rfc3339(entry.issued_ms),
            expire_time: rfc3339(entry.expires_ms),
            request_path: printable::line(&self.cx.engine.namespace.display_path(&entry.path)),
            request_entity: ControlGroupEntity {
                id: entry.requester_id().unwrap_or_default().to_owned(),
                name: held
                    .requester
                    .map(|requester| printable::line(&requester.entity.name))
                    .unwrap_or_default(),
            },
            request_operation: held.record.operation,
            request_fields: printable_names(&held.record.field_names),
            request_data: printable_fields(held.record.plain_fields),
            is_abridged: false,
        }
    }
}

fn printable_names(names: &[String]) -> Vec<String> {
    names.iter().map(|name| printable::document(name)).collect()
}

fn printable_fields(fields: Map<String, Value>) -> Map<String, Value> {
    let escape = |(name, value): (String, _)| (printable::document(&name), printable_value(value));
    fields.into_iter().map(escape).collect()
}

fn printable_value(value: Value) -> Value {
    match value {
        Value::String(text) => printable::document(&text).into(),
        Value::Array(items) => items.into_iter().map(printable_value).collect(),
        Value::Object(fields) => printable_fields(fields).into(),
        Value::Null | Value::Bool(_) | Value::Number(_) => value,
    }
}

async fn authorize(
    cx: SysContext<'_>,
    params: HeldRequestAccessor,
) -> Result<Data<ControlGroupApproval>, Failure> {
    let reviewer = RequestReviewer::new(cx).await?;
    let (entry, mut held) = reviewer.find(&params.accessor).await?;
    let reason = match reviewer.identity_for(&entry) {
        Some(identity) if held.is_requested_by(identity) => {
            "requesters cannot approve their own requests"
        }
        Some(_) if held.shares_holder_with(reviewer.token) => {
            "the requester has created the approver's token, or the approver the requester's"
        }
        Some(identity) if held.accepts_approver(identity) => {
            cx.engine
                .commit_with_response(held.approve(identity.clone())?);
            cx.engine.effects.lock().control_group = Some(Box::new(held.to_audit(&entry)));
            return Ok(Data(ControlGroupApproval {
                approved: held.is_approved(),
            }));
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
    let (entry, mut held) = reviewer.find(&params.accessor).await?;
    if reviewer.token.is_root() || reviewer.is_involved(&entry, &held) {
        reviewer.reveal_fields(&entry, &mut held).await?;
    }
    Ok(Data(reviewer.describe(&entry, held)))
}

/// The pipeline executes a request of the caller's entity itself, so this only explains a refusal.
async fn complete(cx: SysContext<'_>, params: HeldRequestAccessor) -> Result<(), Failure> {
    let reviewer = RequestReviewer::new(cx).await?;
    reviewer.find_own(&params.accessor, "complete").await?;
    Err(invalid_accessor())
}

async fn withdraw(cx: SysContext<'_>, params: HeldRequestAccessor) -> Result<(), Failure> {
    let reviewer = RequestReviewer::new(cx).await?;
    let wrapping = reviewer.find_own(&params.accessor, "withdraw").await?;
    let mut batch = Batch::default();
    // A request that is executed concurrently must not be reported as withdrawn.
    wrapping.require_unchanged(&mut batch);
    token::revoke(reviewer.storage, &wrapping.id, &wrapping.entry, &mut batch).await?;
    cx.engine.commit_with_response(batch);
    Ok(())
}

async fn list_requests(cx: SysContext<'_>, (): ()) -> Result<Data<ControlGroupInbox>, Failure> {
    if is_denied(
        cx.engine.caller()?,
        &cx.engine.namespace,
        "requests/",
        Operation::List,
    ) {
        return Err(Failure::permission_denied());
    }
    let reviewer = RequestReviewer::new(cx).await?;
    if reviewer.identity.is_none() {
        return Err(Failure::NotFound);
    }

    let page = cx.page()?;
    let mut key_info = BTreeMap::new();
    let mut field_bytes = 0;
    for accessor in reviewer.sorted_accessors().await? {
        if page.is_full(key_info.len()) || key_info.len() == MAX_LISTED_REQUESTS {
            break;
        }
        if accessor > page.after
            && let Some((CachedToken { entry, .. }, mut held)) = reviewer.load(&accessor).await?
            && reviewer.has_in_inbox(&entry, &held)
        {
            let mut is_abridged = !held.record.field_names.is_empty();
            // One unreadable request must not hide the others. Reading it alone reports the error.
            if field_bytes < MAX_LISTED_FIELD_BYTES
                && let Ok(bytes) = reviewer.reveal_fields(&entry, &mut held).await
            {
                field_bytes += bytes;
                is_abridged = false;
            }
            let mut request = reviewer.describe(&entry, held);
            request.is_abridged = is_abridged;
            key_info.insert(accessor, request);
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

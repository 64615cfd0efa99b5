//! Stage 3, authorize: the namespace boundary, the policies, `sudo`, and `create` or `update`.

use strongroom_kit::{Operation, Request, Rights, Transaction, Who};

use super::{
    Mode, Replay,
    authenticate::Authenticated,
    boundary, context, import, replay,
    route::{Routed, Target},
    secondary, token_use,
};
use crate::{
    message::error::ApiError,
    state::{mount_rows::MountRows, token::Caller},
    sys::{Table, access::capabilities::has_strict_policies},
};

/// What was decided about a request.
pub(super) enum Decision<'a> {
    Allowed(Authorized<'a>),
    Refused(Refused<'a>),
}

/// A request that may be executed.
pub(super) struct Authorized<'a> {
    pub(super) routed: &'a Routed<'a>,
    pub(super) caller: Option<&'a Caller>,
    pub(super) work: Work<'a>,
    /// The request writes something that does not exist yet. Only known where rights or audit depend on it.
    pub(super) creates: bool,
    rights: Option<Rights>,
}

impl Authorized<'_> {
    /// The caller's capabilities on the path; `None` without a token.
    pub(super) fn rights(&self) -> Option<Rights> {
        self.rights
    }
}

/// Where the response comes from.
#[derive(Clone, Copy)]
pub(super) enum Work<'a> {
    Handle(Target<'a>),
    Replay(&'a Replay),
}

/// A request that must not be executed.
pub(super) struct Refused<'a> {
    pub(super) routed: &'a Routed<'a>,
    /// `None`: there is no valid token.
    pub(super) caller: Option<&'a Caller>,
    pub(super) creates: bool,
    pub(super) error: ApiError,
}

/// # Errors
/// `NotLeader` if a follower has to leave the decision to the leader.
pub(super) async fn authorize<'a>(
    authenticated: &'a Authenticated<'a>,
) -> Result<Decision<'a>, ApiError> {
    let (routed, api) = (authenticated.routed, authenticated.routed.api);
    let caller = authenticated.caller().unwrap_or_default();
    let allowed = caller.and_then(|caller| granted(routed, caller));
    let allowed = allowed.map(|granted| secondary::rights(routed, granted));
    let rights = allowed.unwrap_or_default();
    let exists = match (routed.target, caller) {
        (Some(target), Some(caller)) if needs_existence_check(routed, target, rights) => {
            Box::pin(exists(routed, target, caller)).await
        }
        _ => None,
    };
    let refusal = match authenticated.caller() {
        Err(error) => Some(error.clone()),
        Ok(_) => boundary::refusal(routed.mounts, routed.namespace, api, caller)
            .or_else(|| (!is_permitted(routed, allowed, exists)).then(ApiError::not_allowed))
            .or_else(|| import::while_paused(routed)),
    };
    let refusal = import::while_loading(authenticated).or(refusal);
    let work = match (routed.mode, refusal) {
        // The request was authorized when it arrived, and may itself have revoked its token.
        (Mode::Replay(replay), _) if api.has_sent(replay.index) && !routed.on_secondary => {
            Ok(Work::Replay(replay))
        }
        (_, Some(refusal)) => Err(refusal),
        (Mode::Replay(replay), None) => match Box::pin(replay.refusal(routed)).await? {
            Some(refusal) => Err(refusal),
            None => Ok(Work::Replay(replay)),
        },
        (Mode::Execute | Mode::Prepare | Mode::Reject(_), None) => target(routed).map(Work::Handle),
    };
    // A follower cannot tell its own command from an earlier one with the same ID, after which a limited token may be gone.
    let is_leaders = || work.is_err() || (api.has_own_id && token_use::counts(routed, caller));
    if matches!(routed.mode, Mode::Prepare) && is_leaders() {
        return Err(ApiError::NotLeader);
    }
    let creates = exists == Some(false);
    Ok(match work {
        Ok(work) => Decision::Allowed(Authorized {
            routed,
            caller,
            work,
            creates,
            rights: caller.map(|_| rights),
        }),
        Err(error) => Decision::Refused(Refused {
            routed,
            caller,
            creates,
            error,
        }),
    })
}

/// The caller's capabilities on the path, if its policies allow the operation with these parameters.
fn granted(routed: &Routed<'_>, caller: &Caller) -> Option<Rights> {
    let (api, acl) = (routed.api, &caller.standing.acl);
    let path = caller.standing.path(routed.namespace, &api.path)?;
    let rights = acl.allows(&path, api.operation, &api.fields, api.wrap_ttl)?;
    let Some(target) = routed.target.filter(|_| !acl.is_root()) else {
        return Some(rights);
    };
    let is_strict = || has_strict_policies(&**routed.node, routed.core, routed.mounts);
    let added = target
        .table
        .added(api.operation, target.inside, Some(&api.fields));
    if let Some(added) = added
        && is_strict()
        && !acl.allows_equivalents(&path, api.operation, &added, (&api.fields, api.wrap_ttl))
    {
        return None;
    }
    // Its row requires `sudo`.
    let merges = target.inside == "entity/merge" && target.table.name() == "identity";
    if merges && !is_strict() {
        return Some(rights.and(Rights::SUDO));
    }
    Some(rights)
}

fn target<'a>(routed: &Routed<'a>) -> Result<Target<'a>, ApiError> {
    let target = routed.target.ok_or_else(|| routed.no_target())?;
    if routed.api.operation.has_body() && routed.api.path.ends_with('/') {
        return Err(ApiError::bad("cannot write to a path ending in '/'"));
    }
    Ok(target)
}

/// `allowed`: the capabilities on the path, if a policy allows the operation with these parameters. `exists`: what an existence check found.
fn is_permitted(routed: &Routed<'_>, allowed: Option<Rights>, exists: Option<bool>) -> bool {
    let sudo = match routed.who() {
        _ if routed.api.wants_help => return true,
        // A wrapping token may unwrap itself. Unwrapping another one needs a policy.
        Who::Holder if replay::is_unwrap(routed) && names_token(routed) => Rights::default(),
        // These handlers look at the rights themselves.
        Who::Anybody | Who::Visitor | Who::Either | Who::Holder => return true,
        Who::Capable => Rights::default(),
        Who::Sudo => Rights::SUDO,
    };
    let row = routed.target.and_then(|target| target.row);
    let needed = match exists {
        Some(false) => Rights::CREATE,
        // A replay, or a check that failed and that the table repeats: either capability will do here.
        None if row.is_none_or(|row| row.checks_existence) => Rights::default(),
        Some(true) | None => Rights::for_operation(routed.api.operation),
    };
    allowed.is_some_and(|rights| rights.has(sudo.and(needed)))
}

fn names_token(routed: &Routed<'_>) -> bool {
    let token = routed.api.fields.get("token");
    token.is_some_and(|token| !token.is_null() && token != "")
}

fn needs_existence_check(routed: &Routed<'_>, target: Target<'_>, rights: Rights) -> bool {
    routed.api.operation == Operation::Write
        && target.row.is_some_and(|row| row.checks_existence)
        && !routed.api.wants_help
        && !matches!(routed.mode, Mode::Replay(_))
        && (rights.has(Rights::CREATE) != rights.has(Rights::UPDATE) || routed.core.audit().is_on())
}

/// Runs the endpoint's existence check; `None` if that fails. Where rights depend on it, the table repeats it in the request's
/// transaction, which makes it a condition of the command.
async fn exists(routed: &Routed<'_>, target: Target<'_>, caller: &Caller) -> Option<bool> {
    let Routed {
        node,
        core,
        api,
        namespace,
        ..
    } = *routed;
    let rows = MountRows::new(core.storage(), target.mount);
    let store = Transaction::new(&rows);
    let own_mounts = routed.mounts.of(namespace);
    let owner = context::cubbyhole_owner(core.storage(), target.mount, Some(caller));
    let request = Request {
        path: target.inside,
        caller: Some(context::caller_facts(caller, &owner, namespace)),
        mount: target.mount.facts(),
        ..context::request(node, api, &own_mounts)
    };
    match target.table {
        Table::Engine(table) => table.exists(&(), &store, &request)?.await.ok(),
        Table::System(table) => {
            let sys = context::system(node, Some(core.clone()), api, namespace, Some(caller));
            table.exists(&sys, &store, &request)?.await.ok()
        }
    }
}

//! Executes a request: authenticates, authorises, routes to an endpoint, and commits all its changes as one command.
//!
//! Invariants
//! - A request is one command: what its handler has written, the token that it gives out, a use of the caller's token, a wrapped answer.
//!   It is applied only if nothing that was read has changed.
//! - What is answered was committed. The answer travels with the command, so that a repetition of the request gets the same one.
//! - Where audit devices are enabled, no answer leaves before one of them knows. Nothing begins before that either, but for a mere look-up
//!   in the store: the two records of that are waited for together.
//! - On a node that does not lead, the command also rests on what let the caller in: token, mount table, rights.
//!
//! A future is as large as its largest branch, and is copied when it is started. So branches that most requests do not take are boxed.

mod authenticate;
mod authorize;
mod boundary;
mod commit;
mod context;
mod limit;
mod login;
mod request;
mod route;
mod trail;
mod wrap;

use std::sync::Arc;

use strongroom_kit::{Request, Rights, Transaction, Where, Who};

use self::{
    authenticate::authenticate,
    commit::{Finish, guard, refuse},
    context::{Entities, Nothing, caller_again, facts_of, request, system},
    trail::Trail,
};
pub(crate) use self::{
    authorize::authorise,
    limit::limit,
    request::ApiRequest,
    route::{Facts, facts},
};
use crate::{
    audit::{AuditError, Queued},
    message::{error::ApiError, response},
    state::{
        core::Core,
        leases::{Early, Owner},
        managed_keys::OfMount,
        mounts::{self, Mount, MountRows, NoMounts, gather},
        namespaces, token,
    },
    storage::Layer,
    sys::{self, Node, Table},
};

/// A request that was carried out.
pub(crate) struct Done {
    pub(crate) answer: response::Answer,
    /// Log index of its command; 0: it had none.
    pub(crate) index: u64,
}

/// Answers for the node itself, sealed or not.
pub(crate) async fn for_itself(
    node: &Arc<dyn Node>,
    api: &ApiRequest,
) -> Result<response::Answer, ApiError> {
    let inside = api.path.strip_prefix("sys/").unwrap_or_default();
    let sys = system(node, node.core(), api, &namespaces::ROOT, None);
    let transaction = Transaction::new(&Nothing);
    let request = Request {
        path: inside,
        // Everybody may ask a node about itself.
        rights: Some(Rights::ROOT),
        ..request(node, api, &NoMounts)
    };
    match sys::TABLE.answer(&sys, &transaction, &request).await {
        Ok(answer) => response::Answer::of(&answer, &api.request_id.to_string()),
        // On these paths the real server's answers come from elsewhere.
        Err(ApiError::UnsupportedOperation) => Err(ApiError::MethodNotAllowed),
        Err(error) => Err(error),
    }
}

/// Authenticates, authorises and answers. `anywhere`: this node does not lead, and finishes the request only if that is as good;
/// `None`: it is not.
pub(crate) async fn carry_out(
    node: &Arc<dyn Node>,
    core: &Arc<Core>,
    api: &ApiRequest,
    anywhere: bool,
) -> Result<Option<Done>, ApiError> {
    let mut announced = None;
    let done = execute(node, core, api, anywhere, &mut announced).await;
    // Who is refused for want of a device is not kept waiting for one a second time.
    if let Some(queued) = announced
        && !done
            .as_ref()
            .is_err_and(|error| *error == AuditError.into())
    {
        Box::pin(core.audit().written(queued)).await?;
    }
    done
}

/// `announced` gets the request's audit record if that was not waited for.
async fn execute(
    node: &Arc<dyn Node>,
    core: &Arc<Core>,
    api: &ApiRequest,
    anywhere: bool,
    announced: &mut Option<Queued>,
) -> Result<Option<Done>, ApiError> {
    let now_ms = node.now_ms();
    let mounts = core.mounts().current(core.storage()).await?;
    core.audit().follow(mounts.audit.0, &mounts.audit.1);
    let routed = mounts.route(&api.path);
    let moved = match routed {
        Some((mount, inside)) if boundary::may_move(&mounts, mount) => {
            Box::pin(boundary::moved(core, &mounts, api, (mount, inside))).await?
        }
        Some(_) | None => None,
    };
    let (api, routed) = match moved.as_deref() {
        Some(moved) => (moved, mounts.route(&moved.path)),
        None => (api, routed),
    };
    let namespace = routed.map_or_else(
        || mounts.namespace_of(&api.path),
        |(mount, _)| &mount.namespace,
    );
    let routed = routed.filter(|(mount, _)| !mount.tainted);
    let found = routed.and_then(|(mount, inside)| Some((mount, Table::of(mount)?, inside)));
    let row = found.map(|(_, table, inside)| table.row(api.operation, inside));
    let who = match &row {
        Some(Ok(row)) => row.who,
        Some(Err(_)) | None => Who::Capable,
    };
    let asked = match who {
        Who::Anybody => Ok(None),
        Who::Visitor | Who::Either if api.token.is_none() => Ok(None),
        Who::Either => match authenticate(core, api, now_ms).await {
            Err(ApiError::Denied) => Ok(None),
            asked => asked.map(Some),
        },
        Who::Visitor | Who::Holder | Who::Capable | Who::Sudo => {
            authenticate(core, api, now_ms).await.map(Some)
        }
    };
    let (caller, denied) = match asked {
        Ok(caller) => (caller, None),
        Err(ApiError::Denied) => (None, Some(ApiError::Denied)),
        Err(error) => return Err(error),
    };
    let rights = caller.as_ref().map(|caller| {
        let acl = &caller.standing.acl;
        let path = caller.standing.path(namespace, &api.path, api.operation)?;
        acl.allows(&path, api.operation, &api.fields, api.wrap_ttl)
    });
    let needs_rights = matches!(who, Who::Capable | Who::Sudo) && !api.wants_help;
    let refused = if denied.is_some() {
        denied
    } else if let Some(refusal) = boundary::refusal(&mounts, namespace, api, caller.as_ref()) {
        Some(refusal)
    } else if needs_rights && matches!(rights, Some(None)) {
        Some(ApiError::not_allowed())
    } else if found.is_none() {
        // Not 404, which clients take for a secret that does not exist.
        let unsupported = routed.and_then(|(mount, _)| mount.check_supported().err());
        Some(unsupported.unwrap_or_else(|| sys::no_handler(namespace.local(&api.path))))
    } else if api.operation.has_body() && api.path.ends_with('/') {
        Some(ApiError::bad("cannot write to a path ending in '/'"))
    } else {
        None
    };
    // What clients ask by themselves, to find their way, takes no use.
    let counts = match who {
        Who::Capable | Who::Sudo => true,
        Who::Holder | Who::Either => api.operation.is_write(),
        Who::Anybody | Who::Visitor => false,
    };
    let counted = caller.as_ref();
    let counted = counted.filter(|caller| counts && caller.known.entry.num_uses > 0);
    // Who has none decides by itself, or needs nothing but a valid token.
    let rights = rights.map(Option::unwrap_or_default);
    let row = row.and_then(Result::ok);
    if anywhere && (refused.is_some() || row.is_none_or(|row| row.runs != Where::Anywhere)) {
        return Ok(None);
    }
    let mount = found.map(|(mount, _, _)| &**mount);
    let trail = Trail::of(core.audit(), api, namespace, mount, caller.as_ref(), now_ms);
    if let Some(trail) = &trail {
        // Seal wrap uses the HSM; a use of the token is written, and so is a wrapped answer.
        let leaves_no_trace = row.is_some_and(|row| row.looks_up)
            && mount.is_some_and(Mount::was_never_wrapped)
            && counted.is_none()
            && api.wrap_ttl.is_none();
        if leaves_no_trace {
            *announced = Some(Box::pin(trail.announces(refused.as_ref())).await);
        } else {
            Box::pin(trail.begins(refused.as_ref())).await?;
        }
    }
    if let Some(refused) = refused {
        let refused = refuse(core.storage(), api, counted, trail.as_ref(), refused);
        return Box::pin(refused).await.map(Some);
    }
    let Some((mount, table, inside)) = found else {
        return Err(sys::no_handler(namespace.local(&api.path)));
    };
    // Whichever came first, if a request goes through here twice: they are the same.
    let _ = api.label.mount.set(table.name());

    let guarded =
        guard(core, &mounts, caller.as_ref(), anywhere)?.map(|guard| core.storage().guarded(guard));
    let storage = guarded.as_ref().unwrap_or(core.storage());
    let owner = caller.as_ref().map(|caller| match &*caller.known.entry {
        entry if entry.is_batch || mount.kind != "cubbyhole" => String::new(),
        entry => token::owner(storage.barrier(), &entry.accessor),
    });
    let gives_to = Owner {
        caller: caller.as_ref(),
        mounts: &mounts,
        mount,
        path: &api.path,
        now_ms,
    };
    let early = Early::new(storage, api.deadline, Some(gives_to));
    let mut rows = MountRows::new(storage, mount);
    if !anywhere {
        rows = rows.committing(&early);
    }
    if row.is_some_and(|row| !row.only_reads) {
        rows = rows.writing();
    }
    let transaction = Transaction::new(&rows);
    let own_mounts = mounts.of(namespace);
    let managed_keys = OfMount {
        core,
        mounts: &mounts,
        mount,
    };
    let entities = Entities {
        storage,
        mounts: own_mounts,
    };
    let request = Request {
        path: inside,
        rights,
        caller: caller
            .as_ref()
            .zip(owner.as_deref())
            .map(|(caller, owner)| facts_of(caller, owner, namespace)),
        mount: mount.facts(),
        identities: &entities,
        managed_keys: &managed_keys,
        ..request(node, api, &own_mounts)
    };
    let sys = match table {
        Table::System(_) => Some(Box::new(system(
            node,
            Some(Arc::clone(core)),
            api,
            namespace,
            caller_again(&caller),
        ))),
        Table::Engine(_) => None,
    };
    let outcome = match (&sys, table) {
        (Some(sys), Table::System(table)) => table.answer(sys, &transaction, &request).await,
        (_, Table::Engine(table)) => table.answer(&(), &transaction, &request).await,
        (None, Table::System(_)) => Err(ApiError::Internal("no system".to_owned())),
    };
    let mut answer = match outcome {
        Ok(answer) => answer,
        // The leader decides again: what is wrong here may be right there.
        Err(error) if anywhere => return Err(error),
        Err(error) => {
            early.abandon(core).await;
            let refused = refuse(storage, api, counted, trail.as_ref(), error);
            return Box::pin(refused).await.map(Some);
        }
    };
    let made = sys.and_then(|sys| sys.made.into_inner().ok());
    let mut made = made.unwrap_or_default();
    let gathered = transaction.finish();
    let finish = Finish {
        storage,
        api,
        mounts: &mounts,
        mount,
        now_ms,
        counted,
        changes_rights: row.is_some_and(|row| row.changes_rights),
        // An engine that has looked at nothing, not even at how often the token was used.
        says_the_same_again: matches!(table, Table::Engine(_))
            && gathered.reads.is_empty()
            && counted.is_none(),
        trail: trail.as_ref(),
        early: &early,
    };
    let has_secrets = gathered
        .writes
        .iter()
        .any(|write| write.wrapped && write.value.is_some());
    let mut batch = gather(&rows, gathered);
    // Whoever turns seal wrap on converts what is stored, and would miss these. A follower's guard has this condition already.
    if has_secrets && !anywhere && rows.layer(true) == Layer::Barrier {
        Box::pin(mount.stays(storage, &mut batch)).await?;
    }
    mounts::follow_settings(&mounts, &mut batch)?;
    let mut gives_out = answer.lease.is_some();
    let done = match finish.grant(&mut batch, &mut made, &mut answer).await {
        Ok(()) => finish.done(&mut batch, &mut made, &mut answer).await,
        Err(error) if anywhere => return Err(error),
        Err(error) => {
            gives_out = false;
            Box::pin(refuse(storage, api, counted, trail.as_ref(), error)).await
        }
    };
    if done.is_err() || !gives_out {
        early.abandon(core).await;
    }
    done.map(Some)
}

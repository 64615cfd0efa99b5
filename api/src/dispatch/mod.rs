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

mod boundary;
mod limit;
mod trail;

use std::{
    collections::HashSet,
    net::IpAddr,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use async_trait::async_trait;
use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use strongroom_engines::identity::{self, Verdict, Waiting};
use strongroom_kit::{
    Answer, Cx, Envelope, Fields, Gathered, Grant, Lifetime, Operation, Renewal, Request, Rights,
    Row, Rows, Stored, Text, TokenSettings, Transaction, Where, Who, answer::text,
};
use zeroize::Zeroizing;

pub(crate) use self::limit::limit;
use self::trail::{Given, Trail};
use crate::{
    audit::{AuditError, Queued},
    core::Core,
    http::{
        error::{ApiError, OverHttp as _},
        request::ApiRequest,
        response::{self, Wrapped},
    },
    leases::{Early, Owner},
    mounts::{self, Mount, MountRows, MountTable, Table},
    namespaces::{self, Namespace},
    policy::Subject,
    ports::{Expect, Node},
    request_id::RequestId,
    rights::{self, Caller},
    storage::{Batch, Guard, Layer, Storage},
    sys::{self, Made, Sys, second_factor},
    token::{self, Issued, Login, Remembered, TokenEntry},
};

/// For counting a use of a token besides what it is used for.
const USE: Duration = Duration::from_secs(10);

/// What is known of an endpoint before the request is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Facts {
    pub(crate) who: Who,
    pub(crate) runs: Where,
    pub(crate) only_reads: bool,
    pub(crate) may_be_repeated: bool,
    pub(crate) takes_bytes: bool,
    pub(crate) answers_head: bool,
}

impl Facts {
    fn of(row: Option<&Row>, operation: Operation) -> Self {
        match row {
            Some(row) => Self {
                who: row.who,
                runs: row.runs,
                only_reads: row.only_reads,
                may_be_repeated: row.may_be_repeated,
                takes_bytes: row.takes_bytes,
                answers_head: row.answers_head,
            },
            // Whoever knows the mount says what is wrong.
            None => Self {
                who: Who::Capable,
                runs: Where::Anywhere,
                only_reads: !operation.is_write(),
                may_be_repeated: true,
                takes_bytes: false,
                answers_head: false,
            },
        }
    }
}

/// What there is to know about the endpoint at `path`, as far as this node knows the mounts: with a sealed node's, only `sys`.
pub(crate) fn facts(core: Option<&Core>, operation: Operation, path: &str) -> Facts {
    if let Some(inside) = path.strip_prefix("sys/") {
        let row = sys::TABLE.row(operation, inside).ok();
        // Where a node answers for itself, it also says what it does not do.
        let others = || {
            Operation::ALL
                .into_iter()
                .filter_map(|other| sys::TABLE.row(other, inside).ok())
        };
        let row = row.or_else(|| others().find(|row| row.runs == Where::Here));
        return Facts::of(row, operation);
    }
    let known = core.map(|core| core.mounts().known());
    let row = known.as_ref().and_then(|table| {
        let (mount, inside) = table.route(path)?;
        mount.table()?.row(operation, inside).ok()
    });
    Facts::of(row, operation)
}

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
    let found = routed.and_then(|(mount, inside)| Some((mount, mount.table()?, inside)));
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
    let managed_keys = sys::managed_keys::OfMount {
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

/// Has it written why a request was refused; the error to answer with.
async fn end(trail: Option<&Trail<'_>>, refused: ApiError) -> ApiError {
    let Some(trail) = trail else {
        return refused;
    };
    let error = refused.to_string();
    let given = Given {
        error: &error,
        ..Given::default()
    };
    trail.ends(given).await.err().unwrap_or(refused)
}

/// Refuses a request. If it was decided, it has used the token all the same, and whoever repeats it is refused as it was.
async fn refuse(
    storage: &Storage,
    api: &ApiRequest,
    counted: Option<&Caller>,
    trail: Option<&Trail<'_>>,
    error: ApiError,
) -> Result<Done, ApiError> {
    if matches!(
        error,
        ApiError::NotLeader | ApiError::NoLeader | ApiError::Overtaken
    ) {
        // It goes on, here or elsewhere.
        return Err(error);
    }
    let status = error.status();
    let is_decided = status.is_client_error() && !matches!(error, ApiError::RateLimited(_));
    let Some(caller) = counted.filter(|_| is_decided) else {
        return Err(end(trail, error).await);
    };
    let mut batch = Batch::default();
    count(storage, caller, None, &mut batch).await?;
    let answer = error.clone().into_answer(false);
    let remembered = answer.to_remember();
    let done = commit(storage, api, batch, answer, &remembered).await?;
    match end(trail, error.clone()).await {
        same if same == error => Ok(done),
        other => Err(other),
    }
}

/// Takes one use off the caller's token; with the last one it ends. `renewed`: its entry, if the request changes that.
async fn count(
    storage: &Storage,
    Caller { known, .. }: &Caller,
    renewed: Option<Box<TokenEntry>>,
    batch: &mut Batch,
) -> Result<(), ApiError> {
    if let Some(key) = &known.stored_key {
        batch.check_stored(key.to_vec(), Expect::ModIndex(known.mod_index));
    }
    let mut entry = renewed.map_or_else(|| TokenEntry::clone(&known.entry), |entry| *entry);
    if entry.num_uses == 1 {
        token::end(storage, &known.id, &entry, batch).await?;
        return Ok(());
    }
    entry.num_uses -= 1;
    token::put(storage.barrier(), &known.id, &entry, batch)
}

/// Commits what comes of a request together with its answer; a repetition gets the answer of the first copy, which is what has happened.
async fn commit(
    storage: &Storage,
    api: &ApiRequest,
    batch: Batch,
    mut answer: response::Answer,
    remembered: &[u8],
) -> Result<Done, ApiError> {
    let committed = storage.commit_with(batch, &api.request_id, remembered, api.deadline);
    let (index, first) = committed.await?;
    if let Some(first) = first.filter(|first| !first.is_empty()) {
        answer = response::Answer::remembered(&first)?;
    }
    Ok(Done { answer, index })
}

/// What the command of a node that does not lead rests on.
fn guard(
    core: &Core,
    mounts: &MountTable,
    caller: Option<&Caller>,
    anywhere: bool,
) -> Result<Option<Arc<Guard>>, ApiError> {
    if !anywhere {
        return Ok(None);
    }
    let version = core.mounts().version_key(core.storage())?.to_vec();
    let mut looked_at = vec![(version, mounts.version)];
    if let Some(caller) = caller {
        let key = caller.known.stored_key.as_ref();
        looked_at.extend(key.map(|key| (key.to_vec(), caller.known.mod_index)));
        if let Some(version) = caller.version() {
            looked_at.push((core.rights_key()?.to_vec(), version));
        }
    }
    Ok(Some(Arc::new(Guard::new(looked_at))))
}

fn caller_again(caller: &Option<Caller>) -> Option<Caller> {
    caller.as_ref().map(|caller| Caller {
        known: caller.known.clone(),
        standing: Arc::clone(&caller.standing),
    })
}

fn facts_of<'a>(
    caller: &'a Caller,
    owner: &'a str,
    namespace: &Namespace,
) -> strongroom_kit::Caller<'a> {
    let entry = &caller.known.entry;
    strongroom_kit::Caller {
        owner,
        accessor: &entry.accessor,
        display_name: &entry.display_name,
        // It is nobody in the identity store of a namespace below its own.
        entity_id: if entry.entity_id.is_empty() || entry.namespace == *namespace {
            &entry.entity_id
        } else {
            ""
        },
        since_ms: entry.issued_ms,
    }
}

fn system(
    node: &Arc<dyn Node>,
    core: Option<Arc<Core>>,
    api: &ApiRequest,
    namespace: &Namespace,
    caller: Option<Caller>,
) -> Sys {
    Sys {
        node: Arc::clone(node),
        unsealed: core,
        sent_to: api.moved_from.as_ref().unwrap_or(namespace).clone(),
        namespace: namespace.clone(),
        request_id: api.request_id.step("own"),
        deadline: api.deadline,
        asks: caller,
        token: api.token.clone(),
        shares_suffice: api.shares_suffice,
        wrap_ttl: api.wrap_ttl,
        made: Mutex::default(),
    }
}

fn request<'a>(
    node: &Arc<dyn Node>,
    api: &'a ApiRequest,
    mounts: &'a dyn strongroom_kit::Mounts,
) -> Request<'a> {
    Request {
        operation: api.operation,
        path: "",
        fields: &api.fields,
        body: &api.body,
        authorization: api.authorization.as_ref().map_or("", |text| text),
        wants_help: api.wants_help,
        rights: None,
        caller: None,
        client: api.client.ip(),
        certificates: &api.certificates,
        now_ms: node.now_ms(),
        renewal: Renewal::default(),
        mount: NO_MOUNT,
        mounts,
        identities: &NoMounts,
        managed_keys: &strongroom_kit::managed::NoManagedKeys,
    }
}

const NO_MOUNT: strongroom_kit::Mount<'static> = strongroom_kit::Mount {
    path: "sys/",
    accessor: "",
    options: None,
    default_lease_ttl: 0,
    max_lease_ttl: 0,
    seal_wrap: false,
    lockout: None,
};

/// A sealed node knows none.
pub(crate) struct NoMounts;

impl strongroom_kit::Mounts for NoMounts {
    fn by_accessor(&self, _accessor: &str) -> Option<(String, String)> {
        None
    }
}

#[async_trait]
impl strongroom_kit::Identities for NoMounts {
    async fn fill(&self, _entity_id: &str, _template: &str) -> Result<Option<String>, ApiError> {
        Ok(None)
    }
}

/// The entities of the identity store.
struct Entities<'a> {
    storage: &'a Storage,
    mounts: namespaces::OwnMounts<'a>,
}

#[async_trait]
impl strongroom_kit::Identities for Entities<'_> {
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, ApiError> {
        let Some(identities) = self.mounts.get("identity/") else {
            return Ok(None);
        };
        let rows = MountRows::new(self.storage, identities);
        let standing = identity::standing(&Transaction::new(&rows), entity_id).await?;
        Ok(standing.and_then(|standing| Subject::from(standing).fill(template)))
    }
}

/// What a sealed node can read.
struct Nothing;

#[async_trait]
impl Rows for Nothing {
    async fn get(&self, _path: &str, _wrapped: bool) -> Result<Option<Stored>, ApiError> {
        Err(ApiError::Sealed)
    }

    async fn list(&self, _folder: &str) -> Result<Vec<String>, ApiError> {
        Err(ApiError::Sealed)
    }
}

/// The caller behind the request's token.
async fn authenticate(core: &Core, api: &ApiRequest, now_ms: u64) -> Result<Caller, ApiError> {
    let token = api.token.as_ref().ok_or(ApiError::Denied)?;
    let known = api.caller.as_ref();
    caller(core, token, known, api.client.ip(), now_ms).await
}

/// The caller behind a token that is used from `address`; `known`: as it was known when the request came in.
async fn caller(
    core: &Core,
    token: &str,
    known: Option<&Remembered>,
    address: IpAddr,
    now_ms: u64,
) -> Result<Caller, ApiError> {
    let known = core
        .tokens()
        .look_again(core.storage(), token, known)
        .await?;
    let known = known
        .filter(|known| known.entry.is_for(address))
        .ok_or(ApiError::Denied)?;
    core.caller(known, now_ms).await?.ok_or(ApiError::Denied)
}

/// For endpoints with a pipeline of their own: whether the holder of `token` may do `operation` at `path` of the root namespace.
pub(crate) async fn authorise(
    core: &Core,
    token: Option<&str>,
    known: Option<&Remembered>,
    (operation, path): (Operation, &str),
    address: IpAddr,
    now_ms: u64,
) -> Result<(), ApiError> {
    let caller = caller(core, token.ok_or(ApiError::Denied)?, known, address, now_ms).await?;
    if caller.known.entry.num_uses > 0 {
        let (mut batch, anywhere) = (Batch::default(), core.storage().guarded(Arc::default()));
        count(&anywhere, &caller, None, &mut batch).await?;
        let deadline = Instant::now() + USE;
        anywhere
            .commit(batch, &RequestId::random(), deadline)
            .await?;
    }
    if caller.has(
        &namespaces::ROOT,
        path,
        operation,
        Rights::for_operation(operation),
    ) {
        Ok(())
    } else {
        Err(ApiError::not_allowed())
    }
}

/// What a handler wants written, on the condition that what it has read is as it was.
pub(crate) fn gather(rows: &MountRows<'_>, gathered: Gathered) -> Batch {
    let mut batch = rows.batch();
    let mut writes = gathered.writes;
    // A few paths are compared sooner than hashed.
    let all_differ = match writes.as_slice() {
        [] | [_] => true,
        [one, other] => one.path != other.path,
        _ => false,
    };
    if !all_differ {
        // The last one to each path counts; in a command removals come last, whatever their place.
        let mut later = HashSet::new();
        writes.reverse();
        writes.retain(|write| later.insert(write.path.clone()));
    }
    for (path, written_at) in gathered.reads {
        let expect = written_at.map_or(Expect::Absent, Expect::ModIndex);
        batch.check(rows.at(&path), expect);
    }
    for write in writes {
        let path = rows.at(&write.path);
        match write.value {
            Some(mut value) => {
                let value = std::mem::take(&mut *value);
                batch.put(path, value, rows.layer(write.wrapped));
            }
            None => {
                batch.delete(path);
            }
        }
    }
    batch
}

/// What audit devices, which know only objects, are told of an answer that is none. Names are Vault's.
fn told(answer: &mut Answer) -> Result<(), ApiError> {
    if let (Envelope::Raw(kind), Some(data)) = (answer.envelope, &answer.data) {
        let told = serde_json::json!({
            "http_content_type": kind,
            "http_raw_body": BASE64.encode(data),
            "http_status_code": answer.status.unwrap_or(200),
        });
        answer.data = Some(text(&told)?);
    }
    Ok(())
}

/// What becomes of a login that an auth method has granted.
enum Entry {
    Let {
        issued: Box<Issued>,
        /// Policies that the token has because of whose it is.
        policies: Vec<String>,
    },
    /// For a second factor; what the answer shows in the place of a token.
    Waits(Text),
    Refused(String),
}

/// The end of a request.
struct Finish<'a> {
    storage: &'a Storage,
    api: &'a ApiRequest,
    mounts: &'a MountTable,
    mount: &'a Mount,
    now_ms: u64,
    /// The caller, if this is one of a limited number of uses of the token.
    counted: Option<&'a Caller>,
    changes_rights: bool,
    /// Whoever repeats the request gets the same answer, remembered or not, if that is an empty one.
    says_the_same_again: bool,
    trail: Option<&'a Trail<'a>>,
    early: &'a Early<'a>,
}

impl Finish<'_> {
    /// Makes the token of a login, and sees whether there is room for it. An error refuses the request; nothing has happened.
    async fn grant(
        &self,
        batch: &mut Batch,
        made: &mut Made,
        answer: &mut Answer,
    ) -> Result<(), ApiError> {
        self.early.give_out(answer, batch).await?;
        made.rights_changed |= self.changes_rights && batch.changes();
        batch.append(std::mem::take(&mut made.batch));
        if let Some(grant) = answer.grant.take() {
            let (outcome, changed) = Box::pin(self.log_in(&grant, batch)).await?;
            made.rights_changed |= changed;
            match outcome {
                Entry::Let { issued, policies } => {
                    answer.auth = Some(token::auth(&issued.entry, &issued.token, &policies)?);
                    answer.warnings.extend(issued.warnings.iter().cloned());
                    made.issued = Some(issued);
                }
                Entry::Waits(auth) => {
                    answer.auth = Some(auth);
                    answer.warnings.push(second_factor::WARNING.to_owned());
                }
                Entry::Refused(why) => {
                    answer.refusal = Some(Box::new(ApiError::DeniedBecause(why)));
                }
            }
        }
        let (quotas, path) = (&self.mounts.quotas.1, &self.api.path);
        let issues = made
            .issued
            .as_ref()
            .is_some_and(|issued| !issued.entry.is_batch);
        // The root's `sys` may have committed something by itself, as new keys: that answer must not be lost.
        let wraps = self.api.wrap_ttl.is_some()
            && (answer.data.is_some() || answer.auth.is_some())
            && (!path.starts_with("sys/") || path == "sys/wrapping/wrap");
        for _ in 0..u8::from(issues) + u8::from(wraps) {
            Box::pin(quotas.admit_lease(self.storage, self.mounts, self.mount, path)).await?;
        }
        Ok(())
    }

    /// Commits everything, and gives the answer.
    async fn done(
        &self,
        batch: &mut Batch,
        made: &mut Made,
        answer: &mut Answer,
    ) -> Result<Done, ApiError> {
        let refusal = answer.refusal.take();
        if let Some(caller) = self.counted {
            let own = |(id, _): &(String, Box<TokenEntry>)| *id == *caller.known.id;
            let renewed = made.token.take().filter(own).map(|(_, entry)| entry);
            Box::pin(count(self.storage, caller, renewed, batch)).await?;
        }
        if made.rights_changed {
            rights::changed(batch);
        }
        let id = self.api.request_id.to_string();
        let wrapped = self.wrap_answer(&id, answer, made, batch)?;
        let error = refusal
            .as_ref()
            .map_or_else(String::new, ToString::to_string);
        let whole = match (refusal, &wrapped) {
            // What it has written, wrong passwords for one, is kept all the same.
            (Some(failure), _) => failure.into_answer(false),
            (None, Some(wrapped)) => response::Answer::wrapped(wrapped)?,
            (None, None) if batch.changes() || self.trail.is_some() => {
                response::Answer::of(answer, &id)?
            }
            (None, None) => response::Answer::taking(answer, &id)?,
        };
        let done = if batch.changes() {
            // Who deletes the namespace clears away what is in it, and would miss this.
            if let Some(system) = self.mounts.system_of(&self.mount.namespace) {
                Box::pin(system.stays(self.storage, batch)).await?;
            }
            // That costs the most frequent writes nothing.
            let remembered = if whole.body.is_empty() && self.says_the_same_again {
                Zeroizing::default()
            } else {
                whole.to_remember()
            };
            let batch = std::mem::take(batch);
            Box::pin(commit(self.storage, self.api, batch, whole, &remembered)).await?
        } else {
            Done {
                answer: whole,
                index: 0,
            }
        };
        if let Some(trail) = self.trail {
            told(answer)?;
            let given = Given {
                answer: Some(answer),
                issued: made.issued.as_deref(),
                wrapped: wrapped.as_ref(),
                error: &error,
            };
            Box::pin(trail.ends(given)).await?;
        }
        // `zeroize` wipes what a vector holds byte by byte, and its spare capacity as a block.
        if let Some(data) = &mut answer.data {
            data.clear();
        }
        Ok(done)
    }

    /// Wraps the answer, if that is wanted and there is something in it.
    fn wrap_answer(
        &self,
        id: &str,
        answer: &Answer,
        made: &mut Made,
        batch: &mut Batch,
    ) -> Result<Option<Wrapped>, ApiError> {
        if let Some(again) = made.rewrapped.take() {
            let wrapped = self.wrap(&again.answer, &again.path, again.ttl, "", batch)?;
            return Ok(Some(wrapped));
        }
        let Some(ttl) = self
            .api
            .wrap_ttl
            .filter(|_| answer.data.is_some() || answer.auth.is_some())
        else {
            return Ok(None);
        };
        if matches!(answer.envelope, Envelope::Raw(_)) {
            return Err(ApiError::bad("this answer cannot be wrapped"));
        }
        let inside = response::Answer::of(answer, id)?;
        let accessor = made
            .issued
            .as_ref()
            .map_or("", |issued| &issued.entry.accessor);
        self.wrap(&inside.body, &self.api.path, ttl, accessor, batch)
            .map(Some)
    }

    /// Makes the token of a login, unless that needs a second factor. Returns whether rights have changed, too.
    async fn log_in(&self, grant: &Grant, batch: &mut Batch) -> Result<(Entry, bool), ApiError> {
        let (mut entity_id, mut changed, mut policies) = (String::new(), false, Vec::new());
        if let Some(alias) = &grant.alias {
            let found = self.mounts.of(&self.mount.namespace).get("identity/");
            let identities = found.ok_or(ApiError::Internal("no identity store".to_owned()))?;
            let rows = MountRows::new(self.storage, identities);
            let store = Transaction::new(&rows);
            let (accessor, groups) = (&self.mount.accessor, &grant.group_aliases);
            let found = identity::of_login(&store, self.now_ms, accessor, alias, groups).await?;
            if let Some(standing) = identity::standing(&store, &found.entity_id).await? {
                if standing.entity.disabled {
                    return Err(ApiError::not_allowed());
                }
                if let Some(stopped) = self.second_factor(&store, grant, &standing).await? {
                    batch.append(gather(&rows, store.finish()));
                    return Ok((stopped, found.changed_rights));
                }
                policies = standing.policies;
                policies.retain(|name| name != token::ROOT_POLICY);
            }
            (entity_id, changed) = (found.entity_id, found.changed_rights);
            batch.append(gather(&rows, store.finish()));
        }
        // Whoever disables the method ends the tokens that it has given out, and would miss this one.
        self.mounts.stays(batch);
        let login = Login {
            grant,
            mount: self.mount,
            path: &self.api.path,
            entity_id,
            now_ms: self.now_ms,
        };
        let issued = Box::new(token::log_in(self.storage, login, batch)?);
        Ok((Entry::Let { issued, policies }, changed))
    }

    /// What stops a login that needs a second factor: that there is none yet, or a wrong one.
    async fn second_factor(
        &self,
        store: &Transaction<'_>,
        grant: &Grant,
        who: &identity::Standing,
    ) -> Result<Option<Entry>, ApiError> {
        let (mount, now) = (self.mount, self.now_ms / 1000);
        let demands = identity::demands(store, who, &mount.accessor, &mount.kind).await?;
        if demands.is_empty() {
            return Ok(None);
        }
        let shown = &self.api.second_factor;
        if !shown.is_empty() {
            let verdict = identity::check(store, &demands, &who.entity.id, shown, now).await?;
            return Ok(match verdict {
                Verdict::Right => None,
                Verdict::Wrong(why) => Some(Entry::Refused(why)),
            });
        }
        let login = Waiting {
            grant: grant.clone(),
            accessor: mount.accessor.clone(),
            path: self.api.path.clone(),
            entity_id: who.entity.id.clone(),
            until: 0,
        };
        let id = identity::wait(store, login, now).await?;
        second_factor::required(&id, &demands).map(|auth| Some(Entry::Waits(auth)))
    }

    /// Puts an answer into the cubbyhole of a new token.
    fn wrap(
        &self,
        answer: &[u8],
        path: &str,
        ttl: u64,
        accessor: &str,
        batch: &mut Batch,
    ) -> Result<Wrapped, ApiError> {
        let issued = token::wrapping(
            self.storage,
            &self.mount.namespace,
            path,
            ttl,
            self.now_ms,
            batch,
        )?;
        let found = self.mounts.of(&self.mount.namespace).get("cubbyhole/");
        let cubbyhole = found.ok_or(ApiError::Internal("no cubbyhole".to_owned()))?;
        let rows = MountRows::new(self.storage, cubbyhole);
        let owner = token::owner(self.storage.barrier(), &issued.entry.accessor);
        let at = rows.at(&format!("{owner}/{}", sys::wrapping::RESPONSE));
        let mut value = sys::wrapping::wrapped(answer)?;
        batch.put(at, std::mem::take(&mut *value), rows.layer(true));
        let sent_to = self.api.moved_from.as_ref();
        Ok(Wrapped {
            token: issued.token.into(),
            accessor: issued.entry.accessor,
            ttl,
            creation_time: token::time(self.now_ms).unwrap_or_default(),
            creation_path: sent_to.unwrap_or(&self.mount.namespace).shown(path),
            wrapped_accessor: accessor.to_owned(),
        })
    }
}

impl Core {
    /// What the auth method says today about a token that it has granted, and how long its mount lets tokens live. `None`: the token was
    /// made by a token.
    pub(crate) async fn method_renews(
        &self,
        entry: &TokenEntry,
        request: &Request<'_>,
    ) -> Result<Option<(TokenSettings, Lifetime)>, ApiError> {
        let mounts = self.mounts().current(self.storage()).await?;
        let found = mounts
            .route(&entry.path)
            .filter(|(mount, _)| !mount.tainted);
        let Some((mount, _)) = found else {
            return Err(ApiError::bad("the auth method that made the token is gone"));
        };
        mount.check_supported()?;
        let Some(Table::Engine(table)) = mount.table().filter(|_| mount.is_auth()) else {
            return Ok(None);
        };
        let rows = MountRows::new(self.storage(), mount);
        let store = Transaction::new(&rows);
        let internal = entry.internal.iter();
        let internal = internal.map(|(name, value)| (name.clone(), value.clone().into()));
        let internal = Fields::from(serde_json::Map::from_iter(internal));
        let request = Request {
            mount: mount.facts(),
            fields: &internal,
            ..*request
        };
        let cx = Cx {
            engine: &(),
            store: &store,
            request: &request,
        };
        let settings = table.renewed(cx, &internal).await?;
        let settings = settings.unwrap_or_else(|| TokenSettings {
            ttl: strongroom_kit::Seconds(entry.ttl),
            max_ttl: strongroom_kit::Seconds(entry.max_ttl),
            period: strongroom_kit::Seconds(entry.period),
            ..TokenSettings::default()
        });
        Ok(Some((settings, mount.lifetime())))
    }

    /// The entity that `alias` of the mount with this accessor belongs to, made if there is none.
    pub(crate) async fn entity_of(
        &self,
        namespace: &Namespace,
        alias: &str,
        accessor: &str,
        now_ms: u64,
    ) -> Result<(String, Batch), ApiError> {
        let mounts = self.mounts().current(self.storage()).await?;
        let found = mounts.of(namespace).get("identity/");
        let identities = found.ok_or(ApiError::Internal("no identity store".to_owned()))?;
        let rows = MountRows::new(self.storage(), identities);
        let store = Transaction::new(&rows);
        let alias = strongroom_kit::Alias {
            name: alias.to_owned(),
            ..strongroom_kit::Alias::default()
        };
        let found = identity::of_login(&store, now_ms, accessor, &alias, &[]).await?;
        let mut batch = gather(&rows, store.finish());
        if found.changed_rights {
            rights::changed(&mut batch);
        }
        Ok((found.entity_id, batch))
    }
}

impl Sys {
    /// The entity behind a name that a token role allows.
    pub(crate) async fn entity_of(&self, alias: &str, accessor: &str) -> Result<String, ApiError> {
        let now_ms = self.node.now_ms();
        let (entity_id, batch) = self
            .core()?
            .entity_of(&self.namespace, alias, accessor, now_ms)
            .await?;
        self.commits(batch);
        Ok(entity_id)
    }
}

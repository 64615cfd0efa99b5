//! A table of endpoints. A row is one operation on one path, and everything that must know about an endpoint reads its row.

mod call;

use std::{collections::BTreeMap, future::ready, time::Duration};

use futures_util::FutureExt as _;
use schemars::JsonSchema;
use serde_json::Value;

use self::call::{Call, answering, call, call_with_stored, failed, start};
pub use self::call::{Handler, Pending};
pub use super::row::{Row, Where, Who, is_name};
use super::{
    Answer, Ask, Cx, Failure, Feature, Lease, Operation, Renewed, Reply, Request, Rights,
    TokenSettings, Transaction,
    equivalent::{Added, Equivalents},
    fields::{Fields, Sent},
    page::paged_shape,
    pem, reference,
    shape::shape,
    unsupported::{self, Unsupported},
};

/// A row and what carries it out.
pub struct Endpoint<E = ()> {
    row: Row,
    call: Call<E, Answer>,
    exists: Option<Call<E, bool>>,
    since: Option<Feature>,
    stores_pem: bool,
    equivalents: Option<Equivalents>,
}

macro_rules! operations {
    ($($(#[$about:meta])* $name:ident $operation:ident $shape:ident)*) => {$(
        $(#[$about])*
        pub fn $name<E: Sync + 'static, A: Ask, R: Reply>(
            pattern: &'static str,
            handler: impl for<'a> Handler<'a, E, A, R>,
            help: &'static str,
        ) -> Endpoint<E> {
            let call = answering(start(handler));
            Endpoint::new(Operation::$operation, pattern, help, call, $shape::<A::Fields>, shape::<R::Body>)
        }
    )*};
}
operations! {
    /// GET.
    read Read shape
    /// LIST. It takes `limit` and `after` besides the handler's fields: see [`page`](crate::page).
    list List paged_shape
    /// PUT or POST.
    write Write shape
    /// PATCH.
    patch Patch shape
    /// DELETE.
    delete Delete shape
}

impl<E: Sync + 'static> Endpoint<E> {
    #[inline(never)]
    fn new(
        operation: Operation,
        pattern: &'static str,
        help: &'static str,
        call: Call<E, Answer>,
        ask: fn() -> Value,
        answer: fn() -> Value,
    ) -> Self {
        let row = Row {
            operation,
            pattern,
            help,
            who: Who::Capable,
            runs: Where::Anywhere,
            only_reads: !operation.is_write(),
            looks_up: false,
            may_be_repeated: true,
            changes_rights: false,
            has_effects: false,
            changes_mounts: false,
            changes_other_system: false,
            checks_existence: false,
            takes_bytes: false,
            answers_head: false,
            aliases: &[],
            unsupported: Vec::new(),
            listed: true,
            ask,
            answer,
        };
        Self {
            row,
            call,
            exists: None,
            since: None,
            stores_pem: false,
            equivalents: None,
        }
    }

    /// Instead of whoever has the capability.
    #[must_use]
    pub fn who(mut self, who: Who) -> Self {
        self.row.who = who;
        self
    }

    /// Without a token.
    #[must_use]
    pub fn for_anybody(self) -> Self {
        self.who(Who::Anybody)
    }

    /// With or without a token, which the handler decides.
    #[must_use]
    pub fn for_either(self) -> Self {
        self.who(Who::Either)
    }

    /// Takes `sudo` besides.
    #[must_use]
    pub fn sudo(self) -> Self {
        self.who(Who::Sudo)
    }

    /// Declares that Vault lacks this endpoint, and which of Vault's `operations` have its effect: see [`equivalent`](crate::equivalent).
    ///
    /// `shared` is the start of the pattern that a rule for Vault's paths can have too: `issue` for `issuers`, because of `issue/{role}`.
    /// A rule names the endpoint if it spells out the next character.
    ///
    /// In the path of an operation, `{name}` is a path parameter, or as the last segment a field. A final `+` is every entry of the
    /// folder. `?name` at the end is a flag that the request to Vault would set.
    #[must_use]
    pub fn guarded_like(
        mut self,
        shared: &'static str,
        operations: &[(Operation, &'static str)],
    ) -> Self {
        let operations = operations.to_vec();
        self.equivalents = Some(Equivalents { shared, operations });
        self
    }

    /// Instead of anywhere. A write on the leader counts as one [with effects](Endpoint::with_effects), unless it is declared
    /// [atomic](Endpoint::atomic).
    #[must_use]
    pub fn runs(mut self, runs: Where) -> Self {
        self.row.runs = runs;
        self.row.has_effects |= runs == Where::Leader && !self.row.only_reads;
        self
    }

    /// Has effects outside the request's transaction: it commits by itself, changes the node, or calls another system. A token's use is
    /// committed before it runs.
    #[must_use]
    pub fn with_effects(mut self) -> Self {
        self.row.has_effects = true;
        self
    }

    /// Has no effect but the request's transaction, although it runs on the leader.
    #[must_use]
    pub fn atomic(mut self) -> Self {
        self.row.has_effects = false;
        self
    }

    /// If it is a write: its transaction changes the mount table or the settings that are stored with it, so it queues on the leader
    /// with all other such changes.
    #[must_use]
    pub fn changes_mounts(mut self) -> Self {
        self.row.changes_mounts = !self.row.only_reads;
        self
    }

    /// Creates or rotates credentials in another system, so it is refused while an import is not activated.
    #[must_use]
    pub fn changes_other_system(mut self) -> Self {
        self.row.changes_other_system = true;
        self
    }

    /// Adds a version to a key, so it is refused like an endpoint that [changes another system](Endpoint::changes_other_system).
    #[must_use]
    pub fn rotates_key(self) -> Self {
        self.changes_other_system()
    }

    /// Changes nothing, though it is a POST: it asks for something that belongs in no URL.
    #[must_use]
    pub fn only_reads(mut self) -> Self {
        self.row.only_reads = true;
        self
    }

    /// Only looks up a few values that the mount has stored: it lists nothing, writes nothing, and calls nobody. So it may be carried out
    /// as soon as its audit record is queued; its answer waits until that is written.
    #[must_use]
    pub fn looks_up(mut self) -> Self {
        self.row.looks_up = true;
        self
    }

    /// Makes something though it is a GET, and elsewhere too: on the leader.
    #[must_use]
    pub fn makes(mut self) -> Self {
        self.row.only_reads = false;
        self.runs(Where::Leader)
    }

    /// Not to be carried out again when its outcome is unknown.
    #[must_use]
    pub fn once(mut self) -> Self {
        self.row.may_be_repeated = false;
        self
    }

    /// May change what tokens may do: what is known of their rights is asked for anew afterwards, on all nodes.
    #[must_use]
    pub fn changes_rights(mut self) -> Self {
        self.row.changes_rights = true;
        self
    }

    /// Returns 400 until the cluster's feature level allows `feature`.
    #[must_use]
    pub fn since(mut self, feature: Feature) -> Self {
        self.since = Some(feature);
        self
    }

    /// Stores PEM as it was sent. At feature level 1, a form that version 0.1.0 cannot read is a 400.
    #[must_use]
    pub fn stores_pem(mut self) -> Self {
        self.stores_pem = true;
        self
    }

    /// Its body is no JSON: the handler finds it in [`Request::body`].
    #[must_use]
    pub fn takes_bytes(mut self) -> Self {
        self.row.takes_bytes = true;
        self
    }

    /// Answers HEAD too.
    #[must_use]
    pub fn answers_head(mut self) -> Self {
        self.row.answers_head = true;
        self
    }

    /// Older names of fields, and today's.
    #[must_use]
    pub fn also(mut self, aliases: &'static [(&'static str, &'static str)]) -> Self {
        self.row.aliases = aliases;
        self
    }

    /// Adds fields that Vault or OpenBao has here and the handler does not. They are checked before the handler runs.
    #[must_use]
    pub fn unsupported(mut self, fields: &[Unsupported]) -> Self {
        self.row.unsupported.extend_from_slice(fields);
        self
    }

    /// Leaves it out of the documentation: it only tells who has lost the way.
    #[must_use]
    pub fn unlisted(mut self) -> Self {
        self.row.listed = false;
        self
    }

    /// What is under `data` in the answer, where the handler's type does not say it.
    #[must_use]
    pub fn gives<T: JsonSchema>(mut self) -> Self {
        self.row.answer = shape::<T>;
        self
    }

    /// Makes what is not there: then `create` is needed, else `update`. Without this always `update`.
    #[must_use]
    pub fn creates_unless<A: Ask>(mut self, exists: impl for<'a> Handler<'a, E, A, bool>) -> Self {
        self.exists = Some(call(start(exists)));
        self.row.checks_existence = true;
        self
    }
}

/// An engine's table.
pub struct Endpoints<E = ()> {
    /// The engine's type.
    pub name: &'static str,
    /// One sentence.
    pub about: &'static str,
    all: Vec<Endpoint<E>>,
    paths: matchit::Router<Path>,
    /// Where `{*name}` is followed by something: looked at first.
    endings: Vec<Ending>,
    /// For the path `""`.
    root: Option<Path>,
    renew: Option<Call<E, Renewed>>,
    role: Option<Call<E, String>>,
    revoke: Option<Call<E, ()>>,
    renew_lease: Option<Call<E, Lease>>,
    regular: Option<(Duration, Call<E, ()>)>,
}

#[derive(Clone, Default)]
struct Path {
    /// By operation, places in `all`.
    rows: [Option<usize>; Operation::ALL.len()],
    /// The name in `{*name}`.
    rest: Option<&'static str>,
}

struct Ending {
    folder: &'static str,
    end: &'static str,
    path: Path,
}

/// An endpoint, and the fields that the path gives.
type Found<'t, 'p, E> = (&'t Endpoint<E>, Vec<Sent<'p>>);

impl<E: Sync + 'static> Endpoints<E> {
    /// A table.
    ///
    /// # Panics
    /// When two rows are the same or cannot be told apart: a mistake in the table, found by any test.
    #[must_use]
    pub fn new(
        name: &'static str,
        about: &'static str,
        all: impl IntoIterator<Item = Endpoint<E>>,
    ) -> Self {
        Self::of_rows(name, about, Vec::from_iter(all))
    }

    #[expect(
        clippy::panic,
        reason = "a table is written in code, and made once at the start"
    )]
    #[inline(never)]
    fn of_rows(name: &'static str, about: &'static str, all: Vec<Endpoint<E>>) -> Self {
        let mut patterns = BTreeMap::<_, Path>::new();
        for (at, Endpoint { row, .. }) in all.iter().enumerate() {
            let path = patterns.entry(row.pattern).or_default();
            path.rest = rest_of(row.pattern).map(|(_, name, _)| name);
            let place = path.rows.get_mut(row.operation as usize);
            if place.is_none_or(|place| place.replace(at).is_some()) {
                panic!(
                    "{name}: {:?} {} stands there twice",
                    row.operation, row.pattern
                );
            }
        }
        let mut table = Self {
            name,
            about,
            all,
            paths: matchit::Router::new(),
            endings: Vec::new(),
            root: None,
            renew: None,
            role: None,
            revoke: None,
            renew_lease: None,
            regular: None,
        };
        for (pattern, path) in patterns {
            table.add(pattern, path);
        }
        table
    }

    #[expect(clippy::panic, reason = "see `of_rows`")]
    fn add(&mut self, pattern: &'static str, path: Path) {
        let mut insert = |pattern: &str, path: &Path| {
            if let Err(error) = self.paths.insert(pattern, path.clone()) {
                panic!("{}: {pattern}: {error}", self.name);
            }
        };
        match rest_of(pattern) {
            Some((folder, _, end)) if !end.is_empty() => {
                self.endings.push(Ending { folder, end, path });
            }
            Some(_) if pattern.contains("{+") => insert(&pattern.replace("{+", "{*"), &path),
            Some((folder, _, _)) => {
                insert(pattern, &path);
                // matchit wants at least one character there; Vault lists the root of a mount so.
                if folder.is_empty() {
                    self.root = Some(path);
                } else {
                    insert(folder, &path);
                }
            }
            None => {
                if path
                    .rows
                    .get(Operation::List as usize)
                    .is_some_and(Option::is_some)
                {
                    // A folder is asked for with a slash, anything else without.
                    insert(&format!("{pattern}/"), &path);
                }
                if pattern.is_empty() {
                    self.root = Some(path);
                } else {
                    insert(pattern, &path);
                }
            }
        }
    }

    /// What a token's renewal is decided by: how tokens shall be now, from what the login's [`Grant`](super::Grant) kept. Without this a
    /// token is renewed as it was made.
    #[must_use]
    pub fn renews_by<A: Ask>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, TokenSettings>,
    ) -> Self {
        let renew = call_with_stored("token", renew);
        self.renew = Some(Box::new(move |cx, stored| {
            Box::pin(renew(cx, stored).map(|settings| {
                Ok(Renewed {
                    settings,
                    group_aliases: None,
                })
            }))
        }));
        self
    }

    /// As [`Endpoints::renews_by`], for an auth method that also looks up the user's groups again.
    #[must_use]
    pub fn renews_with_groups_by<A: Ask>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, Renewed>,
    ) -> Self {
        self.renew = Some(call_with_stored("token", renew));
        self
    }

    /// See [`Endpoints::renews_by`]; `internal` is what the login kept.
    pub async fn renewed(
        &self,
        cx: Cx<'_, E>,
        internal: &Fields,
    ) -> Result<Option<TokenSettings>, Failure> {
        let renewed = self.renewed_with_groups(cx, internal).await?;
        renewed.map(|renewed| renewed.settings).transpose()
    }

    /// See [`Endpoints::renews_with_groups_by`].
    pub async fn renewed_with_groups(
        &self,
        cx: Cx<'_, E>,
        internal: &Fields,
    ) -> Result<Option<Renewed>, Failure> {
        let Some(renew) = &self.renew else {
            return Ok(None);
        };
        renew(cx, &all_of(internal)).await.map(Some)
    }

    /// Revokes what was given out with a lease, from what that kept as [`Lease::internal`]. Called until it succeeds, and perhaps once
    /// more: what is not there any more, or never was, counts as revoked.
    #[must_use]
    pub fn revokes_by<A: Ask>(mut self, revoke: impl for<'a> Handler<'a, E, A, ()>) -> Self {
        self.revoke = Some(call_with_stored("lease", revoke));
        self
    }

    /// See [`Endpoints::revokes_by`].
    pub async fn revoke(&self, cx: Cx<'_, E>, internal: &Fields) -> Result<(), Failure> {
        match &self.revoke {
            Some(revoke) => revoke(cx, &all_of(internal)).await,
            None => Ok(()),
        }
    }

    /// How a lease shall be from now on that is renewed, from what it kept; [`Cx::time_of`] says for how long. Without this it is renewed
    /// as it was made.
    #[must_use]
    pub fn renews_leases_by<A: Ask>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, Lease>,
    ) -> Self {
        self.renew_lease = Some(call_with_stored("lease", renew));
        self
    }

    /// See [`Endpoints::renews_leases_by`].
    pub async fn renewed_lease(
        &self,
        cx: Cx<'_, E>,
        internal: &Fields,
    ) -> Result<Option<Lease>, Failure> {
        match &self.renew_lease {
            Some(renew) => renew(cx, &all_of(internal)).await.map(Some),
            None => Ok(None),
        }
    }

    /// What the leader does for each mount, the first time soon after it leads, and `every` so often from then on. It has to find out
    /// by itself what is due; what fails is done the next time. [`Transaction::save`] makes several transactions of it.
    #[must_use]
    pub fn regularly(mut self, every: Duration, work: impl for<'a> Handler<'a, E, (), ()>) -> Self {
        self.regular = Some((every, call(start(work))));
        self
    }

    /// How often there is something to do.
    pub fn every(&self) -> Option<Duration> {
        self.regular.as_ref().map(|(every, _)| *every)
    }

    /// See [`Endpoints::regularly`].
    pub async fn work(&self, cx: Cx<'_, E>) -> Result<(), Failure> {
        match &self.regular {
            Some((_, work)) => work(cx, &[]).await,
            None => Ok(()),
        }
    }

    /// Which role a login is for, from what it says, so that quotas can tell logins apart. Empty: none that there is.
    #[must_use]
    pub fn tells_roles_by<A: Ask>(mut self, role: impl for<'a> Handler<'a, E, A, String>) -> Self {
        self.role = Some(call(start(role)));
        self
    }

    /// Whether [`Endpoints::role`] can say something.
    pub fn tells_roles(&self) -> bool {
        self.role.is_some()
    }

    /// See [`Endpoints::tells_roles_by`].
    pub async fn role(&self, cx: Cx<'_, E>) -> Result<String, Failure> {
        let Some(role) = &self.role else {
            return Ok(String::new());
        };
        role(cx, &all_of(cx.request.fields)).await
    }

    /// Every row, for whatever follows from the table.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.all.iter().map(|endpoint| &endpoint.row)
    }

    /// What there is to know about an endpoint.
    pub fn row(&self, operation: Operation, path: &str) -> Result<&Row, Failure> {
        Ok(&self.find(operation, path)?.0.row)
    }

    /// The rows that declare [equivalents in Vault](Endpoint::guarded_like).
    pub fn equivalents(&self) -> impl Iterator<Item = (&Row, &Equivalents)> {
        let all = self.all.iter();
        all.filter_map(|endpoint| Some((&endpoint.row, endpoint.equivalents.as_ref()?)))
    }

    /// Vault's equivalents of a request, if its row declares any. `fields` is `None` if there is only a question about the path.
    pub fn added(
        &self,
        operation: Operation,
        path: &str,
        fields: Option<&Fields>,
    ) -> Option<Added> {
        let (endpoint, _) = self.find(operation, path).ok()?;
        let equivalents = endpoint.equivalents.as_ref()?;
        Some(
            equivalents.resolve(&endpoint.row, path, fields, |operation, path| {
                self.row(operation, path)
                    .is_ok_and(|row| row.who == Who::Sudo)
            }),
        )
    }

    fn find<'t, 'p>(
        &'t self,
        operation: Operation,
        path: &'p str,
    ) -> Result<Found<'t, 'p, E>, Failure>
    where
        't: 'p,
    {
        let mut sent = Vec::with_capacity(8);
        let ending = self.endings.iter().find_map(|ending| {
            let inside = path.strip_prefix(ending.folder)?.strip_suffix(ending.end)?;
            Some((&ending.path, inside)).filter(|_| !inside.is_empty())
        });
        let path = match ending {
            Some((found, inside)) => {
                sent.extend(found.rest.map(|name| Sent::in_path(name, inside)));
                found
            }
            None if path.is_empty() => {
                let root = self.root.as_ref().ok_or_else(Failure::unsupported_path)?;
                sent.extend(root.rest.map(|name| Sent::in_path(name, "")));
                root
            }
            None => {
                let found = self
                    .paths
                    .at(path)
                    .map_err(|_| Failure::unsupported_path())?;
                let rest = found.value.rest;
                for (name, value) in found.params.iter().filter(|(name, _)| Some(*name) != rest) {
                    if !is_name(value) {
                        return Err(Failure::unsupported_path());
                    }
                    sent.push(Sent::in_path(name, value));
                }
                if let Some(name) = rest {
                    let value = found.params.get(name).unwrap_or_default();
                    let folder = value
                        .strip_suffix('/')
                        .filter(|_| operation == Operation::List);
                    sent.push(Sent::in_path(name, folder.unwrap_or(value)));
                }
                found.value
            }
        };
        let at = path.rows.get(operation as usize).copied().flatten();
        let endpoint = at.and_then(|at| self.all.get(at));
        Ok((endpoint.ok_or(Failure::UnsupportedOperation)?, sent))
    }

    /// Checks that the caller may, and carries the request out: the only way to a handler.
    pub fn answer<'a>(
        &'a self,
        engine: &'a E,
        store: &'a Transaction<'a>,
        request: &'a Request<'a>,
    ) -> Pending<'a, Answer> {
        let cx = Cx {
            engine,
            store,
            request,
        };
        self.start(cx).unwrap_or_else(failed)
    }

    /// Runs the existence check of the request's endpoint, if it has one.
    pub fn exists<'a>(
        &'a self,
        engine: &'a E,
        store: &'a Transaction<'a>,
        request: &'a Request<'a>,
    ) -> Option<Pending<'a, bool>> {
        let (endpoint, mut sent) = self.find(request.operation, request.path).ok()?;
        endpoint.row.add_fields(request.fields, &mut sent);
        let cx = Cx {
            engine,
            store,
            request,
        };
        Some(endpoint.exists.as_ref()?(cx, &sent))
    }

    fn start<'a>(&'a self, cx: Cx<'a, E>) -> Result<Pending<'a, Answer>, Failure> {
        let request = cx.request;
        if request.wants_help && request.path.is_empty() {
            let rows: Vec<_> = self.rows().collect();
            let overview = reference::overview(self.name, self.about, &rows);
            return Ok(Box::pin(ready(overview)));
        }
        let found = if request.wants_help {
            // Asked for with GET, it is about the path.
            let mut all = Operation::ALL.into_iter();
            all.find_map(|operation| self.find(operation, request.path).ok())
                .ok_or_else(Failure::unsupported_path)
        } else {
            self.find(request.operation, request.path)
        };
        // What is not there needs the same rights as what is, so that nobody learns which it is by asking.
        let who = found
            .as_ref()
            .map_or(Who::Capable, |(endpoint, _)| endpoint.row.who);
        let (rights, needs) = match (who, request.rights) {
            (Who::Anybody | Who::Visitor | Who::Either, _) | (Who::Holder, Some(_)) => {
                (Rights::ROOT, Rights::default())
            }
            (Who::Holder | Who::Capable | Who::Sudo, None) => return Err(Failure::Denied),
            (Who::Capable, Some(rights)) => (rights, Rights::default()),
            (Who::Sudo, Some(rights)) => (rights, Rights::SUDO),
        };
        let capable = rights.has(Rights::for_operation(request.operation));
        let creates = request.operation == Operation::Write && rights.has(Rights::CREATE);
        if !((capable || creates) && rights.has(needs) || request.wants_help) {
            return Err(Failure::Denied);
        }
        let (endpoint, mut sent) = found?;
        if request.wants_help {
            let (rows, pattern) = (Vec::from_iter(self.rows()), endpoint.row.pattern);
            let help = reference::help(self.name, self.about, &rows, pattern, request.path);
            return Ok(Box::pin(ready(help)));
        }
        if let Some(feature) = endpoint.since {
            feature.require(cx.store.feature_level())?;
        }
        endpoint.row.add_fields(request.fields, &mut sent);
        match &endpoint.exists {
            // Only who has one of `create` and `update` pays for the question which it takes.
            Some(exists) if request.operation == Operation::Write && capable != creates => {
                Ok(Box::pin(async move {
                    if exists(cx, &sent).await? != capable {
                        return Err(Failure::Denied);
                    }
                    endpoint.start(cx, &sent)?.await
                }))
            }
            _ if !capable => Err(Failure::Denied),
            _ => endpoint.start(cx, &sent),
        }
    }
}

impl<E: Sync + 'static> Endpoint<E> {
    fn start<'a>(&self, cx: Cx<'a, E>, sent: &[Sent<'a>]) -> Result<Pending<'a, Answer>, Failure> {
        if self.stores_pem {
            for (name, value) in cx.request.fields.iter() {
                pem::require_level(name, value, cx.store.feature_level())?;
            }
        }
        let warnings = unsupported::check(&self.row.unsupported, cx.request.fields)?;
        let page = cx.page()?;
        let mut pending = (self.call)(cx, sent);
        if !page.is_whole() {
            pending = Box::pin(pending.map(move |answer| page.cut(answer?)));
        }
        if warnings.is_empty() {
            return Ok(pending);
        }
        let warn = |answer| warnings.into_iter().fold(answer, Answer::warn);
        Ok(Box::pin(pending.map(|answer| answer.map(warn))))
    }
}

fn all_of(fields: &Fields) -> Vec<Sent<'_>> {
    let fields = fields.iter();
    fields
        .map(|(name, value)| Sent::stored(name, value))
        .collect()
}

/// What stands in front of `{*name}`, the name, and what follows.
fn rest_of(pattern: &'static str) -> Option<(&'static str, &'static str, &'static str)> {
    let (folder, rest) = pattern
        .split_once("{*")
        .or_else(|| pattern.split_once("{+"))?;
    let (name, end) = rest.split_once('}')?;
    Some((folder, name, end))
}

#[cfg(test)]
mod tests;

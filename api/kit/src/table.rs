//! A table of endpoints. A row is one operation on one path, and everything that must know about an endpoint reads its row.

mod call;

use std::{collections::BTreeMap, future::ready, time::Duration};

use futures_util::FutureExt as _;
use schemars::JsonSchema;
use serde_json::Value;

use self::call::{
    ErasedHandler, erase_endpoint_handler, erase_stored_data_handler, failed_future,
    ignore_unknown_fields, start,
};
pub use self::call::{Handler, HandlerFuture};
pub use super::row::{AuthRequirement, Placement, Row, is_generic_name};
use super::{
    Capabilities, Cx, Failure, Feature, IntoResponse, Lease, Operation, Params, Request, Response,
    TokenRenewalDecision, TokenSettings, Transaction,
    equivalent::{AddedEndpointRequest, VaultEquivalents},
    fields::{RawField, RequestFields},
    json_schema::json_schema_for,
    page::paginated_schema,
    pem, reference,
    unsupported::{self, UnsupportedField},
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::table::*;

/// A row and what carries it out.
pub struct Endpoint<E = ()> {
    row: Row,
    handler: ErasedHandler<E, Response>,
    existence_check: Option<ErasedHandler<E, bool>>,
    requires_feature: Option<Feature>,
    stores_pem: bool,
    equivalents: Option<VaultEquivalents>,
}

macro_rules! operations {
    ($($(#[$about:meta])* $name:ident $operation:ident $shape:ident)*) => {$(
        $(#[$about])*
        pub fn $name<E: Sync + 'static, A: Params, R: IntoResponse>(
            pattern: &'static str,
            handler: impl for<'a> Handler<'a, E, A, R>,
            help: &'static str,
        ) -> Endpoint<E> {
            let call = erase_endpoint_handler(start(handler));
            Endpoint::new(Operation::$operation, pattern, help, call, $shape::<A::Fields>, json_schema_for::<R::Body>)
        }
    )*};
}
operations! {
    /// GET.
    read Read json_schema_for
    /// LIST. It takes `limit` and `after` besides the handler's fields: see [`page`](crate::page).
    list List paginated_schema
    /// PUT or POST.
    write Write json_schema_for
    /// PATCH.
    patch Patch json_schema_for
    /// DELETE.
    delete Delete json_schema_for
}

impl<E: Sync + 'static> Endpoint<E> {
    #[inline(never)]
    fn new(
        operation: Operation,
        pattern: &'static str,
        help: &'static str,
        handler: ErasedHandler<E, Response>,
        request_schema: fn() -> Value,
        response_schema: fn() -> Value,
    ) -> Self {
        let (auth, placement) = (AuthRequirement::Capability, Placement::AnyNode);
        #[allow(deprecated, reason = "`who` and `runs`")]
        let row = Row {
            operation,
            pattern,
            help,
            auth,
            placement,
            who: auth.into(),
            runs: placement.into(),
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
            ask: request_schema,
            answer: response_schema,
        };
        Self {
            row,
            handler,
            existence_check: None,
            requires_feature: None,
            stores_pem: false,
            equivalents: None,
        }
    }

    /// Instead of whoever has the capability.
    #[must_use]
    pub fn auth(mut self, auth: AuthRequirement) -> Self {
        self.row.set_auth_and_placement(auth, self.row.placement);
        self
    }

    /// Without a token.
    #[must_use]
    pub fn unauthenticated(self) -> Self {
        self.auth(AuthRequirement::None)
    }

    /// With or without a token, which the handler decides.
    #[must_use]
    pub fn optional_token(self) -> Self {
        self.auth(AuthRequirement::Optional)
    }

    /// Takes `sudo` besides.
    #[must_use]
    pub fn sudo(self) -> Self {
        self.auth(AuthRequirement::Sudo)
    }

    /// Declares that Vault lacks this endpoint, and which of Vault's `operations` have its effect: see [`equivalent`](crate::equivalent).
    ///
    /// `shared` is the start of the pattern that a rule for Vault's paths can have too: `issue` for `issuers`, because of `issue/{role}`.
    /// A rule names the endpoint if it spells out the next character.
    ///
    /// In the path of an operation, `{name}` is a path parameter, or as the last segment a field. A final `+` is every entry of the
    /// folder. `?name` at the end is a flag that the request to Vault would set.
    #[must_use]
    pub fn vault_equivalents(
        mut self,
        shared_prefix: &'static str,
        operations: &[(Operation, &'static str)],
    ) -> Self {
        let operations = operations.to_vec();
        self.equivalents = Some(VaultEquivalents {
            shared_prefix,
            operations,
        });
        self
    }

    /// Instead of anywhere. A write on the leader counts as one [with effects](Endpoint::with_side_effects), unless it is declared
    /// [atomic](Endpoint::atomic).
    #[must_use]
    pub fn runs_on(mut self, placement: Placement) -> Self {
        self.row.set_auth_and_placement(self.row.auth, placement);
        self.row.has_effects |= placement == Placement::Leader && !self.row.only_reads;
        self
    }

    /// Has effects outside the request's transaction: it commits by itself, changes the node, or calls another system. A token's use is
    /// committed before it runs.
    #[must_use]
    pub fn with_side_effects(mut self) -> Self {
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
    pub fn changes_external_system(mut self) -> Self {
        self.row.changes_other_system = true;
        self
    }

    /// Adds a version to a key, so it is refused like an endpoint that [changes another system](Endpoint::changes_other_system).
    #[must_use]
    pub fn rotates_key(self) -> Self {
        self.changes_external_system()
    }

    /// Changes nothing, though it is a POST: it asks for something that belongs in no URL.
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.row.only_reads = true;
        self
    }

    /// Only looks up a few values that the mount has stored: it lists nothing, writes nothing, and calls nobody. So it may be carried out
    /// as soon as its audit record is queued; its answer waits until that is written.
    #[must_use]
    pub fn lookup_only(mut self) -> Self {
        self.row.looks_up = true;
        self
    }

    /// Makes something though it is a GET, and elsewhere too: on the leader.
    #[must_use]
    pub fn issues_credentials(mut self) -> Self {
        self.row.only_reads = false;
        self.runs_on(Placement::Leader)
    }

    /// Not to be carried out again when its outcome is unknown.
    #[must_use]
    pub fn not_idempotent(mut self) -> Self {
        self.row.may_be_repeated = false;
        self
    }

    /// May change what tokens may do: what is known of their rights is asked for anew afterwards, on all nodes.
    #[must_use]
    pub fn changes_capabilities(mut self) -> Self {
        self.row.changes_rights = true;
        self
    }

    /// Returns 400 until the cluster's feature level allows `feature`.
    #[must_use]
    pub fn requires_feature(mut self, feature: Feature) -> Self {
        self.requires_feature = Some(feature);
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
    pub fn accepts_raw_body(mut self) -> Self {
        self.row.takes_bytes = true;
        self
    }

    /// Answers HEAD too.
    #[must_use]
    pub fn accepts_head(mut self) -> Self {
        self.row.answers_head = true;
        self
    }

    /// Older names of fields, and today's.
    #[must_use]
    pub fn field_aliases(mut self, aliases: &'static [(&'static str, &'static str)]) -> Self {
        self.row.aliases = aliases;
        self
    }

    /// Adds fields that Vault or OpenBao has here and the handler does not. They are checked before the handler runs.
    #[must_use]
    pub fn unsupported(mut self, fields: &[UnsupportedField]) -> Self {
        self.row.unsupported.extend_from_slice(fields);
        self
    }

    /// Leaves it out of the documentation: it only tells who has lost the way.
    #[must_use]
    pub fn undocumented(mut self) -> Self {
        self.row.listed = false;
        self
    }

    /// What is under `data` in the answer, where the handler's type does not say it.
    #[must_use]
    pub fn response_schema<T: JsonSchema>(mut self) -> Self {
        self.row.answer = json_schema_for::<T>;
        self
    }

    /// Makes what is not there: then `create` is needed, else `update`. Without this always `update`.
    #[must_use]
    pub fn existence_check<A: Params>(
        mut self,
        exists: impl for<'a> Handler<'a, E, A, bool>,
    ) -> Self {
        self.existence_check = Some(ignore_unknown_fields(start(exists)));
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
    endpoints: Vec<Endpoint<E>>,
    router: matchit::Router<EndpointRoute>,
    /// Where `{*name}` is followed by something: looked at first.
    suffix_routes: Vec<SuffixRoute>,
    /// For the path `""`.
    root_route: Option<EndpointRoute>,
    renew_token: Option<ErasedHandler<E, TokenRenewalDecision>>,
    resolve_role: Option<ErasedHandler<E, String>>,
    revoke_lease: Option<ErasedHandler<E, ()>>,
    renew_lease: Option<ErasedHandler<E, Lease>>,
    periodic: Option<(Duration, ErasedHandler<E, ()>)>,
}

#[derive(Clone, Default)]
struct EndpointRoute {
    /// By operation, places in `all`.
    endpoint_indexes: [Option<usize>; Operation::ALL.len()],
    /// The name in `{*name}`.
    catch_all_name: Option<&'static str>,
}

struct SuffixRoute {
    prefix: &'static str,
    suffix: &'static str,
    route: EndpointRoute,
}

/// An endpoint, and the fields that the path gives.
type EndpointMatch<'t, 'p, E> = (&'t Endpoint<E>, Vec<RawField<'p>>);

impl<E: Sync + 'static> Endpoints<E> {
    /// A table.
    ///
    /// # Panics
    /// When two rows are the same or cannot be told apart: a mistake in the table, found by any test.
    #[must_use]
    pub fn new(
        name: &'static str,
        description: &'static str,
        endpoints: impl IntoIterator<Item = Endpoint<E>>,
    ) -> Self {
        Self::from_vec(name, description, Vec::from_iter(endpoints))
    }

    #[expect(
        clippy::panic,
        reason = "a table is written in code, and made once at the start"
    )]
    #[inline(never)]
    fn from_vec(
        name: &'static str,
        description: &'static str,
        endpoints: Vec<Endpoint<E>>,
    ) -> Self {
        let mut patterns = BTreeMap::<_, EndpointRoute>::new();
        for (index, Endpoint { row, .. }) in endpoints.iter().enumerate() {
            let route = patterns.entry(row.pattern).or_default();
            route.catch_all_name = split_catch_all(row.pattern).map(|(_, name, _)| name);
            let slot = route.endpoint_indexes.get_mut(row.operation as usize);
            if slot.is_none_or(|slot| slot.replace(index).is_some()) {
                panic!(
                    "{name}: {:?} {} stands there twice",
                    row.operation, row.pattern
                );
            }
        }
        let mut table = Self {
            name,
            about: description,
            endpoints,
            router: matchit::Router::new(),
            suffix_routes: Vec::new(),
            root_route: None,
            renew_token: None,
            resolve_role: None,
            revoke_lease: None,
            renew_lease: None,
            periodic: None,
        };
        for (pattern, route) in patterns {
            table.add_route(pattern, route);
        }
        table
    }

    #[expect(clippy::panic, reason = "see `of_rows`")]
    fn add_route(&mut self, pattern: &'static str, route: EndpointRoute) {
        let mut insert = |pattern: &str, route: &EndpointRoute| {
            if let Err(error) = self.router.insert(pattern, route.clone()) {
                panic!("{}: {pattern}: {error}", self.name);
            }
        };
        match split_catch_all(pattern) {
            Some((prefix, _, suffix)) if !suffix.is_empty() => {
                self.suffix_routes.push(SuffixRoute {
                    prefix,
                    suffix,
                    route,
                });
            }
            Some(_) if pattern.contains("{+") => insert(&pattern.replace("{+", "{*"), &route),
            Some((prefix, _, _)) => {
                insert(pattern, &route);
                // matchit wants at least one character there; Vault lists the root of a mount so.
                if prefix.is_empty() {
                    self.root_route = Some(route);
                } else {
                    insert(prefix, &route);
                }
            }
            None => {
                if route
                    .endpoint_indexes
                    .get(Operation::List as usize)
                    .is_some_and(Option::is_some)
                {
                    // A folder is asked for with a slash, anything else without.
                    insert(&format!("{pattern}/"), &route);
                }
                if pattern.is_empty() {
                    self.root_route = Some(route);
                } else {
                    insert(pattern, &route);
                }
            }
        }
    }

    /// What a token's renewal is decided by: how tokens shall be now, from what the login's [`LoginGrant`](super::LoginGrant) kept. Without this a
    /// token is renewed as it was made.
    #[must_use]
    pub fn on_token_renewal<A: Params>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, TokenSettings>,
    ) -> Self {
        let renew = erase_stored_data_handler("token", renew);
        self.renew_token = Some(Box::new(move |cx, stored| {
            Box::pin(renew(cx, stored).map(|settings| {
                Ok(TokenRenewalDecision {
                    settings,
                    group_aliases: None,
                })
            }))
        }));
        self
    }

    /// As [`Endpoints::on_token_renewal`], for an auth method that also looks up the user's groups again.
    #[must_use]
    pub fn on_token_renewal_with_groups<A: Params>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, TokenRenewalDecision>,
    ) -> Self {
        self.renew_token = Some(erase_stored_data_handler("token", renew));
        self
    }

    /// See [`Endpoints::on_token_renewal`]; `internal` is what the login kept.
    pub async fn renew_token(
        &self,
        cx: Cx<'_, E>,
        internal: &RequestFields,
    ) -> Result<Option<TokenSettings>, Failure> {
        let decision = self.renew_token_with_groups(cx, internal).await?;
        decision.map(|decision| decision.settings).transpose()
    }

    /// See [`Endpoints::on_token_renewal_with_groups`].
    pub async fn renew_token_with_groups(
        &self,
        cx: Cx<'_, E>,
        internal: &RequestFields,
    ) -> Result<Option<TokenRenewalDecision>, Failure> {
        let Some(renew) = &self.renew_token else {
            return Ok(None);
        };
        renew(cx, &to_raw_fields(internal)).await.map(Some)
    }

    /// Revokes what was given out with a lease, from what that kept as [`Lease::internal`]. Called until it succeeds, and perhaps once
    /// more: what is not there any more, or never was, counts as revoked.
    #[must_use]
    pub fn on_lease_revocation<A: Params>(
        mut self,
        revoke: impl for<'a> Handler<'a, E, A, ()>,
    ) -> Self {
        self.revoke_lease = Some(erase_stored_data_handler("lease", revoke));
        self
    }

    /// See [`Endpoints::on_lease_revocation`].
    pub async fn revoke_lease(
        &self,
        cx: Cx<'_, E>,
        internal: &RequestFields,
    ) -> Result<(), Failure> {
        match &self.revoke_lease {
            Some(revoke) => revoke(cx, &to_raw_fields(internal)).await,
            None => Ok(()),
        }
    }

    /// How a lease shall be from now on that is renewed, from what it kept; [`Cx::lease_ttl`] says for how long. Without this it is renewed
    /// as it was made.
    #[must_use]
    pub fn on_lease_renewal<A: Params>(
        mut self,
        renew: impl for<'a> Handler<'a, E, A, Lease>,
    ) -> Self {
        self.renew_lease = Some(erase_stored_data_handler("lease", renew));
        self
    }

    /// See [`Endpoints::on_lease_renewal`].
    pub async fn renew_lease(
        &self,
        cx: Cx<'_, E>,
        internal: &RequestFields,
    ) -> Result<Option<Lease>, Failure> {
        match &self.renew_lease {
            Some(renew) => renew(cx, &to_raw_fields(internal)).await.map(Some),
            None => Ok(None),
        }
    }

    /// What the leader does for each mount, the first time soon after it leads, and `every` so often from then on. It has to find out
    /// by itself what is due; what fails is done the next time. [`Transaction::commit_now`] makes several transactions of it.
    #[must_use]
    pub fn with_periodic_task(
        mut self,
        interval: Duration,
        task: impl for<'a> Handler<'a, E, (), ()>,
    ) -> Self {
        self.periodic = Some((interval, ignore_unknown_fields(start(task))));
        self
    }

    /// How often there is something to do.
    pub fn periodic_interval(&self) -> Option<Duration> {
        self.periodic.as_ref().map(|(interval, _)| *interval)
    }

    /// See [`Endpoints::with_periodic_task`].
    pub async fn run_periodic_task(&self, cx: Cx<'_, E>) -> Result<(), Failure> {
        match &self.periodic {
            Some((_, task)) => task(cx, &[]).await,
            None => Ok(()),
        }
    }

    /// Which role a login is for, from what it says, so that quotas can tell logins apart. Empty: none that there is.
    #[must_use]
    pub fn with_role_resolver<A: Params>(
        mut self,
        resolver: impl for<'a> Handler<'a, E, A, String>,
    ) -> Self {
        self.resolve_role = Some(ignore_unknown_fields(start(resolver)));
        self
    }

    /// Whether [`Endpoints::resolve_role`] can say something.
    pub fn has_role_resolver(&self) -> bool {
        self.resolve_role.is_some()
    }

    /// See [`Endpoints::with_role_resolver`].
    pub async fn resolve_role(&self, cx: Cx<'_, E>) -> Result<String, Failure> {
        let Some(resolver) = &self.resolve_role else {
            return Ok(String::new());
        };
        resolver(cx, &to_raw_fields(cx.request.fields)).await
    }

    /// Every row, for whatever follows from the table.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.endpoints.iter().map(|endpoint| &endpoint.row)
    }

    /// What there is to know about an endpoint.
    pub fn row(&self, operation: Operation, path: &str) -> Result<&Row, Failure> {
        Ok(&self.route(operation, path)?.0.row)
    }

    /// The rows that declare [equivalents in Vault](Endpoint::vault_equivalents).
    pub fn equivalents(&self) -> impl Iterator<Item = (&Row, &VaultEquivalents)> {
        let endpoints = self.endpoints.iter();
        endpoints.filter_map(|endpoint| Some((&endpoint.row, endpoint.equivalents.as_ref()?)))
    }

    /// Vault's equivalents of a request, if its row declares any. `fields` is `None` if there is only a question about the path.
    pub fn resolve_equivalents(
        &self,
        operation: Operation,
        path: &str,
        fields: Option<&RequestFields>,
    ) -> Option<AddedEndpointRequest> {
        let (endpoint, _) = self.route(operation, path).ok()?;
        let equivalents = endpoint.equivalents.as_ref()?;
        Some(
            equivalents.resolve(&endpoint.row, path, fields, |operation, path| {
                self.row(operation, path)
                    .is_ok_and(|row| row.auth == AuthRequirement::Sudo)
            }),
        )
    }

    fn route<'t, 'p>(
        &'t self,
        operation: Operation,
        path: &'p str,
    ) -> Result<EndpointMatch<'t, 'p, E>, Failure>
    where
        't: 'p,
    {
        let mut raw_fields = Vec::with_capacity(8);
        let suffix_route = self.suffix_routes.iter().find_map(|suffix_route| {
            let parameter = path
                .strip_prefix(suffix_route.prefix)?
                .strip_suffix(suffix_route.suffix)?;
            Some((&suffix_route.route, parameter)).filter(|_| !parameter.is_empty())
        });
        let path = match suffix_route {
            Some((matched, parameter)) => {
                raw_fields.extend(
                    matched
                        .catch_all_name
                        .map(|name| RawField::from_path(name, parameter)),
                );
                matched
            }
            None if path.is_empty() => {
                let root = self
                    .root_route
                    .as_ref()
                    .ok_or_else(Failure::unsupported_path)?;
                raw_fields.extend(
                    root.catch_all_name
                        .map(|name| RawField::from_path(name, "")),
                );
                root
            }
            None => {
                let matched = self
                    .router
                    .at(path)
                    .map_err(|_| Failure::unsupported_path())?;
                let catch_all_name = matched.value.catch_all_name;
                for (name, value) in matched
                    .params
                    .iter()
                    .filter(|(name, _)| Some(*name) != catch_all_name)
                {
                    if !is_generic_name(value) {
                        return Err(Failure::unsupported_path());
                    }
                    raw_fields.push(RawField::from_path(name, value));
                }
                if let Some(name) = catch_all_name {
                    let value = matched.params.get(name).unwrap_or_default();
                    let folder = value
                        .strip_suffix('/')
                        .filter(|_| operation == Operation::List);
                    raw_fields.push(RawField::from_path(name, folder.unwrap_or(value)));
                }
                matched.value
            }
        };
        let index = path
            .endpoint_indexes
            .get(operation as usize)
            .copied()
            .flatten();
        let endpoint = index.and_then(|index| self.endpoints.get(index));
        Ok((endpoint.ok_or(Failure::UnsupportedOperation)?, raw_fields))
    }

    /// Checks that the caller may, and carries the request out: the only way to a handler.
    pub fn handle_request<'a>(
        &'a self,
        engine: &'a E,
        store: &'a Transaction<'a>,
        request: &'a Request<'a>,
    ) -> HandlerFuture<'a, Response> {
        let cx = Cx {
            engine,
            store,
            request,
        };
        self.authorize_and_invoke(cx).unwrap_or_else(failed_future)
    }

    /// Runs the existence check of the request's endpoint, if it has one.
    pub fn exists<'a>(
        &'a self,
        engine: &'a E,
        store: &'a Transaction<'a>,
        request: &'a Request<'a>,
    ) -> Option<HandlerFuture<'a, bool>> {
        let (endpoint, mut raw_fields) = self.route(request.operation, request.path).ok()?;
        endpoint.row.add_fields(request.fields, &mut raw_fields);
        let cx = Cx {
            engine,
            store,
            request,
        };
        Some(endpoint.existence_check.as_ref()?(cx, &raw_fields))
    }

    fn authorize_and_invoke<'a>(
        &'a self,
        cx: Cx<'a, E>,
    ) -> Result<HandlerFuture<'a, Response>, Failure> {
        let request = cx.request;
        if request.wants_help && request.path.is_empty() {
            let rows: Vec<_> = self.rows().collect();
            let overview = reference::mount_help(self.name, self.about, &rows);
            return Ok(Box::pin(ready(overview)));
        }
        let matched = if request.wants_help {
            // Asked for with GET, it is about the path.
            let mut operations = Operation::ALL.into_iter();
            operations
                .find_map(|operation| self.route(operation, request.path).ok())
                .ok_or_else(Failure::unsupported_path)
        } else {
            self.route(request.operation, request.path)
        };
        // What is not there needs the same rights as what is, so that nobody learns which it is by asking.
        let auth = matched
            .as_ref()
            .map_or(AuthRequirement::Capability, |(endpoint, _)| {
                endpoint.row.auth
            });
        let (capabilities, also_required) = match (auth, request.rights) {
            (
                AuthRequirement::None | AuthRequirement::ValidIfPresent | AuthRequirement::Optional,
                _,
            )
            | (AuthRequirement::AnyToken, Some(_)) => (Capabilities::ROOT, Capabilities::default()),
            (
                AuthRequirement::AnyToken | AuthRequirement::Capability | AuthRequirement::Sudo,
                None,
            ) => return Err(Failure::Denied),
            (AuthRequirement::Capability, Some(capabilities)) => {
                (capabilities, Capabilities::default())
            }
            (AuthRequirement::Sudo, Some(capabilities)) => (capabilities, Capabilities::SUDO),
        };
        let has_capability = capabilities.contains(Capabilities::for_operation(request.operation));
        let can_create =
            request.operation == Operation::Write && capabilities.contains(Capabilities::CREATE);
        if !((has_capability || can_create) && capabilities.contains(also_required)
            || request.wants_help)
        {
            return Err(Failure::Denied);
        }
        let (endpoint, mut raw_fields) = matched?;
        if request.wants_help {
            let (rows, pattern) = (Vec::from_iter(self.rows()), endpoint.row.pattern);
            let help = reference::path_help(self.name, self.about, &rows, pattern, request.path);
            return Ok(Box::pin(ready(help)));
        }
        if let Some(feature) = endpoint.requires_feature {
            feature.require(cx.store.feature_level())?;
        }
        endpoint.row.add_fields(request.fields, &mut raw_fields);
        match &endpoint.existence_check {
            // Only who has one of `create` and `update` pays for the question which it takes.
            Some(exists)
                if request.operation == Operation::Write && has_capability != can_create =>
            {
                Ok(Box::pin(async move {
                    if exists(cx, &raw_fields).await? != has_capability {
                        return Err(Failure::Denied);
                    }
                    endpoint.invoke(cx, &raw_fields)?.await
                }))
            }
            _ if !has_capability => Err(Failure::Denied),
            _ => endpoint.invoke(cx, &raw_fields),
        }
    }
}

impl<E: Sync + 'static> Endpoint<E> {
    fn invoke<'a>(
        &self,
        cx: Cx<'a, E>,
        raw_fields: &[RawField<'a>],
    ) -> Result<HandlerFuture<'a, Response>, Failure> {
        if self.stores_pem {
            for (name, value) in cx.request.fields.iter() {
                pem::require_level(name, value, cx.store.feature_level())?;
            }
        }
        let warnings = unsupported::check(&self.row.unsupported, cx.request.fields)?;
        let page = cx.page()?;
        let mut pending = (self.handler)(cx, raw_fields);
        if !page.is_unbounded() {
            pending = Box::pin(pending.map(move |response| page.apply_to_response(response?)));
        }
        if warnings.is_empty() {
            return Ok(pending);
        }
        let add_warnings = |response| warnings.into_iter().fold(response, Response::with_warning);
        Ok(Box::pin(pending.map(|response| response.map(add_warnings))))
    }
}

fn to_raw_fields(fields: &RequestFields) -> Vec<RawField<'_>> {
    let fields = fields.iter();
    fields
        .map(|(name, value)| RawField::from_stored(name, value))
        .collect()
}

/// What stands in front of `{*name}`, the name, and what follows.
fn split_catch_all(pattern: &'static str) -> Option<(&'static str, &'static str, &'static str)> {
    let (prefix, rest) = pattern
        .split_once("{*")
        .or_else(|| pattern.split_once("{+"))?;
    let (name, suffix) = rest.split_once('}')?;
    Some((prefix, name, suffix))
}

#[cfg(test)]
mod tests;

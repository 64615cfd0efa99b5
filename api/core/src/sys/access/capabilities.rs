//! `sys/capabilities*` and `sys/internal/ui/resultant-acl`: a token's capabilities on paths, and
//! the policy rules that grant them.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Data, Endpoint, Envelope, Failure, Feature, Operation, Response, Secret, UnsupportedField,
    equivalent::AddedEndpointRequest, fields::StringMap, read, write,
};
use strongroom_responses::{access::ExplainCapabilitiesResponse, phrases::INVALID_ACCESSOR};

use crate::{
    state::{
        core::Core,
        effective_policies::EffectivePolicies,
        import_state::ImportPhase,
        mounts::MountTable,
        namespaces::Namespace,
        policy::{
            Acl, AclPolicy, Explanation, PolicySubject, RequestPath, ReviewedPolicy, RulePath,
        },
        token,
    },
    sys::{
        LocalNode, MountEndpoints, Sys, SysContext,
        policy_routes::{PolicyRoutes, UnmatchedPath},
        policy_warnings::RuleWarnings,
    },
};

/// The maximum number of paths in one request.
const MAX_PATHS: usize = 1000;

type CapabilitiesByPath = BTreeMap<String, Vec<&'static str>>;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    vec![
        write("capabilities",              capabilities_of_token,    "Returns a token's capabilities on the given paths").read_only()
            .response_schema::<CapabilitiesByPath>(),
        write("capabilities-accessor",     capabilities_of_accessor, "Returns the capabilities on the given paths of the token with an accessor").read_only()
            .response_schema::<CapabilitiesByPath>(),
        write("capabilities-self",         capabilities_of_self,     "Returns the calling token's capabilities on the given paths").read_only()
            .response_schema::<CapabilitiesByPath>()
            .unsupported(&[UnsupportedField::ignored("namespace", "paths are relative to the namespace of the request")]),
        write("capabilities/explain",      explain,                  "Explains which policy rules allow or deny an operation on the given paths").read_only()
            .response_schema::<ExplainCapabilitiesResponse<&'static str>>()
            .vault_equivalents("capabilities", &[(Write, "capabilities"), (Write, "capabilities-accessor"), (Read, "policies/acl/+")]),
        read ("internal/ui/resultant-acl", read_resultant_acl,       "Returns the combined ACL rules of the calling token"),
    ]
}

/// A request to explain an access decision.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ExplainCapabilitiesRequest {
    /// The API paths to check, without `/v1/`. At most 1,000.
    paths: Vec<String>,
    /// The token to check. Defaults to the calling token.
    token: Secret,
    /// The accessor of the token to check. Used if `token` is empty.
    accessor: String,
    /// Policy documents by name, evaluated instead of a token's policies. Use this to test a policy
    /// before writing it.
    policies: StringMap,
    /// The operation to check.
    #[schemars(extend("enum" = ["read", "list", "create", "update", "patch", "delete"], "default" = "read"))]
    operation: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct CapabilitiesRequest {
    /// The API paths to check, without `/v1/`. At most 1,000.
    paths: Vec<String>,
    /// Older name of `paths`.
    path: Vec<String>,
    /// The token to check, for `sys/capabilities`. Defaults to the calling token.
    token: Secret,
    /// The accessor of the token to check, for `sys/capabilities-accessor`.
    accessor: String,
}

impl CapabilitiesRequest {
    fn paths(&self) -> Result<&[String], Failure> {
        validate_paths(if self.paths.is_empty() {
            &self.path
        } else {
            &self.paths
        })
    }
}

fn validate_paths(paths: &[String]) -> Result<&[String], Failure> {
    if paths.is_empty() {
        return Err(Failure::bad_request("paths must be supplied"));
    }
    if paths.len() > MAX_PATHS {
        return Err(Failure::BadRequest(format!(
            "cannot check more than {MAX_PATHS} paths in one request"
        )));
    }
    Ok(paths)
}

/// Calls `with_path` with a path of the request's namespace, in the form that the token's policies
/// match. Returns `None` if the path is outside the token's namespace and its descendants.
fn with_policy_path<T>(
    cx: SysContext<'_>,
    mounts: &MountTable,
    effective_policies: &EffectivePolicies,
    path: &str,
    with_path: impl FnOnce(RequestPath<'_>) -> T,
) -> Option<T> {
    let full_path = cx.engine.namespace.full_path(path.trim_start_matches('/'));
    let path = effective_policies.request_path(mounts.namespace_of(&full_path), &full_path)?;
    Some(with_path(match mounts.route(&full_path) {
        Some((mount, names)) if mount.ignores_name_case() => path.ignoring_case_in(names),
        Some(_) | None => path,
    }))
}

/// Whether the checks that version 0.2.0 lacked apply: merging entities requires `sudo`, and access
/// to an endpoint that Vault lacks also depends on the rules for the Vault endpoints with the same
/// effect (its *equivalents*). Unless the node's configuration decides it, they apply after an
/// import and from [`Feature::StrictPolicies`] on.
pub(crate) fn has_strict_policies(node: &dyn LocalNode, core: &Core, mounts: &MountTable) -> bool {
    node.strict_policies().unwrap_or_else(|| {
        let is_imported = mounts.import_state().phase != ImportPhase::None;
        is_imported || core.storage().feature_level() >= Feature::StrictPolicies.level()
    })
}

/// If Vault lacks the endpoint for `operation` on this path of the request's namespace, the Vault
/// requests with the same effect. `None` unless [`has_strict_policies`].
fn vault_equivalents(
    cx: SysContext<'_>,
    mounts: &MountTable,
    path: &str,
    operation: Operation,
) -> Option<AddedEndpointRequest> {
    let full_path = cx.engine.namespace.full_path(path.trim_start_matches('/'));
    let (mount, relative_path) = mounts.route(&full_path)?;
    let equivalents =
        MountEndpoints::for_mount(mount)?.vault_equivalents(operation, relative_path, None)?;
    has_strict_policies(&*cx.engine.node, cx.engine.core().ok()?, mounts).then_some(equivalents)
}

async fn capabilities_response(
    cx: SysContext<'_>,
    effective_policies: &EffectivePolicies,
    paths: &[String],
) -> Result<Response, Failure> {
    let mounts = cx.engine.mounts().await?;
    let capabilities_at = |path: &str| {
        let names = with_policy_path(cx, &mounts, effective_policies, path, |policy_path| {
            let equivalents_of = |operation| vault_equivalents(cx, &mounts, path, operation);
            effective_policies
                .acl
                .effective_capabilities(&policy_path, equivalents_of)
        });
        names.unwrap_or_else(|| vec!["deny"])
    };
    let mut by_path: CapabilitiesByPath = paths
        .iter()
        .map(|path| (path.clone(), capabilities_at(path)))
        .collect();
    if let [path] = paths {
        by_path.insert("capabilities".to_owned(), capabilities_at(path));
    }
    let mut response = Response {
        envelope: Envelope::AlsoAtTop,
        ..Response::from_data(&by_path)?
    };
    if let [path] = paths
        && let Some(warning) = kv_path_warning(cx.engine, &mounts, path)
    {
        response = response.with_header_warning(&warning);
    }
    Ok(response)
}

/// Warns of a path as `kv` commands take it, at which a `deny` seems to protect a secret.
fn kv_path_warning(sys: &Sys, table: &MountTable, path: &str) -> Option<String> {
    let path = path.trim_start_matches('/');
    let full_path = sys.namespace.full_path(path);
    let (mount, _) = table.route(&full_path)?;
    let policies = &sys.caller().ok()?.effective_policies;
    if !mount.is_kv_v2() || !policies.can_see_mount(&mount.path) {
        return None;
    }
    let namespace = &sys.namespace;
    let checked = PolicyRoutes { table, namespace }.check_path(RulePath::exact(path));
    let cause = checked.err()?;
    matches!(cause, UnmatchedPath::KvVersion2(_)).then(|| unmatched_path_warning(path, &cause))
}

fn unmatched_path_warning(path: &str, cause: &UnmatchedPath) -> String {
    format!("the result applies to no request: {path:?} {cause}")
}

async fn capabilities_of_self(
    cx: SysContext<'_>,
    params: CapabilitiesRequest,
) -> Result<Response, Failure> {
    capabilities_response(cx, &cx.engine.caller()?.effective_policies, params.paths()?).await
}

async fn capabilities_of_token(
    cx: SysContext<'_>,
    params: CapabilitiesRequest,
) -> Result<Response, Failure> {
    let paths = params.paths()?;
    if params.token.reveal().is_empty() {
        return capabilities_response(cx, &cx.engine.caller()?.effective_policies, paths).await;
    }
    let effective_policies = policies_of_token(cx, &params.token).await?;
    capabilities_response(cx, &effective_policies, paths).await
}

/// The policies of a token in the namespace of the caller's token or a descendant. Any other token
/// is reported as invalid, so that the caller does not learn whether it exists.
async fn policies_of_token(
    cx: SysContext<'_>,
    token: &Secret,
) -> Result<Arc<EffectivePolicies>, Failure> {
    let core = cx.engine.core()?;
    let caller_namespace = &cx.engine.caller()?.cached_token.entry.namespace;
    let authenticated = core
        .authenticate_token(token.reveal(), cx.request.now_ms)
        .await?
        .filter(|authenticated| {
            caller_namespace.contains(&authenticated.cached_token.entry.namespace)
        })
        .ok_or_else(|| Failure::bad_request_multierror("invalid token"))?;
    Ok(authenticated.effective_policies)
}

async fn capabilities_of_accessor(
    cx: SysContext<'_>,
    params: CapabilitiesRequest,
) -> Result<Response, Failure> {
    let paths = params.paths()?;
    let effective_policies = policies_of_accessor(cx, &params.accessor).await?;
    capabilities_response(cx, &effective_policies, paths).await
}

async fn explain(
    cx: SysContext<'_>,
    request: ExplainCapabilitiesRequest,
) -> Result<Response, Failure> {
    let paths = validate_paths(&request.paths)?;
    let operation = match request.operation.as_str() {
        "" | "read" => Operation::Read,
        "list" => Operation::List,
        "create" | "update" | "write" => Operation::Write,
        "patch" => Operation::Patch,
        "delete" => Operation::Delete,
        _ => {
            return Err(Failure::bad_request(
                "operation must be read, list, create, update, patch or delete",
            ));
        }
    };

    let mounts = cx.engine.mounts().await?;
    if !request.policies.is_empty() {
        let policies = parse_documents(&request.policies)?;
        let acl = Acl::new(&policies, &PolicySubject::default());
        let explain = |path: &String| {
            let request = to_request_path(path, operation);
            let equivalents_of = |operation| vault_equivalents(cx, &mounts, &request, operation);
            let explanation =
                acl.explain_effective(&RequestPath::from(&request), operation, equivalents_of);
            (path.clone(), explanation)
        };
        let explanations = paths.iter().map(explain).collect();
        let reviewed: Vec<_> = policies.iter().map(|policy| policy.review()).collect();
        return explain_response(cx, explanations, &reviewed, &cx.engine.namespace).await;
    }

    let effective_policies = policies_to_explain(cx, &request).await?;
    let explain = |path: &String| {
        let request = to_request_path(path, operation);
        let explanation = with_policy_path(cx, &mounts, &effective_policies, &request, |path| {
            let equivalents_of = |operation| vault_equivalents(cx, &mounts, &request, operation);
            effective_policies
                .acl
                .explain_effective(&path, operation, equivalents_of)
        });
        let deny_all = || Acl::default().explain(path, operation);
        (path.clone(), explanation.unwrap_or_else(deny_all))
    };
    let explanations = paths.iter().map(explain).collect();
    let reviewed = effective_policies.acl.review();
    explain_response(cx, explanations, &reviewed, &effective_policies.namespace).await
}

/// Adds warnings about the paths, and the rules of `policies`, that no request can match.
async fn explain_response(
    cx: SysContext<'_>,
    paths: BTreeMap<String, Explanation>,
    policies: &[ReviewedPolicy],
    policy_namespace: &Namespace,
) -> Result<Response, Failure> {
    let table = cx.engine.mounts().await?;
    let mut routes = PolicyRoutes {
        table: &table,
        namespace: &cx.engine.namespace,
    };
    let mut warnings = Vec::new();
    for path in paths.keys() {
        if let Err(cause) = routes.check_path(RulePath::exact(path.trim_start_matches('/'))) {
            warnings.push(unmatched_path_warning(path, &cause));
        }
    }
    routes.namespace = policy_namespace;
    warnings.extend(
        RuleWarnings::unmatched(routes, policies)
            .await
            .into_messages(),
    );
    Ok(Response {
        warnings,
        ..Response::from_data(&ExplainCapabilitiesResponse { paths })?
    })
}

/// The path as it would appear in a request: the path of a list always ends with a slash.
fn to_request_path(path: &str, operation: Operation) -> String {
    if operation == Operation::List && !path.ends_with('/') {
        return format!("{path}/");
    }
    path.to_owned()
}

fn parse_documents(documents: &StringMap) -> Result<Vec<Arc<AclPolicy>>, Failure> {
    let parse = |(name, text): (&String, &String)| match AclPolicy::parse(name, text) {
        Ok(policy) => Ok(Arc::new(policy)),
        Err(error) => Err(Failure::BadRequest(format!(
            "failed to parse policy: {error}"
        ))),
    };
    documents.iter().map(parse).collect()
}

/// The policies of the token or accessor in the request, or else the caller's.
async fn policies_to_explain(
    cx: SysContext<'_>,
    params: &ExplainCapabilitiesRequest,
) -> Result<Arc<EffectivePolicies>, Failure> {
    if !params.token.reveal().is_empty() {
        return policies_of_token(cx, &params.token).await;
    }
    if !params.accessor.is_empty() {
        return policies_of_accessor(cx, &params.accessor).await;
    }
    Ok(Arc::clone(&cx.engine.caller()?.effective_policies))
}

/// The policies of the token with this accessor.
async fn policies_of_accessor(
    cx: SysContext<'_>,
    accessor: &str,
) -> Result<Arc<EffectivePolicies>, Failure> {
    let invalid = || Failure::bad_request_multierror(INVALID_ACCESSOR);
    let core = cx.engine.core()?;
    let id = token::id_for_accessor(core.storage(), &cx.engine.namespace, accessor)
        .await?
        .ok_or_else(invalid)?;
    let stored_token = token::read(core.storage(), &id)
        .await?
        .ok_or_else(invalid)?;
    core.load_effective_policies(&stored_token.entry, cx.request.now_ms)
        .await?
        .ok_or_else(invalid)
}

async fn read_resultant_acl(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<Map<String, Value>>, Failure> {
    let acl = &cx.engine.caller()?.effective_policies.acl;
    let mut data = acl.resultant();
    data.insert("root".to_owned(), json!(acl.is_root()));
    Ok(Data(data))
}

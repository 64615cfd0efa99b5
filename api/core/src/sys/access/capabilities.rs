//! What tokens may do at paths, and why.

use std::{collections::BTreeMap, sync::Arc};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    AtTop, Data, Endpoint, Failure, Feature, Operation, Secret, Unsupported, equivalent::Added,
    fields::Texts, read, write,
};

use crate::{
    state::{
        core::Core,
        import_state::Phase,
        mounts::MountTable,
        policy::{Acl, Explanation, Policy, RequestPath, Subject},
        rights::Standing,
        token,
    },
    sys::{At, LocalNode, Sys, Table},
};

/// Most paths in one question.
const MAX_PATHS: usize = 1000;

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use strongroom_kit::Operation::{Read, Write};
    vec![
        write("capabilities",             of_token,    "Returns a token's capabilities on the given paths").only_reads(),
        write("capabilities-accessor",    of_accessor, "Returns the capabilities on the given paths of the token with an accessor").only_reads(),
        write("capabilities-self",        own,         "Returns the calling token's capabilities on the given paths").only_reads()
            .unsupported(&[Unsupported::ignored("namespace", "paths are relative to the namespace of the request")]),
        write("capabilities/explain",     explain,     "Explains which policy rules allow or deny an operation on the given paths").only_reads()
            .guarded_like("capabilities", &[(Write, "capabilities"), (Write, "capabilities-accessor"), (Read, "policies/acl/+")]),
        read ("internal/ui/resultant-acl", resultant,  "Returns the combined ACL rules of the calling token"),
    ]
}

/// A request to explain an access decision.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct AskedWhy {
    /// The API paths to check, without `/v1/`. At most 1,000.
    paths: Vec<String>,
    /// The token to check. Defaults to the calling token.
    token: Secret,
    /// The accessor of the token to check. Used if `token` is empty.
    accessor: String,
    /// Policy documents by name, evaluated instead of a token's policies. Use this to test a policy before writing it.
    policies: Texts,
    /// The operation to check.
    #[schemars(extend("enum" = ["read", "list", "create", "update", "patch", "delete"], "default" = "read"))]
    operation: String,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Asked {
    /// The API paths to check, without `/v1/`. At most 1,000.
    paths: Vec<String>,
    /// Older name of `paths`.
    path: Vec<String>,
    /// The token to check, for `sys/capabilities`. Defaults to the calling token.
    token: Secret,
    /// The accessor of the token to check, for `sys/capabilities-accessor`.
    accessor: String,
}

impl Asked {
    fn paths(&self) -> Result<&[String], Failure> {
        checked(if self.paths.is_empty() {
            &self.path
        } else {
            &self.paths
        })
    }
}

fn checked(paths: &[String]) -> Result<&[String], Failure> {
    if paths.is_empty() {
        return Err(Failure::bad("paths must be supplied"));
    }
    if paths.len() > MAX_PATHS {
        return Err(Failure::BadRequest(format!(
            "cannot check more than {MAX_PATHS} paths in one request"
        )));
    }
    Ok(paths)
}

/// Calls `ask` with what a token's policies call a path of the request's namespace; `None`: it is out of their reach.
fn in_policies<T>(
    cx: At<'_>,
    mounts: &MountTable,
    standing: &Standing,
    path: &str,
    ask: impl FnOnce(RequestPath<'_>) -> T,
) -> Option<T> {
    let full = cx.engine.namespace.full(path.trim_start_matches('/'));
    standing.path(mounts.namespace_of(&full), &full).map(ask)
}

/// Whether the checks that version 0.2.0 lacked apply: `sudo` to merge entities, and Vault's equivalents of added endpoints.
pub(crate) fn has_strict_policies(node: &dyn LocalNode, core: &Core, mounts: &MountTable) -> bool {
    node.strict_policies().unwrap_or_else(|| {
        let is_imported = mounts.import.1.phase != Phase::None;
        is_imported || core.storage().feature_level() >= Feature::StrictPolicies.level()
    })
}

/// Vault's equivalents of `operation` on a path of the request's namespace, if Vault lacks that endpoint.
fn added(cx: At<'_>, mounts: &MountTable, path: &str, operation: Operation) -> Option<Added> {
    let full = cx.engine.namespace.full(path.trim_start_matches('/'));
    let (mount, inside) = mounts.route(&full)?;
    let added = Table::of(mount)?.added(operation, inside, None)?;
    has_strict_policies(&*cx.engine.node, cx.engine.core().ok()?, mounts).then_some(added)
}

async fn shown(
    cx: At<'_>,
    standing: &Standing,
    paths: &[String],
) -> Result<AtTop<BTreeMap<String, Vec<&'static str>>>, Failure> {
    let mounts = cx.engine.mounts().await?;
    let at = |path: &str| {
        let names = in_policies(cx, &mounts, standing, path, |own| {
            let added = |operation| added(cx, &mounts, path, operation);
            standing.acl.effective_capabilities(&own, added)
        });
        names.unwrap_or_else(|| vec!["deny"])
    };
    let mut shown: BTreeMap<_, _> = paths.iter().map(|path| (path.clone(), at(path))).collect();
    if let [path] = paths {
        shown.insert("capabilities".to_owned(), at(path));
    }
    Ok(AtTop(shown))
}

async fn own(
    cx: At<'_>,
    asked: Asked,
) -> Result<AtTop<BTreeMap<String, Vec<&'static str>>>, Failure> {
    shown(cx, &cx.engine.caller()?.standing, asked.paths()?).await
}

async fn of_token(
    cx: At<'_>,
    asked: Asked,
) -> Result<AtTop<BTreeMap<String, Vec<&'static str>>>, Failure> {
    let paths = asked.paths()?;
    if asked.token.reveal().is_empty() {
        return shown(cx, &cx.engine.caller()?.standing, paths).await;
    }
    let standing = standing_of(cx, &asked.token).await?;
    shown(cx, &standing, paths).await
}

/// What a token of the caller's namespace, or of one below, may do. Of others it is not even said that they are valid.
async fn standing_of(cx: At<'_>, token: &Secret) -> Result<Arc<Standing>, Failure> {
    let (core, own) = (
        cx.engine.core()?,
        &cx.engine.caller()?.known.entry.namespace,
    );
    let holder = core.holder(token.reveal(), cx.request.now_ms).await?;
    let holder = holder.filter(|holder| own.contains(&holder.known.entry.namespace));
    let holder = holder.ok_or_else(|| Failure::listed("invalid token"))?;
    Ok(holder.standing)
}

async fn of_accessor(
    cx: At<'_>,
    asked: Asked,
) -> Result<AtTop<BTreeMap<String, Vec<&'static str>>>, Failure> {
    let paths = asked.paths()?;
    let standing = behind(cx, &asked.accessor).await?;
    shown(cx, &standing, paths).await
}

/// The explanations of access decisions.
#[derive(Serialize, JsonSchema)]
struct Explained {
    /// The explanation for each requested path.
    paths: BTreeMap<String, Explanation>,
}

async fn explain(cx: At<'_>, asked: AskedWhy) -> Result<Data<Explained>, Failure> {
    let paths = checked(&asked.paths)?;
    let operation = match asked.operation.as_str() {
        "" | "read" => Operation::Read,
        "list" => Operation::List,
        "create" | "update" | "write" => Operation::Write,
        "patch" => Operation::Patch,
        "delete" => Operation::Delete,
        _ => {
            return Err(Failure::bad(
                "operation must be read, list, create, update, patch or delete",
            ));
        }
    };
    let mounts = cx.engine.mounts().await?;
    if !asked.policies.is_empty() {
        let acl = on_trial(&asked.policies)?;
        let explain = |path: &String| {
            let asked = as_requested(path, operation);
            let added = |operation| added(cx, &mounts, &asked, operation);
            let found = acl.explain_effective(&RequestPath::from(&asked), operation, added);
            (path.clone(), found)
        };
        return Ok(Data(Explained {
            paths: paths.iter().map(explain).collect(),
        }));
    }
    let standing = whose(cx, &asked).await?;
    let explain = |path: &String| {
        let asked = as_requested(path, operation);
        let found = in_policies(cx, &mounts, &standing, &asked, |path| {
            let added = |operation| added(cx, &mounts, &asked, operation);
            standing.acl.explain_effective(&path, operation, added)
        });
        let out_of_reach = || Acl::default().explain(path, operation);
        (path.clone(), found.unwrap_or_else(out_of_reach))
    };
    Ok(Data(Explained {
        paths: paths.iter().map(explain).collect(),
    }))
}

/// The path as a request has it: that of a listing always ends with a slash.
fn as_requested(path: &str, operation: Operation) -> String {
    if operation == Operation::List && !path.ends_with('/') {
        return format!("{path}/");
    }
    path.to_owned()
}

/// What a token with these texts as its policies could do.
fn on_trial(texts: &Texts) -> Result<Acl, Failure> {
    let parse = |(name, text): (&String, &String)| match Policy::parse(name, text) {
        Ok(policy) => Ok(Arc::new(policy)),
        Err(error) => Err(Failure::BadRequest(format!(
            "failed to parse policy: {error}"
        ))),
    };
    let policies: Vec<_> = texts.iter().map(parse).collect::<Result<_, _>>()?;
    Ok(Acl::new(&policies, &Subject::default()))
}

/// Whose rights are to be explained.
async fn whose(cx: At<'_>, asked: &AskedWhy) -> Result<Arc<Standing>, Failure> {
    if !asked.token.reveal().is_empty() {
        return standing_of(cx, &asked.token).await;
    }
    if !asked.accessor.is_empty() {
        return behind(cx, &asked.accessor).await;
    }
    Ok(Arc::clone(&cx.engine.caller()?.standing))
}

/// What the token of an accessor may do.
async fn behind(cx: At<'_>, accessor: &str) -> Result<Arc<Standing>, Failure> {
    let invalid = || Failure::listed("invalid accessor");
    let core = cx.engine.core()?;
    let id = token::id_behind(core.storage(), &cx.engine.namespace, accessor)
        .await?
        .ok_or_else(invalid)?;
    let found = token::read(core.storage(), &id)
        .await?
        .ok_or_else(invalid)?;
    core.standing_of(&found.entry, cx.request.now_ms)
        .await?
        .ok_or_else(invalid)
}

async fn resultant(cx: At<'_>, (): ()) -> Result<Data<Map<String, Value>>, Failure> {
    let acl = &cx.engine.caller()?.standing.acl;
    let mut data = acl.resultant();
    data.insert("root".to_owned(), json!(acl.is_root()));
    Ok(Data(data))
}

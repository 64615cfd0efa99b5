//! Turns the path and capability of a report into the API request that it is about.

use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{
    AuthRequirement, Capabilities, Failure, Operation, equivalent::AddedEndpointRequest,
};
use strongroom_responses::who_can::{
    AccessCondition, AccessEntry, AccessHolderKind, CAPABILITIES, WhoCanReport,
};

use crate::{
    message::path::validate_path,
    operations::check::inspector::Inspector,
    state::{
        mounts::{Mount, MountTable},
        namespaces::Namespace,
        policy::{AccessQuestion, RequestPath},
    },
    sys::{MountEndpoints, Sys, access::capabilities::has_strict_policies},
};

/// The limit on the path of any request.
const MAX_PATH_BYTES: usize = 8 << 10;

/// The access that no report lists.
const GENERAL_NOTES: [&str; 2] = [
    "Root tokens have every capability. \"operator check\" finds those that are valid.",
    "Tokens are not listed. They keep the policies that they were issued with, and whoever may \
     create tokens or edit policies, roles or identities can give access to others.",
];

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct WhoCanRequest {
    /// An API path without `/v1/`, or a secret's path as the `kv` commands take it. It may begin
    /// with a child namespace. Required.
    path: String,
    /// The capability to examine.
    #[schemars(extend("enum" = CAPABILITIES, "default" = "read"))]
    capability: String,
}

/// An endpoint, and what a request to it requires.
pub(super) struct Target<'t> {
    pub(super) mount: &'t Mount,
    pub(super) depends_on_policies: bool,
    /// What the report says before any policy is read.
    pub(super) report: WhoCanReport,
    full_path: String,
    relative_path: String,
    operation: Operation,
    required: Capabilities,
    added_endpoint: Option<AddedEndpointRequest>,
}

impl<'t> Target<'t> {
    /// # Errors
    /// 400 unless an endpoint serves the request, so that a mistyped path never yields a report in
    /// which nobody has access.
    pub(super) fn resolve(
        inspector: &Inspector<'_>,
        sys: &Sys,
        table: &'t MountTable,
        request: &WhoCanRequest,
    ) -> Result<Self, Failure> {
        let (capability, operation, mut required) = parse_capability(&request.capability)?;
        let path = parse_path(&request.path, operation)?;
        let full_path = sys.namespace.full_path(&path);
        let caller = &sys.caller()?.effective_policies;
        let is_visible = |mount: &Mount| {
            let listing = if mount.is_auth() {
                "sys/auth"
            } else {
                "sys/mounts"
            };
            let may_list = inspector.require(&mount.namespace, Operation::Read, listing);
            !mount.tainted && (may_list.is_ok() || caller.can_see_mount(&mount.path))
        };
        let route = table.route(&full_path);
        let Some((mount, relative_path)) = route.filter(|(mount, _)| is_visible(mount)) else {
            return Err(Failure::BadRequest(format!(
                "no mount that this token may see serves {path:?}: check the path, and that the \
                 token has read on sys/mounts and sys/auth in its namespace"
            )));
        };
        mount.check_supported()?;

        let mut notes = Vec::new();
        let (full_path, relative_path) = if mount.is_kv_v2() {
            let api_path = kv_v2_path(mount, relative_path, operation, &mut notes);
            (format!("{}{api_path}", mount.path), api_path)
        } else {
            (full_path.clone(), relative_path.to_owned())
        };
        let path = sys.namespace.local_path(&full_path).to_owned();
        let no_endpoint =
            || Failure::BadRequest(format!("{path:?} has no endpoint that takes {capability}"));
        let endpoints = MountEndpoints::for_path(mount, &relative_path).ok_or_else(no_endpoint)?;
        let row = endpoints.row(operation, &relative_path).ok();
        let row = row.filter(|row| !mount.is_kv_v2() || (row.listed && relative_path != "data/"));
        let row = row.ok_or_else(no_endpoint)?;
        if required == Capabilities::CREATE && !row.checks_existence {
            return Err(Failure::BadRequest(format!(
                "every write to {path:?} requires update, and none requires create"
            )));
        }

        let is_strict = has_strict_policies(&*sys.node, sys.core()?, table);
        let is_entity_merge = mount.kind == "identity" && relative_path == "entity/merge";
        if row.auth == AuthRequirement::Sudo && (is_strict || !is_entity_merge) {
            required = required.union(Capabilities::SUDO);
            notes.push("The endpoint also requires sudo, which the report includes.".to_owned());
        }
        if mount.kind == "cubbyhole" {
            notes.push("Each token reaches only its own cubbyhole, even a root token.".to_owned());
        }
        if path.contains(['*', '+']) {
            notes.push("The path is taken literally: * and + are not wildcards in it.".to_owned());
        }
        notes.extend(GENERAL_NOTES.map(str::to_owned));

        let added_endpoint = endpoints.vault_equivalents(operation, &relative_path, None);
        Ok(Self {
            mount,
            depends_on_policies: row.auth != AuthRequirement::None,
            report: WhoCanReport {
                path,
                capability: capability.to_owned(),
                granted: Vec::from_iter(everyone(row.auth)),
                notes,
                ..WhoCanReport::default()
            },
            full_path,
            relative_path,
            operation,
            required,
            added_endpoint: added_endpoint.filter(|_| is_strict),
        })
    }

    /// The path as the policies of `namespace` name it.
    pub(super) fn path_in(&self, namespace: &Namespace) -> &str {
        namespace.local_path(&self.full_path)
    }

    /// The request as a token of `namespace` sends it.
    pub(super) fn question(&self, namespace: &Namespace) -> AccessQuestion<'_> {
        let below = namespace.local_path(self.mount.namespace.path());
        let mut path = RequestPath::in_namespace(below, self.path_in(namespace));
        if self.mount.ignores_name_case() {
            path = path.ignoring_case_in(&self.relative_path);
        }
        AccessQuestion {
            path,
            operation: self.operation,
            required: self.required,
            added_endpoint: self.added_endpoint.as_ref(),
        }
    }
}

fn parse_capability(name: &str) -> Result<(&str, Operation, Capabilities), Failure> {
    Ok(match name {
        "" | "read" => ("read", Operation::Read, Capabilities::READ),
        "list" => (name, Operation::List, Capabilities::LIST),
        "create" => (name, Operation::Write, Capabilities::CREATE),
        "update" => (name, Operation::Write, Capabilities::UPDATE),
        "patch" => (name, Operation::Patch, Capabilities::PATCH),
        "delete" => (name, Operation::Delete, Capabilities::DELETE),
        _ => {
            let names = CAPABILITIES.join(", ");
            return Err(Failure::BadRequest(format!(
                "capability must be one of {names}"
            )));
        }
    })
}

/// The path as it would appear in a request, in which only that of a list ends with a slash.
fn parse_path(path: &str, operation: Operation) -> Result<String, Failure> {
    let invalid = |reason: &str| Err(Failure::BadRequest(format!("path {reason}")));
    let path = path.strip_prefix("/v1/").unwrap_or(path);
    let path = path.trim_start_matches('/');
    if let Err(cause) = validate_path(path) {
        return invalid(&cause.to_string());
    }
    match (operation == Operation::List, path.ends_with('/')) {
        _ if path.is_empty() => invalid("must be supplied"),
        _ if path.len() > MAX_PATH_BYTES => invalid("must not be longer than 8 KiB"),
        _ if path.contains("//") => invalid("must not contain an empty segment"),
        (false, true) => invalid("ends with a slash: name a secret, or use the capability list"),
        (true, false) => Ok(format!("{path}/")),
        (true, true) | (false, false) => Ok(path.to_owned()),
    }
}

/// `name` if it is an API path of KV version 2, and otherwise the path that a `kv` command uses.
fn kv_v2_path(mount: &Mount, name: &str, operation: Operation, notes: &mut Vec<String>) -> String {
    if operation == Operation::Delete {
        let note = "KV version 2 also deletes through delete/, destroy/ and metadata/.";
        notes.push(note.to_owned());
    }
    let folder = match operation {
        Operation::List => "metadata/",
        Operation::Read | Operation::Write | Operation::Patch | Operation::Delete => "data/",
    };
    let is_api_path = Operation::ALL.into_iter().any(|operation| {
        let endpoints = MountEndpoints::for_mount(mount);
        endpoints.is_some_and(|it| it.row(operation, name).is_ok_and(|row| row.listed))
    });
    if !is_api_path {
        return format!("{folder}{name}");
    }
    if !name.starts_with(folder) {
        notes.push(format!(
            "{name} is an endpoint of KV version 2. For a secret of that name, use {folder}{name}."
        ));
    }
    name.to_owned()
}

/// The entry for an endpoint that needs no policy.
fn everyone(auth: AuthRequirement) -> Option<AccessEntry> {
    let (name, condition) = match auth {
        AuthRequirement::Capability | AuthRequirement::Sudo => return None,
        AuthRequirement::None => ("without a token", None),
        AuthRequirement::ValidIfPresent | AuthRequirement::Optional => {
            ("without a token", Some(AccessCondition::Endpoint))
        }
        AuthRequirement::AnyToken => ("with a valid token", Some(AccessCondition::Endpoint)),
    };
    Some(AccessEntry {
        kind: AccessHolderKind::Everyone,
        name: name.to_owned(),
        conditions: condition.into_iter().collect(),
        ..AccessEntry::default()
    })
}

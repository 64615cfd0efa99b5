//! The description of one endpoint, which routing, authorization, help and documentation read.

use serde_json::Value;

use super::{Operation, RequestFields, UnsupportedField, fields::RawField, page};

/// The authentication and authorization that an endpoint requires.
///
/// The core authenticates the token and evaluates its policies.
/// [`Endpoints::handle_request`](crate::Endpoints::handle_request) then checks the resulting
/// capabilities again before it calls the handler.
///
/// Only [`Capability`](Self::Capability) and [`Sudo`](Self::Sudo) make the table check
/// capabilities. With every other variant, any further authorization is the handler's
/// responsibility.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRequirement {
    /// No token is required. A token that is sent is ignored, so the handler never has a caller.
    /// Used for logins and public endpoints.
    None,
    /// No token is required, but a token that is sent must be valid, or the request is denied. The
    /// handler may return more to an authenticated caller.
    ValidIfPresent,
    /// No token is required, and an invalid token is treated as no token. The handler gets the
    /// caller and its capabilities if the token is valid.
    Optional,
    /// A valid token is required, but no capability on the path. The handler gets the caller and
    /// its capabilities. The core makes one exception: unwrapping a token that is named in the
    /// request body requires a policy.
    AnyToken,
    /// A valid token with the operation's capability on the path is required: see
    /// [`Capabilities::for_operation`](crate::Capabilities::for_operation) and
    /// [`Endpoint::existence_check`](crate::Endpoint::existence_check). This is the default.
    Capability,
    /// A valid token with both the operation's capability and `sudo` on the path is required.
    Sudo,
}

/// The node on which an endpoint's handler runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The node that receives the request, even if it is sealed. The request is never forwarded,
    /// because it concerns that node.
    ThisNode,
    /// Any unsealed node, because the handler only reads storage and buffers its writes in one
    /// transaction. The core may still forward the request to the leader. This is the default.
    AnyNode,
    /// The leader, because the handler needs state that only the leader has, or does something that
    /// only the leader may do. A follower forwards the request, except for a read-only GET or LIST
    /// whose client accepts stale data.
    Leader,
}

/// The declaration of an endpoint: all that routing, authorization, help and documentation know
/// about it. The builder methods of [`Endpoint`](crate::Endpoint) set its fields.
pub struct Row {
    /// The operation that the endpoint serves.
    pub operation: Operation,
    /// The path pattern, relative to the mount.
    ///
    /// - `{name}` matches one segment that is a [generic name](is_generic_name).
    /// - `{*name}` matches the rest of the path, which may contain slashes or be empty.
    /// - `{+name}` matches the same, but must not be empty.
    ///
    /// A literal suffix may follow `{*name}` or `{+name}`. The parameter then ends before the
    /// suffix, and must not be empty.
    pub pattern: &'static str,
    /// A one-sentence summary for help and OpenAPI.
    pub help: &'static str,
    /// The authentication and authorization that the endpoint requires.
    pub auth: AuthRequirement,
    /// The node on which the handler runs.
    pub placement: Placement,
    #[deprecated(since = "0.3.0", note = "use `auth`")]
    #[doc(hidden)]
    #[allow(deprecated)]
    pub who: crate::compat::Who,
    #[deprecated(since = "0.3.0", note = "use `placement`")]
    #[doc(hidden)]
    #[allow(deprecated)]
    pub runs: crate::compat::Where,
    /// Whether the endpoint changes nothing. By default, true for reads and lists: see
    /// [`Endpoint::read_only`](crate::Endpoint::read_only) and
    /// [`Endpoint::issues_credentials`](crate::Endpoint::issues_credentials). It does not affect
    /// which capability is required.
    pub only_reads: bool,
    /// Whether the handler only looks up a few stored values, so that it may run before its audit
    /// record is written: see [`Endpoint::lookup_only`](crate::Endpoint::lookup_only).
    pub looks_up: bool,
    /// Whether the endpoint is idempotent: executing a request again under the same request ID has
    /// the same result as executing it once. True unless
    /// [`Endpoint::not_idempotent`](crate::Endpoint::not_idempotent) is set.
    pub may_be_repeated: bool,
    /// Whether the endpoint may change the capabilities of tokens, through policies or identity
    /// memberships: see [`Endpoint::changes_capabilities`](crate::Endpoint::changes_capabilities).
    pub changes_rights: bool,
    /// Whether the handler has side effects outside the request's transaction: see
    /// [`Endpoint::with_side_effects`](crate::Endpoint::with_side_effects).
    pub has_effects: bool,
    /// Whether the endpoint changes the mount table: see
    /// [`Endpoint::changes_mounts`](crate::Endpoint::changes_mounts).
    pub changes_mounts: bool,
    /// Whether the endpoint changes credentials in an external system or rotates a key, and so is
    /// rejected while an import or a paused restore awaits activation: see
    /// [`Endpoint::changes_external_system`](crate::Endpoint::changes_external_system).
    pub changes_other_system: bool,
    /// Whether a write requires `create` instead of `update` if its object does not exist: see
    /// [`Endpoint::existence_check`](crate::Endpoint::existence_check).
    pub checks_existence: bool,
    /// Whether the body is passed to the handler as raw bytes instead of being parsed as JSON or a
    /// form.
    pub takes_bytes: bool,
    /// Whether HEAD is accepted and handled like GET.
    pub answers_head: bool,
    /// Alternative field names, as pairs of the old name and the current name.
    pub aliases: &'static [(&'static str, &'static str)],
    /// Fields of Vault or OpenBao that are not implemented: see
    /// [`Endpoint::unsupported`](crate::Endpoint::unsupported).
    pub unsupported: Vec<UnsupportedField>,
    /// Whether the endpoint appears in the mount's help and in the OpenAPI document.
    pub listed: bool,
    /// Generates the JSON Schema of the request's fields.
    pub ask: fn() -> Value,
    /// Generates the JSON Schema of the response's `data`.
    pub answer: fn() -> Value,
}

impl Row {
    /// Whether [`Endpoint::lookup_only`](crate::Endpoint::lookup_only) is set.
    #[must_use]
    pub fn is_lookup_only(&self) -> bool {
        self.looks_up
    }

    /// Whether a request may be executed again after an unknown outcome.
    #[must_use]
    pub fn is_idempotent(&self) -> bool {
        self.may_be_repeated
    }

    /// Whether the endpoint may change the capabilities of tokens.
    #[must_use]
    pub fn changes_capabilities(&self) -> bool {
        self.changes_rights
    }

    /// Whether the endpoint acts on the node that receives the request and changes no stored data,
    /// as saving a snapshot does.
    #[must_use]
    pub fn is_never_forwarded(&self) -> bool {
        self.has_effects && self.only_reads
    }

    /// The only place that changes `auth` and `placement`, so that their deprecated copies agree
    /// with them.
    #[allow(deprecated)]
    pub(crate) fn set_auth_and_placement(&mut self, auth: AuthRequirement, placement: Placement) {
        self.auth = auth;
        self.who = auth.into();
        self.placement = placement;
        self.runs = placement.into();
    }

    /// Appends a request's fields to `raw_fields` under their current names. Omits unsupported and
    /// pagination fields, which the table handles itself.
    pub(crate) fn add_fields<'a>(
        &self,
        fields: &'a RequestFields,
        raw_fields: &mut Vec<RawField<'a>>,
    ) {
        for (name, value) in fields.iter() {
            let is_unsupported = self.unsupported.iter().any(|field| field.name == name);
            let is_paging = self.operation == Operation::List
                && page::PAGINATION_FIELDS.contains(&name.as_str());
            let is_alias = self.aliases.iter().any(|(alias, _)| alias == name);
            if !is_unsupported && !is_paging && !is_alias {
                raw_fields.push(RawField::from_json(name, value));
            }
        }

        // Aliases come last: the first value of a field wins, so the current name takes precedence.
        for (alias, current_name) in self.aliases {
            if let Some(value) = fields.get(*alias) {
                raw_fields.push(RawField::from_json(current_name, value));
            }
        }
    }
}

/// Whether `text` matches Vault's "generic name" pattern: `\w[\w.-]*\w`, or a single `\w`.
#[must_use]
pub fn is_generic_name(text: &str) -> bool {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let ends = [text.as_bytes().first(), text.as_bytes().last()];
    ends.iter().all(|end| end.is_some_and(is_word))
        && text
            .bytes()
            .all(|byte| is_word(&byte) || b"-.".contains(&byte))
}

//! The description of one endpoint, which routing, authorization, help and documentation read.

use serde_json::Value;

use super::{Operation, RequestFields, UnsupportedField, fields::RawField, page};

/// Who may call an endpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuthRequirement {
    /// Without a token too; one that is shown does not matter.
    None,
    /// Without a token too; but one that is shown must be valid, and gives more.
    ValidIfPresent,
    /// With or without a valid token; whatever is shown does no harm. The handler looks at the rights, if there are any.
    Optional,
    /// Whoever shows a valid token. The handler looks at its rights.
    AnyToken,
    /// Whose policies give the capability that belongs to the operation.
    Capability,
    /// Who has `sudo` on the path besides.
    Sudo,
}

/// Where an endpoint is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// On the node that is asked, which answers for itself, sealed or not.
    ThisNode,
    /// On any node: it reads, and what it writes is one transaction.
    AnyNode,
    /// On the leader: nobody else knows, or can.
    Leader,
}

/// What a row says. All that follows from the table follows from this.
pub struct Row {
    /// What is done.
    pub operation: Operation,
    /// `{name}` is one word, as Vault's "generic name"; `{*name}` is all the rest with its slashes, or nothing, up to what follows it;
    /// `{+name}` is the same, and not nothing.
    pub pattern: &'static str,
    /// One sentence.
    pub help: &'static str,
    /// Who may.
    pub auth: AuthRequirement,
    /// Where.
    pub placement: Placement,
    #[deprecated(since = "0.3.0", note = "use `auth`")]
    #[doc(hidden)]
    #[allow(deprecated)]
    pub who: crate::compat::Who,
    #[deprecated(since = "0.3.0", note = "use `placement`")]
    #[doc(hidden)]
    #[allow(deprecated)]
    pub runs: crate::compat::Where,
    /// Whether it changes nothing, though it may be a POST.
    pub only_reads: bool,
    /// See [`Endpoint::looks_up`](crate::Endpoint::looks_up).
    pub looks_up: bool,
    /// Whether carrying it out again, under the same id, gives what carrying it out once gives.
    pub may_be_repeated: bool,
    /// Whether it may change what tokens may do: policies, and who belongs to whom.
    pub changes_rights: bool,
    /// See [`Endpoint::with_side_effects`](crate::Endpoint::with_side_effects).
    pub has_effects: bool,
    /// See [`Endpoint::changes_mounts`](crate::Endpoint::changes_mounts).
    pub changes_mounts: bool,
    /// See [`Endpoint::changes_other_system`](crate::Endpoint::changes_other_system).
    pub changes_other_system: bool,
    /// See [`Endpoint::existence_check`](crate::Endpoint::existence_check).
    pub checks_existence: bool,
    /// Whether its body is bytes of some other kind than JSON or a form.
    pub takes_bytes: bool,
    /// Whether HEAD is answered, as GET is.
    pub answers_head: bool,
    /// Older names of fields, and today's.
    pub aliases: &'static [(&'static str, &'static str)],
    /// See [`Endpoint::unsupported`](crate::Endpoint::unsupported).
    pub unsupported: Vec<UnsupportedField>,
    /// Whether documentation has it.
    pub listed: bool,
    /// JSON Schema of what it takes.
    pub ask: fn() -> Value,
    /// JSON Schema of what it gives.
    pub answer: fn() -> Value,
}

impl Row {
    /// The only place that changes `auth` and `placement`, so that their deprecated copies agree with them.
    #[allow(deprecated)]
    pub(crate) fn set_auth_and_placement(&mut self, auth: AuthRequirement, placement: Placement) {
        (self.auth, self.who) = (auth, auth.into());
        (self.placement, self.runs) = (placement, placement.into());
    }

    /// Adds the fields of a request to `sent`, under their current names.
    pub(crate) fn add_fields<'a>(
        &self,
        fields: &'a RequestFields,
        raw_fields: &mut Vec<RawField<'a>>,
    ) {
        for (name, value) in fields.iter() {
            let is_unsupported = self.unsupported.iter().any(|field| field.name == name);
            let is_paging = self.operation == Operation::List
                && page::PAGINATION_FIELDS.contains(&name.as_str());
            if !is_unsupported && !is_paging && !self.aliases.iter().any(|(alias, _)| alias == name)
            {
                raw_fields.push(RawField::from_json(name, value));
            }
        }
        // Last, because the first value of a field counts.
        for (alias, current_name) in self.aliases {
            raw_fields.extend(
                fields
                    .get(*alias)
                    .map(|value| RawField::from_json(current_name, value)),
            );
        }
    }
}

/// Vault's "generic name": `\w[\w.-]*\w`, or one such character.
#[must_use]
pub fn is_generic_name(text: &str) -> bool {
    let is_word = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    let ends = [text.as_bytes().first(), text.as_bytes().last()];
    ends.iter().all(|end| end.is_some_and(is_word))
        && text
            .bytes()
            .all(|byte| is_word(&byte) || b"-.".contains(&byte))
}

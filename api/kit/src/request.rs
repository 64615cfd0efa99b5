//! A request as handlers see it.

use std::{collections::BTreeMap, net::IpAddr};

use async_trait::async_trait;

use super::{
    Failure, Page, RenewalParams, RequestFields, Transaction, TtlCalculation, ZeroizingVec,
    managed::ManagedKeys,
};
#[doc(hidden)]
#[allow(deprecated)]
pub use crate::compat::request::*;

/// What a request wants, whatever method it came with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Operation {
    /// GET.
    Read,
    /// LIST, or GET with `list=true`.
    List,
    /// PUT or POST.
    Write,
    /// PATCH: a JSON merge patch (RFC 7396).
    Patch,
    /// DELETE.
    Delete,
}

impl Operation {
    /// All there are, in the order of their numbers.
    pub const ALL: [Self; 5] = [
        Self::Read,
        Self::List,
        Self::Write,
        Self::Patch,
        Self::Delete,
    ];

    /// Whether it may change something.
    #[must_use]
    pub const fn is_write(self) -> bool {
        match self {
            Self::Write | Self::Patch | Self::Delete => true,
            Self::Read | Self::List => false,
        }
    }

    /// Whether its body is read. What others say stands in their query.
    #[must_use]
    pub fn has_body(self) -> bool {
        match self {
            Self::Write | Self::Patch => true,
            Self::Read | Self::List | Self::Delete => false,
        }
    }
}

/// What a token may do on a path: Vault's capabilities, a bit each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Capabilities(pub u16);

impl Capabilities {
    /// Nothing, whatever other policies say.
    pub const DENY: Self = Self(1);
    /// Making what is not there.
    pub const CREATE: Self = Self(1 << 1);
    /// Reading.
    pub const READ: Self = Self(1 << 2);
    /// Changing what is there, and every write that does not tell the two apart.
    pub const UPDATE: Self = Self(1 << 3);
    /// Deleting.
    pub const DELETE: Self = Self(1 << 4);
    /// Listing.
    pub const LIST: Self = Self(1 << 5);
    /// What is dangerous besides.
    pub const SUDO: Self = Self(1 << 6);
    /// Changing a part of what is there.
    pub const PATCH: Self = Self(1 << 7);
    /// Everything there is.
    pub const ROOT: Self = Self(0b1111_1110);

    /// Whether all of `wanted` are here.
    #[must_use]
    pub fn contains(self, required: Self) -> bool {
        self.0 & required.0 == required.0
    }

    /// Those here and those of `more`.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// What `operation` takes; a write may take [`Capabilities::CREATE`] instead.
    #[must_use]
    pub fn for_operation(operation: Operation) -> Self {
        match operation {
            Operation::Read => Self::READ,
            Operation::List => Self::LIST,
            Operation::Write => Self::UPDATE,
            Operation::Patch => Self::PATCH,
            Operation::Delete => Self::DELETE,
        }
    }
}

/// Whose request it is.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// Names in storage what belongs to the token alone. Empty for a batch token, whose end nobody notices, and outside the cubbyhole,
    /// which alone is cleared at that end.
    pub owner: &'a str,
    /// The token's accessor.
    pub accessor: &'a str,
    /// For people.
    pub display_name: &'a str,
    /// Empty: none.
    pub entity_id: &'a str,
    /// When they logged in, milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// When a user who gives wrong passwords has to wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockoutConfig {
    /// Failed logins that are allowed.
    pub threshold: u64,
    /// Seconds for which nobody can log in as this user after that.
    pub duration: u64,
    /// Seconds without a failed login after which counting starts anew.
    pub counter_reset: u64,
}

/// Vault's.
impl Default for LockoutConfig {
    fn default() -> Self {
        Self {
            threshold: 5,
            duration: 15 * 60,
            counter_reset: 15 * 60,
        }
    }
}

/// The mount that a request is for.
#[derive(Clone, Copy, Debug)]
pub struct RequestMount<'a> {
    /// With a slash at the end, as `kv/` or `auth/approle/`; in a namespace, with its path in front.
    pub path: &'a str,
    /// Names it for ever.
    pub accessor: &'a str,
    /// As the operator gave them.
    pub options: Option<&'a BTreeMap<String, String>>,
    /// Seconds for which something is valid if nobody says otherwise.
    pub default_lease_ttl: u64,
    /// Seconds for which something is valid at most.
    pub max_lease_ttl: u64,
    /// Whether the HSM wraps what is marked for it.
    pub seal_wrap: bool,
    /// `None`: users are never locked out.
    pub lockout: Option<LockoutConfig>,
}

/// The mounts of the request's namespace, for who must know whom an accessor names.
pub trait MountLookup: Send + Sync {
    /// Path (as `auth/approle/`) and type of the mount with this accessor.
    fn by_accessor(&self, accessor: &str) -> Option<(String, String)>;

    /// Id of the namespace.
    fn namespace_id(&self) -> &str {
        "root"
    }

    /// Whether the machine's own files, sockets and credentials may be used: only in the root, whose operators run it.
    fn may_use_host(&self) -> bool {
        self.namespace_path().is_empty()
    }

    /// The namespace's path, with a slash at the end; empty for the root.
    fn namespace_path(&self) -> &str {
        ""
    }
}

/// Whom tokens belong to, for templates as `{{identity.entity.name}}`.
#[async_trait]
pub trait IdentityLookup: Send + Sync {
    /// `template` for an entity. `None`: it is not known, or something that the template names is not.
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, Failure>;

    /// The value at `path` in the identity store of the nearest parent namespace that has one: an MFA method that is enforced here.
    async fn inherited(&self, path: &str) -> Result<Option<ZeroizingVec>, Failure> {
        let _ = path;
        Ok(None)
    }
}

/// A request for one mount: its path decoded, its caller known, its body in memory.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// What it wants.
    pub operation: Operation,
    /// Inside the mount: the text that policies were asked about, without the mount's path.
    pub path: &'a str,
    /// What body or query say.
    pub fields: &'a RequestFields,
    /// The body as it came, for endpoints that [take bytes](super::Endpoint::takes_bytes); empty for others.
    pub body: &'a [u8],
    /// `Authorization`, for protocols in which clients show there what is no token of this server; empty: they do not.
    pub authorization: &'a str,
    /// Asks what the endpoint does instead of doing it.
    pub wants_help: bool,
    /// `None` without a token.
    pub rights: Option<Capabilities>,
    /// `None` without a token.
    pub caller: Option<Caller<'a>>,
    /// Who sent it.
    pub client: IpAddr,
    /// The certificates it has shown, in DER, its own first: it has the key of that one, and nothing else is known of them.
    pub certificates: &'a [Vec<u8>],
    /// Milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// When a lease is renewed; nothing for all others.
    pub renewal: RenewalParams,
    /// Where it goes.
    pub mount: RequestMount<'a>,
    /// All mounts.
    pub mounts: &'a dyn MountLookup,
    /// All entities.
    pub identities: &'a dyn IdentityLookup,
    /// The keys in an HSM that the mount may use.
    pub managed_keys: &'a dyn ManagedKeys,
}

/// What a handler works with.
pub struct Cx<'a, E = ()> {
    /// What the table is about besides stored data; most tables need nothing.
    pub engine: &'a E,
    /// The mount's own data.
    pub store: &'a Transaction<'a>,
    /// The request.
    pub request: &'a Request<'a>,
}

impl<E> Clone for Cx<'_, E> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<E> Copy for Cx<'_, E> {}

impl<E> Cx<'_, E> {
    /// Seconds since the Unix epoch.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.request.now_ms / 1000
    }

    /// The page that a list request asks for; the whole list for any other operation.
    pub fn page(&self) -> Result<Page, Failure> {
        let fields = self.request.fields;
        if self.request.operation != Operation::List || fields.is_empty() {
            return Ok(Page::default());
        }
        Page::from_fields(fields)
    }

    /// Seconds for which a lease with these times is valid from now on, given out or renewed by this request.
    pub fn lease_ttl(&self, ttl: u64, max_ttl: u64) -> Result<u64, Failure> {
        let (mount, renewal) = (&self.request.mount, self.request.renewal);
        let calculation = TtlCalculation {
            ttl,
            max_ttl,
            increment: renewal.increment,
            age: renewal.age,
            default: mount.default_lease_ttl,
            longest: mount.max_lease_ttl,
            ..TtlCalculation::default()
        };
        calculation.ttl().map(|(ttl, _)| ttl)
    }
}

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

/// The logical operation of a request, independent of its HTTP method.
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
    /// All operations, in the order of their discriminants.
    pub const ALL: [Self; 5] = [
        Self::Read,
        Self::List,
        Self::Write,
        Self::Patch,
        Self::Delete,
    ];

    /// Whether the operation is a write, a patch or a delete.
    #[must_use]
    pub const fn is_write(self) -> bool {
        match self {
            Self::Write | Self::Patch | Self::Delete => true,
            Self::Read | Self::List => false,
        }
    }

    /// Whether the fields come from the body. The other operations take them from the query.
    #[must_use]
    pub fn has_body(self) -> bool {
        match self {
            Self::Write | Self::Patch => true,
            Self::Read | Self::List | Self::Delete => false,
        }
    }
}

/// A token's capabilities on a path, as a bit set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Capabilities(pub u16);

impl Capabilities {
    /// `deny`: forbids everything, whatever other policies grant. The core clears the other bits
    /// then, so [`Capabilities::contains`] need not test it.
    pub const DENY: Self = Self(1);
    /// `create`: a write to an object that does not exist, on an endpoint with an existence check.
    pub const CREATE: Self = Self(1 << 1);
    /// `read`.
    pub const READ: Self = Self(1 << 2);
    /// `update`: a write to an existing object, and every write to an endpoint without an existence
    /// check.
    pub const UPDATE: Self = Self(1 << 3);
    /// `delete`.
    pub const DELETE: Self = Self(1 << 4);
    /// `list`.
    pub const LIST: Self = Self(1 << 5);
    /// `sudo`: required on root-protected endpoints, in addition to the operation's capability.
    pub const SUDO: Self = Self(1 << 6);
    /// `patch`: a partial update of an existing object.
    pub const PATCH: Self = Self(1 << 7);
    /// Every capability above except `deny`. It lacks `recover`, the capability for loaded
    /// snapshots, which only the core defines and checks.
    pub const ROOT: Self = Self(0b1111_1110);

    /// Whether the set includes all of `required`.
    #[must_use]
    pub fn contains(self, required: Self) -> bool {
        self.0 & required.0 == required.0
    }

    /// Returns the capabilities that are in either set.
    #[must_use]
    pub fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// The capability that `operation` requires. A write that creates an object may require
    /// [`Capabilities::CREATE`] instead.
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

/// The token that authenticated a request.
#[derive(Clone, Copy, Debug)]
pub struct Caller<'a> {
    /// The token's cubbyhole ID: the name under which its private data is stored. Empty for a batch
    /// token, whose expiry the server does not track, and on every mount except the cubbyhole,
    /// which alone is cleared when the token expires or is revoked.
    pub owner: &'a str,
    /// The token's accessor.
    pub accessor: &'a str,
    /// The token's display name.
    pub display_name: &'a str,
    /// The ID of the token's entity. Empty if it has none in the request's namespace.
    pub entity_id: &'a str,
    /// When the token was issued, in milliseconds since the Unix epoch.
    pub since_ms: u64,
}

/// A mount's user lockout settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockoutConfig {
    /// The number of consecutive failed logins that locks a user out.
    pub threshold: u64,
    /// Seconds for which the user is locked out.
    pub duration: u64,
    /// Seconds without a failed login after which the count is reset.
    pub counter_reset: u64,
}

/// Vault's defaults.
impl Default for LockoutConfig {
    fn default() -> Self {
        Self {
            threshold: 5,
            duration: 15 * 60,
            counter_reset: 15 * 60,
        }
    }
}

/// The mount that a request was routed to.
#[derive(Clone, Copy, Debug)]
pub struct RequestMount<'a> {
    /// The mount's full path, including any namespace, with a trailing slash: `kv/` or
    /// `auth/approle/`.
    pub path: &'a str,
    /// The mount's permanent identifier.
    pub accessor: &'a str,
    /// The mount's options, as the operator set them.
    pub options: Option<&'a BTreeMap<String, String>>,
    /// The default TTL of leases and tokens, in seconds.
    pub default_lease_ttl: u64,
    /// The maximum TTL of leases and tokens, in seconds.
    pub max_lease_ttl: u64,
    /// Whether values that the engine marks for seal wrap are seal-wrapped.
    pub seal_wrap: bool,
    /// The user lockout settings, or `None` if lockout is disabled.
    pub lockout: Option<LockoutConfig>,
}

/// Looks up the mounts of the request's namespace, and describes that namespace.
pub trait MountLookup: Send + Sync {
    /// Returns the path (such as `auth/approle/`) and the type of the mount with this accessor.
    fn by_accessor(&self, accessor: &str) -> Option<(String, String)>;

    /// Whether an auth method is served by an external plugin of this name.
    fn has_auth_plugin(&self, _name: &str) -> bool {
        false
    }

    /// The namespace's ID.
    fn namespace_id(&self) -> &str {
        "root"
    }

    /// Whether the host's own files, sockets and credentials may be used. True only in the root
    /// namespace, whose operators run the host.
    fn may_use_host(&self) -> bool {
        self.namespace_path().is_empty()
    }

    /// The namespace's path with a trailing slash. Empty for the root namespace.
    fn namespace_path(&self) -> &str {
        ""
    }
}

/// Gives handlers access to the identity store, mainly for templates such as
/// `{{identity.entity.name}}`.
#[async_trait]
pub trait IdentityLookup: Send + Sync {
    /// Renders `template` for an entity. Returns `None` if the entity, or a value that the template
    /// refers to, does not exist.
    async fn fill(&self, entity_id: &str, template: &str) -> Result<Option<String>, Failure>;

    /// Reads `path` from the identity store of the nearest ancestor namespace that has a value
    /// there. Used for an inherited MFA method that is enforced in this namespace.
    async fn inherited(&self, path: &str) -> Result<Option<ZeroizingVec>, Failure> {
        let _ = path;
        Ok(None)
    }

    /// Whether it is certain that no group has this name or ID.
    async fn lacks_group(&self, _name_or_id: &str) -> Result<bool, Failure> {
        Ok(false)
    }
}

/// A request to one mount. Its path is decoded, its token is authenticated, and its body is in
/// memory.
#[derive(Clone, Copy)]
pub struct Request<'a> {
    /// The logical operation.
    pub operation: Operation,
    /// The path that policies were evaluated against, relative to the mount.
    pub path: &'a str,
    /// The fields of the body or the query.
    pub fields: &'a RequestFields,
    /// The raw body for endpoints that [accept one](super::Endpoint::accepts_raw_body). Empty for
    /// all others.
    pub body: &'a [u8],
    /// The raw `Authorization` header, or empty if it is absent. For protocols whose clients send
    /// credentials other than a Strongroom token in it.
    pub authorization: &'a str,
    /// Whether the client requested the endpoint's help (`?help=1`). The handler is then not
    /// called.
    pub wants_help: bool,
    /// The capabilities of the caller's token on the path, or `None` if the request is
    /// unauthenticated.
    pub rights: Option<Capabilities>,
    /// The caller's token, or `None` if the request is unauthenticated.
    pub caller: Option<Caller<'a>>,
    /// The client's IP address.
    pub client: IpAddr,
    /// The client's TLS certificate chain in DER, leaf first. The handshake has proved possession
    /// of the leaf's key. A handler must assume nothing else about the chain, and verify it itself.
    pub certificates: &'a [Vec<u8>],
    /// The time of the request, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The parameters of a lease renewal. Zero for all other requests.
    pub renewal: RenewalParams,
    /// The mount that the request was routed to.
    pub mount: RequestMount<'a>,
    /// The mounts of the request's namespace.
    pub mounts: &'a dyn MountLookup,
    /// The identity store of the request's namespace.
    pub identities: &'a dyn IdentityLookup,
    /// The managed keys that the mount may use.
    pub managed_keys: &'a dyn ManagedKeys,
}

/// The context that is passed to every handler.
pub struct Cx<'a, E = ()> {
    /// State that the handlers need besides storage. It is `()` for most tables.
    pub engine: &'a E,
    /// The request's transaction on the mount's storage.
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
    /// The time of the request, in seconds since the Unix epoch.
    #[must_use]
    pub fn now(&self) -> u64 {
        self.request.now_ms / 1000
    }

    /// The page that a list request selects. For any other operation, it is the whole list.
    pub fn page(&self) -> Result<Page, Failure> {
        let fields = self.request.fields;
        if self.request.operation != Operation::List || fields.is_empty() {
            return Ok(Page::default());
        }
        Page::from_fields(fields)
    }

    /// Calculates the TTL, in seconds from now, of a lease with this `ttl` and `max_ttl` that the
    /// request issues or renews.
    pub fn lease_ttl(&self, ttl: u64, max_ttl: u64) -> Result<u64, Failure> {
        let mount = &self.request.mount;
        let renewal = self.request.renewal;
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

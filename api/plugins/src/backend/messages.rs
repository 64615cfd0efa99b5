//! The messages of the protocol for secrets engines and auth methods, with the fields that we use.
//!
//! Durations are in nanoseconds. `data` and `internal_data` hold JSON, and `null` for nothing.
#![expect(missing_docs, reason = "the names are those of the protocol")]

use std::collections::BTreeMap;

type Texts = BTreeMap<String, String>;

/// Declares protobuf messages, with one line for each field.
macro_rules! messages {
    ($($name:ident { $($tag:tt $field:ident: $type:ty = ($($kind:tt)*),)* })*) => {$(
        #[derive(Clone, PartialEq, prost::Message)]
        #[prost(skip_debug)]
        pub struct $name {
            $(#[prost($($kind)*, tag = $tag)] pub $field: $type,)*
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($name))
            }
        }
    )*};
}

messages! {
    // The many messages that have one field, or an error beside it.
    Text {
        1 text: String = (string),
    }
    Number {
        1 number: i64 = (int64),
    }
    TextList {
        1 texts: Vec<String> = (string, repeated),
        2 error: String = (string),
    }
    Timestamp {
        1 seconds: i64 = (int64),
        2 nanos: i32 = (int32),
    }
    Error {
        1 kind: u32 = (uint32),
        2 message: String = (string),
        3 status: i64 = (int64),
    }

    SetupArgs {
        1 broker_id: u32 = (uint32),
        2 config: Texts = (btree_map = "string, string"),
        3 backend_uuid: String = (string),
    }
    SpecialPathsReply {
        1 paths: Option<Paths> = (message),
    }
    Paths {
        1 root: Vec<String> = (string, repeated),
        2 unauthenticated: Vec<String> = (string, repeated),
    }
    InitializeReply {
        1 error: Option<Error> = (message),
    }
    RequestArgs {
        2 request: Option<Request> = (message),
    }
    ExistenceReply {
        1 has_check: bool = (bool),
        2 exists: bool = (bool),
        3 error: Option<Error> = (message),
    }
    Reply {
        1 response: Option<Response> = (message),
        2 error: Option<Error> = (message),
    }

    Request {
        1 id: String = (string),
        3 operation: String = (string),
        4 path: String = (string),
        5 data: String = (string),
        6 secret: Option<Secret> = (message),
        7 auth: Option<Auth> = (message),
        8 headers: BTreeMap<String, TextList> = (btree_map = "string, message"),
        9 client_token: String = (string),
        10 client_token_accessor: String = (string),
        11 display_name: String = (string),
        12 mount_point: String = (string),
        13 mount_type: String = (string),
        14 mount_accessor: String = (string),
        15 wrap_info: Option<WrapInfo> = (message),
        16 client_token_remaining_uses: i64 = (int64),
        17 entity_id: String = (string),
        19 unauthenticated: bool = (bool),
        20 connection: Option<Connection> = (message),
    }
    Connection {
        1 remote_addr: String = (string),
        2 tls: Option<TlsState> = (message),
        3 remote_port: i32 = (int32),
    }
    TlsState {
        2 handshake_complete: bool = (bool),
        8 peer_certificates: Option<CertificateChain> = (message),
    }
    CertificateChain {
        1 certificates: Vec<Certificate> = (message, repeated),
    }
    Certificate {
        1 der: Vec<u8> = (bytes),
    }
    Response {
        1 secret: Option<Secret> = (message),
        2 auth: Option<Auth> = (message),
        3 data: String = (string),
        4 redirect: String = (string),
        5 warnings: Vec<String> = (string, repeated),
        6 wrap_info: Option<WrapInfo> = (message),
        7 headers: BTreeMap<String, TextList> = (btree_map = "string, message"),
    }
    LeaseOptions {
        1 ttl: i64 = (int64),
        2 renewable: bool = (bool),
        3 increment: i64 = (int64),
        4 issue_time: Option<Timestamp> = (message),
        5 max_ttl: i64 = (int64),
    }
    Secret {
        1 lease: Option<LeaseOptions> = (message),
        2 internal_data: String = (string),
        3 lease_id: String = (string),
    }
    Auth {
        1 lease: Option<LeaseOptions> = (message),
        2 internal_data: String = (string),
        3 display_name: String = (string),
        4 policies: Vec<String> = (string, repeated),
        5 metadata: Texts = (btree_map = "string, string"),
        7 accessor: String = (string),
        8 period: i64 = (int64),
        9 num_uses: i64 = (int64),
        10 entity_id: String = (string),
        11 alias: Option<Alias> = (message),
        12 group_aliases: Vec<Alias> = (message, repeated),
        13 bound_cidrs: Vec<String> = (string, repeated),
        14 token_policies: Vec<String> = (string, repeated),
        16 explicit_max_ttl: i64 = (int64),
        17 token_type: u32 = (uint32),
        18 no_default_policy: bool = (bool),
    }
    WrapInfo {
        1 ttl: i64 = (int64),
        2 token: String = (string),
        3 accessor: String = (string),
        4 creation_time: Option<Timestamp> = (message),
        8 creation_path: String = (string),
    }

    StorageEntry {
        1 key: String = (string),
        2 value: Vec<u8> = (bytes),
    }
    // The argument of a put, and the reply to a get.
    EntryMessage {
        1 entry: Option<StorageEntry> = (message),
        2 error: String = (string),
    }
    WrapArgs {
        1 data: String = (string),
        2 ttl: i64 = (int64),
    }
    WrapReply {
        1 wrap_info: Option<WrapInfo> = (message),
    }
    EntityReply {
        1 entity: Option<Entity> = (message),
    }
    GroupsReply {
        1 groups: Vec<Group> = (message, repeated),
    }
    EnvironmentReply {
        1 version: Option<Text> = (message),
    }
    ClusterInfo {
        1 name: String = (string),
        2 id: String = (string),
    }
    Entity {
        1 id: String = (string),
        2 name: String = (string),
        3 aliases: Vec<Alias> = (message, repeated),
        4 metadata: Texts = (btree_map = "string, string"),
        5 disabled: bool = (bool),
        6 namespace_id: String = (string),
    }
    Alias {
        1 mount_type: String = (string),
        2 mount_accessor: String = (string),
        3 name: String = (string),
        4 metadata: Texts = (btree_map = "string, string"),
        5 id: String = (string),
        6 namespace_id: String = (string),
        7 custom_metadata: Texts = (btree_map = "string, string"),
    }
    Group {
        1 id: String = (string),
        2 name: String = (string),
        3 metadata: Texts = (btree_map = "string, string"),
        4 namespace_id: String = (string),
    }
}

const NANOS_PER_SECOND: u64 = 1_000_000_000;

/// Converts seconds to a duration of the protocol.
#[must_use]
pub fn to_nanos(seconds: u64) -> i64 {
    i64::try_from(seconds.saturating_mul(NANOS_PER_SECOND)).unwrap_or(i64::MAX)
}

/// Converts a duration of the protocol to seconds. It rounds up, because 0 means "not set".
#[must_use]
pub fn to_seconds(nanos: i64) -> u64 {
    u64::try_from(nanos).map_or(0, |nanos| nanos.div_ceil(NANOS_PER_SECOND))
}

impl Connection {
    /// The connection of a request's client.
    #[must_use]
    pub fn of_client(request: &strongroom_kit::Request<'_>) -> Self {
        let certificates = request.certificates.iter();
        let certificates = certificates.map(|der| Certificate { der: der.clone() });
        let certificates = certificates.collect();
        let tls = TlsState {
            handshake_complete: true,
            peer_certificates: Some(CertificateChain { certificates }),
        };
        Self {
            remote_addr: request.client.to_string(),
            tls: (!request.certificates.is_empty()).then_some(tls),
            remote_port: 0,
        }
    }
}

impl Timestamp {
    /// Converts milliseconds since the Unix epoch.
    #[must_use]
    pub fn from_millis(millis: u64) -> Self {
        Self {
            seconds: i64::try_from(millis / 1000).unwrap_or_default(),
            nanos: i32::try_from(millis % 1000 * 1_000_000).unwrap_or_default(),
        }
    }
}

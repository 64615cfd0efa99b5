//! The protobuf messages of the identity store and of login MFA, with the fields that are needed.

use std::collections::BTreeMap;

use prost::Message;

use crate::source::time::Timestamp;

#[derive(Clone, PartialEq, Message)]
pub(super) struct IdentityBucketProto {
    #[prost(message, repeated, tag = "2")]
    pub(super) items: Vec<IdentityBucketItemProto>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct IdentityBucketItemProto {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(message, optional, tag = "2")]
    pub(super) message: Option<AnyProto>,
}

/// `google.protobuf.Any`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct AnyProto {
    #[prost(string, tag = "1")]
    pub(super) type_url: String,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) value: Vec<u8>,
}

/// Also the `EntityStorageEntry` of Vault 0.8, which has the same tags.
#[derive(Clone, PartialEq, Message)]
pub(super) struct EntityProto {
    #[prost(message, repeated, tag = "1")]
    pub(super) aliases: Vec<AliasProto>,
    #[prost(string, tag = "2")]
    pub(super) id: String,
    #[prost(string, tag = "3")]
    pub(super) name: String,
    #[prost(btree_map = "string, string", tag = "4")]
    pub(super) metadata: BTreeMap<String, String>,
    #[prost(message, optional, tag = "5")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "6")]
    pub(super) updated: Option<Timestamp>,
    /// The IDs of the entities that were merged into this one.
    #[prost(string, repeated, tag = "7")]
    pub(super) merged: Vec<String>,
    #[prost(string, repeated, tag = "8")]
    pub(super) policies: Vec<String>,
    /// The MFA enrollments, by the ID of the MFA method.
    #[prost(btree_map = "string, message", tag = "10")]
    pub(super) enrollments: BTreeMap<String, MfaEnrollmentProto>,
    #[prost(bool, tag = "11")]
    pub(super) disabled: bool,
    #[prost(string, tag = "12")]
    pub(super) namespace_id: String,
    #[prost(string, tag = "13")]
    pub(super) external_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct LocalAliasesProto {
    #[prost(message, repeated, tag = "1")]
    pub(super) aliases: Vec<AliasProto>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct AliasProto {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "4")]
    pub(super) mount_accessor: String,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) metadata: BTreeMap<String, String>,
    #[prost(string, tag = "7")]
    pub(super) name: String,
    #[prost(message, optional, tag = "8")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "9")]
    pub(super) updated: Option<Timestamp>,
    /// The IDs of the entities that had this alias before they were merged.
    #[prost(string, repeated, tag = "10")]
    pub(super) merged_from: Vec<String>,
    #[prost(btree_map = "string, string", tag = "12")]
    pub(super) custom_metadata: BTreeMap<String, String>,
    #[prost(string, tag = "16")]
    pub(super) external_id: String,
    #[prost(string, tag = "17")]
    pub(super) issuer: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct GroupProto {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) policies: Vec<String>,
    #[prost(string, repeated, tag = "4")]
    pub(super) parents: Vec<String>,
    /// The IDs of the member entities.
    #[prost(string, repeated, tag = "5")]
    pub(super) members: Vec<String>,
    #[prost(btree_map = "string, string", tag = "6")]
    pub(super) metadata: BTreeMap<String, String>,
    #[prost(message, optional, tag = "7")]
    pub(super) created: Option<Timestamp>,
    #[prost(message, optional, tag = "8")]
    pub(super) updated: Option<Timestamp>,
    #[prost(uint64, tag = "9")]
    pub(super) modify_index: u64,
    #[prost(message, optional, tag = "11")]
    pub(super) alias: Option<AliasProto>,
    /// `internal`, `external`, or empty in old records.
    #[prost(string, tag = "12")]
    pub(super) kind: String,
    #[prost(string, tag = "13")]
    pub(super) namespace_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MfaEnrollmentProto {
    #[prost(message, optional, tag = "2")]
    pub(super) totp: Option<TotpEnrollmentProto>,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TotpEnrollmentProto {
    #[prost(uint32, tag = "2")]
    pub(super) period: u32,
    #[prost(uint32, tag = "3")]
    pub(super) algorithm: u32,
    #[prost(uint32, tag = "4")]
    pub(super) digits: u32,
    #[prost(uint32, tag = "5")]
    pub(super) skew: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MfaMethodProto {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, tag = "3")]
    pub(super) id: String,
    #[prost(message, optional, tag = "6")]
    pub(super) totp: Option<TotpConfigProto>,
    #[prost(string, tag = "10")]
    pub(super) namespace_id: String,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct TotpConfigProto {
    #[prost(string, tag = "1")]
    pub(super) issuer: String,
    #[prost(uint32, tag = "2")]
    pub(super) period: u32,
    #[prost(uint32, tag = "3")]
    pub(super) algorithm: u32,
    #[prost(uint32, tag = "4")]
    pub(super) digits: u32,
    #[prost(uint32, tag = "5")]
    pub(super) skew: u32,
    #[prost(uint32, tag = "6")]
    pub(super) key_size: u32,
    #[prost(int32, tag = "7")]
    pub(super) qr_size: i32,
    #[prost(uint32, tag = "8")]
    pub(super) max_validation_attempts: u32,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct MfaEnforcementProto {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) namespace_id: String,
    #[prost(string, repeated, tag = "3")]
    pub(super) method_ids: Vec<String>,
    /// The accessors of the auth methods that it applies to.
    #[prost(string, repeated, tag = "4")]
    pub(super) accessors: Vec<String>,
    /// The types of the auth methods that it applies to.
    #[prost(string, repeated, tag = "5")]
    pub(super) types: Vec<String>,
    #[prost(string, repeated, tag = "6")]
    pub(super) group_ids: Vec<String>,
    #[prost(string, repeated, tag = "7")]
    pub(super) entity_ids: Vec<String>,
    #[prost(string, tag = "8")]
    pub(super) id: String,
}

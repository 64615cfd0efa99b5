//! The fields that the console decodes exist in the API's response schemas. A field that does not
//! would silently have its default.

use serde_json::{Map, Value, json};

use crate::support::lab::Lab;

const DECLARATIONS: [&str; 7] = [
    include_str!("../../console/src/client/responses/access.rs"),
    include_str!("../../console/src/client/responses/cluster.rs"),
    include_str!("../../console/src/client/responses/engines.rs"),
    include_str!("../../console/src/client/responses/envelope.rs"),
    include_str!("../../console/src/client/responses/recovery.rs"),
    include_str!("../../console/src/client/responses/seal.rs"),
    include_str!("../../console/src/client/responses/transit.rs"),
];
/// The structs whose endpoints declare no response schema.
const WITHOUT_SCHEMA: [&str; 28] = [
    "AutopilotServer",
    "AutopilotState",
    "AutopilotUpgrade",
    "CertificateList",
    "CertificateListEntry",
    "Decryption",
    "Encryption",
    "ResponseEnvelope",
    "ImportedCa",
    "IrrevocableLease",
    "IrrevocableLeases",
    "IssuedCertificate",
    "IssuerList",
    "IssuerListEntry",
    "KeyStatus",
    "LoginAuth",
    "MfaConstraint",
    "MfaMethod",
    "MfaRequirement",
    "MountTuning",
    "OidcAuthorization",
    "SignedIntermediate",
    "Signing",
    "SnapshotSchedule",
    "SnapshotScheduleStatus",
    "UiMounts",
    "Verification",
    "WrapInfo",
];
/// The structs that decode either of two objects, with the field that only the second has.
const ALTERNATIVE_FIELDS: [(&str, &str); 3] = [
    ("IdentitySummary", "num_member_entities"),
    ("NodeVitals", "error"),
    ("Quota", "max_leases"),
];

/// Collects the properties of every object that `schema` describes, at any depth.
fn collect_objects<'v>(schema: &'v Value, objects: &mut Vec<&'v Map<String, Value>>) {
    objects.extend(schema["properties"].as_object());
    let members = schema.as_object().into_iter().flat_map(Map::values);
    for child in members.chain(schema.as_array().into_iter().flatten()) {
        collect_objects(child, objects);
    }
}

/// The name and the JSON field names of each struct in `source`.
fn parse_structs(source: &str) -> impl Iterator<Item = (&str, Vec<&str>)> {
    source.split("pub(crate) struct ").skip(1).map(|rest| {
        let name = rest.split([' ', '<']).next().unwrap();
        let parts: Vec<_> = rest.split("pub(crate) ").collect();
        let fields = parts
            .windows(2)
            .map(|pair| match pair[0].split_once("rename = \"") {
                Some((_, renamed)) => renamed.split_once('"').unwrap().0,
                None => pair[1].split_once(':').unwrap().0.trim_start_matches("r#"),
            });
        (name, fields.collect())
    })
}

#[tokio::test]
async fn the_fields_of_each_struct_are_in_one_response_schema() {
    let lab = Lab::new(1).await;
    for (path, kind) in [
        ("sys/auth/approle", "approle"),
        ("sys/auth/jwt", "jwt"),
        ("sys/mounts/database", "database"),
        ("sys/mounts/pki", "pki"),
        ("sys/mounts/transit", "transit"),
        ("sys/mounts/versioned", "kv-v2"),
    ] {
        lab.set(path, json!({ "type": kind })).await;
    }
    let request = "GET sys/internal/specs/openapi";
    let document = lab.as_root(0, request).await.json();
    let mut objects = Vec::new();
    for path in document["paths"].as_object().unwrap().values() {
        for method in ["get", "post"] {
            collect_objects(&path[method]["responses"], &mut objects);
        }
    }

    let structs = DECLARATIONS.into_iter().flat_map(parse_structs);
    for (name, fields) in structs.filter(|(name, _)| !WITHOUT_SCHEMA.contains(name)) {
        assert!(!fields.is_empty(), "{name}");
        let groups: (Vec<_>, Vec<_>) = fields
            .into_iter()
            .partition(|field| ALTERNATIVE_FIELDS.contains(&(name, *field)));
        for group in [groups.0, groups.1] {
            let is_declared = objects
                .iter()
                .any(|object| group.iter().all(|field| object.contains_key(*field)));
            assert!(is_declared, "{name}: no response has all of {group:?}");
        }
    }
}

//! Records that format 0 never wrote stop a conversion. Real data is converted in
//! `node/tests/blackbox/format0.rs`.
#![expect(clippy::disallowed_methods, reason = "writes records of format 0")]

use std::sync::Arc;

use serde_json::{Value, json};
use strongroom_api::{
    format0::{Format0Conversion, Format0Converter, Format0RecordError},
    ports::{Barrier as _, SealWrap as _},
};

use crate::support::{Cluster, TestBarrier, TestWrap};

/// Path, value, and whether it is seal-wrapped.
type Record = (&'static str, Value, bool);

fn root_token() -> Record {
    let entry = json!({
        "version": 1, "accessor": "a", "policies": ["root"], "creation_time": 1, "creation_ttl": 0,
        "display_name": "root", "path": "auth/token/root", "num_uses": 0, "orphan": true,
    });
    ("sys/token/id/1", entry, true)
}

fn mount(kind: &str) -> Record {
    let entry = json!({
        "version": 1, "path": "kv/", "uuid": "u", "accessor": "kv_1", "type": kind, "description": "", "local": false,
        "seal_wrap": true, "external_entropy_access": false, "options": null, "config": {},
    });
    ("core/mounts/u", entry, false)
}

fn secret(is_wrapped: bool) -> Record {
    ("logical/u/private", json!({"a": "private"}), is_wrapped)
}

fn with_field((path, mut value, is_wrapped): Record, name: &str, field: Value) -> Record {
    value[name] = field;
    (path, value, is_wrapped)
}

/// Converts `records`. The one at `damaged` is encrypted for another path.
async fn convert(
    records: &[Record],
    damaged: Option<usize>,
) -> Result<Format0Conversion, Format0RecordError> {
    let (cluster, _, _) = Cluster::start(1).await;
    let (barrier, wrap) = (TestBarrier(Arc::clone(&cluster)), TestWrap(cluster));
    let mut converter = Format0Converter::new(&barrier, &wrap);
    for (at, (path, value, is_wrapped)) in records.iter().enumerate() {
        let bound_to = if damaged == Some(at) { "other" } else { path };
        let json = value.to_string();
        let mut stored = barrier.encrypt(bound_to, json.as_bytes()).unwrap();
        if *is_wrapped {
            stored = wrap.wrap(path, &stored).await.unwrap();
        }
        converter.add(&barrier.key(path).unwrap(), &stored).await?;
    }
    converter.finish().await
}

#[tokio::test]
async fn a_damaged_record_is_named_without_the_name_of_a_secret() {
    let records = [root_token(), mount("kv"), secret(true)];
    let converted = convert(&records, None).await.unwrap();
    assert_eq!((converted.mounts, converted.secrets), (1, 1));
    let error = convert(&records, Some(2)).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "the record `logical/u/…` cannot be decrypted"
    );
}

#[tokio::test]
async fn records_that_format_0_never_wrote_are_refused() {
    let (path, entry, _) = root_token();
    for (records, cause) in [
        (vec![], "0 root tokens"),
        (vec![root_token(), root_token()], "2 root tokens"),
        (vec![(path, entry, false)], "`sys/token/…` is unknown"),
        (
            vec![with_field(root_token(), "num_uses", json!(1))],
            "`sys/token/…` is malformed",
        ),
        (
            vec![with_field(root_token(), "parent", json!("p"))],
            "`sys/token/…` is malformed",
        ),
        (
            vec![with_field(mount("kv"), "more", json!(1))],
            "`core/mounts/…` is malformed",
        ),
        (
            vec![with_field(mount("kv"), "options", json!({"version": "2"}))],
            "a mount of type `kv`, is unknown",
        ),
        (vec![mount("pki")], "a mount of type `pki`, is unknown"),
        (
            vec![("sys/policy/admin", json!({}), false)],
            "`sys/policy/…` is unknown",
        ),
        (
            vec![root_token(), mount("kv"), secret(false)],
            "`kv/` holds a secret that is not seal-wrapped",
        ),
    ] {
        let error = convert(&records, None).await.unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

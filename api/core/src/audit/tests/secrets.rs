//! What a device must not reveal: in its records, and in the server's memory.

use std::os::unix::fs::FileExt as _;

use http::HeaderMap;
use serde_json::json;
use strongroom_kit::RequestFields;
use zeroize::Zeroizing;

use super::*;

/// The response record that a default device writes.
async fn response_record(record: &AuditRecord<'_>, answer: &AuditResponse<'_>) -> Value {
    let log = tempfile::NamedTempFile::new().unwrap();
    let audit = AuditBroker::default();
    let headers = ["x-vault-token", "authorization", "x-vault-mfa", "cookie"];
    let table = AuditTable {
        devices: BTreeMap::from([("a".to_owned(), file(log.path()))]),
        headers: BTreeMap::from(
            headers.map(|name| (name.to_owned(), AuditedHeader { hmac: false })),
        ),
    };
    audit.apply_table(1, &table);
    audit
        .log_response(record, answer, None, None, &[])
        .await
        .unwrap();
    serde_json::from_slice(&fs::read(log.path()).unwrap()).unwrap()
}

fn hash(text: &str) -> String {
    device("file", &[]).hash(text)
}

#[tokio::test]
async fn numbers_that_a_client_sends_or_has_stored_are_hashed() {
    let pin = hash("1234");
    let versioned = json!({ "data": { "pin": 1234 }, "metadata": { "version": 2 } });
    #[rustfmt::skip]
    let cases = [
        ("kv", "read", "m/a", json!({ "pin": 1234, "metadata": [1234] }), json!({ "pin": pin, "metadata": [pin] })),
        ("generic", "read", "m/data/a", json!({ "metadata": { "pin": 1234 } }), json!({ "metadata": { "pin": pin } })),
        ("cubbyhole", "read", "m/a", json!({ "pin": 1234 }), json!({ "pin": pin })),
        ("kv", "read", "m/data/a", versioned, json!({ "data": { "pin": pin }, "metadata": { "version": 2 } })),
        ("system", "update", "sys/wrapping/unwrap", json!({ "data": { "pin": 1234 } }), json!({ "data": { "pin": pin } })),
        ("kv", "read", "m/metadata/a", json!({ "current_version": 2 }), json!({ "current_version": 2 })),
        ("kv", "update", "m/data/a", json!({ "version": 2 }), json!({ "version": 2 })),
        ("token", "read", "m/lookup-self", json!({ "ttl": 60 }), json!({ "ttl": 60 })),
    ];
    let fields = RequestFields::from(
        json!({ "pin": 1234, "flag": true })
            .as_object()
            .unwrap()
            .clone(),
    );
    for (kind, operation, path, data, want) in cases {
        let record = AuditRecord {
            operation,
            path,
            namespace: "team/",
            fields: Some(&fields),
            mount: Some(AuditMount {
                path: "team/m/",
                kind,
                is_versioned: kind == "kv",
                ..AuditMount::default()
            }),
            ..AuditRecord::default()
        };
        let data = data.to_string();
        let answer = AuditResponse {
            data: Some(data.as_bytes()),
            ..AuditResponse::default()
        };
        let written = response_record(&record, &answer).await;
        assert_eq!(
            written["request"]["data"],
            json!({ "pin": pin, "flag": true })
        );
        assert_eq!(written["response"]["data"], want, "{path}");
    }
}

#[tokio::test]
async fn an_error_that_may_quote_a_secret_is_only_hashed() {
    let denied = "1 error occurred:\n\t* permission denied\n\n";
    for (error, want) in [
        ("time: invalid duration \"hunter2\"", "request failed"),
        ("1 error occurred:\n\t* hunter2\n\n", "request failed"),
        ("permission denied for hunter2", "permission denied"),
        (denied, denied),
    ] {
        let answer = AuditResponse {
            error,
            ..AuditResponse::default()
        };
        let written = response_record(&AuditRecord::default(), &answer).await;
        assert_eq!(written["error"], want);
        assert_eq!(written["response"]["data"]["error"], hash(error));
    }
}

#[tokio::test]
async fn headers_with_credentials_are_always_hashed() {
    let mut headers = HeaderMap::new();
    for name in ["x-vault-token", "authorization", "x-vault-mfa", "cookie"] {
        headers.insert(name, "hunter2".parse().unwrap());
    }
    let record = AuditRecord {
        headers: Some(&headers),
        ..AuditRecord::default()
    };
    let written = response_record(&record, &AuditResponse::default()).await;
    for name in headers.keys() {
        assert_eq!(
            written["request"]["headers"][name.as_str()],
            json!([hash("hunter2")])
        );
    }
}

#[tokio::test]
async fn data_that_are_not_json_are_one_hash() {
    for data in ["hunter2\n", "1234", "{hunter2}"] {
        let answer = AuditResponse {
            data: Some(data.as_bytes()),
            ..AuditResponse::default()
        };
        let written = response_record(&AuditRecord::default(), &answer).await;
        assert_eq!(
            written["response"]["data"],
            json!({ "too_long": hash(data) })
        );
    }
}

#[tokio::test]
async fn a_device_never_gets_a_part_of_another_devices_record() {
    let folder = tempfile::tempdir().unwrap();
    let [raw, hashed] = ["raw", "hashed"].map(|name| folder.path().join(name));
    let options = [
        ("file_path", raw.to_str().unwrap()),
        ("log_raw", "true"),
        ("filter", "operation == update"),
    ];
    let audit = audit([device("file", &options), file(&hashed)]);
    let mut record = AuditRecord {
        operation: "update",
        client_token: "hunter2",
        ..AuditRecord::default()
    };
    let (queued, begun) = audit.queue_request(&record, None).await;
    audit.wait_until_written(queued).await.unwrap();
    // Only the second device gets the response, so the call waits for that device.
    record.operation = "delete";
    let answer = AuditResponse::default();
    audit
        .log_response(&record, &answer, Some(&begun), None, &[])
        .await
        .unwrap();
    let written = fs::read_to_string(&hashed).unwrap();
    assert_eq!(written.lines().count(), 2, "{written}");
    assert!(!written.contains("hunter2"));
}

/// Whether the writable memory of this process holds `word` many times in a row. The test's own
/// copies of it are single.
fn is_in_memory(word: &[u8]) -> bool {
    const RUN: usize = 16;
    let memory = File::open("/proc/self/mem").unwrap();
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let mut chunk = Zeroizing::new(vec![0; 1 << 20]);
    for line in maps.lines().filter(|line| line.contains(" rw-p ")) {
        let (start, end) = line.split(' ').next().unwrap().split_once('-').unwrap();
        let [start, end] = [start, end].map(|address| u64::from_str_radix(address, 16).unwrap());
        for at in (start..end).step_by(chunk.len()) {
            // Another thread may have unmapped it.
            let length = memory.read_at(&mut chunk, at).unwrap_or(0);
            let found: Vec<_> = memchr::memmem::find_iter(&chunk[..length], word).collect();
            if found
                .windows(RUN)
                .any(|run| run[RUN - 1] - run[0] == (RUN - 1) * word.len())
            {
                return true;
            }
        }
    }
    false
}

#[tokio::test]
async fn no_copy_of_a_response_stays_in_memory() {
    for (word, operation, option) in [
        ("escaped-secret;", "read", "hmac_accessor"),
        ("elided-secret;", "list", "elide_list_responses"),
        ("raw-secret;", "read", "log_raw"),
    ] {
        let mut data = Zeroizing::new(Vec::with_capacity(64 << 10));
        data.extend_from_slice(br#"{"keys":[""#);
        for _ in 0..20 {
            (0..100).for_each(|_| data.extend_from_slice(word.as_bytes()));
            data.extend_from_slice(br"\n");
        }
        data.extend_from_slice(br#""]}"#);
        assert!(is_in_memory(word.as_bytes()));

        let audit = audit([device(
            "file",
            &[("file_path", "discard"), (option, "true")],
        )]);
        let record = AuditRecord {
            operation,
            ..AuditRecord::default()
        };
        let answer = AuditResponse {
            data: Some(&data),
            ..AuditResponse::default()
        };
        audit
            .log_response(&record, &answer, None, None, &[])
            .await
            .unwrap();
        drop(data);
        assert!(!is_in_memory(word.as_bytes()), "{word}");
    }
}

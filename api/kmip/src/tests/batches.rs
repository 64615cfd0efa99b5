use std::sync::Mutex;

use strongroom_kit::ZeroizingVec;

use super::{id, ids, outcomes};
use crate::{
    exchange::{MAX_BATCH_ITEMS, MAX_MESSAGE_BYTES, Pipeline, READ_PATH, exchange, message_len},
    message::protocol_version,
    spec::{operation, reason, tag},
    testing::{Server, aes_key, named, ready, request},
    ttlv::{self, Item, Value},
};

fn on_error(option: u32) -> [Item; 1] {
    [Item::enumeration(
        tag::BATCH_ERROR_CONTINUATION_OPTION,
        option,
    )]
}

#[test]
fn a_failure_continues_stops_or_undoes_its_batch() {
    let create = (operation::CREATE, aes_key(&[]));
    let batch = [create.clone(), (operation::GET, vec![id("absent")]), create];
    let missing = Err(reason::ITEM_NOT_FOUND);
    for (option, expected, keys) in [
        (1, &[Ok(()), missing, Ok(())][..], 2),
        (2, &[Ok(()), missing], 1),
        (3, &[Err(0), missing], 0),
    ] {
        let server = Server::new();
        let results = server.batch(4, &on_error(option), &batch);
        assert_eq!(
            Vec::from_iter(results.into_iter().map(|it| it.map(drop))),
            expected
        );
        assert_eq!(server.count("key/"), keys);
    }
}

#[test]
fn the_placeholder_is_empty_after_an_operation_that_selects_no_single_object() {
    let unsupported = 5;
    for selects_nothing in [
        (operation::CREATE, vec![]),
        (operation::LOCATE, vec![named("absent")]),
        (operation::LOCATE, vec![]),
        (operation::REKEY, vec![id("absent")]),
        (unsupported, vec![]),
    ] {
        let server = Server::new();
        let create = (operation::CREATE, aes_key(&[]));
        let batch = [
            create.clone(),
            create,
            selects_nothing,
            (operation::DESTROY, vec![]),
        ];
        assert_eq!(
            server.batch(4, &on_error(1), &batch)[3],
            Err(reason::ITEM_NOT_FOUND)
        );
        assert_eq!(server.count("key/"), 2);
    }
}

#[test]
fn locate_finds_what_its_own_batch_has_created() {
    let batch = [
        (operation::CREATE, aes_key(&[named("a")])),
        (operation::LOCATE, vec![named("a")]),
        (operation::GET, vec![]),
    ];
    let results: Vec<_> = Server::new()
        .batch(0, &[], &batch)
        .into_iter()
        .map(|it| ids(&it.unwrap()))
        .collect();
    assert!(results.len() == 3 && results.iter().all(|it| *it == results[0]));
}

#[test]
fn a_response_above_the_clients_limit_changes_nothing() {
    let server = Server::new();
    let batch = [(operation::CREATE, aes_key(&[])), (operation::GET, vec![])];
    let len = server
        .exchange(&ttlv::encode(&request(4, &[], &batch)))
        .message
        .len();
    let limit = |bytes: usize| {
        [Item::integer(
            tag::MAXIMUM_RESPONSE_SIZE,
            bytes.try_into().unwrap(),
        )]
    };
    assert_eq!(
        server.batch(4, &limit(len - 1), &batch),
        vec![Err(reason::RESPONSE_TOO_LARGE); 2]
    );
    assert_eq!(server.count("key/"), 1);
    assert!(
        server
            .batch(4, &limit(len), &batch)
            .iter()
            .all(Result::is_ok)
    );
}

#[test]
fn unsupported_versions_operations_and_sizes_get_kmips_errors() {
    let server = Server::new();
    let query = (operation::QUERY, vec![]);
    let invalid = [Err(reason::INVALID_MESSAGE)];
    assert_eq!(server.batch(5, &[], std::slice::from_ref(&query)), invalid);
    assert_eq!(server.run(0x21, &[]), Err(reason::OPERATION_NOT_SUPPORTED));
    assert_eq!(server.batch(4, &[], &[]), invalid);
    assert_eq!(
        server.batch(4, &[], &vec![query.clone(); MAX_BATCH_ITEMS + 1]),
        invalid
    );
    assert_eq!(
        server.batch(4, &[], &vec![query; MAX_BATCH_ITEMS]).len(),
        MAX_BATCH_ITEMS
    );
    assert_eq!(outcomes(&server.exchange(b"garbage").message), invalid);

    let header = |len: usize| (0x4200_7801 << 32 | len as u64).to_be_bytes();
    assert_eq!(
        message_len(header(MAX_MESSAGE_BYTES - 8), 0),
        Ok(MAX_MESSAGE_BYTES)
    );
    for refused in [header(MAX_MESSAGE_BYTES), *b"GET / HT"] {
        assert_eq!(outcomes(&message_len(refused, 0).unwrap_err()), invalid);
    }
}

#[test]
fn discover_versions_returns_the_common_ones() {
    let server = Server::new();
    let versions = |minors: &[i32]| Vec::from_iter(minors.iter().copied().map(protocol_version));
    for (offered, common) in [
        (&[][..], &[4, 3, 2, 1, 0][..]),
        (&[1, 9, 3], &[3, 1]),
        (&[9], &[]),
    ] {
        let found = server.run(operation::DISCOVER_VERSIONS, &versions(offered));
        assert_eq!(found, Ok(Value::Structure(versions(common))));
    }
}

/// A cluster that refuses every request which could write. It records the audited fields.
struct ReadOnly<'a>(&'a Server, Mutex<Vec<serde_json::Value>>);

impl Pipeline for ReadOnly<'_> {
    async fn call(&self, path: &'static str, body: ZeroizingVec) -> (u16, impl AsRef<[u8]> + Send) {
        let fields: serde_json::Value = serde_json::from_slice(&body).unwrap();
        self.1.lock().unwrap().push(fields.clone());
        if path != READ_PATH || fields["skips_bookkeeping"] == false {
            return (503, br#"{"errors":["no secondary"]}"#.to_vec());
        }
        let (status, body) = self.0.call(path, body).await;
        (status, body.as_ref().to_vec())
    }
}

#[test]
fn a_cluster_that_cannot_write_serves_a_fresh_key() {
    let mut server = Server::new();
    let key = server.create(&[]);
    let pipeline = ReadOnly(&server, Mutex::default());
    let send = |operation| {
        let message = ttlv::encode(&request(4, &[], &[(operation, vec![id(&key)])]));
        outcomes(
            &ready(exchange(
                &pipeline,
                &server.mount.certificates[0],
                &message,
                0,
            ))
            .message,
        )
        .remove(0)
    };
    assert!(send(operation::GET).is_ok());
    assert_eq!(send(operation::DESTROY), Err(reason::GENERAL_FAILURE));
    assert_eq!(server.attribute(&key, "Fresh"), Some(Value::Boolean(true)));
    server.run(operation::GET, &[id(&key)]).unwrap();
    assert_eq!(server.attribute(&key, "Fresh"), Some(Value::Boolean(false)));

    let sent = pipeline.1.lock().unwrap();
    assert_eq!(sent.len(), 3);
    assert_eq!(
        (&sent[2]["client"]["scope"], &sent[2]["client"]["role"]),
        (&"main".into(), &"client".into())
    );
    assert_eq!(
        sent[2]["operations"],
        serde_json::json!([{ "operation": "destroy", "unique_identifier": key }])
    );
}

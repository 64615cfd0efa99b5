//! The fuzz target for `deploy/fuzz`: any bytes, as a client's message.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::sync::{LazyLock, Mutex};

use strongroom_kit::{ReadWriteSet, StorageWrite};

use crate::{
    spec::{key_format, mode, object_type, operation, reason, status, tag},
    testing::{Server, aes_key, attribute, named, registered, request},
    ttlv::{self, Item, Value},
};

static SERVER: LazyLock<Mutex<Server>> = LazyLock::new(|| Mutex::new(Server::new()));

/// Valid requests. Each is a batch that creates the object which it then uses.
#[must_use]
pub fn seeds() -> Vec<Vec<u8>> {
    let create = (
        operation::CREATE,
        aes_key(&[named("disk"), attribute("x-rack", Value::Integer(1))]),
    );
    let parameters = [
        Item::enumeration(tag::BLOCK_CIPHER_MODE, mode::GCM),
        Item::new(tag::RANDOM_IV, Value::Boolean(true)),
    ];
    let encrypt = vec![
        Item::structure(tag::CRYPTOGRAPHIC_PARAMETERS, parameters),
        Item::bytes(tag::DATA, b"data"),
    ];
    let revoke = vec![Item::structure(
        tag::REVOCATION_REASON,
        [Item::enumeration(tag::REVOCATION_REASON_CODE, 2)],
    )];
    let public_key = [0x30, 7, 2, 2, 0, 0xc1, 2, 1, 3];
    let batches = [
        vec![
            create.clone(),
            (operation::ACTIVATE, vec![]),
            (operation::ENCRYPT, encrypt),
            (operation::REKEY, vec![]),
        ],
        vec![
            create.clone(),
            (operation::LOCATE, vec![named("disk")]),
            (operation::GET_ATTRIBUTES, vec![]),
        ],
        vec![
            create.clone(),
            (operation::MODIFY_ATTRIBUTE, vec![named("tape")]),
            (operation::GET, vec![]),
        ],
        vec![
            create,
            (operation::REVOKE, revoke),
            (operation::DESTROY, vec![]),
        ],
        vec![
            (
                operation::REGISTER,
                registered(
                    object_type::PUBLIC_KEY,
                    tag::PUBLIC_KEY,
                    key_format::PKCS_1,
                    &public_key,
                    &[],
                ),
            ),
            (
                operation::GET,
                vec![Item::enumeration(
                    tag::KEY_FORMAT_TYPE,
                    key_format::TRANSPARENT_RSA_PUBLIC_KEY,
                )],
            ),
        ],
    ];
    batches
        .iter()
        .map(|batch| ttlv::encode(&request(4, &[], batch)).to_vec())
        .collect()
}

/// Any input gets a well-formed response, and none causes a failure of the server. Returns whether
/// all operations have succeeded.
#[must_use]
pub fn check(input: &[u8]) -> bool {
    if let Ok(tree) = ttlv::decode(input) {
        assert_eq!(ttlv::decode(&ttlv::encode(&tree)), Ok(tree));
    }
    let server = SERVER.lock().unwrap();
    let before = server.mount.data.paths();
    let reply = server.exchange(input);
    let added = server
        .mount
        .data
        .paths()
        .into_iter()
        .filter(|path| !before.contains(path));
    let writes = added.map(|(path, _)| StorageWrite::removal(path)).collect();
    assert!(server.mount.data.commit(ReadWriteSet {
        reads: Vec::new(),
        writes
    }));

    let response = ttlv::decode(&reply.message).unwrap().value;
    let has = |item: &Value, field, code| item.get(field) == Some(&Value::Enumeration(code));
    let mut items = response.all(tag::BATCH_ITEM);
    assert!(
        !reply.closes && !items.any(|item| has(item, tag::RESULT_REASON, reason::GENERAL_FAILURE))
    );
    response
        .all(tag::BATCH_ITEM)
        .all(|item| has(item, tag::RESULT_STATUS, status::SUCCESS))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_succeed_and_their_mutations_get_a_response() {
        for seed in seeds() {
            assert!(check(&seed));
            for at in (3..seed.len()).step_by(4) {
                let mut mutated = seed.clone();
                mutated[at] ^= 1 << (at % 3);
                let _ = check(&mutated);
            }
        }
    }
}

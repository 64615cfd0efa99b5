use aws_lc_rs::signature::{KeyPair as _, RsaKeyPair};

use super::{Outcome, active, id, ids, revocation};
use crate::{
    spec::{algorithm, key_format, mode, object_type, operation, padding, reason, tag},
    testing::{Server, attribute, registered},
    ttlv::{Item, Tag, Value},
};

fn register_aes(server: &Server, material: &str) -> String {
    let attributes = [
        active(),
        attribute(
            "Cryptographic Algorithm",
            Value::Enumeration(algorithm::AES),
        ),
    ];
    let material = hex::decode(material).unwrap();
    let payload = registered(
        object_type::SYMMETRIC_KEY,
        tag::SYMMETRIC_KEY,
        key_format::RAW,
        &material,
        &attributes,
    );
    ids(&server.run(operation::REGISTER, &payload).unwrap()).remove(0)
}

fn parameters(mode: u32, more: &[Item]) -> Item {
    Item::structure(
        tag::CRYPTOGRAPHIC_PARAMETERS,
        [&[Item::enumeration(tag::BLOCK_CIPHER_MODE, mode)], more].concat(),
    )
}

fn bytes(field: Tag, text: &str) -> Item {
    Item::bytes(field, &hex::decode(text).unwrap())
}

fn hex_at(outcome: &Outcome, path: &[Tag]) -> String {
    let value = path.iter().fold(outcome.as_ref().unwrap(), |value, step| {
        value.get(*step).unwrap()
    });
    hex::encode(value.as_bytes().unwrap())
}

fn wrapped_with(key: &str) -> Item {
    let fields = [
        Item::enumeration(tag::WRAPPING_METHOD, 1),
        Item::structure(tag::ENCRYPTION_KEY_INFORMATION, [id(key)]),
        Item::enumeration(tag::ENCODING_OPTION, 1),
    ];
    Item::structure(tag::KEY_WRAPPING_SPECIFICATION, fields)
}

/// The first block of the examples in NIST SP 800-38A.
#[test]
fn the_block_modes_give_nists_results() {
    let server = Server::new();
    let key = register_aes(&server, "2b7e151628aed2a6abf7158809cf4f3c");
    let (plaintext, iv) = (
        "6bc1bee22e409f96e93d7e117393172a",
        "000102030405060708090a0b0c0d0e0f",
    );
    for (mode, iv, ciphertext) in [
        (mode::ECB, "", "3ad77bb40d7a3660a89ecaf32466ef97"),
        (mode::CBC, iv, "7649abac8119b246cee98e9b12e9197d"),
        (mode::CFB, iv, "3b3fd92eb72dad20333449f8e83cfb4a"),
        (
            mode::CTR,
            "f0f1f2f3f4f5f6f7f8f9fafbfcfdfeff",
            "874d6191b620e3261bef6864990db6ce",
        ),
    ] {
        for (operation, input, output) in [
            (operation::ENCRYPT, plaintext, ciphertext),
            (operation::DECRYPT, ciphertext, plaintext),
        ] {
            let payload = [
                id(&key),
                parameters(mode, &[]),
                bytes(tag::DATA, input),
                bytes(tag::IV_COUNTER_NONCE, iv),
            ];
            assert_eq!(
                hex_at(&server.run(operation, &payload), &[tag::DATA]),
                output
            );
        }
    }
}

#[test]
fn padded_data_with_a_generated_iv_decrypts() {
    let mut server = Server::new();
    let key = server.create(&[active()]);
    let more = [
        Item::enumeration(tag::PADDING_METHOD, padding::PKCS5),
        Item::new(tag::RANDOM_IV, Value::Boolean(true)),
    ];
    let encrypted = server.run(
        operation::ENCRYPT,
        &[
            id(&key),
            parameters(mode::CBC, &more),
            bytes(tag::DATA, "01"),
        ],
    );
    let payload = [
        encrypted.unwrap().children(),
        &[parameters(mode::CBC, &more)],
    ]
    .concat();
    assert_eq!(
        hex_at(&server.run(operation::DECRYPT, &payload), &[tag::DATA]),
        "01"
    );
    let unpadded = [id(&key), parameters(mode::ECB, &[]), bytes(tag::DATA, "01")];
    assert_eq!(
        server.run(operation::ENCRYPT, &unpadded),
        Err(reason::CRYPTOGRAPHIC_FAILURE)
    );
}

#[test]
fn the_gcm_tag_has_its_own_field_from_kmip_1_4_and_is_checked() {
    let server = Server::new();
    let key = register_aes(&server, &"00".repeat(16));
    let (ciphertext, gcm_tag) = (
        "0388dace60b6a392f328c2b971b2fe78",
        "ab6e47d42cec13bdf53a67b21257bddf",
    );
    let run = |minor, operation, fields: &[Item]| {
        let common = [
            id(&key),
            parameters(mode::GCM, &[]),
            bytes(tag::IV_COUNTER_NONCE, &"00".repeat(12)),
        ];
        server
            .batch(minor, &[], &[(operation, [&common, fields].concat())])
            .remove(0)
    };
    let zeros = [bytes(tag::DATA, &"00".repeat(16))];
    let joined = format!("{ciphertext}{gcm_tag}");
    assert_eq!(
        hex_at(&run(2, operation::ENCRYPT, &zeros), &[tag::DATA]),
        joined
    );
    assert_eq!(
        hex_at(
            &run(4, operation::ENCRYPT, &zeros),
            &[tag::AUTHENTICATED_ENCRYPTION_TAG]
        ),
        gcm_tag
    );
    assert!(run(2, operation::DECRYPT, &[bytes(tag::DATA, &joined)]).is_ok());

    let mut fields = vec![
        bytes(tag::DATA, ciphertext),
        bytes(tag::AUTHENTICATED_ENCRYPTION_TAG, gcm_tag),
    ];
    assert!(run(4, operation::DECRYPT, &fields).is_ok());
    fields.push(bytes(tag::AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA, "00"));
    assert_eq!(
        run(4, operation::DECRYPT, &fields),
        Err(reason::CRYPTOGRAPHIC_FAILURE)
    );
}

#[test]
fn a_keys_state_mask_dates_and_limits_are_enforced() {
    let mut server = Server::new();
    let limits = vec![
        Item::new(tag::USAGE_LIMITS_TOTAL, Value::LongInteger(16)),
        Item::enumeration(tag::USAGE_LIMITS_UNIT, 1),
    ];
    let run = |server: &Server, key: &str, operation| {
        let outcome = server.run(
            operation,
            &[
                id(key),
                parameters(mode::ECB, &[]),
                Item::bytes(tag::DATA, &[0; 16]),
            ],
        );
        assert!(matches!(outcome, Ok(_) | Err(reason::PERMISSION_DENIED)));
        outcome.is_ok()
    };
    for (attributes, expected) in [
        (vec![], [false; 3]),
        (vec![active()], [true; 3]),
        (
            vec![
                active(),
                attribute("Cryptographic Usage Mask", Value::Integer(0)),
            ],
            [false; 3],
        ),
        (
            vec![active(), attribute("Protect Stop Date", Value::DateTime(2))],
            [false, false, true],
        ),
        (
            vec![
                active(),
                attribute("Process Start Date", Value::DateTime(i64::MAX)),
            ],
            [true, true, false],
        ),
        (
            vec![
                active(),
                attribute("Usage Limits", Value::Structure(limits)),
            ],
            [true, false, true],
        ),
    ] {
        let key = server.create(&attributes);
        assert_eq!(
            [operation::ENCRYPT, operation::ENCRYPT, operation::DECRYPT]
                .map(|it| run(&server, &key, it)),
            expected
        );
    }
    let revoked = server.create(&[active()]);
    server
        .run(operation::REVOKE, &[id(&revoked), revocation(2)])
        .unwrap();
    assert_eq!(
        [operation::ENCRYPT, operation::DECRYPT].map(|it| run(&server, &revoked, it)),
        [false, true]
    );
}

/// The first example of RFC 3394.
#[test]
fn a_sensitive_key_leaves_only_wrapped_and_an_unextractable_one_never() {
    let server = Server::new();
    let wrapping = register_aes(&server, "000102030405060708090a0b0c0d0e0f");
    let key = register_aes(&server, "00112233445566778899aabbccddeeff");
    let set = |name, flag| {
        server.run(
            operation::MODIFY_ATTRIBUTE,
            &[id(&key), attribute(name, Value::Boolean(flag))],
        )
    };
    set("Sensitive", true).unwrap();
    assert_eq!(
        server.run(operation::GET, &[id(&key)]),
        Err(reason::SENSITIVE)
    );
    let wrapped = server.run(operation::GET, &[id(&key), wrapped_with(&wrapping)]);
    assert_eq!(
        hex_at(
            &wrapped,
            &[tag::SYMMETRIC_KEY, tag::KEY_BLOCK, tag::KEY_VALUE]
        ),
        "1fa68b0a8112b447aef34bd8fb5a7b829d3e862371d2cfe5"
    );
    set("Extractable", false).unwrap();
    assert_eq!(
        server.run(operation::GET, &[id(&key), wrapped_with(&wrapping)]),
        Err(reason::NOT_EXTRACTABLE)
    );
}

#[test]
fn a_key_pair_is_returned_in_each_format_of_its_type() {
    let server = Server::new();
    let template = [
        attribute(
            "Cryptographic Algorithm",
            Value::Enumeration(algorithm::RSA),
        ),
        attribute("Cryptographic Length", Value::Integer(2048)),
    ];
    let pair = server
        .run(
            operation::CREATE_KEY_PAIR,
            &[Item::structure(tag::COMMON_TEMPLATE_ATTRIBUTE, template)],
        )
        .unwrap();
    let get = |id_tag, format| {
        let object = Item::new(tag::UNIQUE_IDENTIFIER, pair.get(id_tag).unwrap().clone());
        let found = server.run(
            operation::GET,
            &[object, Item::enumeration(tag::KEY_FORMAT_TYPE, format)],
        )?;
        let block = found.children()[2].value.get(tag::KEY_BLOCK).unwrap();
        Ok(block
            .get(tag::KEY_VALUE)
            .unwrap()
            .get(tag::KEY_MATERIAL)
            .unwrap()
            .clone())
    };
    let private = |format| get(tag::PRIVATE_KEY_UNIQUE_IDENTIFIER, format);
    let public = |format| get(tag::PUBLIC_KEY_UNIQUE_IDENTIFIER, format).unwrap();

    let parsed =
        RsaKeyPair::from_pkcs8(private(key_format::PKCS_8).unwrap().as_bytes().unwrap()).unwrap();
    assert_eq!(
        public(key_format::PKCS_1).as_bytes(),
        Some(parsed.public_key().as_ref())
    );
    let x509 = public(key_format::X_509);
    assert_eq!(
        *crate::rsa::pkcs1_from_x509(x509.as_bytes().unwrap()).unwrap(),
        parsed.public_key().as_ref()
    );
    let transparent = private(key_format::TRANSPARENT_RSA_PRIVATE_KEY).unwrap();
    for field in public(key_format::TRANSPARENT_RSA_PUBLIC_KEY).children() {
        assert_eq!(transparent.get(field.tag), Some(&field.value));
    }
    assert_eq!(
        private(key_format::RAW),
        Err(reason::KEY_FORMAT_TYPE_NOT_SUPPORTED)
    );
}

//! Tests of the options and input formats that Vault 2.0 accepts. `recorded/transit_pkcs1v15.json`
//! has the backup of an RSA key from Vault, and a ciphertext that Vault encrypted with that key.

use serde_json::{Value, json};
use strongroom_kit::{
    Failure,
    Operation::{Read, Write},
    Response, encoding,
    testing::TestMount,
};

const HELLO: &str = "aGVsbG8=";

async fn write(mount: &TestMount<'_>, path: &str, body: Value) -> (Value, Response) {
    let response = mount.run(Write, path, &body).await;
    let response = response.unwrap_or_else(|error| panic!("{path}: {error}"));
    let data = response
        .data
        .as_ref()
        .map(|data| serde_json::from_slice(data).unwrap());
    (data.unwrap_or_default(), response)
}

async fn data(mount: &TestMount<'_>, path: &str, body: Value) -> Value {
    write(mount, path, body).await.0
}

async fn assert_rejected(mount: &TestMount<'_>, path: &str, body: Value, text: &str) {
    match mount.run(Write, path, &body).await {
        Err(Failure::BadRequest(why)) => assert!(why.contains(text), "{path} {body}: {why}"),
        other => panic!("{path} {body}: {other:?}"),
    }
}

/// A mount with Vault's RSA key as `rsa`, and its PKCS #1 v1.5 ciphertext.
async fn with_rsa_key() -> (TestMount<'static>, Value) {
    let recorded: Value =
        serde_json::from_str(include_str!("../../recorded/transit_pkcs1v15.json")).unwrap();
    let mount = TestMount::new(&crate::tables::TRANSIT);
    data(&mount, "restore", json!({"backup": recorded["backup"]})).await;
    (mount, recorded["ciphertext"].clone())
}

/// The paddings under which `ciphertext` decrypts to `plaintext`.
async fn paddings(mount: &TestMount<'_>, ciphertext: &Value, plaintext: &str) -> Vec<&'static str> {
    let mut found = Vec::new();
    for padding in ["", "pkcs1v15"] {
        let body = json!({"batch_input": [{"ciphertext": ciphertext, "padding_scheme": padding}]});
        if data(mount, "decrypt/rsa", body).await["batch_results"][0]["plaintext"] == plaintext {
            found.push(padding);
        }
    }
    found
}

const PKCS1: [&str; 1] = ["pkcs1v15"];
/// An OAEP ciphertext decrypts with either `padding_scheme`, because version 0.1.0 used OAEP even
/// for requests that named PKCS #1 v1.5.
const OAEP: [&str; 2] = ["", "pkcs1v15"];

#[tokio::test]
async fn every_endpoint_uses_the_padding_scheme() {
    let (mount, vault_ciphertext) = with_rsa_key().await;
    let body = json!({"ciphertext": vault_ciphertext, "padding_scheme": "pkcs1v15"});
    assert_eq!(data(&mount, "decrypt/rsa", body).await["plaintext"], HELLO);
    let body = json!({"plaintext": HELLO, "padding_scheme": "pkcs1v15"});
    let encrypted = data(&mount, "encrypt/rsa", body).await;
    assert_eq!(
        paddings(&mount, &encrypted["ciphertext"], HELLO).await,
        PKCS1
    );
    let key = data(
        &mount,
        "datakey/plaintext/rsa",
        json!({"padding_scheme": "pkcs1v15"}),
    )
    .await;
    assert_eq!(
        paddings(
            &mount,
            &key["ciphertext"],
            key["plaintext"].as_str().unwrap()
        )
        .await,
        PKCS1
    );

    let body = json!({"ciphertext": vault_ciphertext, "decrypt_padding_scheme": "pkcs1v15"});
    let oaep = data(&mount, "rewrap/rsa", body).await;
    assert_eq!(paddings(&mount, &oaep["ciphertext"], HELLO).await, OAEP);
    let body = json!({"ciphertext": oaep["ciphertext"], "encrypt_padding_scheme": "pkcs1v15"});
    let rewrapped = data(&mount, "rewrap/rsa", body).await;
    assert_eq!(
        paddings(&mount, &rewrapped["ciphertext"], HELLO).await,
        PKCS1
    );
}

#[tokio::test]
async fn an_ignored_padding_scheme_causes_a_warning() {
    let (mount, _) = with_rsa_key().await;
    let body = json!({"batch_input": [{"plaintext": HELLO}], "padding_scheme": "pkcs1v15"});
    let (batch, response) = write(&mount, "encrypt/rsa", body).await;
    assert!(response.warnings[0].contains("set it in each item"));
    assert_eq!(
        paddings(&mount, &batch["batch_results"][0]["ciphertext"], HELLO).await,
        OAEP
    );

    mount.data.set_feature_level(1);
    let body = json!({"plaintext": HELLO, "padding_scheme": "pkcs1v15"});
    let (encrypted, response) = write(&mount, "encrypt/rsa", body).await;
    assert!(response.warnings[0].contains("feature level 2"));
    assert_eq!(
        paddings(&mount, &encrypted["ciphertext"], HELLO).await,
        OAEP
    );
}

#[tokio::test]
async fn options_that_cannot_be_honored_are_refused() {
    let (mount, _) = with_rsa_key().await;
    data(&mount, "keys/aes", json!({})).await;
    for (key, field, value, text) in [
        (
            "rsa",
            "associated_data",
            HELLO,
            "non-AEAD cipher suite rsa-2048",
        ),
        (
            "aes",
            "padding_scheme",
            "pkcs1v15",
            "unsupported key type aes256-gcm96",
        ),
    ] {
        let mut body = data(
            &mount,
            &format!("encrypt/{key}"),
            json!({"plaintext": HELLO}),
        )
        .await;
        (body["plaintext"], body[field]) = (HELLO.into(), value.into());
        // `rewrap` takes the ciphertext's padding as `decrypt_padding_scheme`.
        body["decrypt_padding_scheme"] = body["padding_scheme"].clone();
        for path in ["encrypt", "decrypt", "rewrap", "datakey/wrapped"] {
            assert_rejected(&mount, &format!("{path}/{key}"), body.clone(), text).await;
        }
    }
    let body = json!({"plaintext": HELLO, "padding_scheme": "other"});
    assert_rejected(&mount, "encrypt/rsa", body, "padding_scheme").await;

    let mut item = data(
        &mount,
        "encrypt/aes",
        json!({"plaintext": HELLO, "nonce": ""}),
    )
    .await;
    (item["plaintext"], item["nonce"]) = (HELLO.into(), HELLO.into());
    for path in ["encrypt/aes", "rewrap/aes", "datakey/wrapped/aes"] {
        assert_rejected(&mount, path, item.clone(), "nonce").await;
    }
    for path in ["encrypt/aes", "rewrap/aes"] {
        let batch = data(&mount, path, json!({"batch_input": [item]})).await;
        assert_eq!(
            batch["batch_results"][0]["error"],
            "provided nonce not allowed for this key"
        );
    }
    assert_eq!(data(&mount, "decrypt/aes", item).await["plaintext"], HELLO);
}

#[tokio::test]
async fn ed25519_and_ml_dsa_reject_signature_context_and_ignore_prehashed() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    for kind in ["ed25519", "mldsa-44"] {
        data(&mount, &format!("keys/{kind}"), json!({"type": kind})).await;
        let body = json!({"input": HELLO, "prehashed": true});
        let (signed, response) = write(&mount, &format!("sign/{kind}"), body).await;
        assert!(response.warnings[0].starts_with("prehashed is ignored"));
        let item =
            json!({"input": HELLO, "signature": signed["signature"], "signature_context": HELLO});
        for path in [format!("sign/{kind}"), format!("verify/{kind}")] {
            assert_rejected(
                &mount,
                &path,
                item.clone(),
                "signature_context must be empty",
            )
            .await;
            let batch = data(&mount, &path, json!({"batch_input": [item]})).await;
            let result = &batch["batch_results"][0];
            assert!(result["error"].is_string() && result["signature"].is_null());
            assert_eq!(result["valid"] == false, path.starts_with("verify"));
        }
    }
    data(&mount, "keys/ec", json!({"type": "ecdsa-p256"})).await;
    let (_, response) = write(
        &mount,
        "sign/ec",
        json!({"input": HELLO, "signature_context": HELLO}),
    )
    .await;
    assert!(response.warnings[0].starts_with("signature_context is ignored"));
}

#[tokio::test]
async fn batch_signatures_also_return_the_public_key_in_vaults_field_publickey() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    data(
        &mount,
        "keys/k",
        json!({"type": "ed25519", "derived": true}),
    )
    .await;
    let item = json!({"input": HELLO, "context": HELLO});
    let batch = data(&mount, "sign/k", json!({"batch_input": [item]})).await;
    let single = data(&mount, "sign/k", item).await;
    assert!(single["public_key"].is_string() && single["publickey"].is_null());
    for name in ["publickey", "public_key"] {
        assert_eq!(batch["batch_results"][0][name], single["public_key"]);
    }
}

#[tokio::test]
async fn an_empty_ciphertext_fails_only_its_own_item() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    let good = data(&mount, "encrypt/k", json!({"plaintext": HELLO})).await;
    let empty = json!({"ciphertext": ""});
    for (path, items, code, status) in [
        ("decrypt/k", json!([empty, good]), 207, Some(207)),
        (
            "decrypt/k",
            json!([{"ciphertext": null}, good]),
            1000,
            Some(400),
        ),
        ("decrypt/k", json!([empty]), 207, Some(400)),
        ("rewrap/k", json!([{}, good]), 207, None),
    ] {
        let body = json!({"batch_input": items, "partial_failure_response_code": code});
        let (batch, response) = write(&mount, path, body).await;
        assert_eq!(response.status, status, "{path} {items}");
        assert_eq!(
            batch["batch_results"][0]["error"],
            "missing ciphertext to decrypt"
        );
        assert!(batch["batch_results"][1]["error"].is_null());
    }
}

#[tokio::test]
async fn a_batch_of_5000_needs_as_many_storage_reads_as_a_batch_of_one() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    let mut item = data(&mount, "encrypt/k", json!({"plaintext": HELLO})).await;
    item["hmac"] = data(&mount, "hmac/k", json!({"input": HELLO})).await["hmac"].take();
    (item["plaintext"], item["input"]) = (HELLO.into(), HELLO.into());
    for path in ["encrypt/k", "decrypt/k", "rewrap/k", "hmac/k", "verify/k"] {
        let mut reads = Vec::new();
        for count in [1, 5000] {
            let body = json!({"batch_input": vec![&item; count]});
            let (response, read_write_set) =
                mount.run_uncommitted(Write, path, &body).await.unwrap();
            let batch: Value = serde_json::from_slice(&response.data.unwrap()).unwrap();
            let results = batch["batch_results"].as_array().unwrap().iter();
            assert_eq!(
                results.filter(|result| result["error"].is_null()).count(),
                count
            );
            reads.push(read_write_set.reads.len());
        }
        assert_eq!(reads[0], reads[1], "{path}");
    }
}

#[tokio::test]
async fn values_may_have_a_byte_order_mark_line_breaks_and_indentation() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    let as_file_content = |value: &Value| format!("\u{feff}{}\r\n", value.as_str().unwrap());
    let encrypted = data(&mount, "encrypt/k", json!({"plaintext": HELLO})).await;
    let body = json!({"ciphertext": as_file_content(&encrypted["ciphertext"])});
    assert_eq!(data(&mount, "decrypt/k", body).await["plaintext"], HELLO);

    let key = data(&mount, "keys/ec", json!({"type": "ecdsa-p256"})).await;
    let indented = key["keys"]["1"]["public_key"]
        .as_str()
        .unwrap()
        .replace('\n', "\n    ");
    let body = json!({"type": "ecdsa-p256", "public_key": format!("    {indented}")});
    data(&mount, "keys/public/import", body).await;
    for form in ["asn1", "jws"] {
        let mut body = json!({"input": "aGVsbG8=\n", "marshaling_algorithm": form});
        body["signature"] =
            as_file_content(&data(&mount, "sign/ec", body.clone()).await["signature"]).into();
        assert_eq!(data(&mount, "verify/public", body).await["valid"], true);
    }

    let hmac = data(&mount, "hmac/k", json!({"input": ""})).await;
    let body = json!({"input": "", "hmac": as_file_content(&hmac["hmac"])});
    assert_eq!(data(&mount, "verify/k", body).await["valid"], true);
    assert_rejected(&mount, "hmac/k", json!({}), "missing input for HMAC").await;
}

#[tokio::test]
async fn an_ml_dsa_key_reports_the_type_name_that_it_was_created_with() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    let request = json!({"type": "ml-dsa", "parameter_set": "65", "exportable": true, "allow_plaintext_backup": true});
    data(&mount, "keys/k", request.clone()).await;
    let backup = mount.data(Read, "backup/k", "{}").unwrap();
    data(&mount, "restore/again", backup.clone()).await;
    mount.data.set_feature_level(1);
    assert_rejected(&mount, "keys/other", request, "feature level 2").await;
    data(&mount, "restore/old", backup).await;
    let signature = data(&mount, "sign/k", json!({"input": HELLO})).await["signature"].take();
    for (name, want) in [
        ("k", json!(["ml-dsa", "65"])),
        ("again", json!(["ml-dsa", "65"])),
        ("old", json!(["mldsa-65", null])),
    ] {
        let key = mount.data(Read, &format!("keys/{name}"), "{}").unwrap();
        assert_eq!(json!([key["type"], key["parameter_set"]]), want);
        let body = json!({"input": HELLO, "signature": signature});
        assert_eq!(
            data(&mount, &format!("verify/{name}"), body).await["valid"],
            true
        );
    }
    mount.data.set_feature_level(2);
    assert_rejected(
        &mount,
        "keys/other",
        json!({"type": "ml-dsa"}),
        "parameter_set must be",
    )
    .await;
    let (_, response) = write(&mount, "keys/aes", json!({"parameter_set": "65"})).await;
    assert!(response.warnings[0].starts_with("parameter_set is ignored"));
}

#[tokio::test]
async fn hmac_and_xchacha20_keys_share_a_backup_type_number_and_are_both_restored() {
    let mount = TestMount::new(&crate::tables::TRANSIT);
    for kind in ["hmac", "xchacha20-poly1305"] {
        let body = json!({"type": kind, "key_size": 32, "exportable": true, "allow_plaintext_backup": true});
        data(&mount, &format!("keys/{kind}"), body).await;
        let backup = mount.data(Read, &format!("backup/{kind}"), "{}").unwrap();
        let text = encoding::base64(backup["backup"].as_str().unwrap()).unwrap();
        assert_eq!(
            serde_json::from_slice::<Value>(&text).unwrap()["policy"]["type"],
            11
        );
        data(&mount, &format!("restore/{kind}-again"), backup).await;
        assert_eq!(
            mount
                .data(Read, &format!("keys/{kind}-again"), "{}")
                .unwrap()["type"],
            kind
        );
    }
}

#[tokio::test]
async fn decrypt_and_rewrap_ignore_each_others_padding_field() {
    let (mount, vault_ciphertext) = with_rsa_key().await;
    let oaep = data(&mount, "encrypt/rsa", json!({"plaintext": HELLO})).await;
    for (path, field) in [
        ("decrypt/rsa", "decrypt_padding_scheme"),
        ("rewrap/rsa", "padding_scheme"),
    ] {
        let body = json!({"ciphertext": vault_ciphertext, field: "pkcs1v15"});
        assert_rejected(&mount, path, body, "decryption error").await;
        let body = json!({"ciphertext": oaep["ciphertext"], field: "pkcs1v15"});
        let (_, response) = write(&mount, path, body).await;
        assert_eq!(response.warnings.len(), 1, "{path}");
    }
}

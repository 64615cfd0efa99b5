//! Modules that do not do what they offer, or want to be asked in their own way: SoftHSM, made to
//! behave so by `chaos.c`. `deploy/modules` runs the server on real ones.

use crate::{
    common::{PIN, TOKEN, Token, block_on, establish, isolated, seal_config, until},
    isolation,
};
use strongroom_seal::{
    config::{SealConfig, SealKey, ShareConfig},
    hsm::{
        Hsm, HsmConfig, HsmError, Mechanism, SealHealth, TokenFilter,
        managed::{HsmKeyType, Library, ManagedKeyLabel, ManagedKeyPool, ManagedKeyToken},
    },
    wrap::SealWrapper,
};

/// Initializes under `order`; what is wrapped then must open after a restart, on a node whose
/// module has no quirk.
async fn works(token: &Token, order: &str, config: HsmConfig) -> SealKey {
    token.order(order);
    let key_label = config.key_label.clone();
    let hsm = Hsm::start(config).unwrap();
    let keys = establish(&hsm).await.unwrap();
    let core = hsm.wrap_core("core/x", b"value").await.unwrap();
    let wrapped = SealWrapper::new(hsm.clone())
        .wrap("a", b"inner")
        .await
        .unwrap();
    hsm.shutdown().await;
    let hsm = Hsm::start(HsmConfig {
        key_label,
        ..token.config()
    })
    .unwrap();
    hsm.open(&keys).await.unwrap();
    assert_eq!(&*hsm.unwrap_core("core/x", &core).await.unwrap(), b"value");
    assert_eq!(
        &*SealWrapper::new(hsm.clone())
            .unwrap("a", &wrapped)
            .await
            .unwrap(),
        b"inner"
    );
    hsm.shutdown().await;
    keys.active().unwrap().clone()
}

#[test]
#[ignore = "needs SoftHSM"]
fn what_a_token_can_is_found_by_trying() {
    isolated("what_a_token_can_is_found_by_trying", |token| {
        block_on(async {
            for (order, mechanism) in [
                ("gcm written", Mechanism::AesGcm),
                ("gcm appended 12", Mechanism::AesGcm),
                ("gcm appended 16", Mechanism::AesGcm),
                // A stray error is no reason to settle for less.
                ("rv 0x5 C_Encrypt 1", Mechanism::AesGcm),
                ("gcm constant", Mechanism::AesCbcPadHmac),
                ("gcm zeros", Mechanism::AesCbcPadHmac),
                ("gcm unbound", Mechanism::AesCbcPadHmac),
                // As a TPM.
                ("rv 0x54 C_GenerateKey", Mechanism::RsaOaep),
            ] {
                let config = HsmConfig {
                    key_label: order.to_owned(),
                    ..token.chaos_config()
                };
                assert_eq!(
                    works(&token, order, config).await.mechanism,
                    mechanism,
                    "{order}"
                );
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn rsa_encrypts_locally() {
    isolated("rsa_encrypts_locally", |token| {
        block_on(async {
            token.tool(&["--keypairgen", "--key-type", "rsa:2048", "--label", "seal"]);
            let with = |rsa_encrypt_local| HsmConfig {
                rsa_encrypt_local,
                ..token.chaos_config()
            };
            works(&token, "", with(Some(true))).await;
            assert_eq!(token.calls("C_EncryptInit"), 0);
            works(&token, "rv 0x54 C_EncryptInit", with(None)).await;
            establish(&Hsm::start(with(Some(false))).unwrap())
                .await
                .unwrap_err();
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_wrong_first_choice_can_be_corrected() {
    isolated("a_wrong_first_choice_can_be_corrected", |token| {
        block_on(async {
            token.order("gcm unbound");
            let with = |mechanism, label: &str| HsmConfig {
                mechanism,
                key_label: label.to_owned(),
                ..token.chaos_config()
            };
            let hsm = Hsm::start(with(Some(Mechanism::AesGcm), "seal")).unwrap();
            let intent = hsm.plan_key().await.unwrap();
            let error = hsm.establish_key(&intent).await.unwrap_err().to_string();
            assert!(error.contains("omit mechanism"), "{error}");
            hsm.shutdown().await;
            let cbc = Mechanism::AesCbcPadHmac;
            for (mechanism, label) in [
                (None, "seal"),
                (Some(cbc), "seal"),
                (None, "other"),
                (None, "other"),
            ] {
                let hsm = Hsm::start(with(mechanism, label)).unwrap();
                let key = hsm.establish_key(&intent).await.unwrap();
                assert_eq!((key.mechanism, key.label.as_str()), (cbc, label));
                hsm.open(&seal_config(key)).await.unwrap();
                hsm.shutdown().await;
            }
            let listed = token.tool(&["--list-objects", "--type", "secrkey"]);
            assert_eq!(listed.matches("Secret Key Object").count(), 4, "{listed}");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_outage_chooses_no_other_mechanism() {
    isolated("an_outage_chooses_no_other_mechanism", |token| {
        block_on(async {
            token.order("rv 0x30 C_GenerateKey");
            let error = establish(&Hsm::start(token.chaos_config()).unwrap())
                .await
                .unwrap_err();
            assert!(matches!(error, HsmError::Unavailable { .. }), "{error}");
            assert_eq!(token.calls("C_GenerateKeyPair"), 0);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_key_that_does_not_last_is_refused() {
    isolated("a_key_that_does_not_last_is_refused", |token| {
        block_on(async {
            token.order("volatile");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let key = hsm
                .establish_key(&hsm.plan_key().await.unwrap())
                .await
                .unwrap();
            let error = hsm.open(&seal_config(key)).await.unwrap_err();
            assert!(matches!(error, HsmError::KeyMissing { .. }), "{error}");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_serial_tells_tokens_apart() {
    isolated("a_serial_tells_tokens_apart", |token| {
        block_on(async {
            let listed = token.flags();
            let line = listed
                .lines()
                .find(|line| line.contains("serial num"))
                .unwrap();
            let serial = line.split_whitespace().last().unwrap();
            token.add_token(TOKEN);
            let with = |model: &str| HsmConfig {
                token_filter: TokenFilter {
                    serial: Some(serial.to_owned()),
                    model: Some(model.to_owned()),
                    manufacturer: None,
                },
                ..token.chaos_config()
            };
            let hsm = Hsm::start(with("other")).unwrap();
            until(&hsm, "no token", |h| {
                h.to_string().contains("of model `other`")
            })
            .await;
            hsm.shutdown().await;
            assert_eq!(token.calls("C_Login"), 0);
            let hsm = Hsm::start(with("SoftHSM v2")).unwrap();
            until(&hsm, "the token", |h| *h == SealHealth::Ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_module_that_does_not_start_gets_advice() {
    isolated("a_module_that_does_not_start_gets_advice", |token| {
        block_on(async {
            token.order("cut");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            for (code, advice) in [("0x2", "PrivateIPC"), ("0x7", "module_parameters")] {
                token.order(&format!("rv {code} C_Initialize"));
                until(&hsm, advice, |h| h.to_string().contains(advice)).await;
            }
        });
    });
}

/// Registers the existing key labeled `managed`.
fn register(token: &Token, key_type: HsmKeyType) -> Result<(), HsmError> {
    let library = Library {
        name: "library".to_owned(),
        path: token.chaos(),
        module_parameters: None,
        max_parallel: 1,
        guards: token.dir.join("guards"),
        data_dir: token.dir.clone(),
    };
    let selector = ManagedKeyToken {
        library: library.name.clone(),
        slot: None,
        label: Some(TOKEN.to_owned()),
        force_rw_session: false,
    };
    let name = ManagedKeyLabel {
        label: "managed".to_owned(),
        id: Vec::new(),
    };
    let shares = ShareConfig {
        shares: 1,
        threshold: 1,
    };
    let seals = SealConfig::new(shares, Vec::new());
    block_on(async {
        let pool = ManagedKeyPool::new(vec![library], Vec::new(), isolation::helper_config());
        let public = pool.register(&selector, PIN, name, key_type, false, &seals);
        public.await.map(drop)
    })
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_halves_of_a_managed_key_are_paired_by_id() {
    isolated("the_halves_of_a_managed_key_are_paired_by_id", |token| {
        let file = token.dir.join("public.der");
        let file = file.to_str().unwrap();
        token.tool(&["-k", "--key-type=rsa:2048", "--label=managed", "--id=01"]);
        token.tool(&["--read-object", "--type=pubkey", "--id=01", "-o", file]);
        token.tool(&["--delete-object", "--type=pubkey", "--id=01"]);
        token.tool(&["-w", file, "--type=pubkey", "--id=01", "--label=other"]);
        register(&token, HsmKeyType::Rsa(2048)).unwrap();
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_unreadable_key_type_is_not_an_outage() {
    isolated("an_unreadable_key_type_is_not_an_outage", |token| {
        token.imitate(&serde_json::json!({"hmac_key_type_error": "0x6"}));
        token.tool(&["--keygen", "--key-type=GENERIC:32", "--label=managed"]);
        let error = register(&token, HsmKeyType::Aes).unwrap_err().to_string();
        assert!(error.contains("not a 256-bit AES key"), "{error}");
    });
}

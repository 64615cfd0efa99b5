//! What the seal report learns from an HSM: its token, its keys, and whether values decrypt.

use strongroom_seal::{
    capabilities::KeyWeakness,
    hsm::{Hsm, HsmConfig, HsmError, Mechanism},
    report::{self, KeyPresence, VerificationFailure},
    wrap::SealWrapper,
};

use crate::common::{TOKEN, block_on, establish, eventually, isolated};

#[test]
#[ignore = "needs SoftHSM"]
fn generated_keys_are_adequate_and_their_values_verify() {
    isolated(
        "generated_keys_are_adequate_and_their_values_verify",
        |token| {
            block_on(async {
                for (mechanism, bits) in [
                    (Mechanism::AesGcm, 256..=256),
                    (Mechanism::AesCbcPadHmac, 256..=256),
                    (Mechanism::RsaOaep, 2048..=4096),
                ] {
                    let hsm = Hsm::start(HsmConfig {
                        mechanism: Some(mechanism),
                        key_label: mechanism.name().to_owned(),
                        ..token.config()
                    });
                    let hsm = hsm.unwrap();
                    let config = establish(&hsm).await.unwrap();
                    let part = config.active().unwrap();

                    let found = hsm.inspect_key(&config, part).await.unwrap();
                    let identity = found.token.as_ref().unwrap();
                    assert!(identity.label == TOKEN && report::is_software_token(identity));
                    assert!(bits.contains(&found.key.proved().unwrap().strength.bits.unwrap()));
                    assert_eq!(report::weaknesses(part, Some(&found)), (vec![], vec![]));
                    let (attributes, hmac) = hsm.attributes(part).await.unwrap();
                    assert_eq!(attributes.extractable, Some(false));
                    assert_eq!(hmac.is_some(), mechanism != Mechanism::AesGcm);

                    let wrapper = SealWrapper::new(hsm.clone());
                    let mut forms = vec![
                        wrapper.wrap("a", b"value").await.unwrap(),
                        wrapper.hsm_seal("a", b"value").await.unwrap(),
                    ];
                    if mechanism != Mechanism::RsaOaep {
                        forms.push(wrapper.wrap_direct("a", b"value").await.unwrap());
                    }
                    for stored in &forms {
                        let content = wrapper.verify("a", stored).await.unwrap().unwrap();
                        assert_eq!(&*content, b"value");
                        let moved = wrapper.verify("b", stored).await.unwrap().unwrap_err();
                        assert!(matches!(moved, VerificationFailure::Rejected { .. }));
                    }

                    // The cached data key does not stand in for the HSM.
                    hsm.shutdown().await;
                    wrapper.unwrap("a", &forms[0]).await.unwrap();
                    for stored in &forms {
                        let error = wrapper.verify("a", stored).await.unwrap_err();
                        assert_ne!(error, HsmError::Rejected);
                    }
                }
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_adopted_key_with_the_defaults_of_pkcs11_tool_is_weak() {
    isolated(
        "an_adopted_key_with_the_defaults_of_pkcs11_tool_is_weak",
        |token| {
            token.tool(&["--keygen", "--key-type", "aes:16", "--label", "seal"]);
            block_on(async {
                let hsm = Hsm::start(token.config()).unwrap();
                let config = establish(&hsm).await.unwrap();
                let part = config.active().unwrap();
                let found = hsm.inspect_key(&config, part).await.unwrap();
                let short = KeyWeakness::TooShort {
                    bits: 128,
                    required_bits: 256,
                };
                assert_eq!(
                    report::weaknesses(part, Some(&found)).0,
                    [short, KeyWeakness::UsableWithoutPin, KeyWeakness::Readable]
                );
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_destroyed_key_is_missing() {
    isolated("a_destroyed_key_is_missing", |token| {
        block_on(async {
            let hsm = Hsm::start(token.config()).unwrap();
            let first = establish(&hsm).await.unwrap();
            let old_value = hsm.wrap_core("a", b"value").await.unwrap();
            let intent = hsm.plan_next(&first, true).await.unwrap().unwrap();
            let prepared = first.with_prepared_key(hsm.establish_key(&intent).await.unwrap());
            let config = prepared.with_prepared_key_activated().unwrap();
            hsm.open(&config).await.unwrap();

            for part in config.parts() {
                token.tool(&[
                    "--delete-object",
                    "--type",
                    "secrkey",
                    "--label",
                    &part.label,
                ]);
                eventually(async || match hsm.inspect_key(&config, part).await {
                    Ok(found) if found.key == KeyPresence::Missing => Ok(()),
                    other => Err(format!("{other:?}")),
                })
                .await;
                if part.version == 1 {
                    let failure = eventually(async || hsm.verify("a", &old_value).await).await;
                    let expected = VerificationFailure::KeyMissing {
                        seal: "pkcs11".to_owned(),
                        version: 1,
                    };
                    assert_eq!(failure.unwrap_err(), expected);
                }
            }
        });
    });
}

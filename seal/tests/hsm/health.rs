//! The connection stays up, but the HSM drops its sessions, stops encrypting or changes its IVs.

use crate::{
    common::{TOKEN, Token, block_on, establish, eventually, isolated, until},
    isolation,
};
use futures_util::future::{join, join_all};
use serde_json::json;
use std::time::Duration;
use strongroom_seal::{
    hsm::{Hsm, HsmConfig, HsmError, Mechanism, SealHealth, guard},
    wrap::SealWrapper,
};

/// The module in this process, and in a helper.
pub(crate) fn both_hosts(token: &Token) -> [HsmConfig; 2] {
    let in_helper = HsmConfig {
        call_deadline: Duration::from_secs(20),
        key_label: "other".to_owned(),
        ..isolation::config(token)
    };
    [token.chaos_config(), in_helper]
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_lost_session_fails_no_request() {
    isolated("a_lost_session_fails_no_request", |token| {
        block_on(async {
            for config in both_hosts(&token) {
                let hsm = Hsm::start(config).unwrap();
                establish(&hsm).await.unwrap();
                let wrapper = SealWrapper::new(hsm.clone());
                let stored = hsm.wrap_core("p", b"value").await.unwrap();
                let health = hsm.subscribe().unwrap();

                token.order("close for reads");
                for read in join_all((0..8).map(|_| hsm.unwrap_core("p", &stored))).await {
                    assert_eq!(&*read.unwrap(), b"value");
                }
                assert!(health.has_changed().unwrap(), "direct writes must notice");

                token.order("close for a write");
                let direct = wrapper.wrap_direct("p", &[7; 20_000]).await.unwrap();
                assert_eq!(
                    wrapper.unwrap_direct("p", &direct).await.unwrap(),
                    vec![7; 20_000]
                );
                token.order("");
                hsm.shutdown().await;
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_change_of_the_iv_method_fails_no_request_and_costs_no_login() {
    isolated(
        "a_change_of_the_iv_method_fails_no_request_and_costs_no_login",
        |token| {
            block_on(async {
                let hsm = Hsm::start(token.chaos_config()).unwrap();
                establish(&hsm).await.unwrap();
                let wrapper = SealWrapper::new(hsm.clone());
                let logins = token.calls("C_Login");

                for order in ["", "gcm appended 16", "gcm written", ""] {
                    token.order(order);
                    let direct = wrapper.wrap_direct("p", b"value").await.unwrap();
                    assert_eq!(wrapper.unwrap_direct("p", &direct).await.unwrap(), "value");
                }
                assert_eq!(token.calls("C_Login"), logins);
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_key_that_does_not_encrypt_is_reported() {
    isolated("a_key_that_does_not_encrypt_is_reported", |token| {
        block_on(async {
            let [_, in_helper] = both_hosts(&token);
            let hsm = Hsm::start(in_helper).unwrap();
            let config = establish(&hsm).await.unwrap();
            let stored = hsm.wrap_core("p", b"value").await.unwrap();
            let logins = token.calls("C_Login");
            assert!(!hsm.cannot_encrypt(&config));

            // CKR_KEY_FUNCTION_NOT_PERMITTED.
            token.order("rv 0x68 C_EncryptInit");
            eventually(async || hsm.cannot_encrypt(&config).then_some(()).ok_or("healthy")).await;
            let error = hsm.prove_part(config.active().unwrap()).await.unwrap_err();
            assert!(error.to_string().contains("does not encrypt"), "{error}");
            assert_eq!(&*hsm.unwrap_core("p", &stored).await.unwrap(), b"value");
            assert_eq!(token.calls("C_Login"), logins);

            token.order("");
            eventually(async || hsm.prove_part(config.active().unwrap()).await).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_measurement_survives_a_change_of_the_iv_method() {
    isolated(
        "a_measurement_survives_a_change_of_the_iv_method",
        |token| {
            block_on(async {
                let hsm = Hsm::start(token.chaos_config()).unwrap();
                let config = establish(&hsm).await.unwrap();

                for order in ["", "gcm appended 16", "gcm written", ""] {
                    token.order(order);
                    let measured = hsm.capabilities(config.active().unwrap()).await.unwrap();
                    assert_eq!(measured.max_input_bytes, 8192, "{order}");
                }
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn opening_waits_for_a_reconnection() {
    isolated("opening_waits_for_a_reconnection", |token| {
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let config = establish(&hsm).await.unwrap();
            let stored = hsm.wrap_core("p", b"value").await.unwrap();
            let mut health = hsm.subscribe().unwrap();
            let contexts = token.calls("C_Initialize");

            // CKR_USER_NOT_LOGGED_IN, for the read and for the proof after the new login. The
            // connector then pauses before it reinitializes the module.
            token.order("rv 0x101 C_DecryptInit 2");
            let reopen = async {
                health.changed().await.unwrap();
                hsm.reopen(&config).await
            };
            let (read, reopened) = join(hsm.unwrap_core("p", &stored), reopen).await;
            assert_eq!(&*read.unwrap(), b"value");
            reopened.unwrap();
            assert_eq!(token.calls("C_Initialize"), contexts + 1);
        });
    });
}

/// Makes every encryption fail with `code`, which calls for a new login.
fn refuse_encryption(token: &Token, code: &str) {
    block_on(async {
        let hsm = Hsm::start(token.chaos_config()).unwrap();
        let config = establish(&hsm).await.unwrap();
        let stored = hsm.wrap_core("p", b"value").await.unwrap();
        let logins = token.calls("C_Login");

        token.order(&format!("rv {code} C_EncryptInit"));
        eventually(async || hsm.cannot_encrypt(&config).then_some(()).ok_or("healthy")).await;
        for _ in 0..4 {
            assert!(hsm.wrap_core("p", b"value").await.is_err());
        }
        assert_eq!(&*hsm.unwrap_core("p", &stored).await.unwrap(), b"value");
        assert_eq!(token.calls("C_Login"), logins + 1);

        // A login that is really lost is still renewed.
        token.order("close");
        hsm.wrap_core("p", b"value").await.unwrap();
        assert_eq!(token.calls("C_Login"), logins + 2);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_login_code_for_encryption_costs_one_login() {
    isolated("a_login_code_for_encryption_costs_one_login", |token| {
        // CKR_USER_NOT_LOGGED_IN.
        refuse_encryption(&token, "0x101");
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_session_code_for_encryption_costs_one_login() {
    isolated("a_session_code_for_encryption_costs_one_login", |token| {
        // CKR_KEY_HANDLE_INVALID.
        refuse_encryption(&token, "0x60");
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn read_only_sessions_are_not_needed() {
    isolated("read_only_sessions_are_not_needed", |token| {
        token.imitate(&json!({"read_only_sessions": false}));
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            establish(&hsm).await.unwrap();
            let stored = hsm.wrap_core("p", b"value").await.unwrap();
            assert_eq!(&*hsm.unwrap_core("p", &stored).await.unwrap(), b"value");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_pin_does_not_follow_a_slot_to_another_token() {
    isolated("the_pin_does_not_follow_a_slot_to_another_token", |token| {
        let listing = token.flags();
        let slot = listing
            .split("(0x")
            .nth(1)
            .unwrap()
            .split(')')
            .next()
            .unwrap();
        let by_slot = || HsmConfig {
            slot: Some(u64::from_str_radix(slot, 16).unwrap()),
            token_label: None,
            ..token.chaos_config()
        };
        block_on(async {
            let hsm = Hsm::start(by_slot()).unwrap();
            until(&hsm, "the login", |health| *health == SealHealth::Ok).await;
            hsm.shutdown().await;

            token.reinitialize_as("another");
            let logins = token.calls("C_Login");
            let hsm = Hsm::start(by_slot()).unwrap();
            let held = format!("held the token `{TOKEN}`");
            until(&hsm, &held, |health| health.to_string().contains(&held)).await;
            assert_eq!(token.calls("C_Login"), logins);

            guard::reset(&token.guard()).unwrap();
            until(&hsm, "the login", |health| *health == SealHealth::Ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_changed_mechanism_is_reported() {
    isolated("a_changed_mechanism_is_reported", |token| {
        block_on(async {
            let hsm = Hsm::start(token.config()).unwrap();
            let config = establish(&hsm).await.unwrap();
            assert_eq!(hsm.ignored_settings(&config), [""; 0]);
            hsm.shutdown().await;

            let hsm = Hsm::start(HsmConfig {
                mechanism: Some(Mechanism::RsaOaep),
                ..token.config()
            })
            .unwrap();
            let warnings = hsm.ignored_settings(&config).concat();
            assert!(
                warnings.contains("mechanism") && warnings.contains("CKM_AES_GCM"),
                "{warnings}"
            );
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_value_above_a_lowered_limit_is_not_damaged() {
    isolated("a_value_above_a_lowered_limit_is_not_damaged", |token| {
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let config = establish(&hsm).await.unwrap();
            let stored = SealWrapper::new(hsm.clone())
                .wrap_direct("p", &[7; 20_000])
                .await
                .unwrap();
            hsm.shutdown().await;

            // CKR_DATA_LEN_RANGE and CKR_ENCRYPTED_DATA_LEN_RANGE.
            for code in ["0x21", "0x41"] {
                token.imitate(&json!({"max_input_bytes": 2000, "too_long_error": code}));
                let hsm = Hsm::start(token.chaos_config()).unwrap();
                hsm.open(&config).await.unwrap();
                let read = SealWrapper::new(hsm.clone())
                    .unwrap_direct("p", &stored)
                    .await;
                assert!(
                    matches!(read, Err(HsmError::Unavailable { .. })),
                    "{code}: {read:?}"
                );
                hsm.shutdown().await;
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_limit_that_falls_unnoticed_damages_no_value() {
    isolated("a_limit_that_falls_unnoticed_damages_no_value", |token| {
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let config = establish(&hsm).await.unwrap();
            hsm.open(&config.at_level(3)).await.unwrap();
            let writer = SealWrapper::new(hsm.clone());
            let stored = writer.wrap_direct("p", &[7; 5000]).await.unwrap();
            let reader = SealWrapper::new(hsm.clone());
            let moved = reader.unwrap_direct("q", &stored).await;
            assert_eq!(moved.unwrap_err(), HsmError::Rejected);

            // With CKR_KEY_FUNCTION_NOT_PERMITTED or CKR_DEVICE_ERROR, the limit is unknown.
            for (order, path) in [
                ("longer 2000", "p"),
                ("rv 0x68 C_EncryptInit", "q"),
                ("rv 0x30 C_EncryptInit", "q"),
            ] {
                token.order(order);
                let error = reader.unwrap_direct(path, &stored).await.unwrap_err();
                assert!(
                    matches!(error, HsmError::Unavailable { .. }),
                    "{order}: {error}"
                );
            }
        });
    });
}

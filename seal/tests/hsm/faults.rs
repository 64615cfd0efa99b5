//! What happens when the HSM, its PIN, its directory or its module fail: on SoftHSM, behind a
//! fault-injecting module.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    pin::pin,
    process::Stdio,
    task::{Context, Poll, Waker},
    time::Duration,
};

use crate::common::{PIN, TOKEN, Token, block_on, establish, eventually, isolated, until};
use strongroom_seal::{
    config::SealConfig,
    hsm::{Hsm, HsmConfig, HsmError, Mechanism, SealHealth, guard},
    wrap::SealWrapper,
};

fn is_ok(health: &SealHealth) -> bool {
    *health == SealHealth::Ok
}

fn is_down(health: &SealHealth) -> bool {
    matches!(health, SealHealth::Down { .. })
}

async fn settled(hsm: &Hsm) -> SealHealth {
    until(hsm, "the first attempt", |h| *h != SealHealth::Connecting).await;
    hsm.health()
}

/// Waits until two more attempts to connect have failed. Each one begins with `C_Initialize`.
async fn two_more_attempts(hsm: &Hsm, token: &Token) {
    let third = token.calls("C_Initialize") + 3;
    until(hsm, "two more attempts", |_| {
        token.calls("C_Initialize") >= third
    })
    .await;
}

/// The result of a call that must not wait for anything.
#[track_caller]
fn at_once<F: Future>(call: F) -> F::Output {
    match pin!(call).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("the call waits"),
    }
}

fn with_pin(token: &Token, pin: &str) -> HsmConfig {
    HsmConfig {
        pin: pin.into(),
        ..token.chaos_config()
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_wrong_pin_is_tried_once_across_restarts() {
    isolated("a_wrong_pin_is_tried_once_across_restarts", |token| {
        block_on(async {
            for round in 0..4 {
                let hsm = Hsm::start(with_pin(&token, "00000000")).unwrap();
                let health = settled(&hsm).await;
                let SealHealth::PinRefused { why } = &health else {
                    panic!("{round}: {health}");
                };
                assert!(why.contains("seal-reset-pin-guard"), "{why}");
                assert!(!why.contains("00000000"));
                two_more_attempts(&hsm, &token).await;
                assert_eq!(token.calls("C_Login"), 1, "in round {round}");
                let error = hsm.plan_key().await.unwrap_err();
                assert!(matches!(error, HsmError::PinRefused { .. }), "{error}");
                hsm.shutdown().await;
            }
            assert!(
                token.flags().contains("user PIN count low"),
                "{}",
                token.flags()
            );
            // A corrected PIN is tried at once although the token's count is low: that was us.
            let hsm = Hsm::start(with_pin(&token, PIN)).unwrap();
            hsm.connected().await;
            assert_eq!(token.calls("C_Login"), 2);
            assert!(!token.flags().contains("user PIN count low"));
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_guard_can_be_reset_by_an_operator() {
    isolated("the_guard_can_be_reset_by_an_operator", |token| {
        block_on(async {
            let hsm = Hsm::start(with_pin(&token, "00000000")).unwrap();
            settled(&hsm).await;
            // The guard is locked during each attempt, and the reset waits for that.
            assert!(guard::reset(&token.guard()).unwrap());
            until(&hsm, "the second try", |_| token.calls("C_Login") >= 2).await;
            two_more_attempts(&hsm, &token).await;
            assert_eq!(token.calls("C_Login"), 2, "one more try, not more");
        });
    });
}

/// Starts with `pin` again and again, each time long enough for several logins; gives what is said
/// at the end.
async fn start_often(token: &Token, pin: &str) -> String {
    let mut said = String::new();
    for _ in 0..3 {
        let hsm = Hsm::start(with_pin(token, pin)).unwrap();
        settled(&hsm).await;
        two_more_attempts(&hsm, token).await;
        said = hsm.health().to_string();
        hsm.shutdown().await;
    }
    said
}

#[test]
#[ignore = "needs SoftHSM"]
fn no_pin_is_tried_while_the_guard_is_unwritable() {
    isolated("no_pin_is_tried_while_the_guard_is_unwritable", |token| {
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            hsm.connected().await;
            hsm.shutdown().await;
            let temporary = token.guard().with_extension("tmp");
            fs::create_dir(&temporary).unwrap();
            let said = start_often(&token, "00000000").await;
            assert_eq!(token.calls("C_Login"), 1, "only the first start's");
            assert!(said.contains("File exists"), "{said}");
            assert!(!token.flags().contains("user PIN count low"));
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            assert!(matches!(
                settled(&hsm).await,
                SealHealth::Misconfigured { .. }
            ));
            fs::remove_dir(temporary).unwrap();
            until(&hsm, "a writable guard", is_ok).await;
        });
    });
}

const VICTIM: &str = "STRONGROOM_SEAL_TEST_VICTIM";

/// The process dies while the HSM looks at the PIN: one more login, and if that ends so, too, none.
#[test]
#[ignore = "needs SoftHSM"]
fn a_death_during_a_login_allows_one_more() {
    isolated("a_death_during_a_login_allows_one_more", |token| {
        if std::env::var_os(VICTIM).is_some() {
            let _hsm = Hsm::start(token.chaos_config()).unwrap();
            // Until it is killed, or its parent has gone.
            std::io::read_to_string(std::io::stdin()).unwrap();
            return;
        }
        let die = async |logins: usize| {
            token.order("hang C_Login");
            let mut victim = std::process::Command::new(std::env::current_exe().unwrap())
                .env(VICTIM, "1")
                .args([
                    "faults::a_death_during_a_login_allows_one_more",
                    "--exact",
                    "--ignored",
                ])
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()
                .unwrap();
            eventually(async || {
                (token.calls("C_Login") >= logins)
                    .then_some(())
                    .ok_or("no login")
            })
            .await;
            victim.kill().unwrap();
            victim.wait().unwrap();
            token.order("");
            assert_eq!(token.calls("C_Login"), logins);
        };
        block_on(async {
            die(1).await;
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            until(&hsm, "the one more login", is_ok).await;
            hsm.shutdown().await;
            // SoftHSM shows its count, so a PIN that it has accepted would be tried again.
            fs::remove_file(token.guard().with_extension("json.accepted")).unwrap();
            die(3).await;
            die(4).await;
            let said = start_often(&token, PIN).await;
            assert!(said.contains("seal-reset-pin-guard"), "{said}");
            assert_eq!(token.calls("C_Login"), 4);
            assert!(guard::reset(&token.guard()).unwrap());
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            until(&hsm, "the reset", is_ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_vendors_code_at_the_login_allows_one_more() {
    isolated("a_vendors_code_at_the_login_allows_one_more", |token| {
        block_on(async {
            token.order("rv 0x80000001 C_Login");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let health = settled(&hsm).await;
            assert!(is_down(&health), "{health}");
            two_more_attempts(&hsm, &token).await;
            assert_eq!(token.calls("C_Login"), 1, "the next one waits");
            hsm.shutdown().await;
            let said = start_often(&token, PIN).await;
            assert_eq!(token.calls("C_Login"), 2);
            assert!(said.contains("seal-reset-pin-guard"), "{said}");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_locked_token_is_said_so_and_waited_for() {
    isolated("a_locked_token_is_said_so_and_waited_for", |token| {
        block_on(async {
            token.order("rv 0xa4 C_Login");
            let said = start_often(&token, PIN).await;
            assert!(said.contains("user PIN is locked"), "{said}");
            assert_eq!(token.calls("C_Login"), 3, "one a start");
            token.order("flags 0x40000");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let health = settled(&hsm).await;
            assert!(
                health.to_string().contains("user PIN is locked"),
                "{health}"
            );
            assert_eq!(token.calls("C_Login"), 3);
            token.order("");
            until(&hsm, "the security officer", is_ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_bad_clock_does_not_hide_the_last_try() {
    isolated("a_bad_clock_does_not_hide_the_last_try", |token| {
        block_on(async {
            token.order("flags 0x20040 bad clock");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let health = settled(&hsm).await;
            assert!(
                health.to_string().contains("would lock the token"),
                "{health}"
            );
            assert_eq!(token.calls("C_Login"), 0);
            token.order("flags 0x40 bad clock");
            until(&hsm, "a login elsewhere", is_ok).await;
        });
    });
}

fn mistype_pin() {
    let failed = std::process::Command::new("pkcs11-tool")
        .args(["--module", crate::common::MODULE, "--token-label", TOKEN])
        .args(["--login", "--pin", "99999999", "--list-objects"])
        .output()
        .unwrap();
    assert!(!failed.status.success());
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_accepted_pin_outlasts_a_typo_and_an_outage() {
    isolated("an_accepted_pin_outlasts_a_typo_and_an_outage", |token| {
        block_on(async {
            let (hsm, keys, blob) = opened(token.chaos_config()).await;
            mistype_pin();
            token.order("cut");
            hsm.unwrap_core("core/x", &blob).await.unwrap_err();
            // CKR_SESSION_COUNT.
            token.order("rv 0xb1 C_Login 3");
            until(&hsm, "the login", is_ok).await;

            mistype_pin();
            hsm.check_restart(&keys).await.unwrap();
            hsm.shutdown().await;
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            until(&hsm, "the restart", is_ok).await;
            hsm.shutdown().await;

            token.order("rv 0x80000001 C_Login");
            for _ in 0..3 {
                let hsm = Hsm::start(token.chaos_config()).unwrap();
                until(&hsm, "the vendor's code", is_down).await;
                hsm.shutdown().await;
            }
            token.order("");
            mistype_pin();
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            until(&hsm, "the end of the outage", is_ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_login_is_ended() {
    isolated("every_login_is_ended", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            token.order("rv 0x30 C_DecryptInit");
            hsm.unwrap_core("core/x", &blob).await.unwrap_err();
            two_more_attempts(&hsm, &token).await;
            hsm.shutdown().await;
            until(&hsm, "the logouts", |_| {
                token.calls("C_Logout") == token.calls("C_Login")
            })
            .await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn somebody_elses_wrong_pin_holds_us_back() {
    isolated("somebody_elses_wrong_pin_holds_us_back", |token| {
        mistype_pin();
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let health = settled(&hsm).await;
            assert!(matches!(health, SealHealth::PinRefused { .. }), "{health}");
            assert_eq!(token.calls("C_Login"), 0);
            // A login elsewhere clears the token's flag, and then ours goes on by itself.
            token.tool(&["--list-objects"]);
            until(&hsm, "the flag to clear", is_ok).await;
            assert_eq!(token.calls("C_Login"), 1);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_empty_pin_is_refused_before_anything_is_loaded() {
    isolated(
        "an_empty_pin_is_refused_before_anything_is_loaded",
        |token| {
            let error = Hsm::start(with_pin(&token, "")).unwrap_err();
            assert!(error.to_string().contains("PIN is empty"), "{error}");
            assert_eq!(token.calls("C_Initialize"), 0);
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn each_mistake_has_its_own_message() {
    isolated("each_mistake_has_its_own_message", |token| {
        let text = token.dir.join("text.so");
        fs::write(&text, "not a library").unwrap();
        let open = token.dir.join("open.so");
        fs::copy(token.chaos(), &open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        let libc = &format!("/lib/{}-linux-gnu/libm.so.6", std::env::consts::ARCH);
        let lib = |path: &str| HsmConfig {
            lib: path.into(),
            ..token.config()
        };
        let mut cases = vec![
            (lib("softhsm2.so"), "no `/`"),
            (lib("/no/such/module.so"), "No such file"),
            (lib("/tmp"), "not a file"),
            (lib(text.to_str().unwrap()), "cannot be loaded"),
            (lib(open.to_str().unwrap()), "is world-writable"),
            (
                HsmConfig {
                    slot: Some(987_654),
                    token_label: None,
                    ..token.config()
                },
                "no token in slot 987654",
            ),
        ];
        if fs::exists(libc).unwrap() {
            cases.push((lib(libc), "not a PKCS#11 module"));
        }
        block_on(async {
            for (config, want) in cases {
                let hsm = Hsm::start(config).unwrap();
                let health = settled(&hsm).await;
                let SealHealth::Misconfigured { why } = &health else {
                    panic!("{want}: {health}");
                };
                assert!(why.contains(want), "{why}");
                hsm.shutdown().await;
            }
            let label = HsmConfig {
                token_label: Some("nobody".to_owned()),
                ..token.config()
            };
            let hsm = Hsm::start(label).unwrap();
            let health = settled(&hsm).await;
            assert!(
                health.to_string().contains("no token labeled `nobody`"),
                "{health}"
            );
            hsm.shutdown().await;
            token.add_token(TOKEN);
            let hsm = Hsm::start(token.config()).unwrap();
            let health = settled(&hsm).await;
            assert!(
                health.to_string().contains("2 tokens are labeled"),
                "{health}"
            );
        });
    });
}

async fn opened(config: HsmConfig) -> (Hsm, SealConfig, Vec<u8>) {
    let hsm = Hsm::start(config).unwrap();
    let config = establish(&hsm).await.unwrap();
    let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
    (hsm, config, blob)
}

async fn assert_opens(hsm: &Hsm, blob: &[u8]) {
    assert_eq!(&*hsm.unwrap_core("core/x", blob).await.unwrap(), b"value");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_directory_moved_away_and_back_recovers() {
    isolated("a_directory_moved_away_and_back_recovers", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.config()).await;
            let wrapper = SealWrapper::new(hsm.clone());
            let wrapped = wrapper.wrap("a", b"inner").await.unwrap();
            for _ in 0..2 {
                let away = token.dir.join("away");
                fs::rename(token.tokens(), &away).unwrap();
                let error = hsm.unwrap_core("core/x", &blob).await.unwrap_err();
                assert!(matches!(error, HsmError::Unavailable { .. }), "{error}");
                until(&hsm, "the outage", is_down).await;
                assert!(at_once(hsm.unwrap_core("core/x", &blob)).is_err());
                assert_eq!(
                    &wrapper.unwrap("a", &wrapped).await.unwrap()[..],
                    b"inner",
                    "cached"
                );
                fs::rename(&away, token.tokens()).unwrap();
                until(&hsm, "the return", is_ok).await;
                assert_opens(&hsm, &blob).await;
            }
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_token_that_is_away_at_the_start_is_waited_for() {
    isolated("a_token_that_is_away_at_the_start_is_waited_for", |token| {
        block_on(async {
            let away = token.dir.join("away");
            fs::rename(token.tokens(), &away).unwrap();
            let hsm = Hsm::start(token.config()).unwrap();
            let health = settled(&hsm).await;
            assert!(is_down(&health), "{health}");
            fs::rename(&away, token.tokens()).unwrap();
            hsm.connected().await;
            establish(&hsm).await.unwrap();
        });
    });
}

/// Another cluster's token put in the place of ours while we run is not taken.
#[test]
#[ignore = "needs SoftHSM"]
fn a_foreign_token_is_not_taken_at_reconnect() {
    isolated("a_foreign_token_is_not_taken_at_reconnect", |token| {
        block_on(async {
            let ours = token.dir.join("ours");
            // Made elsewhere and moved whole: the connector keeps trying, and must not log in to
            // half a token.
            let foreign = Token::at(&token.dir.join("foreign"));
            foreign.init();
            foreign.make_aes("seal", "01");
            let (hsm, _, blob) = opened(token.config()).await;
            fs::rename(token.tokens(), &ours).unwrap();
            assert!(hsm.unwrap_core("core/x", &blob).await.is_err());
            fs::rename(foreign.tokens(), token.tokens()).unwrap();
            until(&hsm, "the foreign key", |h| matches!(h, SealHealth::Misconfigured { why } if why.contains("not this cluster's"))).await;
            let error = hsm.wrap_core("core/x", b"v").await.unwrap_err();
            assert!(matches!(error, HsmError::Misconfigured { .. }), "{error}");
            fs::rename(token.tokens(), foreign.tokens()).unwrap();
            fs::rename(&ours, token.tokens()).unwrap();
            until(&hsm, "our token", is_ok).await;
            assert_opens(&hsm, &blob).await;
        });
    });
}

/// A damaged blob is never taken for a broken HSM, with any mechanism.
#[test]
#[ignore = "needs SoftHSM"]
fn no_damaged_blob_opens_or_breaks_the_connection() {
    isolated("no_damaged_blob_opens_or_breaks_the_connection", |token| {
        for mechanism in [
            Mechanism::AesGcm,
            Mechanism::AesCbcPadHmac,
            Mechanism::RsaOaep,
        ] {
            block_on(async {
                let config = HsmConfig {
                    mechanism: Some(mechanism),
                    key_label: format!("{mechanism:?}"),
                    ..token.chaos_config()
                };
                let (hsm, _, blob) = opened(config).await;
                let initialized = token.calls("C_Initialize");
                let mut outages = hsm.subscribe().unwrap();
                outages.mark_unchanged();
                for at in 0..blob.len() {
                    let rejected = |error: HsmError, what: &str| {
                        // A flip in the key version names another key.
                        let fits = matches!(error, HsmError::Rejected)
                            || (matches!(error, HsmError::KeyUnknown { .. })
                                && (5..9).contains(&at));
                        assert!(fits, "{mechanism:?} {what} at {at}: {error}");
                    };
                    rejected(
                        hsm.unwrap_core("core/x", &blob[..at]).await.unwrap_err(),
                        "cut",
                    );
                    let mut bad = blob.clone();
                    bad[at] ^= 1 << (at % 8);
                    rejected(hsm.unwrap_core("core/x", &bad).await.unwrap_err(), "flip");
                }
                assert!(
                    !outages.has_changed().unwrap(),
                    "health never left Ok: {}",
                    hsm.health()
                );
                assert_eq!(token.calls("C_Initialize"), initialized);
                assert_opens(&hsm, &blob).await;
                hsm.shutdown().await;
            });
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_flip_of_a_wrapped_value_is_rejected() {
    isolated("every_flip_of_a_wrapped_value_is_rejected", |token| {
        block_on(async {
            let (hsm, _, _) = opened(token.config()).await;
            let wrapper = SealWrapper::new(hsm.clone());
            let wrapped = wrapper.wrap("kv/a", b"barrier ciphertext").await.unwrap();
            for at in 0..wrapped.len() {
                let mut bad = wrapped.clone();
                bad[at] ^= 0x40;
                let error = wrapper.unwrap("kv/a", &bad).await.unwrap_err();
                assert!(
                    matches!(error, HsmError::Rejected | HsmError::KeyUnknown { .. }),
                    "flip at {at}: {error}"
                );
                assert_eq!(
                    wrapper.unwrap("kv/a", &wrapped[..at]).await,
                    Err(HsmError::Rejected),
                    "cut at {at}"
                );
            }
            assert_eq!(hsm.health(), SealHealth::Ok);
        });
    });
}

/// Every code at every function that an operation uses: served at once or again soon, and never
/// called a damaged blob.
#[test]
#[ignore = "needs SoftHSM"]
fn injected_errors_recover() {
    isolated("injected_errors_recover", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            // SESSION_HANDLE_INVALID, DEVICE_REMOVED, DEVICE_ERROR, KEY_HANDLE_INVALID,
            // OPERATION_ACTIVE, GENERAL_ERROR, FUNCTION_FAILED, DEVICE_MEMORY, a vendor's.
            for code in [
                "0xb3",
                "0x32",
                "0x30",
                "0x60",
                "0x90",
                "0x5",
                "0x6",
                "0x31",
                "0x80000001",
            ] {
                for function in ["C_DecryptInit", "C_Decrypt", "C_OpenSession"] {
                    let what = format!("rv {code} {function} 1");
                    token.order(&what);
                    match hsm.unwrap_core("core/x", &blob).await {
                        Ok(value) => assert_eq!(&*value, b"value"),
                        Err(HsmError::Unavailable { .. }) => {}
                        Err(error) => panic!("{what}: {error}"),
                    }
                    until(&hsm, &what, is_ok).await;
                    token.order("");
                    assert_opens(&hsm, &blob).await;
                }
            }
        });
    });
}

/// One stray GENERAL_ERROR or DEVICE_ERROR is neither a damaged blob nor an outage.
#[test]
#[ignore = "needs SoftHSM"]
fn a_stray_error_is_not_noticed() {
    isolated("a_stray_error_is_not_noticed", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            for order in [
                "rv 0x5 C_Decrypt 1",
                "rv 0x5 C_DecryptInit 1",
                "rv 0x30 C_Decrypt 1",
            ] {
                token.order(order);
                assert_opens(&hsm, &blob).await;
                assert_eq!(hsm.health(), SealHealth::Ok);
                token.order("");
            }
            // The session is gone: a new one is made within the same call.
            token.order("rv 0xb3 C_DecryptInit 1");
            assert_opens(&hsm, &blob).await;
            assert_eq!(hsm.health(), SealHealth::Ok);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_context_that_did_not_end_is_ended_again() {
    isolated("a_context_that_did_not_end_is_ended_again", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            token.order("rv 0x30 C_Finalize");
            let away = token.dir.join("away");
            fs::rename(token.tokens(), &away).unwrap();
            assert!(hsm.unwrap_core("core/x", &blob).await.is_err());
            until(&hsm, "the refusal to start", |health| {
                health.to_string().contains("AlreadyInitialized")
            })
            .await;
            fs::rename(&away, token.tokens()).unwrap();
            token.order("");
            until(&hsm, "a new context", is_ok).await;
            assert_opens(&hsm, &blob).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_cut_hsm_comes_back_by_itself() {
    isolated("a_cut_hsm_comes_back_by_itself", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            token.order("cut");
            assert!(hsm.unwrap_core("core/x", &blob).await.is_err());
            until(&hsm, "the cut", is_down).await;
            two_more_attempts(&hsm, &token).await;
            token.order("");
            until(&hsm, "the return", is_ok).await;
            assert_opens(&hsm, &blob).await;
        });
    });
}

/// The login is gone (as after an HSM's restart): it is renewed on the same context.
#[test]
#[ignore = "needs SoftHSM"]
fn a_lost_login_is_renewed() {
    isolated("a_lost_login_is_renewed", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            let (initialized, logins) = (token.calls("C_Initialize"), token.calls("C_Login"));
            let logouts = token.calls("C_Logout");
            token.order("rv 0x101 C_DecryptInit 1");
            assert_opens(&hsm, &blob).await;
            assert_eq!(
                token.calls("C_Initialize"),
                initialized,
                "the context was kept"
            );
            assert_eq!(token.calls("C_Login"), logins + 1);
            assert_eq!(token.calls("C_Logout"), logouts);
        });
    });
}

/// A token with three sessions: the login's, one call's, one check's.
#[test]
#[ignore = "needs SoftHSM"]
fn few_sessions_are_enough() {
    isolated("few_sessions_are_enough", |token| {
        token.order("sessions 3");
        block_on(async {
            let config = HsmConfig {
                max_parallel: 8,
                ..token.chaos_config()
            };
            let (hsm, _, blob) = opened(config).await;
            let initialized = token.calls("C_Initialize");
            let calls: Vec<_> = (0..50)
                .map(|_| {
                    let (hsm, blob) = (hsm.clone(), blob.clone());
                    tokio::spawn(async move { assert_opens(&hsm, &blob).await })
                })
                .collect();
            for call in calls {
                call.await.unwrap();
            }
            // Also while the canary has to decide.
            let mut bad = blob.clone();
            *bad.last_mut().unwrap() ^= 1;
            let error = hsm.unwrap_core("core/x", &bad).await.unwrap_err();
            assert_eq!(error, HsmError::Rejected);
            assert_eq!(token.calls("C_Initialize"), initialized, "no reconnect");
        });
    });
}

/// A token without AES-GCM gets the next best thing.
#[test]
#[ignore = "needs SoftHSM"]
fn the_mechanism_follows_the_token() {
    isolated("the_mechanism_follows_the_token", |token| {
        block_on(async {
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            hsm.connected().await;
            assert_eq!(hsm.plan_key().await.unwrap().mechanism, Mechanism::AesGcm);
            // One "no" to what the first choice needs, and the next one is taken.
            token.order("rv 0x70 C_GetMechanismInfo 1");
            let plan = hsm.plan_key().await.unwrap();
            assert_eq!(plan.mechanism, Mechanism::AesCbcPadHmac);
            token.order("rv 0x70 C_GetMechanismInfo");
            let error = hsm.plan_key().await.unwrap_err();
            assert!(error.to_string().contains("offers none"), "{error}");
            token.order("");
            let config = HsmConfig {
                mechanism: Some(Mechanism::AesGcm),
                ..token.chaos_config()
            };
            hsm.shutdown().await;
            let hsm = Hsm::start(config).unwrap();
            hsm.connected().await;
            token.order("rv 0x70 C_GetMechanismInfo");
            let error = hsm.plan_key().await.unwrap_err();
            assert!(error.to_string().contains("CKM_AES_GCM"), "{error}");
        });
    });
}

/// Before any key is known there is no canary, and still an outage is noticed and got over.
#[test]
#[ignore = "needs SoftHSM"]
fn an_outage_before_init_is_noticed() {
    isolated("an_outage_before_init_is_noticed", |token| {
        block_on(async {
            let hsm = Hsm::start(token.config()).unwrap();
            hsm.connected().await;
            let away = token.dir.join("away");
            fs::rename(token.tokens(), &away).unwrap();
            let error = hsm.plan_key().await.unwrap_err();
            assert!(matches!(error, HsmError::Unavailable { .. }), "{error}");
            until(&hsm, "the outage", is_down).await;
            fs::rename(&away, token.tokens()).unwrap();
            establish(&hsm).await.unwrap();
        });
    });
}

/// No text that may reach a log or a client holds the PIN.
#[test]
#[ignore = "needs SoftHSM"]
fn the_pin_is_in_no_text() {
    isolated("the_pin_is_in_no_text", |token| {
        let config = token.config();
        assert!(!format!("{config:?}").contains(PIN));
        block_on(async {
            let hsm = Hsm::start(config).unwrap();
            let config = establish(&hsm).await.unwrap();
            assert!(!format!("{hsm:?} {config:?}").contains(PIN));
            let guard = fs::read_to_string(token.guard()).unwrap();
            assert!(!guard.contains(PIN));
        });
    });
}

/// An HSM that drops the login again and again may count the new ones: they wait.
#[test]
#[ignore = "needs SoftHSM"]
fn logins_that_are_lost_too_often_wait() {
    isolated("logins_that_are_lost_too_often_wait", |token| {
        block_on(async {
            let (hsm, _, blob) = opened(token.chaos_config()).await;
            let logins = token.calls("C_Login");
            for round in 0..4 {
                assert_eq!(hsm.health(), SealHealth::Ok);
                token.order(&format!("rv 0x101 C_DecryptInit 1 {round}"));
                let read = hsm.unwrap_core("core/x", &blob).await;
                assert_eq!(read.is_ok(), round < 3, "{round}");
            }
            until(&hsm, "the wait", |h| {
                h.to_string().contains("drops the login repeatedly")
            })
            .await;
            // A connector that did not wait would log in before it notices the shutdown.
            hsm.shutdown().await;
            assert_eq!(token.calls("C_Login"), logins + 3);
        });
    });
}

/// An open HSM whose calls have a second, and a blob. The key is made with more time: a busy
/// machine needs it.
async fn impatient(token: &Token) -> (Hsm, Vec<u8>) {
    let (patient, config, blob) = opened(token.chaos_config()).await;
    patient.shutdown().await;
    let hsm = Hsm::start(HsmConfig {
        call_deadline: Duration::from_secs(1),
        ..token.chaos_config()
    })
    .unwrap();
    hsm.connected().await;
    hsm.open(&config).await.unwrap();
    // The first wrap on a connection tries out how the key encrypts; that is not what is to hang.
    eventually(async || hsm.wrap_core("core/y", b"v").await).await;
    (hsm, blob)
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_hanging_call_hangs_nobody() {
    isolated("a_hanging_call_hangs_nobody", |token| {
        block_on(async {
            let (hsm, blob) = impatient(&token).await;
            token.order("hang C_Encrypt");
            for _ in 0..2 {
                // In between it may count as stuck, until the canary has opened.
                while hsm.wrap_core("core/y", b"v").await.unwrap_err() != HsmError::Timeout {
                    until(&hsm, "the canary", is_ok).await;
                }
            }
            // Both workers hang; they are replaced, and what does not hang is served.
            eventually(async || hsm.unwrap_core("core/x", &blob).await).await;
            token.order("");
            assert_opens(&hsm, &blob).await;
            until(&hsm, "the end of the hang", is_ok).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_stuck_module_is_said_so_and_recovers() {
    isolated("a_stuck_module_is_said_so_and_recovers", |token| {
        block_on(async {
            let (hsm, blob) = impatient(&token).await;
            token.order("hang C_Decrypt");
            // One call that gets no answer is enough.
            assert!(hsm.unwrap_core("core/x", &blob).await.is_err());
            until(&hsm, "the hang to be seen", |h| *h == SealHealth::Stuck).await;
            let error = at_once(hsm.unwrap_core("core/x", &blob)).unwrap_err();
            assert!(matches!(error, HsmError::Unavailable { .. }), "{error}");
            token.order("");
            until(&hsm, "the end of the hang", is_ok).await;
            assert_opens(&hsm, &blob).await;
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn too_many_callers_are_told_so() {
    isolated("too_many_callers_are_told_so", |token| {
        block_on(async {
            let (hsm, blob) = impatient(&token).await;
            token.order("hang C_Decrypt");
            let calls: Vec<_> = (0..400)
                .map(|_| {
                    let (hsm, blob) = (hsm.clone(), blob.clone());
                    tokio::spawn(async move { hsm.unwrap_core("core/x", &blob).await })
                })
                .collect();
            let (mut overloaded, mut late) = (0_usize, 0_usize);
            for call in calls {
                let error = call.await.unwrap().unwrap_err();
                overloaded += usize::from(error == HsmError::Overloaded);
                late += usize::from(error == HsmError::Timeout);
            }
            assert_eq!(overloaded + late, 400);
            assert!(overloaded > 100 && late > 200, "{overloaded} {late}");
            until(&hsm, "the hang to be seen", |h| *h == SealHealth::Stuck).await;
            let before = token.calls("C_DecryptInit");
            token.order("");
            until(&hsm, "the end of the hang", is_ok).await;
            assert_opens(&hsm, &blob).await;
            let dead_work = token.calls("C_DecryptInit") - before;
            assert!(dead_work < 20, "{dead_work} expired calls reached the HSM");
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_hang_does_not_keep_shutdown() {
    isolated("a_hang_does_not_keep_shutdown", |token| {
        block_on(async {
            let (hsm, blob) = impatient(&token).await;
            token.order("hang C_Decrypt");
            assert!(hsm.unwrap_core("core/x", &blob).await.is_err());
            // The hang never ends, so a shutdown that waits for it does not return.
            tokio::time::timeout(Duration::from_secs(60), hsm.shutdown())
                .await
                .unwrap();
            // The call stays hung: released now, it would enter SoftHSM while the exit tears that
            // down.
        });
    });
}

/// Concurrent readers of one data key ask the HSM once; writers share one data key.
#[test]
#[ignore = "needs SoftHSM"]
fn data_keys_are_shared() {
    isolated("data_keys_are_shared", |token| {
        block_on(async {
            let (hsm, _, _) = opened(token.chaos_config()).await;
            let wrapper = std::sync::Arc::new(SealWrapper::new(hsm.clone()));
            let before = token.calls("C_EncryptInit");
            let mut wrapped = Vec::new();
            for at in 0..100 {
                wrapped.push(wrapper.wrap(&format!("kv/{at}"), &[at]).await.unwrap());
            }
            let used = token.calls("C_EncryptInit") - before;
            // One may be a probe.
            assert!(used <= 3, "{used} data keys for 100 values");
            wrapper.clear().await;
            token.order("delay 50 C_Decrypt");
            let before = token.calls("C_DecryptInit");
            let readers: Vec<_> = (0..100_u8)
                .map(|at| {
                    let (wrapper, value) = (wrapper.clone(), wrapped[usize::from(at)].clone());
                    tokio::spawn(async move {
                        let inner = wrapper.unwrap(&format!("kv/{at}"), &value).await.unwrap();
                        assert_eq!(&inner[..], &[at]);
                    })
                })
                .collect();
            for reader in readers {
                reader.await.unwrap();
            }
            // Two more may be probes.
            assert!(token.calls("C_DecryptInit") - before <= used + 2);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_hidden_count_limits_logins_but_not_outages() {
    isolated("a_hidden_count_limits_logins_but_not_outages", |token| {
        block_on(async {
            token.imitate(&serde_json::json!({"manufacturer": "Other"}));
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            hsm.connected().await;
            hsm.shutdown().await;
            for outage in [
                "cut",
                "rv 0x30 C_GetSlotInfo",
                "rv 0x5 C_GetSlotInfo",
                "rv 0x32 C_GetSessionInfo",
                "rv 0x80000001 C_GetSessionInfo",
                "busy 100 0x6 C_GetSessionInfo C_GenerateRandom C_Login",
            ] {
                token.order(outage);
                let hsm = Hsm::start(token.chaos_config()).unwrap();
                until(&hsm, outage, is_down).await;
                hsm.shutdown().await;
            }
            assert_eq!(token.calls("C_Login"), 1);

            token.order("rv 0x30 C_Login");
            start_often(&token, PIN).await;
            token.order("");
            let hsm = Hsm::start(token.chaos_config()).unwrap();
            let said = settled(&hsm).await.to_string();
            assert!(said.contains("3 logins have failed"), "{said}");
            assert_eq!(token.calls("C_Login"), 4);
            assert!(guard::reset(&token.guard()).unwrap());
            until(&hsm, "the reset", is_ok).await;
        });
    });
}

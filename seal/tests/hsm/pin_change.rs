//! After a token's PIN was changed, a node tries the old one once, however many of its processes
//! have it.

use std::{process::Command, time::Duration};

use crate::common::{MODULE, PIN, TOKEN, Token, block_on, eventually, isolated, until};
use futures_util::future::join_all;
use strongroom_seal::hsm::{
    Hsm, HsmConfig, HsmError, SealHealth, guard,
    helper::{self, HsmHelperConfig},
    managed::{self, HsmKeyType, Library, ManagedKeyLabel, ManagedKeyPool, ManagedPublicKey},
};

const NEW_PIN: &str = "the-new-pin";
const LIBRARIES: [&str; 2] = ["a", "b"];
/// Among the arguments of this program when it is the helper; no test has this name.
const AS_HELPER: &str = "as-helper";

/// The helper of the other tests; does nothing by itself.
#[test]
#[ignore = "the process that the others start"]
fn helper_process() {
    if std::env::args().any(|argument| argument == AS_HELPER) {
        helper::serve().unwrap();
    }
}

fn helper() -> HsmHelperConfig {
    HsmHelperConfig {
        program: std::env::current_exe().unwrap(),
        arguments: [
            "--exact",
            "--ignored",
            "pin_change::helper_process",
            AS_HELPER,
        ]
        .map(String::from)
        .into(),
        max_memory: 256 << 20,
    }
}

/// Ignores the token's flags, as if it had none.
fn seal(token: &Token, name: &str, pin: &str) -> HsmConfig {
    HsmConfig {
        pin: pin.into(),
        pin_guard: token.dir.join(format!("guard-{name}")),
        ignore_pin_flags: true,
        helper: Some(helper()),
        ..token.chaos_config()
    }
}

fn library(token: &Token, name: &str) -> Library {
    Library {
        name: name.to_owned(),
        path: token.chaos(),
        module_parameters: None,
        max_parallel: 1,
        guards: token.dir.join("guards").join(name),
        data_dir: token.dir.clone(),
    }
}

pub(crate) fn managed_keys(token: &Token, seals: Vec<HsmConfig>) -> ManagedKeyPool {
    let libraries = LIBRARIES.map(|name| library(token, name));
    ManagedKeyPool::new(libraries.into(), seals, helper())
}

fn change_pin(old: &str, new: &str) {
    let output = Command::new("pkcs11-tool")
        .args(["--module", MODULE, "--token-label", TOKEN])
        .args(["--change-pin", "--pin", old, "--new-pin", new])
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Whether a login with a registered key's `pin` succeeds. The key does not exist, which shows only
/// after the login.
async fn key_logs_in(keys: &ManagedKeyPool, library: &str, pin: &str) -> bool {
    let token = managed::ManagedKeyToken {
        library: library.to_owned(),
        slot: None,
        label: Some(TOKEN.to_owned()),
        force_rw_session: false,
    };
    eventually(async || {
        let name = ManagedKeyLabel {
            label: "absent".to_owned(),
            id: Vec::new(),
        };
        let public = ManagedPublicKey {
            key_type: HsmKeyType::Aes,
            der: Vec::new(),
        };
        match keys.encrypt(&token, pin, (name, public), b"v", b"").await {
            Ok(_) | Err(HsmError::KeyMissing { .. }) => Ok(true),
            Err(HsmError::PinRefused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    })
    .await
}

async fn seal_logs_in(config: HsmConfig) -> bool {
    let hsm = Hsm::start(config).unwrap();
    let logs_in = eventually(async || {
        let health = hsm.health();
        let is_settled = matches!(health, SealHealth::Ok | SealHealth::PinRefused { .. });
        is_settled.then_some(health == SealHealth::Ok).ok_or(health)
    })
    .await;
    hsm.shutdown().await;
    logs_in
}

#[test]
#[ignore = "needs SoftHSM"]
fn libraries_and_seals_share_one_attempt() {
    isolated("libraries_and_seals_share_one_attempt", |token| {
        block_on(async {
            change_pin(PIN, NEW_PIN);
            let keys = managed_keys(&token, Vec::new());
            for library in LIBRARIES {
                assert!(!key_logs_in(&keys, library, PIN).await);
            }
            for name in ["one", "two"] {
                assert!(!seal_logs_in(seal(&token, name, PIN)).await);
            }
            assert_eq!(token.calls("C_Login"), 1);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn simultaneous_logins_share_one_attempt() {
    isolated("simultaneous_logins_share_one_attempt", |token| {
        block_on(async {
            change_pin(PIN, NEW_PIN);
            token.order("hang C_Login");
            let keys = managed_keys(&token, vec![seal(&token, "one", PIN)]);
            let logins = join_all(LIBRARIES.map(|name| key_logs_in(&keys, name, PIN)));
            let the_seals = async {
                eventually(async || (token.calls("C_Login") > 0).then_some(()).ok_or("no login"))
                    .await;
                let hsm = Hsm::start(seal(&token, "one", PIN)).unwrap();
                until(&hsm, "the seal's turn", |health| {
                    health.to_string().contains("another process") || token.calls("C_Login") > 1
                })
                .await;
                token.order("");
                until(&hsm, "the rejection", |health| {
                    matches!(health, SealHealth::PinRefused { .. })
                })
                .await;
            };
            assert_eq!(tokio::join!(logins, the_seals).0, [false; 2]);
            assert_eq!(token.calls("C_Login"), 1);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_login_with_the_new_pin_allows_the_old_one_no_further_attempt() {
    isolated(
        "a_login_with_the_new_pin_allows_the_old_one_no_further_attempt",
        |token| {
            block_on(async {
                change_pin(PIN, NEW_PIN);
                let keys = managed_keys(&token, Vec::new());
                assert!(!key_logs_in(&keys, "a", PIN).await);
                assert!(key_logs_in(&keys, "a", NEW_PIN).await);
                // Ends all helpers.
                keys.reload(Vec::new());
                let before = token.calls("C_Login");
                assert!(!key_logs_in(&keys, "a", PIN).await);
                assert_eq!(token.calls("C_Login"), before);

                change_pin(NEW_PIN, PIN);
                assert!(managed::reset_guards(&library(&token, "a")).unwrap());
                keys.reload(Vec::new());
                assert!(key_logs_in(&keys, "a", PIN).await);
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_seal_that_keeps_the_old_pin_gets_no_attempt() {
    isolated("a_seal_that_keeps_the_old_pin_gets_no_attempt", |token| {
        block_on(async {
            change_pin(PIN, NEW_PIN);
            assert!(!seal_logs_in(seal(&token, "one", PIN)).await);
            assert!(!seal_logs_in(seal(&token, "two", PIN)).await);
            assert!(seal_logs_in(seal(&token, "one", NEW_PIN)).await);
            assert!(!seal_logs_in(seal(&token, "two", PIN)).await);
            assert_eq!(token.calls("C_Login"), 2);

            assert!(guard::reset(&seal(&token, "two", PIN).pin_guard).unwrap());
            for name in ["two", "one"] {
                assert!(!seal_logs_in(seal(&token, name, PIN)).await);
            }
            assert_eq!(token.calls("C_Login"), 3);
        });
    });
}

/// As when a reload logs in with the new PIN and then fails: the old stanza stays, and a restore's
/// proof starts a helper with it.
#[test]
#[ignore = "needs SoftHSM"]
fn a_pin_that_stopped_working_stays_rejected() {
    isolated("a_pin_that_stopped_working_stays_rejected", |token| {
        block_on(async {
            let hsm = Hsm::start(HsmConfig {
                call_deadline: Duration::from_secs(20),
                ..seal(&token, "one", PIN)
            })
            .unwrap();
            hsm.connected().await;
            change_pin(PIN, NEW_PIN);
            token.order("cut");
            hsm.plan_key().await.unwrap_err();
            token.order("");
            until(&hsm, "the rejection", |health| {
                matches!(health, SealHealth::PinRefused { .. })
            })
            .await;
            assert!(seal_logs_in(seal(&token, "one", NEW_PIN)).await);
            let before = token.calls("C_Login");
            assert!(!seal_logs_in(seal(&token, "one", PIN)).await);
            assert_eq!(token.calls("C_Login"), before);
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_pin_that_was_configured_too_early_needs_no_reset() {
    isolated(
        "a_pin_that_was_configured_too_early_needs_no_reset",
        |token| {
            block_on(async {
                assert!(!seal_logs_in(seal(&token, "one", NEW_PIN)).await);
                assert!(seal_logs_in(seal(&token, "one", PIN)).await);
                change_pin(PIN, NEW_PIN);
                assert!(seal_logs_in(seal(&token, "one", NEW_PIN)).await);
            });
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_helper_that_dies_in_a_login_leaves_no_lock() {
    isolated("a_helper_that_dies_in_a_login_leaves_no_lock", |token| {
        block_on(async {
            token.order("signal 9 C_Login");
            assert!(!seal_logs_in(seal(&token, "one", PIN)).await);
            token.order("");
            assert!(seal_logs_in(seal(&token, "two", PIN)).await);
        });
    });
}

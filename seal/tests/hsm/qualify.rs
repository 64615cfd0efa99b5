//! `operator hsm qualify`.

use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};

use strongroom_seal::{
    capabilities::{IvSource, KeyWeakness},
    hsm::{
        Hsm, HsmConfig, HsmError, Mechanism, OaepHash,
        qualify::{self, ChallengeAnswer, Options, Recovery, Report},
    },
};

use crate::common::{PIN, TOKEN, Token, block_on, establish, isolated};

fn quick() -> Options {
    Options {
        sample_duration: Duration::from_millis(5),
        ..Options::default()
    }
}

/// Qualifies the token, and calls `action` when the step that begins with `step` is announced.
fn run_with(config: HsmConfig, options: &Options, step: &str, action: impl Fn()) -> Report {
    let mut progress = |line: &str| {
        if line.starts_with(step) {
            action();
        }
    };
    let report = block_on(qualify::qualify(config, options, &mut progress)).unwrap();
    println!("{report}");
    report
}

fn run(config: HsmConfig) -> Report {
    run_with(config, &quick(), "", || ())
}

fn answers(report: &Report) -> Vec<Option<bool>> {
    let verdicts = report.verdicts.iter();
    verdicts.map(|verdict| verdict.supported).collect()
}

/// The lines that describe the token's objects. Their order is arbitrary.
fn objects(token: &Token) -> Vec<String> {
    let listed = token.tool(&["--list-objects"]);
    let mut lines: Vec<String> = listed.lines().map(str::to_owned).collect();
    lines.sort();
    lines
}

#[test]
#[ignore = "needs SoftHSM"]
fn one_login_tests_everything_and_changes_nothing() {
    isolated("one_login_tests_everything_and_changes_nothing", |token| {
        token.make_aes("payroll-key", "c0ffee01");
        token.make_aes("strongroom-qualify-0123456789-0", "02");
        let before = objects(&token);
        token.order("sessions 5");
        let report = run(HsmConfig {
            key_label: "payroll-key".to_owned(),
            key_id: Some(vec![0xc0, 0xff, 0xee, 1]),
            ..token.chaos_config()
        });

        assert_eq!(answers(&report), [Some(true); 7]);
        assert!(report.is_complete() && !report.has_negative_result());
        assert_eq!(token.calls("C_Login"), 1);
        assert_eq!(objects(&token), before);
        assert_eq!(report.leftover_keys, ["strongroom-qualify-0123456789-0"]);
        assert!(report.notes[0].contains("-existing-key"));
        assert_eq!(report.device.gcm_iv, Some(IvSource::Server));
        let sessions = report.throughput.iter().map(|rate| rate.sessions);
        assert_eq!(sessions.collect::<Vec<_>>(), [1, 2, 3]);
        let text = report.to_string();
        assert!(text.contains("\"payroll-key\"") && !text.contains(&format!("\"{PIN}")));

        let json = serde_json::to_string(&report.profile("1.0.0", "now")).unwrap();
        let dir = token.dir.to_str().unwrap();
        for private in [PIN, TOKEN, "payroll", "c0ffee", dir, &report.token_serial] {
            assert!(!json.contains(private), "{private}: {json}");
        }
        let json: serde_json::Value = serde_json::from_str(&json).unwrap();
        let generates = serde_json::json!(["aes", "hmac", "rsa", "ec"]);
        assert_eq!(json["device"]["generates"], generates);
        assert_eq!(json["device"]["max_sessions"], 5);
        assert_eq!(json["device"]["wrong_tag_error"], "0x5");
        assert_eq!(json["verdicts"][4]["feature"], "managed-aes");
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_wrong_pin_is_tried_once_in_two_runs() {
    isolated("a_wrong_pin_is_tried_once_in_two_runs", |token| {
        for _ in 0..2 {
            let config = HsmConfig {
                pin: "not-the-pin".into(),
                ignore_pin_flags: true,
                ..token.chaos_config()
            };
            let outcome = block_on(qualify::qualify(config, &quick(), &mut |_| ()));
            assert!(matches!(outcome, Err(HsmError::PinRefused { .. })));
            assert_eq!(token.calls("C_Login"), 1);
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_existing_key_is_tested_if_none_is_generated() {
    isolated("an_existing_key_is_tested_if_none_is_generated", |token| {
        let without_generation = || HsmConfig {
            generate_key: false,
            ..token.chaos_config()
        };
        let report = run(without_generation());
        assert!(report.verdicts[0].reason.contains("no key labeled `seal`"));
        assert!(report.has_negative_result() && report.stanza.is_none());

        token.tool(&["--keygen", "--key-type", "aes:16", "--label", "seal"]);
        let seal_only = [[Some(true); 3].as_slice(), &[None; 4]].concat();
        let report = run(without_generation());
        assert_eq!(answers(&report), seal_only);
        assert!(matches!(
            report.keys[0].weaknesses[0],
            KeyWeakness::TooShort { bits: 128, .. }
        ));
        for function in ["C_GenerateKey", "C_GenerateKeyPair", "C_DestroyObject"] {
            assert_eq!(token.calls(function), 0, "{function}");
        }

        // CKR_ACTION_PROHIBITED.
        token.order("rv 0x1b C_GenerateKey");
        let before = objects(&token);
        let report = run_with(token.chaos_config(), &quick(), "Generating", || ());
        assert_eq!(answers(&report)[..2], [Some(true); 2]);
        assert!(report.is_complete());
        assert_eq!(objects(&token), before);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_refused_generation_is_not_a_no() {
    isolated("a_refused_generation_is_not_a_no", |token| {
        token.profile("yubihsm2");
        let report = run(token.chaos_config());
        assert_eq!(answers(&report)[..4], [Some(true), Some(true), None, None]);
        assert!(report.verdicts[2].reason.contains("`seal-hmac`"));
        assert!(report.stanza.unwrap().starts_with("# Warning"));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_stanza_has_the_settings_that_work() {
    isolated("the_stanza_has_the_settings_that_work", |token| {
        token.order("gcm constant");
        let report = run(HsmConfig {
            mechanism: Some(Mechanism::AesGcm),
            ..token.chaos_config()
        });
        assert_eq!(answers(&report)[..4], [Some(true); 4]);
        let stanza = report.stanza.unwrap();
        assert!(stanza.contains("\"CKM_AES_CBC_PAD\"") && stanza.contains("\"seal-hmac\""));
        assert!(objects(&token).is_empty());

        // SoftHSM has OAEP only with SHA-1.
        token.tool(&["--keypairgen", "--key-type", "rsa:2048", "--label", "seal"]);
        let report = run(HsmConfig {
            rsa_oaep_hash: OaepHash::Sha256,
            generate_key: false,
            ..token.chaos_config()
        });
        let (yes, no) = (Some(true), Some(false));
        assert_eq!(answers(&report)[..4], [yes, yes, no, no]);
        assert!(report.stanza.unwrap().contains("\"sha1\""));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn keys_are_removed_or_named_however_a_run_ends() {
    isolated("keys_are_removed_or_named_however_a_run_ends", |token| {
        let step = "Testing: Direct";
        let untested = [[Some(true); 2].as_slice(), &[None; 5]].concat();
        let options = quick();
        let stop = || options.stop.store(true, Ordering::Relaxed);
        let interrupted = run_with(token.chaos_config(), &options, step, stop);
        let fail = || token.order("rv 0x30 C_Encrypt");
        let failed = run_with(token.chaos_config(), &quick(), step, fail);
        for report in [interrupted, failed] {
            assert_eq!(answers(&report), untested);
            assert!(!report.is_complete() && report.unremoved_keys.is_empty());
        }
        assert!(objects(&token).is_empty());

        token.order("rv 0x1b C_DestroyObject");
        let options = quick();
        let stop = || options.stop.store(true, Ordering::Relaxed);
        let report = run_with(token.chaos_config(), &options, step, stop);
        assert_eq!(report.unremoved_keys.len(), 1);
        assert!(objects(&token).concat().contains(&report.unremoved_keys[0]));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_ambiguous_error_gives_no_verdict() {
    isolated("an_ambiguous_error_gives_no_verdict", |token| {
        // CKR_GENERAL_ERROR.
        token.order("rv 0x5 C_EncryptInit");
        let report = run(HsmConfig {
            call_deadline: Duration::from_secs(1),
            ..token.chaos_config()
        });
        assert_eq!(answers(&report), [None; 7]);
        assert!(!report.is_complete());
        assert_eq!(token.calls("C_GenerateKeyPair"), 0);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_hung_module_ends_the_run() {
    isolated("a_hung_module_ends_the_run", |token| {
        token.order("hang C_GenerateKey");
        let report = run(HsmConfig {
            call_deadline: Duration::from_secs(1),
            ..token.chaos_config()
        });
        assert_eq!(answers(&report), [None; 7]);
        assert_eq!(report.unremoved_keys.len(), 1);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_watch_reports_each_outage() {
    isolated("a_watch_reports_each_outage", |token| {
        token.make_aes("spare", "01");
        let options = quick();
        let mut label = String::new();
        let mut has_recovered = false;
        let mut progress = |line: &str| {
            if let Some(pattern) = line.strip_prefix("Generating temporary keys labeled ") {
                label = pattern.replace('*', "0");
            } else if line.starts_with("Watching") {
                token.order("cut");
            } else if line.starts_with("An outage") && has_recovered {
                // The second reconnection begins after the first has found the other key.
                let (before, started) = (token.calls("C_Initialize"), Instant::now());
                while token.calls("C_Initialize") < before + 2 {
                    assert!(started.elapsed() < Duration::from_secs(60));
                    std::thread::sleep(Duration::from_millis(10));
                }
                options.stop.store(true, Ordering::Relaxed);
            } else if line.starts_with("An outage") || line.starts_with("Removing") {
                token.order("");
            } else if line.starts_with("At ") {
                has_recovered = true;
                token.order(&format!("swap {label} spare"));
            }
        };
        let limit = Some(Duration::from_secs(60));
        let watch = qualify::watch(token.chaos_config(), &options, limit, &mut progress);
        let report = block_on(watch).unwrap();
        println!("{report}");

        assert!(report.is_complete() && report.has_negative_result());
        let outages = &report.watch.unwrap().outages;
        assert!(outages[0].errors[0].starts_with("DeviceError@"));
        assert_eq!(outages[0].recovery, Some(Recovery::Reinitialization));
        assert_eq!(outages[0].same_key, Some(true));
        assert_eq!(outages[1].recovery, None);
        assert_eq!(outages[1].same_key, Some(false));
        assert!(!objects(&token).concat().contains("qualify"));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_watch_tells_a_key_search_from_a_login() {
    isolated("a_watch_tells_a_key_search_from_a_login", |token| {
        let options = quick();
        // The first outage ends with an encryption by the usual method, which then changes.
        let mut orders = ["close", "gcm written"].into_iter();
        let mut progress = |line: &str| {
            if line.starts_with("Watching") || line.starts_with("At ") {
                match orders.next() {
                    Some(order) => token.order(order),
                    None => options.stop.store(true, Ordering::Relaxed),
                }
            }
        };
        let limit = Some(Duration::from_secs(30));
        let watch = qualify::watch(token.chaos_config(), &options, limit, &mut progress);
        let report = block_on(watch).unwrap();

        let outages = report.watch.unwrap().outages;
        let recoveries: Vec<_> = outages.iter().map(|outage| outage.recovery).collect();
        let expected = [Recovery::NewLogin, Recovery::NewKeySearch];
        assert_eq!(recoveries, expected.map(Some));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_failed_generation_leads_to_the_existing_key() {
    isolated("a_failed_generation_leads_to_the_existing_key", |token| {
        token.make_aes("seal", "01");
        // CKR_GENERAL_ERROR and CKR_DEVICE_ERROR.
        for code in ["0x5", "0x30"] {
            token.order(&format!("rv {code} C_GenerateKey"));
            let config = HsmConfig {
                call_deadline: Duration::from_secs(1),
                ..token.chaos_config()
            };
            let options = quick();
            let stop = || options.stop.store(true, Ordering::Relaxed);
            let report = run_with(config, &options, "Testing: Direct", stop);
            assert_eq!(answers(&report)[..2], [Some(true); 2]);
            assert!(report.failures[0].starts_with("generating a key"));
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn only_the_same_key_answers_a_challenge() {
    isolated("only_the_same_key_answers_a_challenge", |token| {
        block_on(async {
            let hsm = Hsm::start(token.config()).unwrap();
            establish(&hsm).await.unwrap();
            hsm.shutdown().await;
        });
        token.make_aes("other", "01");
        let before = objects(&token);
        let answer = |label: &str, challenge: &str| {
            let config = HsmConfig {
                key_label: label.to_owned(),
                ..token.config()
            };
            block_on(qualify::answer_challenge(config, challenge))
        };

        let challenge = block_on(qualify::create_challenge(token.config())).unwrap();
        assert_eq!(answer("seal", &challenge), Ok(ChallengeAnswer::SameKey));
        for label in ["other", "missing"] {
            let answer = answer(label, &challenge);
            assert!(matches!(answer, Ok(ChallengeAnswer::OtherKey { .. })));
        }
        assert!(answer("seal", &challenge[..challenge.len() - 4]).is_err());
        assert_eq!(objects(&token), before);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn keys_are_removed_after_a_lost_login() {
    isolated("keys_are_removed_after_a_lost_login", |token| {
        let options = quick();
        let report = run_with(token.chaos_config(), &options, "Testing: Direct", || {
            options.stop.store(true, Ordering::Relaxed);
            token.order("close");
        });
        assert_eq!(report.unremoved_keys, [""; 0]);
        assert_eq!(objects(&token), [""; 0]);
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_key_that_is_no_longer_found_is_named() {
    isolated("a_key_that_is_no_longer_found_is_named", |token| {
        let step = "Testing key generation";
        let hide = || token.order("hidden 600000");
        let report = run_with(token.chaos_config(), &quick(), step, hide);
        assert!(!report.is_complete());
        for line in objects(&token) {
            if let Some((_, label)) = line.split_once("label:") {
                assert!(
                    report.unremoved_keys.contains(&label.trim().to_owned()),
                    "{label}"
                );
            }
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_unusable_generated_hmac_key_is_not_a_no() {
    isolated("an_unusable_generated_hmac_key_is_not_a_no", |token| {
        let mechanisms = ["CKM_AES_CBC_PAD", "CKM_SHA256_HMAC"];
        token.imitate(&serde_json::json!({"mechanisms": mechanisms}));
        // CKR_KEY_TYPE_INCONSISTENT.
        token.order("rv 0x63 C_SignInit");
        let config = HsmConfig {
            call_deadline: Duration::from_secs(1),
            ..token.chaos_config()
        };
        let options = quick();
        let stop = || options.stop.store(true, Ordering::Relaxed);
        let report = run_with(config, &options, "Testing: Managed", stop);
        assert_eq!(answers(&report)[..4], [None; 4]);
        assert!(report.verdicts[0].reason.contains("-existing-key"));
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_tpm_gets_few_templates_that_it_rejects() {
    isolated("a_tpm_gets_few_templates_that_it_rejects", |token| {
        token.order("plain pairs");
        for (library, max_calls_per_key) in [("TPM2.0 Cryptoki", 1), ("A proxy", 4)] {
            token.imitate(&serde_json::json!({"library": library}));
            let before = token.calls("C_GenerateKeyPair");
            assert_eq!(answers(&run(token.chaos_config())), [Some(true); 7]);
            assert!(token.calls("C_GenerateKeyPair") - before <= 2 * max_calls_per_key);
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn entropy_augmentation_needs_random_numbers() {
    isolated("entropy_augmentation_needs_random_numbers", |token| {
        token.make_aes("seal", "01");
        // CKR_RANDOM_NO_RNG, CKR_FUNCTION_REJECTED and CKR_DEVICE_ERROR.
        for (gives_entropy, order, unseals) in [
            (true, "", Some(true)),
            (false, "rv 0x121 C_GenerateRandom", Some(true)),
            (true, "rv 0x121 C_GenerateRandom", Some(false)),
            (true, "rv 0x200 C_GenerateRandom", Some(false)),
            (true, "rv 0x30 C_GenerateRandom", None),
        ] {
            token.order(order);
            let report = run(HsmConfig {
                gives_entropy,
                generate_key: false,
                ..token.chaos_config()
            });
            assert_eq!(answers(&report)[0], unseals, "{order}");
            assert_eq!(report.is_complete(), unseals.is_some(), "{order}");
        }
    });
}

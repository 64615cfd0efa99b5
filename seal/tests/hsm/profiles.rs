//! Runs the [scenario](crate::scenario) and `qualify` on SoftHSM and on each device profile, and
//! keeps the table in `docs/hsm/vendors/README.md` equal to the results.

use std::{collections::BTreeSet, fs, time::Duration};

use serde_json::{Value, json};
use strongroom_seal::{
    capabilities::IvSource,
    hsm::{Hsm, HsmConfig, KeyPolicy, Mechanism, qualify},
    report,
};

use crate::{
    common::{Token, block_on, in_crate, isolated, read_profile, seal_config},
    scenario::{Results, Scenario, initialize},
};

const WRITE_DOCS_VARIABLE: &str = "STRONGROOM_WRITE_DOCS";
const VENDORS_PAGE: &str = "../docs/hsm/vendors/README.md";
const TABLE_HEAD: &str =
    "| Device | Evidence | Seal key | IV from | Keys made by | Init, restart |";

/// Declares a test for each profile, with the page that its row links to.
macro_rules! profiles {
    ($($test:ident: $file:literal, $page:literal;)*) => {
        const PROFILES: &[&str] = &[$($file),*];
        $(
            #[test]
            #[ignore = "needs SoftHSM"]
            fn $test() {
                isolated(stringify!($test), |token| check_profile(&token, $file, $page));
            }
        )*
    };
}

profiles! {
    cloudhsm: "cloudhsm", "aws-cloudhsm.md";
    kmsp11: "kmsp11", "google.md";
    luna: "luna", "thales-luna.md";
    luna_fips: "luna-fips", "thales-luna.md";
    nethsm: "nethsm", "nethsm.md";
    nshield: "nshield", "nshield.md";
    yubihsm2: "yubihsm2", "yubihsm.md";
}

#[test]
#[ignore = "needs SoftHSM"]
fn softhsm() {
    isolated("softhsm", |token| {
        let results = run(&token, &Value::Null);
        assert!(results.features.iter().all(|(_, outcome)| outcome.is_ok()));
        check_qualify(&token, &Value::Null, &results);
        check_row("[SoftHSM 2](software.md#softhsm)", "Real module", &results);
    });
}

/// As a FIPS level 3 Security World may be.
#[test]
#[ignore = "needs SoftHSM"]
fn nshield_without_gcm_works_with_keys_made_beforehand() {
    isolated(
        "nshield_without_gcm_works_with_keys_made_beforehand",
        |token| {
            let mut device = read_profile("nshield")["device"].take();
            let mechanisms = device["mechanisms"].as_array_mut().unwrap();
            mechanisms.retain(|mechanism| mechanism != "CKM_AES_GCM");
            let results = run(&token, &device);
            assert_eq!(results.key.mechanism, Mechanism::AesCbcPadHmac);
            for (feature, outcome) in results.features {
                assert_eq!(outcome.is_ok(), feature != "managed-aes", "{feature}");
            }
        },
    );
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_token_without_logins_has_no_weak_keys() {
    isolated("a_token_without_logins_has_no_weak_keys", |token| {
        let profile = token.profile("kmsp11");
        let scenario = Scenario {
            token: &token,
            device: &profile["device"],
        };
        scenario.prepare_seal_key("seal");
        let config = || HsmConfig {
            mechanism: Some(Mechanism::AesCbcPadHmac),
            generate_key: false,
            ..token.chaos_config()
        };
        block_on(async {
            let hsm = Hsm::start(config()).unwrap();
            hsm.connected().await;
            let strict = KeyPolicy::new(3, vec!["pkcs11".to_owned()]);
            let attempt = hsm.establish(&hsm.plan_key().await.unwrap(), &strict).await;
            let keys = seal_config(attempt.outcome.unwrap().key);
            hsm.open(&keys).await.unwrap();
            let part = keys.active().unwrap();
            let found = hsm.inspect_key(&keys, part).await.unwrap();
            assert_eq!(report::weaknesses(part, Some(&found)), (vec![], vec![]));
            hsm.shutdown().await;
        });

        let report = run_qualify(config());
        assert_eq!(report["keys"][0]["strength"]["private"], false);
        assert_eq!(report["keys"][0]["weaknesses"], json!([]));
        assert!(report["notes"].to_string().contains("requires no login"));
    });
}

/// Facts that a submitted report may have, and no profile here has.
#[test]
#[ignore = "needs SoftHSM"]
fn other_facts_are_imitated() {
    isolated("other_facts_are_imitated", |token| {
        for (source, limit, max_input_bytes) in [
            ("hsm-replaces", "max_combined_bytes", 1000..3000),
            ("hsm-message-api", "max_input_bytes", 2900..3001),
            ("hsm-appends", "max_aad_bytes", 8192..8193),
        ] {
            let device = json!({
                "gcm_iv": source, limit: 3000, "max_sessions": 6, "wrong_tag_error": "0x40",
            });
            token.imitate(&device);
            let scenario = Scenario {
                token: &token,
                device: &device,
            };
            block_on(async {
                let hsm = Hsm::start(scenario.config(source)).unwrap();
                let keys = initialize(&hsm).await.unwrap();
                let key = hsm.capabilities(keys.active().unwrap()).await.unwrap();
                assert_eq!(json!(key.iv_source), source);
                assert!(max_input_bytes.contains(&key.max_input_bytes), "{key:?}");
                hsm.shutdown().await;
            });
        }
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_report_works_as_a_profile() {
    isolated("a_report_works_as_a_profile", |token| {
        token.imitate(&json!({
            "manufacturer": "The \"Acme\" Co.", "firmware": "7.8", "library_version": "10.3",
            "generates": ["aes", "ec"], "gcm_iv": "hsm-appends", "gcm_iv_bytes": 16,
            "max_combined_bytes": 9216, "too_long_error": "0x80000011", "wrong_tag_error": "0x40",
        }));
        let report = run_qualify(token.chaos_config());
        assert_eq!(report["device"]["manufacturer"], "The \"Acme\" Co.");
        assert_eq!(report["device"]["max_combined_bytes"], 9216);

        fs::write(token.dir.join("chaos.json"), format!("{report:#}\n")).unwrap();
        assert_eq!(
            run_qualify(token.chaos_config())["device"],
            report["device"]
        );
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn orders_apply_on_top_of_a_profile() {
    isolated("orders_apply_on_top_of_a_profile", |token| {
        let profile = token.profile("nethsm");
        let scenario = Scenario {
            token: &token,
            device: &profile["device"],
        };
        scenario.prepare_seal_key("seal");
        block_on(async {
            let hsm = Hsm::start(scenario.config("seal")).unwrap();
            let keys = initialize(&hsm).await.unwrap();
            let part = keys.active().unwrap();
            assert!(hsm.capabilities(part).await.unwrap().encrypts_in_software);
            // The key is local, and the profile's constant says otherwise.
            assert_eq!(hsm.attributes(part).await.unwrap().0.local, Some(false));

            let blob = hsm.wrap_core("core/x", b"value").await.unwrap();
            token.order("cut");
            hsm.unwrap_core("core/x", &blob).await.unwrap_err();
        });
    });
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_profile_has_a_test_and_a_row() {
    let files = fs::read_dir(in_crate("tests/profiles")).unwrap();
    let files: BTreeSet<_> = files
        .map(|file| file.unwrap().path())
        .filter(|path| path.extension().is_some_and(|end| end == "json"))
        .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
        .collect();
    assert_eq!(files, PROFILES.iter().map(ToString::to_string).collect());

    if std::env::var_os(WRITE_DOCS_VARIABLE).is_none() {
        let page = fs::read_to_string(in_crate(VENDORS_PAGE)).unwrap();
        let rows = table_rows(&page).lines();
        assert_eq!(rows.count(), PROFILES.len() + 1, "one more for SoftHSM");
    }
}

#[test]
#[ignore = "needs SoftHSM"]
fn every_fact_of_an_imitation_has_a_source() {
    for file in PROFILES {
        let profile = read_profile(file);
        if profile["evidence"] == "measured" {
            continue;
        }
        let facts =
            |object: &str| -> BTreeSet<_> { profile[object].as_object().unwrap().keys().collect() };
        assert_eq!(facts("device"), facts("sources"), "{file}");
        for (fact, source) in profile["sources"].as_object().unwrap() {
            let source = source.as_str().unwrap();
            assert!(
                source.contains("https://") || is_unconfirmed(source),
                "{file}: {fact} needs an address, or `unconfirmed: WHY`"
            );
        }
    }
}

fn is_unconfirmed(source: &str) -> bool {
    source.starts_with("unconfirmed: ")
}

fn run(token: &Token, device: &Value) -> Results {
    token.imitate(device);
    block_on(Scenario { token, device }.run())
}

fn check_profile(token: &Token, file: &str, page: &str) {
    let profile = read_profile(file);
    let results = run(token, &profile["device"]);

    let verdicts = profile["verdicts"].as_array().unwrap();
    for (feature, outcome) in &results.features {
        // What keeps a key from being rotated also keeps it from being combined with another.
        let judged_as = feature.replace("two-seals", "rotation");
        let verdict = verdicts.iter().find(|each| each["feature"] == judged_as);
        if let Some(supported) = verdict.unwrap()["supported"].as_bool() {
            assert_eq!(outcome.is_ok(), supported, "{feature}: {outcome:?}");
        }
        if let Err(reason) = outcome {
            assert!(reason.contains(cause(feature)), "{feature}: {reason}");
        }
    }
    if results.key.mechanism == Mechanism::AesGcm && !profile["device"]["gcm_iv"].is_null() {
        assert_eq!(json!(results.key.iv_source), profile["device"]["gcm_iv"]);
    }

    check_qualify(token, &profile["device"], &results);

    let device = format!("[{}]({page})", profile["name"].as_str().unwrap());
    check_row(&device, &evidence(&profile), &results);
}

/// Returns the report as JSON.
fn run_qualify(config: HsmConfig) -> Value {
    let options = qualify::Options {
        sample_duration: Duration::from_millis(5),
        ..qualify::Options::default()
    };
    let report = block_on(qualify::qualify(config, &options, &mut |_| ())).unwrap();
    assert!(report.is_complete(), "{report}");
    json!(report.profile("0.0.0", "2000-01-01T00:00:00Z"))
}

/// Checks that `qualify` measures the facts of `device`, and that its verdicts equal `results`.
fn check_qualify(token: &Token, device: &Value, results: &Results) {
    // A device that generates nothing makes `qualify` turn to the existing key by itself.
    let generate_key = results.generates_seal_keys || device["generates"] == json!([]);
    let report = run_qualify(HsmConfig {
        generate_key,
        force_rw_session: false,
        helper: None,
        ..Scenario { token, device }.config("seal")
    });

    for verdict in report["verdicts"].as_array().unwrap() {
        let mut features = results.features.iter();
        let (_, outcome) = features
            .find(|(name, _)| verdict["feature"] == *name)
            .unwrap();
        match verdict["supported"].as_bool() {
            Some(supported) => assert_eq!(supported, outcome.is_ok(), "{verdict}"),
            None => assert!(!results.generates_seal_keys, "{verdict}"),
        }
    }

    for (fact, expected) in device.as_object().into_iter().flatten() {
        // Some facts exist only in imitations.
        let Some(measured) = report["device"].get(fact) else {
            continue;
        };
        let agrees = match (fact.as_str(), expected.as_u64(), measured.as_u64()) {
            _ if expected.is_null() => true,
            ("generates" | "new_key_delay_ms", ..) if !generate_key => measured.is_null(),
            ("mechanisms" | "generates", ..) => names(measured) == names(expected),
            // A busy machine can spend the whole delay before the first attempt.
            ("new_key_delay_ms", Some(delay), Some(measured)) => measured == 0 || delay > 0,
            _ => measured == expected,
        };
        assert!(agrees, "{fact} is {expected}, and qualify says {measured}");
    }
}

fn names(list: &Value) -> BTreeSet<&str> {
    let items = list.as_array().into_iter().flatten();
    items.map(|item| item.as_str().unwrap()).collect()
}

/// What a refusal of `feature` must name.
fn cause(feature: &str) -> &'static str {
    match feature {
        "direct" => "RSA key",
        "rotation" | "two-seals" => "without an HMAC key",
        "managed-aes" => "GCM",
        _ => "does not offer",
    }
}

fn evidence(profile: &Value) -> String {
    if profile["evidence"] == "measured" {
        return "Imitation of a report from the device".to_owned();
    }
    let sources = profile["sources"].as_object().unwrap();
    let unconfirmed = sources
        .values()
        .filter(|source| is_unconfirmed(source.as_str().unwrap()));
    let (confirmed, all) = (sources.len() - unconfirmed.count(), sources.len());
    format!("Imitation; {confirmed} of {all} facts confirmed")
}

/// Returns the lines of the generated table after its head.
fn table_rows(page: &str) -> &str {
    let table = &page[page.find(TABLE_HEAD).unwrap()..];
    let rows = table.splitn(3, '\n').nth(2).unwrap();
    &rows[..rows.find("\n\n").unwrap()]
}

/// Compares the row of `device` with `results`, or rewrites it.
fn check_row(device: &str, evidence: &str, results: &Results) {
    let mechanism = match results.key.mechanism {
        Mechanism::AesGcm => "AES-GCM",
        Mechanism::AesCbcPadHmac => "AES-CBC, HMAC",
        Mechanism::RsaOaep => "RSA-OAEP",
    };
    let iv_source = match results.key.iv_source {
        IvSource::None => "No IV",
        IvSource::Server => "Server",
        IvSource::HsmReplaces
        | IvSource::HsmOverwritesZeros
        | IvSource::HsmAppends
        | IvSource::HsmMessageApi => "HSM",
    };
    let maker = if results.generates_seal_keys {
        "Server"
    } else {
        "You"
    };
    let mut cells = vec![device, evidence, mechanism, iv_source, maker];
    let outcomes = results.features.iter();
    cells.extend(outcomes.map(|(_, outcome)| if outcome.is_ok() { "Yes" } else { "No" }));
    let row = format!("| {} |", cells.join(" | "));

    // Each row has its own test process.
    let path = in_crate(VENDORS_PAGE);
    let lock = fs::File::open(&path).unwrap();
    lock.lock().unwrap();
    let page = fs::read_to_string(&path).unwrap();
    let written = table_rows(&page);
    if std::env::var_os(WRITE_DOCS_VARIABLE).is_none() {
        return assert!(
            written.lines().any(|line| line == row),
            "docs/hsm/vendors/README.md lacks the row\n{row}\nregenerate it: \
             {WRITE_DOCS_VARIABLE}=1 deploy/cargo test --workspace --test hsm profiles:: -- --ignored"
        );
    }

    let others = written.lines().filter(|line| !line.contains(device));
    let mut rows: Vec<_> = others.chain([row.as_str()]).collect();
    rows.sort_by_key(|row| (row.contains("| Imitation"), row.split(']').next()));
    fs::write(&path, page.replacen(written, &rows.join("\n"), 1)).unwrap();
}

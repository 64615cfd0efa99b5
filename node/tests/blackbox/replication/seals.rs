//! Secondaries whose seals differ from the primary's.

use serde_json::json;
use strongroom_jepsen_tests::{
    cluster::{read, write},
    dr,
};

use super::{assert_no_panics, ok, prepare, without_direct_seal_wrap};
use crate::{multiseal::second_hsm, seals::wait_fully_wrapped};

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_follows_and_is_promoted_while_one_of_its_seals_is_away() {
    let mut sites = prepare();
    let (second, stanza) = second_hsm(&mut sites.secondary);
    sites.secondary.configure(1, |config| {
        let first = config.hsm_seal("priority = 1");
        config.seal = Some(format!("enable_multiseal = true\n{first}\n{stanza}"));
    });
    sites.bring_up();
    let root = sites.primary.client(1);
    sites.primary.mount_kv("kv", true);
    sites.replicate();

    assert!(sites.secondary.terminate(1).success());
    second[0].take_away();
    sites.secondary.start_node(1);
    // A restore causes a full copy, and a rotation changes the secondary's keyring.
    let file = sites.primary.dir().join("empty.snap").display().to_string();
    for action in ["save", "restore"] {
        let command = ["operator", "raft", "snapshot", action, &file];
        let _ = sites.primary.strongroom(1, &command).ok();
    }
    sites.wait_caught_up();
    ok(root.put("sys/rotate", &json!({})));
    write(&root, "kv/a", "replicated");
    sites.wait_caught_up();

    sites.primary.kill9(1);
    let operator = dr::operation_token(&sites.secondary);
    sites.promote(&operator);
    let root = sites.primary.client(1);
    assert_eq!(read(&root, "kv/a").as_deref(), Some("replicated"));

    // Once it is back, the second seal suffices.
    assert!(sites.primary.terminate(1).success());
    second[0].give_back();
    sites.primary.start_node(1);
    dr::wait_healthy(&sites.primary);
    wait_fully_wrapped(&sites.primary, 1);
    assert!(sites.primary.terminate(1).success());
    sites.primary.token(1).take_away();
    sites.primary.start_node(1);
    sites.primary.wait_unsealed(1);
    assert_eq!(read(&root, "kv/a").as_deref(), Some("replicated"));
    assert_no_panics(&sites);
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_secondary_without_direct_seal_wrap_resumes_when_the_mount_is_converted() {
    let mut sites = without_direct_seal_wrap();
    let root = sites.primary.client(1);
    let operator = dr::batch_token(&sites.primary);
    sites.replicate();

    let mount = json!({ "type": "kv", "seal_wrap": true, "seal_wrap_mode": "direct" });
    ok(root.put("sys/mounts/kv", &mount));
    write(&root, "kv/a", "direct");
    dr::wait_status(&sites.secondary, "the refusal", |status| {
        let error = status["last_error"].as_str().unwrap_or_default();
        error.contains("direct seal wrap is not possible")
    });

    ok(root.put(
        "sys/mounts/kv/tune",
        &json!({ "seal_wrap_mode": "envelope" }),
    ));
    sites.wait_caught_up();
    sites.promote(&operator);
    let value = read(&sites.primary.client(1), "kv/a");
    assert_eq!(value.as_deref(), Some("direct"));
    assert_no_panics(&sites);
}

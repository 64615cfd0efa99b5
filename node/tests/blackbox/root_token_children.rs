//! The descendants of a root token work without the HSM, which encrypts that token.

use std::time::Duration;

use serde_json::json;
use strongroom_jepsen_tests::{chaos::Chaos, machine::wait_for};

use crate::multiseal::prepared;

#[test]
#[ignore = "needs SoftHSM"]
fn a_child_of_a_root_token_works_in_an_outage_after_a_restart() {
    let mut cluster = prepared(1);
    let hsm = Chaos::make(cluster.dir());
    cluster.configure(1, |config| {
        hsm.configure_with_log(config);
        config.log_level = "debug";
    });
    cluster.bring_up();
    let request = json!({"policies": ["default"]});
    let created = cluster.client(1).put("auth/token/create", &request).json();
    let child = created["auth"]["client_token"].as_str().unwrap();

    assert!(cluster.terminate(1).success());
    let logged = cluster.log_text(1).len();
    cluster.start_node(1);
    wait_for(
        "the root tokens to be read",
        Duration::from_secs(60),
        || {
            cluster.log_text(1)[logged..]
                .contains("preloaded root tokens")
                .then_some(())
        },
    );
    hsm.order("cut");
    let client = cluster.anonymous(1).with_token(child);
    let _ = client.get("auth/token/lookup-self").expect(200);
}

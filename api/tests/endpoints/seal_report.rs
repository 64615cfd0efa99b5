//! The seal report requires seal wrap of exactly the values that the engines write with it.

use serde_json::{Value, json};

use super::{
    assert_none,
    call::{Call, endpoints},
    fixture::Fixture,
    server::Server,
};

async fn report(server: &mut Server, fixture: &Fixture) -> Value {
    let call = Call::new("GET", "sys/sealwrap/report", &fixture.root);
    server.send(&call).await.response.json()["data"].take()
}

/// Each group of values, with the path of its mount.
fn groups(report: &Value) -> impl Iterator<Item = (&Value, &Value)> {
    let mounts = report["mounts"].as_array().unwrap().iter();
    mounts.flat_map(|mount| {
        let groups = mount["groups"].as_array().unwrap().iter();
        groups.map(move |group| (&mount["path"], group))
    })
}

#[tokio::test]
async fn the_seal_report_of_every_engine_has_no_finding_and_counts_every_value() {
    for seal_wrap in [false, true] {
        let fixture = Fixture::with_seal_wrap(seal_wrap).await;
        let mut server = Server::start(&fixture).await;
        let report = report(&mut server, &fixture).await;
        assert_eq!(report["complete"], true);
        assert_eq!(report["findings"], json!([]));
        let parameters = report["parameters"].as_array().unwrap().iter();
        let stored = parameters.filter(|parameter| {
            ["root_tokens", "tokens", "settings"].contains(&parameter["class"].as_str().unwrap())
        });
        let counted: u64 = (groups(&report).map(|(_, group)| group).chain(stored))
            .map(|group| group["values"].as_u64().unwrap())
            .sum();
        assert_eq!(counted, server.cluster.stored().len() as u64);
    }
}

#[tokio::test]
async fn the_seal_report_requires_the_layer_that_each_endpoint_writes() {
    let fixture = Fixture::with_seal_wrap(true).await;
    let (mut failures, mut checked) = (Vec::new(), 0);
    for endpoint in endpoints() {
        let mut server = Server::start(&fixture).await;
        let before = server.cluster.applied();
        server.send(&endpoint.valid_call(&fixture)).await;
        if server.cluster.applied() == before {
            continue;
        }
        let report = report(&mut server, &fixture).await;
        // The request has revoked the root token.
        if report.is_null() {
            continue;
        }
        checked += 1;
        let wrong = groups(&report).filter(|(_, group)| group["layer"] != group["required_layer"]);
        failures.extend(wrong.map(|(path, group)| format!("{endpoint}: {path} {group}")));
    }
    assert_none(&failures);
    assert!(checked >= 200, "only {checked} endpoints wrote something");
}

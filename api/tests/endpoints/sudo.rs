//! Every endpoint that needs `sudo` in Vault needs it here.

use super::{
    assert_none,
    call::{Call, fill},
    fixture::Fixture,
    server::Server,
    vault_says,
};

#[tokio::test]
async fn sudo_is_required_wherever_vault_requires_it() {
    let fixture = Fixture::new().await;
    let (mut failures, mut served) = (Vec::new(), 0);
    for endpoint in vault_says("sudo") {
        let (method, pattern) = endpoint.split_once(' ').unwrap();
        let call = Call::new(method, &fill(pattern, |_| "x".to_owned()), "");
        let mut server = Server::start(&fixture).await;
        let applied = server.cluster.applied();
        let without = call.clone().token(&fixture.without_sudo);
        let without = server.send(&without).await.response;
        let has_changed = server.cluster.applied() != applied;
        let with = server.send(&call.token(&fixture.with_sudo)).await.response;
        if with.code() == 405 || with.code() == 404 && with.error().contains("unsupported path") {
            continue;
        }
        served += 1;
        let (without, with) = (without.code(), with.code());
        if without != 403 || has_changed || with == 403 {
            failures.push(format!(
                "{endpoint}: {without} without sudo, {with} with it"
            ));
        }
    }
    assert_none(&failures);
    assert!(
        served >= 35,
        "only {served} of Vault's endpoints were found"
    );
}

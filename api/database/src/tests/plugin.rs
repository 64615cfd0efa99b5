//! Connections of external plugins.

mod fake;

use std::time::Duration;

use futures_util::{FutureExt as _, future::join_all};

use self::fake::PluginMount;
use super::*;

const BUILT_IN: &str = "redis-database-plugin";

async fn configured(accessor: &'static str) -> PluginMount {
    let mount = PluginMount::new(accessor);
    let config = json!({ "plugin_name": "fake", "allowed_roles": "*", "username": "root", "password": "first" });
    mount.run(Write, "config/db", config).await.unwrap();
    mount
        .run(Write, "roles/app", json!({ "db_name": "db" }))
        .await
        .unwrap();
    mount
}

async fn issue(mount: &PluginMount) -> Result<Response, Failure> {
    mount.run(Read, "creds/app", Value::Null).await
}

async fn read_config(mount: &PluginMount) -> Value {
    json_of(&mount.run(Read, "config/db", Value::Null).await.unwrap())
}

#[tokio::test]
async fn details_keep_their_types_and_secrets_are_hidden() {
    let mount = configured("plugin-details").await;
    let public = json!({ "port": "a,b", "tls": [{ "n": 1.5 }, null], "size": 3, "auth_type": "x", "next_password": 1, "username": "root" });
    let secret = json!({ "private_key": "key", "service_account_json": "account" });
    let written = mount
        .run(Write, "config/db", merged(&public, secret.clone()))
        .await;
    assert_eq!(written.unwrap().warnings, [""; 0]);

    let all = merged(&merged(&public, secret), json!({ "password": "first" }));
    assert_eq!(mount.state().configs.last(), Some(&all));
    let config = read_config(&mount).await;
    assert_eq!(config["connection_details"], public);
    assert_eq!(config["plugin_version"], "v1.0.0");
    assert!(
        mount
            .mount
            .data
            .paths()
            .contains(&("config/db".to_owned(), true))
    );

    let wrong = mount
        .run(Write, "config/db", json!({ "password": "second" }))
        .await;
    assert_fails(wrong, "error creating database object: [password] is wrong");
    assert_eq!(mount.open_instances(), 1);
}

#[tokio::test]
async fn a_connection_changes_its_kind_of_plugin_only_on_request() {
    let mount = PluginMount::new("plugin-kinds");
    let write = async |body| mount.run(Write, "config/db", body).await;
    let config = json!({ "plugin_name": BUILT_IN, "host": "127.0.0.1", "port": 1, "username": "root", "password": "first", "verify_connection": false });
    write(config.clone()).await.unwrap();
    mount.state().catalog.insert(BUILT_IN, "v2.0.0");
    write(config.clone()).await.unwrap();
    assert_eq!(mount.open_instances(), 0);

    let upgrade = json!({ "plugin_version": "v2.0.0" });
    mount.mount.data.set_feature_level(4);
    assert_fails(write(upgrade.clone()).await, "needs feature level 5");
    mount.mount.data.set_feature_level(5);
    write(upgrade).await.unwrap();
    let details = json!({ "host": "127.0.0.1", "port": 1, "username": "root" });
    assert_eq!(
        mount.state().configs,
        [merged(&details, json!({ "password": "first" }))]
    );

    mount.state().catalog.clear();
    assert_fails(write(config).await, "the plugin is unavailable");
    assert_fails(
        write(json!({ "plugin_version": "v3.0.0" })).await,
        "plugin not found",
    );
    write(json!({ "plugin_version": "" })).await.unwrap();
    assert_eq!(mount.open_instances(), 0);
    assert_eq!(read_config(&mount).await["connection_details"], details);
}

#[tokio::test]
async fn concurrent_requests_initialize_a_closed_instance_once() {
    let mount = configured("plugin-restart").await;
    mount.state().generation += 1;
    let issued = join_all((0..8).map(|_| issue(&mount))).await;
    assert!(issued.iter().all(Result::is_ok));
    assert_eq!(mount.state().configs.len(), 2);
    assert_eq!(mount.mount.data.take_provisional_leases().len(), 8);
}

#[tokio::test]
async fn a_revocation_waits_for_the_plugin_and_needs_no_role() {
    let mount = configured("plugin-revocation").await;
    let issued = issue(&mount).await.unwrap();
    let internal = kept(&issued);
    let password = json_of(&issued)["password"].clone();
    assert!(!internal.values().any(|value| *value == password));
    mount.run(Delete, "roles/app", Value::Null).await.unwrap();
    let revoke = async || {
        let revoke = async |cx: strongroom_kit::Cx<'_>| TABLE.revoke_lease(cx, &internal).await;
        mount.with_transaction(&internal, revoke).await
    };

    mount.state().generation += 1;
    mount.state().is_away = true;
    assert!(matches!(revoke().await, Err(Failure::Away(_))));
    mount.state().is_away = false;
    assert_eq!(revoke().await, Ok(()));
    assert_eq!(mount.state().users.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_user_without_a_lease_is_deleted() {
    let mount = configured("plugin-unleased").await;
    let counts = || {
        let state = mount.state();
        (
            state.created,
            state.users.len(),
            Arc::strong_count(&state.leadership),
        )
    };
    // The request is cancelled while it waits for the plugin.
    assert!(issue(&mount).now_or_never().is_none());
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_eq!(counts(), (1, 1, 1));

    mount.state().refuses_leases = true;
    assert_eq!(issue(&mount).await.err(), Some(Failure::NoLeader));
    assert_eq!(counts(), (2, 1, 1));
}

#[tokio::test]
async fn an_undeclared_credential_type_is_refused() {
    let mount = configured("plugin-credential-types").await;
    for (credential_type, declared) in [
        ("rsa_private_key", "password"),
        ("client_certificate", "client_certificate"),
    ] {
        let config = json!({ "supported_credential_types": [declared] });
        mount.run(Write, "config/db", config).await.unwrap();
        let role = json!({ "credential_type": credential_type });
        mount.run(Write, "roles/app", role).await.unwrap();
        assert_fails(issue(&mount).await, "unsupported credential_type");
    }
}

#[tokio::test]
async fn a_root_password_is_not_lost_after_an_error() {
    let errors = [
        Failure::Away(String::new()),
        Failure::Refused(String::new()),
    ];
    for (error, ignores_verification) in errors
        .iter()
        .flat_map(|error| [(error, false), (error, true)])
    {
        let mount = configured("plugin-root").await;
        mount.state().ignores_verification = ignores_verification;
        mount.state().late_error = Some(error.clone());
        let rotate = async || mount.run(Write, "rotate-root/db", Value::Null).await;
        if matches!(error, Failure::Away(_)) {
            assert!(rotate().await.is_err());
            // An update keeps both passwords.
            mount
                .run(Write, "config/db", json!({ "a": 1 }))
                .await
                .unwrap();
        }
        rotate().await.unwrap();
        assert_ne!(mount.state().users["root"], "first");
        issue(&mount).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn instances_are_closed_when_idle_or_deleted() {
    let mount = configured("plugin-idle").await;
    tokio::time::sleep(Duration::from_secs(301)).await;
    assert_eq!(mount.open_instances(), 0);
    mount.run(Write, "reset/db", Value::Null).await.unwrap();
    assert_eq!(mount.open_instances(), 1);
    mount.run(Delete, "config/db", Value::Null).await.unwrap();
    assert_eq!(mount.open_instances(), 0);
}

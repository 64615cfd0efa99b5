//! `secrets recover` finds the right state of a mount.

use serde_json::json;
use strongroom_jepsen_tests::{Cluster, cli, dr::TIMEOUT, machine::wait_for};

use crate::{
    restore_effects::crl_number,
    secret_search::{assert_fails, start, start_backup, start_schedule, succeed},
};

/// Returns the output of the recovery.
#[track_caller]
fn assert_recovers(cluster: &Cluster, flags: &str, to: &str, want: &str) -> String {
    let shown = succeed(cluster, &format!("secrets recover {flags}-to={to} v2"));
    let value = succeed(cluster, &format!("kv get -field=v {to}/a"));
    assert_eq!(value.trim(), want, "{flags}: {shown}");
    shown.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
#[ignore = "needs SoftHSM"]
fn the_disabled_mount_is_preferred_to_its_replacement() {
    let (cluster, dir) = start();
    let from = format!("-from={} ", dir.display());
    assert_fails(&cluster, "secrets recover gone", "no continuous backup");
    start_backup(&cluster, &dir);
    let flush = "read -wait sys/storage/raft/backup/status";
    let file = cluster.dir().join("manual.snap").display().to_string();
    succeed(
        &cluster,
        &format!("kv put v2/a v=first; operator raft snapshot save {file}; {flush}"),
    );
    #[expect(clippy::disallowed_methods, reason = "an operator notes the time")]
    let until = format!("-until={} ", jiff::Timestamp::now());
    for (flags, to) in [("", "live"), (&from, "live-from")] {
        let shown = assert_recovers(&cluster, flags, to, "first");
        assert!(shown.contains("still enabled at v2/"), "{shown}");
    }

    succeed(
        &cluster,
        &format!(
            "operator rotate; kv put v2/a v=last; operator seal rotate -wait; secrets disable v2; \
             secrets enable -path=v2 -version=2 kv; kv put v2/a v=replacement; {flush}"
        ),
    );
    assert_fails(&cluster, "secrets recover v2", "-to=NEW_PATH");
    for (flags, to, want) in [
        (String::new(), "own", "last"),
        (from.clone(), "from", "last"),
        (until.clone(), "until", "first"),
        (format!("{from}{until}"), "point", "first"),
        (format!("-snapshot={file} "), "file", "first"),
    ] {
        let shown = assert_recovers(&cluster, &flags, to, want);
        assert!(!shown.contains("do not show this mount"), "{shown}");
        assert!(shown.contains("copy of an earlier mount"), "{shown}");
    }
    for flags in ["", &from] {
        let command = format!("secrets recover {flags}never");
        assert_fails(&cluster, &command, "no mount at never/");
    }

    let verify = format!("operator raft snapshot restore -verify-only {file}");
    let advice = succeed(&cluster, &verify);
    assert!(advice.contains("strongroom secrets recover"), "{advice}");
    cluster.assert_no_panics();
}

#[test]
#[ignore = "needs SoftHSM"]
fn an_old_snapshot_is_reported_and_crl_numbers_increase() {
    let (cluster, dir) = start();
    succeed(
        &cluster,
        "secrets enable pki; write pki/root/generate/internal common_name=ca key_type=ec; \
         namespace create team; secrets enable -namespace=team kv; kv put -namespace=team kv/a v=1",
    );
    start_schedule(&cluster, &dir);
    succeed(&cluster, "read pki/crl/rotate");
    let published = crl_number(&cluster);
    let shown = succeed(&cluster, "secrets disable pki; secrets recover pki");
    let shown = shown.split_whitespace().collect::<Vec<_>>().join(" ");
    for part in ["do not show this mount", "repeat those revocations"] {
        assert!(shown.contains(part), "{shown}");
    }
    assert!(crl_number(&cluster) > published);

    let value = succeed(
        &cluster,
        "secrets disable -namespace=team kv; secrets recover -namespace=team kv; \
         kv get -namespace=team -field=v kv/a",
    );
    assert_eq!(value.trim(), "1");
}

#[test]
#[ignore = "needs SoftHSM"]
fn a_deleted_namespace_and_a_refused_poll_are_reported_as_they_are() {
    let (cluster, dir) = start();
    start_backup(&cluster, &dir);
    let shown = succeed(
        &cluster,
        "namespace create team; secrets enable -namespace=team kv; \
         kv put -namespace=team kv/a v=1; namespace delete team; secrets recover -to=old team/kv",
    );
    assert!(!shown.contains("do not show"), "{shown}");
    assert_eq!(succeed(&cluster, "kv get -field=v old/a").trim(), "1");

    let rule = json!({ "capabilities": ["update", "sudo"] });
    let policy = json!({ "path": { "sys/storage/raft/snapshot-recover-mount": rule } });
    let policy = json!({ "policy": policy.to_string() });
    let root = cluster.client(1);
    let _ = root.put("sys/policies/acl/p", &policy).expect(204);
    let token = succeed(&cluster, "token create -field=token -policy=p -use-limit=1");
    let mut command = cluster.strongroom_command(1, &["secrets", "recover", "-to=once", "team/kv"]);
    let shown = cli::run(command.env("STRONGROOM_TOKEN", token.trim()), "").expect(2);
    assert!(shown.all().contains("may continue"), "{}", shown.all());
    wait_for("the mount", TIMEOUT, || {
        (root.get("once/a").status == 200).then_some(())
    });
}

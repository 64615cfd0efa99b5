use serde_json::{Value, json};
use strongroom_kit::{
    Failure, Lease,
    Operation::{Delete, Read, Write},
    testing::TestMount,
};

use crate::{
    ldap::testing::{self, DirectoryFault, FakeDirectory},
    testing::{Crash, crash, data, renew, revoke, run_periodic},
};

const INSUFFICIENT_ACCESS: i64 = 50;

struct Library {
    mount: TestMount<'static>,
    directory: FakeDirectory,
}

struct Loan {
    name: String,
    password: String,
    lease: Lease,
}

fn dn(name: &str) -> String {
    format!("cn={name},ou=people,dc=example")
}

impl Library {
    /// A directory with `ada` and `bob`, and no set.
    async fn empty() -> Self {
        let (mount, directory) = testing::mount().await;
        directory.add_user("ada", "initial");
        directory.add_user("bob", "initial");
        Self { mount, directory }
    }

    async fn with_set(names: &str) -> Self {
        let library = Self::empty().await;
        library.write("team", names).await.unwrap();
        library
    }

    async fn write(&self, path: &str, names: &str) -> Result<Value, Failure> {
        let body = json!({ "service_account_names": names });
        data(&self.mount, Write, &format!("library/{path}"), body).await
    }

    async fn check_out(&self) -> Result<Loan, Failure> {
        let response = self
            .mount
            .run(Write, "library/team/check-out", "{}")
            .await?;
        let fields: Value = serde_json::from_slice(response.data.as_ref().unwrap()).unwrap();
        Ok(Loan {
            name: fields["service_account_name"].as_str().unwrap().to_owned(),
            password: fields["password"].as_str().unwrap().to_owned(),
            lease: Lease::clone(response.lease.as_ref().unwrap()),
        })
    }

    fn accepts(&self, loan: &Loan) -> bool {
        self.directory.accepts(&dn(&loan.name), &loan.password)
    }

    async fn is_available(&self, name: &str) -> bool {
        let status = data(&self.mount, Read, "library/team/status", json!({})).await;
        status.unwrap()[name]["available"] == true
    }

    async fn start_timeline(&mut self, timeline: &str) {
        testing::poll_on(&self.mount, timeline).await;
        self.run_background_work().await;
    }

    async fn run_background_work(&mut self) {
        self.mount.now_ms += 60_000;
        run_periodic(&self.mount).await.unwrap();
    }
}

#[tokio::test]
async fn a_password_works_from_check_out_to_check_in() {
    let mut library = Library::with_set("ada").await;
    assert!(!library.directory.accepts(&dn("ada"), "initial"));
    let loan = library.check_out().await.unwrap();
    assert_eq!(loan.lease.ttl, 86400);
    library.write("team", "ADA,bob").await.unwrap();
    library.run_background_work().await;
    assert!(library.accepts(&loan));
    renew(&library.mount, &loan.lease).await.unwrap();

    let response = library.write("team/check-in", "").await.unwrap();
    assert_eq!(response, json!({ "check_ins": ["ADA"] }));
    assert!(!library.accepts(&loan));
}

#[tokio::test]
async fn concurrent_borrowers_get_different_accounts() {
    let library = Library::with_set("ada,bob").await;
    let results = tokio::join!(
        library.check_out(),
        library.check_out(),
        library.check_out()
    );
    let loans: Vec<_> = <[_; 3]>::from(results).into_iter().flatten().collect();
    assert_eq!(loans.len(), 2);
    assert_ne!(loans[0].name, loans[1].name);
    assert!(loans.iter().all(|loan| library.accepts(loan)));
    assert!(library.write("team/check-in", "").await.is_err());
}

#[tokio::test]
async fn an_old_lease_does_not_affect_the_next_borrower() {
    let library = Library::with_set("ada").await;
    let first = library.check_out().await.unwrap();
    library.write("manage/team/check-in", "ada").await.unwrap();
    let second = library.check_out().await.unwrap();
    assert!(renew(&library.mount, &first.lease).await.is_err());
    revoke(&library.mount, &first.lease).await.unwrap();
    assert!(library.accepts(&second));
    revoke(&library.mount, &second.lease).await.unwrap();
    assert!(!library.accepts(&second));
}

#[tokio::test]
async fn only_the_borrower_checks_in_an_imported_account() {
    let mut library = Library::empty().await;
    let set = super::ImportedLibrarySet {
        ttl: 0,
        max_ttl: 0,
        disable_check_in_enforcement: false,
        accounts: vec![super::ImportedLibraryAccount {
            name: "ada".to_owned(),
            password: "initial".to_owned().into(),
            check_out: Some(super::ImportedCheckOut {
                id: "1".to_owned(),
                entity_id: "borrower".to_owned(),
                token_accessor: String::new(),
            }),
        }],
    };
    let fields = strongroom_kit::RequestFields::default();
    library
        .mount
        .with_transaction(&fields, async |cx| super::import_set(cx, "team", set).await)
        .await
        .unwrap();
    assert!(library.write("team/check-in", "ada").await.is_err());
    library.write("team/check-in", "").await.unwrap();
    assert!(library.directory.accepts(&dn("ada"), "initial"));
    library.mount.entity_id = "borrower";
    library.write("team/check-in", "ada").await.unwrap();
    assert!(library.is_available("ada").await);
}

#[tokio::test]
async fn invalid_changes_leave_the_directory_alone() {
    let library = Library::with_set("ada").await;
    library.check_out().await.unwrap();
    let changes = library.directory.change_count();
    for (path, names) in [
        ("other", ""),
        ("other", "bob,BOB"),
        ("other", "bob,ADA"),
        ("other", "bob,missing"),
        ("other", "b*"),
        ("manage/other", "bob"),
        ("team", "bob"),
        ("manage/team/check-in", "ada,bob"),
    ] {
        let result = library.write(path, names).await;
        assert!(
            matches!(result, Err(Failure::BadRequest(_))),
            "{path} {names}: {result:?}"
        );
    }
    let delete = || data(&library.mount, Delete, "library/team", json!({}));
    assert!(delete().await.is_err());
    assert_eq!(library.directory.change_count(), changes);

    library.write("team/check-in", "").await.unwrap();
    delete().await.unwrap();
    library.write("other", "ada").await.unwrap();
}

#[tokio::test]
async fn a_protected_account_does_not_block_the_set() {
    let library = Library::with_set("ada,bob").await;
    library.directory.add_user("ada", "reset");
    library
        .directory
        .fail_change(0, DirectoryFault::Code(INSUFFICIENT_ACCESS));
    assert_eq!(library.check_out().await.unwrap().name, "bob");
    assert!(library.is_available("ada").await);
}

#[tokio::test]
async fn a_failing_directory_loses_no_account() {
    for fault in [
        DirectoryFault::Code(INSUFFICIENT_ACCESS),
        DirectoryFault::DropRequest,
        DirectoryFault::DropResponse,
    ] {
        let mut library = Library::with_set("ada").await;
        library.directory.add_user("ada", "reset");
        library.directory.fail_change(0, fault);
        assert!(library.check_out().await.is_err());
        let loan = library.check_out().await.unwrap();
        library.run_background_work().await;
        assert!(library.accepts(&loan));

        library.directory.fail_change(0, fault);
        assert!(revoke(&library.mount, &loan.lease).await.is_err());
        assert!(!library.is_available("ada").await);
        revoke(&library.mount, &loan.lease).await.unwrap();
        assert!(library.is_available("ada").await && !library.accepts(&loan));
    }
}

#[tokio::test]
async fn only_a_forced_check_in_rotates_an_available_account() {
    let library = Library::with_set("ada").await;
    let changes = library.directory.change_count();
    library.write("team/check-in", "ada").await.unwrap();
    assert_eq!(library.directory.change_count(), changes);
    library.write("manage/team/check-in", "ada").await.unwrap();
    assert_eq!(library.directory.change_count(), changes + 1);
}

fn crashes() -> impl Iterator<Item = Crash> {
    (0..5).flat_map(|commit| [false, true].map(|is_applied| Crash { commit, is_applied }))
}

#[tokio::test]
async fn an_interrupted_write_stores_nothing_or_is_finished() {
    for point in crashes() {
        let mut library = Library::empty().await;
        let body = json!({ "service_account_names": "ada,bob" });
        crash(&library.mount, point, Write, "library/team", body).await;
        library.run_background_work().await;
        let set = data(&library.mount, Read, "library/team", json!({})).await;
        for name in ["ada", "bob"] {
            assert_eq!(
                library.directory.accepts(&dn(name), "initial"),
                set.is_err()
            );
        }
    }
}

#[tokio::test]
async fn an_interrupted_check_out_ends_with_its_provisional_lease() {
    for point in crashes() {
        let mut library = Library::with_set("ada").await;
        crash(
            &library.mount,
            point,
            Write,
            "library/team/check-out",
            json!({}),
        )
        .await;
        for lease in library.mount.data.take_provisional_leases() {
            revoke(&library.mount, &lease).await.unwrap();
        }
        let loan = library.check_out().await.unwrap();
        library.run_background_work().await;
        assert!(library.accepts(&loan));
    }
}

#[tokio::test]
async fn an_interrupted_check_in_changes_nothing_or_is_finished() {
    for point in crashes() {
        let mut library = Library::with_set("ada").await;
        let loan = library.check_out().await.unwrap();
        crash(
            &library.mount,
            point,
            Write,
            "library/team/check-in",
            json!({}),
        )
        .await;
        library.run_background_work().await;
        assert_ne!(library.is_available("ada").await, library.accepts(&loan));
    }
}

#[tokio::test]
async fn a_new_timeline_locks_out_only_the_borrower_of_a_lost_check_out() {
    let mut library = Library::with_set("ada,bob").await;
    let loan = library.check_out().await.unwrap();
    let bob = library.directory.add_user("bob", "lost");
    let changes = library.directory.change_count();
    for _ in 0..2 {
        library.start_timeline("restored").await;
        assert_eq!(library.directory.change_count(), changes + 1);
    }
    assert!(!library.directory.accepts(&bob, "lost"));
    assert_eq!(library.directory.rejected_bind_count(), 0);
    assert!(library.accepts(&loan));
    renew(&library.mount, &loan.lease).await.unwrap();
}

#[tokio::test]
async fn a_revived_check_out_ends_even_after_an_outage() {
    let mut library = Library::with_set("ada").await;
    let revived = library.check_out().await.unwrap();
    let ada = library.directory.add_user("ada", "lost");
    for is_down in [true, false] {
        library.directory.set_down(is_down);
        library.start_timeline("restored").await;
        assert_eq!(library.directory.accepts(&ada, "lost"), is_down);
        library.mount.now_ms += 300_000;
    }
    assert!(renew(&library.mount, &revived.lease).await.is_err());
    let next = library.check_out().await.unwrap();
    revoke(&library.mount, &revived.lease).await.unwrap();
    assert!(library.accepts(&next));
}

#[tokio::test]
async fn only_an_operator_ends_the_check_out_of_a_missing_account() {
    for was_only_hidden in [false, true] {
        let mut library = Library::with_set("ada").await;
        let loan = library.check_out().await.unwrap();
        library.directory.remove_entry(&dn("ada"));
        let mount = &library.mount;
        let force = json!({ "force": true, "service_account_names": "ada" });
        revoke(mount, &loan.lease).await.unwrap_err();
        data(mount, Write, "library/team/check-in", &force)
            .await
            .unwrap_err();
        let error = library.write("manage/team/check-in", "").await.unwrap_err();
        assert!(error.to_string().contains("force=true"), "{error}");

        for _ in 0..2 {
            let response = mount
                .run(Write, "library/manage/team/check-in", &force)
                .await;
            assert_eq!(response.unwrap().warnings.len(), 1);
        }
        revoke(mount, &loan.lease).await.unwrap();
        assert!(library.check_out().await.is_err());
        if was_only_hidden {
            library.directory.add_user("ada", &loan.password);
        }
        library.run_background_work().await;
        assert!(!library.accepts(&loan));
        let response = library.mount.run(Delete, "library/team", "{}").await;
        assert_eq!(response.unwrap().warnings.is_empty(), was_only_hidden);
    }
}

#[tokio::test]
async fn a_clock_that_was_ahead_does_not_hide_a_lost_check_out() {
    let mut library = Library::with_set("ada").await;
    let ada = library.directory.add_user("ada", "lost");
    library.mount.now_ms -= 600_000;
    library.start_timeline("restored").await;
    assert!(!library.directory.accepts(&ada, "lost"));
}

#[tokio::test]
async fn a_recent_time_does_not_hide_a_lost_check_out() {
    let mut library = Library::with_set("ada").await;
    testing::poll_leading_since(&library.mount, "first", 0).await;
    let ada = library.directory.add_user("ada", "lost");
    testing::poll_leading_since(&library.mount, "restored", 0).await;
    library.run_background_work().await;
    assert!(!library.directory.accepts(&ada, "lost"));
}

#[tokio::test]
async fn a_corrected_userdn_restarts_the_check() {
    let mut library = Library::with_set("ada").await;
    library.check_out().await.unwrap();
    let ada = library.directory.add_user("ada", "lost");
    for (userdn, keeps_access) in [("ou=old,dc=example", true), ("dc=example", false)] {
        let config = json!({ "userdn": userdn });
        library.mount.run(Write, "config", config).await.unwrap();
        library.start_timeline("restored").await;
        assert_eq!(library.directory.accepts(&ada, "lost"), keeps_access);
    }
}

#[tokio::test]
async fn a_check_out_changes_only_a_password_of_another_timeline() {
    let library = Library::with_set("ada").await;
    library.check_out().await.unwrap();
    assert_eq!(library.directory.change_count(), 1);
    library.write("team/check-in", "").await.unwrap();

    // The repair has not begun.
    library.mount.data.set_timeline("restored");
    let loan = library.check_out().await.unwrap();
    assert_eq!(library.directory.change_count(), 3);
    assert!(library.accepts(&loan));
}

#[tokio::test]
async fn a_check_out_skips_a_locked_account_and_replaces_an_expired_password() {
    let library = Library::with_set("ada,bob").await;
    library.directory.refuse_binds(&dn("ada"), true);
    library.directory.refuse_binds(&dn("bob"), false);
    assert_eq!(library.check_out().await.unwrap().name, "bob");
    assert_eq!(library.directory.change_count(), 3);
}

#[tokio::test]
async fn a_new_timeline_unlocks_no_account_and_ends_no_restricted_check_out() {
    let mut library = Library::with_set("ada,bob").await;
    let loan = library.check_out().await.unwrap();
    library.directory.refuse_binds(&dn("ada"), false);
    library.directory.refuse_binds(&dn("bob"), true);
    library.start_timeline("restored").await;
    assert!(library.check_out().await.is_err());
    assert_eq!(library.directory.change_count(), 2);
    renew(&library.mount, &loan.lease).await.unwrap();
}

#[tokio::test]
async fn failing_check_outs_send_at_most_one_wrong_password() {
    for hides_times in [false, true] {
        let library = Library::with_set("ada").await;
        let directory = &library.directory;
        directory.add_user("ada", "reset");
        if hides_times {
            directory.hide_change_times();
        }
        for _ in 0..3 {
            directory.fail_change(0, DirectoryFault::Code(INSUFFICIENT_ACCESS));
            assert!(library.check_out().await.is_err());
        }
        assert_eq!(directory.rejected_bind_count(), usize::from(hides_times));
    }
}

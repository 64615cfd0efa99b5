//! A directory on loopback that keeps its entries in memory and fails on demand.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde_json::json;
use strongroom_external::ldap::{
    LdapAttribute, LdapChange, ModifyOperation, filter,
    testing::{MockLdapRequest, MockLdapResponse, MockLdapServer, entry},
};
use strongroom_kit::{Operation, RequestFields, random, testing::TestMount};

use super::{config::LdapEngineConfig, directory::LdapDirectory};

pub(super) const BIND_DN: &str = "cn=manager,dc=example";
pub(super) const BIND_PASSWORD: &str = "the first";
const USER_DN: &str = "ou=people,dc=example";
const PASSWORD: &str = "userPassword";

/// A mount that is configured for a new directory, and has bound to it.
pub(super) async fn mount() -> (TestMount<'static>, FakeDirectory) {
    let directory = FakeDirectory::default();
    directory.add_entry(BIND_DN, "manager", BIND_PASSWORD);
    let state = Arc::clone(&directory.0);
    let server = MockLdapServer::start(None, move |request| state.lock().respond(request)).await;
    let mut mount = TestMount::new(crate::table("ldap").unwrap());
    // Locks are per accessor, and tests may share a process.
    mount.accessor = random::uuid().unwrap().leak();
    let config =
        json!({"url": server.url, "binddn": BIND_DN, "bindpass": BIND_PASSWORD, "userdn": USER_DN});
    mount.run(Operation::Write, "config", config).await.unwrap();
    let fields = RequestFields::default();
    let bind = mount.with_transaction(&fields, async |cx| {
        LdapDirectory::connect(cx, &LdapEngineConfig::load(cx).await?).await
    });
    bind.await.unwrap();
    (mount, directory)
}

/// Runs the periodic task as a node that has just begun to lead on `timeline`.
pub(super) async fn poll_on(mount: &TestMount<'_>, timeline: &str) {
    poll_leading_since(mount, timeline, mount.now_ms + 1).await;
}

pub(super) async fn poll_leading_since(mount: &TestMount<'_>, timeline: &str, since_ms: u64) {
    mount.data.set_timeline(timeline);
    let fields = RequestFields::from(serde_json::Map::from_iter([
        ("timeline".to_owned(), timeline.into()),
        ("leading_since_ms".to_owned(), since_ms.into()),
    ]));
    let poll = mount.with_transaction(&fields, async |cx| mount.table.run_periodic_task(cx).await);
    poll.await.unwrap();
}

/// How a change fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirectoryFault {
    /// It is not applied, and gets this result code.
    Code(i64),
    /// It is not applied, and the connection closes.
    DropRequest,
    /// It is applied, and the connection closes.
    DropResponse,
}

#[derive(Clone, Default)]
pub(super) struct FakeDirectory(Arc<Mutex<FakeDirectoryState>>);

impl FakeDirectory {
    /// Returns the user's DN.
    pub(super) fn add_user(&self, name: &str, password: &str) -> String {
        let dn = format!("cn={name},{USER_DN}");
        self.add_entry(&dn, name, password);
        dn
    }

    pub(super) fn add_entry(&self, dn: &str, name: &str, password: &str) {
        let values = [("cn", name), (PASSWORD, password)];
        let values = values.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut state = self.0.lock();
        state.entries.insert(dn.to_owned(), values.into());
        *state.versions.entry(dn.to_owned()).or_default() += 1;
    }

    /// Refuses every bind of the account, as a restriction does. A lock shows in its entry too.
    pub(super) fn refuse_binds(&self, dn: &str, is_locked: bool) {
        self.0.lock().refused.insert(dn.to_owned(), is_locked);
    }

    pub(super) fn hide_change_times(&self) {
        self.0.lock().hides_change_times = true;
    }

    pub(super) fn accepts(&self, dn: &str, password: &str) -> bool {
        self.values(dn, PASSWORD) == [password]
    }

    /// All entries except the bind account.
    pub(super) fn dns(&self) -> Vec<String> {
        let state = self.0.lock();
        state
            .entries
            .keys()
            .filter(|dn| *dn != BIND_DN)
            .cloned()
            .collect()
    }

    pub(super) fn values(&self, dn: &str, attribute: &str) -> Vec<String> {
        self.0.lock().values(dn, attribute)
    }

    /// The number of changes received, including those that failed.
    pub(super) fn change_count(&self) -> usize {
        self.0.lock().change_count
    }

    pub(super) fn rejected_bind_count(&self) -> usize {
        self.0.lock().rejected_bind_count
    }

    pub(super) fn remove_entry(&self, dn: &str) {
        self.0.lock().entries.remove(dn);
    }

    pub(super) fn set_down(&self, is_down: bool) {
        self.0.lock().is_down = is_down;
    }

    /// Refuses to set the password that an entry has already.
    pub(super) fn enforce_history(&self) {
        self.0.lock().has_history = true;
    }

    /// Fails the change that follows `skipped` others.
    pub(super) fn fail_change(&self, skipped: usize, fault: DirectoryFault) {
        let mut state = self.0.lock();
        let number = state.change_count + skipped;
        state.faults.insert(number, fault);
    }
}

/// Pairs of an attribute and one of its values.
type AttributeValues = Vec<(String, String)>;

#[derive(Default)]
struct FakeDirectoryState {
    entries: BTreeMap<String, AttributeValues>,
    /// How often each entry was changed, which is the second of its `pwdLastSet`.
    versions: BTreeMap<String, u64>,
    /// The accounts that cannot bind, and whether they are locked.
    refused: BTreeMap<String, bool>,
    hides_change_times: bool,
    change_count: usize,
    rejected_bind_count: usize,
    faults: BTreeMap<usize, DirectoryFault>,
    is_down: bool,
    has_history: bool,
}

impl FakeDirectoryState {
    fn values(&self, dn: &str, attribute: &str) -> Vec<String> {
        let values = self.entries.get(dn).into_iter().flatten();
        values
            .filter(|(name, _)| name.eq_ignore_ascii_case(attribute))
            .map(|(_, value)| value.clone())
            .collect()
    }

    fn respond(&mut self, request: MockLdapRequest) -> MockLdapResponse {
        if self.is_down {
            return MockLdapResponse::Disconnect;
        }
        match request {
            MockLdapRequest::Bind { dn, password } => {
                let is_right = self.values(&dn, PASSWORD) == [String::from_utf8(password).unwrap()]
                    && !self.refused.contains_key(&dn);
                self.rejected_bind_count += usize::from(!is_right);
                MockLdapResponse::Code(if is_right { 0 } else { 49 })
            }
            MockLdapRequest::Search { base, filter, .. } => self.search(&base, &filter),
            MockLdapRequest::Change(change) => {
                let fault = self.faults.remove(&self.change_count);
                self.change_count += 1;
                match fault {
                    None => MockLdapResponse::Code(self.apply(&change)),
                    Some(DirectoryFault::Code(code)) => MockLdapResponse::Code(code),
                    Some(DirectoryFault::DropRequest) => MockLdapResponse::Disconnect,
                    Some(DirectoryFault::DropResponse) => {
                        self.apply(&change);
                        MockLdapResponse::Disconnect
                    }
                }
            }
        }
    }

    /// Reads one entry, or evaluates an equality filter.
    fn search(&self, base: &str, wanted: &[u8]) -> MockLdapResponse {
        let is_read = wanted == b"objectClass";
        if is_read && !self.entries.contains_key(base) {
            return MockLdapResponse::Code(32);
        }
        let wanted = wanted.to_ascii_lowercase();
        let matches = |(name, value): &(String, String)| {
            filter::equality(name, value)
                .to_ascii_lowercase()
                .ends_with(&wanted)
        };
        let found = self.entries.iter().filter(|(dn, values)| {
            if is_read {
                *dn == base
            } else {
                dn.ends_with(base) && values.iter().any(matches)
            }
        });
        let entries = found.map(|(dn, _)| {
            let version = self.versions.get(dn).filter(|_| !self.hides_change_times);
            let time = version.map_or(0, |version| (14_000_000_000 + version) * 10_000_000);
            let lockout = if self.refused.get(dn) == Some(&true) {
                "1"
            } else {
                "0"
            };
            entry(
                dn,
                &[("pwdLastSet", &time.to_string()), ("lockoutTime", lockout)],
            )
        });
        MockLdapResponse::Entries(entries.collect())
    }

    /// Returns the result code.
    fn apply(&mut self, change: &LdapChange) -> i64 {
        match (change, self.entries.get(change.dn()).cloned()) {
            (LdapChange::Add { .. }, Some(_)) => return 68,
            (LdapChange::Add { dn, attributes }, None) => {
                self.entries
                    .insert(dn.clone(), attributes.iter().flat_map(pairs).collect());
            }
            (_, None) => return 32,
            (LdapChange::Delete { dn }, Some(_)) => {
                self.entries.remove(dn);
            }
            (LdapChange::Modify { dn, changes }, Some(mut values)) => {
                for (operation, attribute) in changes {
                    let given = pairs(attribute);
                    let is_present = given.iter().any(|pair| values.contains(pair));
                    match operation {
                        ModifyOperation::Add if is_present => return 20,
                        ModifyOperation::Add => values.extend(given),
                        ModifyOperation::Delete if is_present => {
                            values.retain(|pair| !given.contains(pair))
                        }
                        ModifyOperation::Delete if !given.is_empty() => return 16,
                        ModifyOperation::Replace if is_present && self.has_history => return 19,
                        ModifyOperation::Delete | ModifyOperation::Replace => {
                            values.retain(|(name, _)| *name != attribute.name);
                            values.extend(given);
                        }
                    }
                }
                self.entries.insert(dn.clone(), values);
            }
        }
        *self.versions.entry(change.dn().to_owned()).or_default() += 1;
        0
    }
}

fn pairs(attribute: &LdapAttribute) -> AttributeValues {
    let values = attribute.values.iter();
    values
        .map(|value| {
            (
                attribute.name.clone(),
                String::from_utf8_lossy(value).into_owned(),
            )
        })
        .collect()
}

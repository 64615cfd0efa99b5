//! Users and groups, from `/etc/passwd` and `/etc/group`.

use std::{collections::BTreeSet, fs};

use super::{error::ServiceUserError, unit::Unit};

/// The group `nogroup`.
const NO_GROUP: u32 = 65_534;

/// The identity of a process.
pub(super) struct Account {
    /// The user's name, or the ID of a user that has none.
    pub(super) name: String,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) groups: BTreeSet<u32>,
    pub(super) home: String,
}

/// The contents of both files.
pub(super) struct Accounts {
    users: String,
    groups: String,
}

impl Accounts {
    pub(super) fn read() -> Self {
        let read =
            |path: &str| String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned();
        Self {
            users: read("/etc/passwd"),
            groups: read("/etc/group"),
        }
    }

    /// The owner of a file. The file's group counts only for an unknown user, and never root's.
    pub(super) fn owner(&self, uid: u32, file_gid: u32) -> Account {
        let gid = if file_gid == 0 { NO_GROUP } else { file_gid };
        self.user(&uid.to_string()).unwrap_or_else(|| Account {
            name: uid.to_string(),
            uid,
            gid,
            groups: BTreeSet::new(),
            home: "/".to_owned(),
        })
    }

    /// The identity that systemd gives to the unit's process.
    pub(super) fn of_unit(&self, unit: &Unit) -> Result<Account, ServiceUserError> {
        let name = unit.values("User").pop().unwrap_or("0");
        let mut account = self
            .user(name)
            .ok_or_else(|| ServiceUserError::UnknownUser(name.to_owned()))?;
        if let Some(group) = unit.values("Group").pop() {
            account.gid = self.group_id(group)?;
        }
        for list in unit.values("SupplementaryGroups") {
            for group in list.split_whitespace() {
                account.groups.insert(self.group_id(group)?);
            }
        }
        Ok(account)
    }

    pub(super) fn group_name(&self, gid: u32) -> String {
        let id = gid.to_string();
        let name = find(&self.groups, &id).and_then(|fields| fields.first().copied());
        name.unwrap_or(&id).to_owned()
    }

    fn group_id(&self, group: &str) -> Result<u32, ServiceUserError> {
        let id = find(&self.groups, group).and_then(|fields| fields.get(2).copied());
        parse_id(id.unwrap_or(group))
            .ok_or_else(|| ServiceUserError::UnknownGroup(group.to_owned()))
    }

    fn user(&self, user: &str) -> Option<Account> {
        let fields = find(&self.users, user)?;
        let &[name, _, uid, gid, _, home, ..] = fields.as_slice() else {
            return None;
        };
        let groups = records(&self.groups).filter_map(|fields| match *fields.as_slice() {
            [_, _, id, members] if members.split(',').any(|member| member == name) => parse_id(id),
            _ => None,
        });
        Some(Account {
            name: name.to_owned(),
            uid: parse_id(uid)?,
            gid: parse_id(gid)?,
            groups: groups.collect(),
            home: home.to_owned(),
        })
    }
}

fn records(file: &str) -> impl Iterator<Item = Vec<&str>> {
    file.lines().map(|line| line.split(':').collect())
}

/// Finds a record of the form `name:password:ID:…` by its name or its ID.
fn find<'a>(file: &'a str, key: &str) -> Option<Vec<&'a str>> {
    records(file).find(|fields| fields.first() == Some(&key) || fields.get(2) == Some(&key))
}

/// To the kernel, the highest value means "keep the current ID".
fn parse_id(text: &str) -> Option<u32> {
    text.parse::<u32>().ok().filter(|id| *id != u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accounts() -> Accounts {
        Accounts {
            users: "root:x:0:0::/root:/bin/sh\nbroken\nstrongroom:x:999:998::/home:/bin/false\n"
                .to_owned(),
            groups:
                "strongroom:x:998:\nsofthsm:x:105:a,strongroom\nother:x:7:strongroom2\nusb:x:46:\n"
                    .to_owned(),
        }
    }

    #[test]
    fn an_owner_has_a_name_and_groups_and_never_gets_roots_group() {
        let known = accounts().owner(999, 0);
        assert_eq!((known.name.as_str(), known.gid), ("strongroom", 998));
        assert_eq!(known.groups, BTreeSet::from([105]));
        let unknown = accounts().owner(1234, 0);
        assert_eq!((unknown.name.as_str(), unknown.gid), ("1234", NO_GROUP));
    }

    #[test]
    fn a_unit_adds_its_groups() {
        let account = |settings: &str| {
            let text = format!("[Service]\nUser=strongroom\n{settings}");
            accounts().of_unit(&Unit::parse("a.service", &[text]))
        };
        let added = account("Group=other\nSupplementaryGroups=usb 50").unwrap();
        assert_eq!((added.uid, added.gid), (999, 7));
        assert_eq!(added.groups, BTreeSet::from([46, 50, 105]));
        for wrong in ["User=nobody", "Group=missing", "Group=4294967295"] {
            assert!(account(wrong).is_err(), "{wrong}");
        }
    }
}

//! LDAP: people log in with their name and password in a directory.
//!
//! Stored: the [`Settings`](config::Settings) of the mount, policies by group and by user, failed logins, who has ever logged in, and the new
//! `bindpass` during a rotation.
//!
//! Invariants
//! - An empty password is never sent: directories take it for an anonymous bind and say "success" (CVE-2025-13357).
//! - A name counts only as the directory spells it. Directories ignore spaces, accents and more; another spelling would have its own count of
//!   failures, its own entity and so no second factor (CVE-2025-6004, CVE-2025-6013).
//! - An unknown name and a wrong password get the same answer (CVE-2020-35177, CVE-2023-3462).
//! - Names are escaped in filters and DNs, referrals are not followed, and a user's password is not kept.
//! - A failure of the directory is a 5xx, and never counts towards a lockout.

use strongroom_kit::{Endpoints, Feature, Where, delete, list, read, settings::UNSUPPORTED, write};

use self::local::{Group, User};

mod config;
mod connection;
mod directory;
mod dn;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub(crate) mod fuzz;
mod groups;
mod local;
mod login;
mod message;
mod rotation;
#[cfg(test)]
mod tests;

pub use self::local::{import_group, import_user};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("ldap", "Authenticates users with a username and password in an LDAP directory", [
        read  ("config",         config::show,           "Reads the auth method's configuration").gives::<config::Settings>(),
        write ("config",         config::change,         "Configures the LDAP connection and the user and group searches").unsupported(UNSUPPORTED).unsupported(config::AUTOMATED_ROTATION).stores_pem(),
        write ("config/rotate-root", rotation::rotate,   "Replaces the password of `binddn` with a generated one").runs(Where::Leader).once().since(Feature::VaultSettings).changes_other_system(),
        list  ("groups",         local::names::<Group>,  "Lists the groups that have a policy mapping"),
        read  ("groups/{+name}", local::show::<Group>,   "Reads the policy mapping of a group"),
        write ("groups/{+name}", local::set_group,       "Maps a group to policies"),
        delete("groups/{+name}", local::remove::<Group>, "Deletes the policy mapping of a group"),
        // What fails on a follower is tried again by the leader, and the directory would count a wrong password twice.
        write ("login/{+name}",  login::login,           "Logs in with an LDAP username and password").for_anybody().runs(Where::Leader),
        list  ("users",          local::names::<User>,   "Lists the users that have a policy or group mapping"),
        read  ("users/{+name}",  local::show::<User>,    "Reads the policies and additional groups of a user"),
        write ("users/{+name}",  local::set_user,        "Maps a user to policies and additional groups"),
        delete("users/{+name}",  local::remove::<User>,  "Deletes the policy and group mapping of a user"),
    ])
    .renews_with_groups_by(login::renew)
}

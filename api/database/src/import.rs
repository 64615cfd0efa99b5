//! Stores the connections and static roles of another server, without calling a database.

use strongroom_kit::{
    Ask, Change, Cx, Failure, Fields, Secret,
    fields::{self, Sent},
};

use crate::{
    connections::Rotation,
    details, drivers,
    records::{
        connection::Connection,
        static_role::{Account, StaticRole},
    },
    rotation,
};

/// Why a stored connection does not work as it did.
pub enum Obstacle {
    /// Each use fails for this reason, unless it is a file that only the server has.
    Invalid(Failure),
    /// A setting would be ignored, so `allowed_roles` was emptied.
    Unenforced(Failure),
}

/// The result of [`connection`].
pub struct StoredConnection {
    /// Fields that connections do not have.
    pub ignored: Vec<String>,
    /// It is stored all the same: nobody else may know its password.
    pub obstacle: Option<Obstacle>,
}

/// Stores the fields of `config/{name}`. `pending` is a new password that the database may have already.
pub fn connection(
    cx: Cx<'_>,
    name: &str,
    given: &Fields,
    pending: Option<Secret>,
) -> Result<StoredConnection, Failure> {
    let sent = given.iter().map(|(field, value)| Sent::json(field, value));
    let sent: Vec<_> = sent.collect();
    let mut ignored = Vec::new();
    let change = <Change<Connection> as Ask>::take(&sent, &mut ignored)?;
    let mut connection = change.onto(None)?;
    let kind = connection.kind()?;
    connection.spellings.clear();
    details::note_spellings(&mut connection, &change, given)?;
    connection.next_password = pending.filter(|next| connection.password.as_ref() != Some(next));
    connection.renamed()?;
    let obstacle = match drivers::open(cx, kind, &connection) {
        Err(why) => Some(Obstacle::Invalid(why)),
        Ok(server) => match server.review(cx.store.feature_level()) {
            Ok(_) => connection.template().err().map(Obstacle::Invalid),
            Err(why) => {
                connection.allowed_roles.clear();
                Some(Obstacle::Unenforced(why))
            }
        },
    };
    if connection.next_password.is_some() {
        cx.store.put(name, &Rotation { since_ms: 0 })?;
    }
    cx.store.put(name, &connection)?;
    Ok(StoredConnection { ignored, obstacle })
}

/// The state of a static role's user. Times are milliseconds since the Unix epoch, and 0 if they are not known.
pub struct StaticAccount {
    /// What clients are given.
    pub password: Secret,
    /// A new password that the database may have already. Its rotation is due at once.
    pub pending: Option<Secret>,
    /// The last rotation.
    pub rotated_ms: u64,
    /// The next rotation.
    pub due_ms: u64,
}

/// Stores the fields of `static-roles/{name}`, which have their exact types, without a first rotation.
pub fn static_role(
    cx: Cx<'_>,
    name: &str,
    given: &Fields,
    account: StaticAccount,
) -> Result<(), Failure> {
    let mut role: StaticRole = fields::from_json((**given).clone())?;
    if role.rotation_schedule.is_empty() && role.rotation_period.0 == 0 {
        return Err(Failure::bad(
            "it has neither rotation_period nor rotation_schedule",
        ));
    }
    let computed = role.next_rotation(match account.rotated_ms {
        0 => cx.now(),
        ms => ms / 1000,
    })?;
    let due = match account.due_ms {
        _ if account.pending.is_some() => cx.now(),
        0 => computed,
        ms => ms / 1000,
    };
    "password".clone_into(&mut role.credential_type);
    role.account = Account {
        password: account.password,
        changed_ms: account.rotated_ms,
        next: account.pending,
        due,
    };
    rotation::put(cx, name, role, due)
}

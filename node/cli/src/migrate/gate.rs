//! Blocks logins on the target while it could allow more than the source.
//!
//! The gate is an MFA login enforcement whose method nobody has a secret for. It is stored on the target, so it outlasts an interrupted
//! run, and it destroys nothing, so passwords and secret IDs that an operator has set there survive it.
//!
//! Invariants
//! - It closes for all migrated auth methods before the first write that can change access. A run that changes nothing leaves it alone.
//! - It opens only at the end of a complete run, and not for the auth methods that are held back.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{
    Error, Migration,
    mfa::{ENFORCEMENTS, GATE, TOTP},
    mounts::TOKEN_STORE,
    server::{Object, field},
};

#[derive(Default)]
pub(super) struct Gate {
    /// Accessors on the target, by mount path.
    mounts: BTreeMap<String, String>,
    /// Paths of the auth methods that stay blocked.
    held: BTreeSet<String>,
    is_closed: bool,
}

impl Gate {
    pub(super) fn cover(&mut self, path: &str, accessor: &str) {
        // The token store has no logins.
        if path != TOKEN_STORE {
            let before = self.mounts.insert(path.to_owned(), accessor.to_owned());
            self.is_closed &= before.is_some();
        }
    }
}

impl Migration {
    /// A write that can change who has access. Returns the data of the response.
    pub(super) fn write(&mut self, path: &str, body: impl Into<Value>) -> Result<Object, Error> {
        self.close_gate()?;
        self.target.exchange(path, body)
    }

    /// Deletes an item that this run has created.
    pub(super) fn delete(&mut self, path: &str) -> Result<(), Error> {
        self.close_gate()?;
        // The run must not go on to open the gate with the item still there.
        self.target
            .delete(path)
            .map_err(|error| Error::Away(format!("{path} could not be deleted: {error}")))
    }

    /// Keeps logins at this auth method blocked after the run.
    pub(super) fn hold(&mut self, path: &str, why: &str) {
        if path == TOKEN_STORE {
            // It has no logins, and a token from any login can use it.
            return self.hold_all(why);
        }
        self.gate.held.insert(path.to_owned());
        self.note(path, &format!("logins are blocked: {why}"));
    }

    /// Holds back the auth method that has this accessor on the source, if it was migrated.
    pub(super) fn hold_accessor(&mut self, accessor: &str, why: &str) {
        if let Some(path) = self.auth.get(accessor).map(|mount| mount.path.clone()) {
            self.hold(&path, why);
        }
    }

    /// For a missing restriction that could apply to anybody.
    pub(super) fn hold_all(&mut self, why: &str) {
        let paths: Vec<String> = self.gate.mounts.keys().cloned().collect();
        for path in paths {
            self.hold(&path, why);
        }
    }

    /// Accessors of the target's auth methods that are blocked.
    pub(super) fn blocked(&mut self) -> Result<BTreeSet<String>, Error> {
        let gate = self.target.read(&format!("{ENFORCEMENTS}{GATE}"))?;
        field(&gate.unwrap_or_default(), "auth_method_accessors")
    }

    fn close_gate(&mut self) -> Result<(), Error> {
        if !self.gate.is_closed && !self.gate.mounts.is_empty() {
            let accessors = self.gate.mounts.values().cloned().collect();
            self.block(accessors)
                .map_err(|error| Error::Away(format!("logins could not be blocked: {error}")))?;
            self.gate.is_closed = true;
        }
        Ok(())
    }

    pub(super) fn open_gate(&mut self) -> Result<(), Error> {
        let Gate { mounts, held, .. } = &self.gate;
        let accessors: BTreeSet<String> = held
            .iter()
            .filter_map(|path| mounts.get(path).cloned())
            .collect();
        if !accessors.is_empty() {
            return self.block(accessors);
        }
        let path = format!("{ENFORCEMENTS}{GATE}");
        if self.target.read(&path)?.is_some() {
            self.target.delete(&path)?;
        }
        match self.method_named(GATE)? {
            Some((id, _)) => self.target.delete(&format!("{TOTP}/{id}")),
            None => Ok(()),
        }
    }

    fn block(&mut self, accessors: BTreeSet<String>) -> Result<(), Error> {
        if self.blocked()? == accessors {
            return Ok(());
        }
        let id: String = match self.method_named(GATE)? {
            Some((id, _)) => id,
            None => {
                let method = json!({"method_name": GATE, "issuer": GATE});
                field(&self.target.exchange(TOTP, method)?, "method_id")?
            }
        };
        self.target.write(
            &format!("{ENFORCEMENTS}{GATE}"),
            json!({"mfa_method_ids": [id], "auth_method_accessors": accessors}),
        )
    }
}

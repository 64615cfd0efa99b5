//! Checks that a secondary's new primary belongs to its replication set and has its data.
//!
//! An activation token is not signed, so it proves neither. The proof is the keyring that a primary
//! of any version sends before its data: only a cluster with the same data has the name key and the
//! HMAC key.
//!
//! Invariant: a secondary stores the CA of another primary only after this check. TLS authenticates
//! every later session by that CA.

use strongroom_seal::keyring::Keyring;

use super::{
    dial,
    wire::{self, Ack, Down, Hello, Stop},
};
use crate::keys::{
    core_parameters::{COMMIT_TIMEOUT, error_text},
    replication::{ReplicationState, Upstream},
};

/// What a primary has sent on one TLS session.
pub(super) struct Proof {
    keyring: Keyring,
    /// Empty from version 0.2.0.
    set_id: String,
}

/// Why a secondary does not follow a primary.
#[derive(Debug, PartialEq, thiserror::Error)]
pub(super) enum MembershipError {
    #[error(
        "the activation token is from a primary of another replication set; disable this secondary first"
    )]
    OtherSet,
    #[error(
        "the activation token is from a primary that does not have this cluster's data; to replace the data, disable this secondary, \
         and use a new token at secondary/enable"
    )]
    OtherData,
    #[error(
        "the primary does not report its replication set; upgrade it, and use a new activation token"
    )]
    UnknownSet,
    #[error("this cluster's primary has changed during the request; use a new activation token")]
    PrimaryChanged,
}

/// Whether `upstream` is the primary that this cluster already follows, with other credentials or
/// addresses.
pub(super) fn is_current_primary(state: &ReplicationState, upstream: &Upstream) -> bool {
    let current = state.upstream.as_ref();
    current.is_some_and(|current| current.ca_certificate == upstream.ca_certificate)
}

impl Proof {
    /// Starts a replication session, and closes it after the keys. Nothing is stored.
    pub(super) async fn request(upstream: &Upstream, hello: &Hello) -> Result<Self, Stop> {
        let (mut connection, _) = dial::dial(upstream, hello).await?;
        wire::send(&mut connection, Ack::default(), COMMIT_TIMEOUT).await?;
        let mut message = Down::Busy(true);
        while matches!(message, Down::Busy(_)) {
            message = dial::receive(&mut connection, COMMIT_TIMEOUT).await?;
        }
        let Down::Keys(keys) = message else {
            return Err("the primary did not send its keys".into());
        };
        let transit_key = wire::transit_key(connection.get_ref().get_ref().1)?;
        Ok(Self {
            keyring: Keyring::decrypt(&transit_key, &keys.keyring).map_err(error_text)?,
            set_id: keys.set_id,
        })
    }

    /// Compares it with this cluster's state and keyring. `accepts_old_primary`: the primary need
    /// not report its set.
    pub(super) fn verify(
        &self,
        state: &ReplicationState,
        keyring: &Keyring,
        accepts_old_primary: bool,
    ) -> Result<(), MembershipError> {
        if !self.keyring.has_same_origin(keyring) {
            return Err(MembershipError::OtherData);
        }
        match self.set_id.as_str() {
            "" if accepts_old_primary => Ok(()),
            "" => Err(MembershipError::UnknownSet),
            set_id if set_id == state.set_id => Ok(()),
            _ => Err(MembershipError::OtherSet),
        }
    }
}

#[cfg(test)]
mod tests {
    use strongroom_seal::keyring::RootKey;

    use super::{MembershipError::*, *};

    #[test]
    fn a_primary_that_reports_no_set_must_still_have_the_keys() {
        let generate = || Keyring::generate(1, b"certificate", b"key").unwrap();
        let (own, root_key) = (generate(), RootKey::generate().unwrap());
        let copy = || Keyring::decrypt(&root_key, &own.encrypt(&root_key).unwrap()).unwrap();
        let state = ReplicationState {
            set_id: "own".to_owned(),
            ..ReplicationState::default()
        };
        for (keyring, set_id, accepts_old_primary, expected) in [
            (copy(), "own", false, Ok(())),
            (copy(), "", true, Ok(())),
            (copy(), "", false, Err(UnknownSet)),
            (copy(), "other", true, Err(OtherSet)),
            (generate(), "own", true, Err(OtherData)),
            (generate(), "", true, Err(OtherData)),
        ] {
            let set_id = set_id.to_owned();
            let proof = Proof { keyring, set_id };
            assert_eq!(proof.verify(&state, &own, accepts_old_primary), expected);
        }
    }
}

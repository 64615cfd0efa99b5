//! Checks that a secondary's new primary belongs to its replication set and has its data.
//!
//! An activation token is not signed, so it proves neither of the two. The proof is the keyring
//! that a primary of any version sends before its data: only a cluster with the same data has the
//! name key and the HMAC key.
//!
//! Invariant: a secondary stores the CA of another primary only after this check. TLS authenticates
//! every later session by that CA.
//!
//! The *transit key* is exported from the TLS session and encrypts the keyring that is sent; it is
//! unrelated to the transit engine.

use strongroom_seal::keyring::Keyring;

use crate::{
    keys::{
        core_parameters::COMMIT_TIMEOUT,
        replication::{ReplicationState, Upstream},
    },
    replication::{
        protocol::{
            error::{MembershipError, ProtocolError, ReplicationError},
            primary_keys::received_keyring,
            wire::{self, Ack, Hello, PrimaryMessage},
        },
        shared::dial,
    },
};

/// What a primary has sent on one TLS session.
pub(crate) struct MembershipProof {
    keyring: Keyring,
    /// The ID of the primary's replication set; empty if the primary runs version 0.2.0.
    set_id: String,
}

/// Whether `upstream` is the primary that this cluster already follows, with other credentials or
/// addresses.
pub(crate) fn is_current_primary(state: &ReplicationState, upstream: &Upstream) -> bool {
    let current = state.upstream.as_ref();
    current.is_some_and(|current| current.ca_certificate == upstream.ca_certificate)
}

impl MembershipProof {
    /// Starts a replication session, and closes it after the keys. Nothing is stored.
    pub(crate) async fn request(
        upstream: &Upstream,
        hello: &Hello,
    ) -> Result<Self, ReplicationError> {
        let (mut connection, _) = dial::dial(upstream, hello).await?;
        wire::send(&mut connection, Ack::default(), COMMIT_TIMEOUT).await?;
        let mut message = PrimaryMessage::Busy(true);
        while matches!(message, PrimaryMessage::Busy(_)) {
            message = dial::receive(&mut connection, COMMIT_TIMEOUT).await?;
        }
        let PrimaryMessage::Keys(keys) = message else {
            return Err(ProtocolError::UnexpectedMessage.into());
        };
        let transit_key = wire::transit_key(connection.get_ref().get_ref().1)?;
        Ok(Self {
            keyring: received_keyring(&keys, &transit_key)?,
            set_id: keys.set_id,
        })
    }

    /// Compares the proof with this cluster's state and keyring. `accepts_old_primary`: the primary
    /// need not report its set.
    pub(crate) fn verify(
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
        #[expect(clippy::disallowed_methods, reason = "copies a keyring")]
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
            let proof = MembershipProof { keyring, set_id };
            assert_eq!(proof.verify(&state, &own, accepts_old_primary), expected);
        }
    }
}

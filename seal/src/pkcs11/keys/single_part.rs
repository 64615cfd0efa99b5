//! AES encryption and decryption in two PKCS#11 calls, without the query for the output's length.
//!
//! That takes the library's own functions, and a cryptoki session does not reveal its library. So a
//! thread records them when it opens a session.
//!
//! Invariant: a thread calls only one library, and uses only sessions that it has opened.

use std::cell::Cell;

use cryptoki::{
    error::Error as Pkcs11Error, mechanism::Mechanism, object::ObjectHandle, session::Session,
};
use strongroom_seal_ffi::SinglePartFunctions;
use zeroize::Zeroizing;

thread_local! {
    static FUNCTIONS: Cell<Option<SinglePartFunctions>> = const { Cell::new(None) };
}

/// Records the functions of this thread's library. With `None`, calls go through cryptoki.
pub(crate) fn bind_thread(functions: Option<SinglePartFunctions>) {
    FUNCTIONS.set(functions);
}

pub(super) fn encrypt(
    session: &Session,
    mechanism: &Mechanism<'_>,
    key: ObjectHandle,
    plaintext: &[u8],
) -> Result<Vec<u8>, Pkcs11Error> {
    match FUNCTIONS.get() {
        Some(functions) => functions.encrypt(session, mechanism, key, plaintext),
        None => session.encrypt(mechanism, key, plaintext),
    }
}

pub(super) fn decrypt(
    session: &Session,
    mechanism: &Mechanism<'_>,
    key: ObjectHandle,
    ciphertext: &[u8],
) -> Result<Zeroizing<Vec<u8>>, Pkcs11Error> {
    match FUNCTIONS.get() {
        Some(functions) => functions.decrypt(session, mechanism, key, ciphertext),
        None => session
            .decrypt(mechanism, key, ciphertext)
            .map(Zeroizing::new),
    }
}

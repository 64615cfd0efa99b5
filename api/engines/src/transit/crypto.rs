//! The result types of all cryptographic operations: secret bytes, and a generic error that omits
//! the cause, so that it reveals nothing about a key.

use strongroom_kit::Failure;
use zeroize::Zeroizing;

/// Secret bytes that are zeroized on drop.
pub(super) type ZeroizingBytes = Zeroizing<Vec<u8>>;

pub(super) fn crypto_failure<E>(_: E) -> Failure {
    Failure::Internal("a cryptographic operation on a transit key failed".to_owned())
}

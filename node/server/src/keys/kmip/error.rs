//! Why an operation on the KMIP server failed, and whether that can pass.

use std::io;

use strongroom_client::{ClientTlsError, describe_handshake_error};
use strongroom_kmip::{
    spec::{reason, state},
    ttlv::DecodeError,
};
use strongroom_seal::secret::RandomError;

/// The texts are for operators. They omit the server's own message, which can quote the request.
#[derive(Debug, thiserror::Error)]
pub(super) enum KmipSealError {
    #[error(transparent)]
    TlsSettings(#[from] ClientTlsError),
    #[error(transparent)]
    Random(#[from] RandomError),
    #[error("the server is unreachable")]
    Unreachable(#[source] io::Error),
    #[error("TLS failed: {0}")]
    Tls(String),
    #[error(
        "the server closed the connection; it may be unavailable, reject the client certificate, \
         or have only CBC cipher suites"
    )]
    Closed(#[source] io::Error),
    #[error("the server did not respond within the seal's timeout")]
    Timeout,
    #[error("the response is not a KMIP response of at most 64 KiB")]
    NotKmip,
    #[error("the response is malformed")]
    Undecodable(#[from] DecodeError),
    #[error("the response has no valid {0}")]
    MissingField(&'static str),
    #[error("the server is this cluster's own KMIP engine, which cannot unseal the cluster")]
    OwnServer,
    #[error("the server supports none of the KMIP versions 1.2 to 1.4")]
    NoCommonVersion,
    #[error("{} (result reason {reason:#x})", describe_reason(*reason))]
    Refused { reason: u32 },
    #[error("the key is not active: its state is {}", describe_state(*state))]
    NotActive { state: u32 },
    #[error("the server did not return an AES-GCM ciphertext with a tag of 16 bytes")]
    NotGcm,
    #[error("the server encrypts, but does not decrypt its own ciphertext")]
    CannotDecrypt(#[source] Box<Self>),
    #[error("the server decrypts its own ciphertext to a different value")]
    WrongPlaintext,
}

impl From<io::Error> for KmipSealError {
    /// For an established connection. In TLS 1.3, the first read reports a rejected certificate.
    fn from(error: io::Error) -> Self {
        match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(rustls::Error::InvalidMessage(_)) => {
                Self::Tls("the response is not TLS".to_owned())
            }
            Some(rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure)) => {
                let causes = "the server rejects the client certificate, or has no cipher suite in \
                              common with this node, which has no CBC suites";
                Self::Tls(causes.to_owned())
            }
            Some(cause) => Self::Tls(describe_handshake_error(cause)),
            None => Self::Closed(error),
        }
    }
}

impl KmipSealError {
    /// Whether the server works, and no longer has the key of a ciphertext. Only this makes a
    /// failed decryption permanent, because a node then stops writing seal-wrapped values. An
    /// expired certificate or a missing permission must not have that effect.
    pub(super) fn is_key_lost(&self) -> bool {
        matches!(
            self,
            Self::Refused {
                reason: reason::ITEM_NOT_FOUND | reason::CRYPTOGRAPHIC_FAILURE
            } | Self::NotActive {
                state: state::DESTROYED | state::DESTROYED_COMPROMISED
            }
        )
    }

    /// Whether the server works, and retrying an encryption with this key would not help.
    pub(super) fn is_key_unusable(&self) -> bool {
        match self {
            Self::Refused { reason } => !matches!(
                *reason,
                reason::GENERAL_FAILURE | reason::AUTHENTICATION_NOT_SUCCESSFUL
            ),
            Self::CannotDecrypt(cause) => cause.is_key_unusable(),
            Self::OwnServer
            | Self::NoCommonVersion
            | Self::NotActive { .. }
            | Self::NotGcm
            | Self::WrongPlaintext => true,
            Self::TlsSettings(_)
            | Self::Random(_)
            | Self::Unreachable(_)
            | Self::Tls(_)
            | Self::Closed(_)
            | Self::Timeout
            | Self::NotKmip
            | Self::Undecodable(_)
            | Self::MissingField(_) => false,
        }
    }
}

fn describe_reason(code: u32) -> &'static str {
    match code {
        reason::ITEM_NOT_FOUND => "the server has no key with this ID",
        reason::AUTHENTICATION_NOT_SUCCESSFUL => "the server rejected the client certificate",
        reason::PERMISSION_DENIED | reason::ILLEGAL_OPERATION => {
            "the operation is not permitted: check the client's permissions, and that the key is \
             an active AES key whose usage mask has Encrypt and Decrypt"
        }
        reason::OPERATION_NOT_SUPPORTED => "the server does not support the operation",
        reason::INVALID_FIELD | reason::FEATURE_NOT_SUPPORTED => {
            "the server does not support AES-GCM with this key"
        }
        reason::CRYPTOGRAPHIC_FAILURE => {
            "the cryptographic operation failed: the key of this ID may have been replaced"
        }
        _ => "the operation failed: see the server's log, and check that the key was not replaced",
    }
}

fn describe_state(code: u32) -> &'static str {
    match code {
        state::PRE_ACTIVE => "Pre-Active",
        state::DEACTIVATED => "Deactivated",
        state::COMPROMISED => "Compromised",
        state::DESTROYED | state::DESTROYED_COMPROMISED => "Destroyed",
        _ => "unknown",
    }
}

#[cfg(test)]
mod tests {
    use super::{KmipSealError as E, reason, state};

    #[test]
    fn only_a_lost_key_makes_a_failed_decryption_permanent() {
        let refused = |reason| E::Refused { reason };
        let not_active = |state| E::NotActive { state };
        for (error, is_lost, is_unusable) in [
            (refused(reason::ITEM_NOT_FOUND), true, true),
            (refused(reason::CRYPTOGRAPHIC_FAILURE), true, true),
            (not_active(state::DESTROYED), true, true),
            (not_active(state::PRE_ACTIVE), false, true),
            (refused(reason::PERMISSION_DENIED), false, true),
            (refused(reason::AUTHENTICATION_NOT_SUCCESSFUL), false, false),
            (refused(reason::GENERAL_FAILURE), false, false),
            (E::CannotDecrypt(Box::new(E::Timeout)), false, false),
            (E::Tls("expired".to_owned()), false, false),
        ] {
            let actual = (error.is_key_lost(), error.is_key_unusable());
            assert_eq!(actual, (is_lost, is_unusable), "{error}");
        }
    }
}

//! What can go wrong with the HSM, sorted by what the caller does next.
//!
//! Invariants
//! - No text holds a PIN, a key or plaintext. Labels of keys and tokens are configuration and may appear.
//! - Every PKCS#11 return code has a class, without a catch-all: a new one must be decided on.

use std::{fmt, time::Instant};

use cryptoki::error::{Error as Pkcs11Error, RvError};
use serde::{Deserialize, Serialize};

use crate::{config::SealConfigError, secret::RandomError};

/// Why the HSM did not do what it was asked.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum HsmError {
    /// It is away or in trouble; it is being reconnected, try again later.
    #[error("the HSM is not available: {why}")]
    Unavailable {
        /// For a person.
        why: String,
    },
    /// It did not answer in time.
    #[error("the HSM call timed out")]
    Timeout,
    /// Too many requests wait for it.
    #[error("too many requests are waiting for the HSM")]
    Overloaded,
    /// The PIN was refused, or is not tried because that could lock the token; an operator must act.
    #[error("the HSM's PIN is not tried: {why}")]
    PinRefused {
        /// What to do about it.
        why: String,
    },
    /// Configuration and seal keys do not fit; an operator must act.
    #[error("the seal is misconfigured: {why}")]
    Misconfigured {
        /// What does not fit.
        why: String,
    },
    /// The server that keeps the seal key does not give it; try again later.
    #[error("{why}")]
    KeyServer {
        /// For a person; it names the type of the seal.
        why: String,
    },
    /// The seal is opened by operators, and not enough of them have given their shares.
    #[error("the node is waiting for unseal keys")]
    Locked,
    /// No key under the label.
    #[error("the HSM has no key labeled `{label}`{hint}")]
    KeyMissing {
        /// The label looked for.
        label: String,
        /// What to do about it, or empty.
        hint: String,
    },
    /// More than one key under the label: which one is meant cannot be known.
    #[error(
        "the HSM has {count} keys labeled `{label}`; there must be exactly one: rename or remove the others, or select one \
         with key_id"
    )]
    KeyDuplicate {
        /// The label looked for.
        label: String,
        /// How many there are.
        count: usize,
    },
    /// A key under the label, but another one than the cluster's.
    #[error(
        "the HSM's key labeled `{label}` is not this cluster's key: it does not decrypt data that the cluster's key encrypted"
    )]
    KeyForeign {
        /// The label looked for.
        label: String,
    },
    /// The blob is damaged, was moved, or was made by another key. The HSM is well.
    #[error("a value sealed by the HSM is damaged or was moved")]
    Rejected,
    /// The blob names a key version that the seal configuration does not have.
    #[error("no seal key of version {version} is known")]
    KeyUnknown {
        /// As in the blob.
        version: u32,
    },
}

impl From<RandomError> for HsmError {
    fn from(error: RandomError) -> Self {
        Self::Unavailable {
            why: error.to_string(),
        }
    }
}

impl From<SealConfigError> for HsmError {
    fn from(error: SealConfigError) -> Self {
        Self::Misconfigured {
            why: error.to_string(),
        }
    }
}

/// How the connection to the HSM is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SealHealth {
    /// The first attempt to connect is running.
    Connecting,
    /// Waits for operators: see [`HsmError::Locked`].
    Locked,
    /// Logged in, and the cluster's keys are verified if they are known.
    Ok,
    /// Away or in trouble; it is being reconnected.
    Down {
        /// Since when.
        #[serde(skip, default = "Instant::now")]
        since: Instant,
        /// Why the last attempt failed.
        why: String,
    },
    /// See [`HsmError::PinRefused`].
    PinRefused {
        /// What to do about it.
        why: String,
    },
    /// See [`HsmError::Misconfigured`]; also when the cluster's key is missing, doubled or another one.
    Misconfigured {
        /// What does not fit.
        why: String,
    },
    /// Calls into the module do not return. It recovers when they do; else the process must be restarted.
    Stuck,
}

impl SealHealth {
    /// This state as the successor of `old`: an outage began when it began, whatever its latest reason is.
    pub(crate) fn keeping_outage_start(self, previous: &Self) -> Self {
        match (previous, self) {
            (Self::Down { since, .. }, Self::Down { why: reason, .. }) => Self::Down {
                since: *since,
                why: reason,
            },
            (_, next) => next,
        }
    }

    /// The error of a call that is refused because of this state; `None` when calls are let through.
    #[must_use]
    pub fn call_error(&self) -> Option<HsmError> {
        match self {
            Self::Ok => None,
            Self::Connecting => Some(HsmError::Unavailable {
                why: "the connection is being established".to_owned(),
            }),
            Self::Locked => Some(HsmError::Locked),
            Self::Down { why: reason, .. } => Some(HsmError::Unavailable { why: reason.clone() }),
            Self::PinRefused { why: reason } => Some(HsmError::PinRefused { why: reason.clone() }),
            Self::Misconfigured { why: reason } => Some(HsmError::Misconfigured { why: reason.clone() }),
            Self::Stuck => Some(HsmError::Unavailable {
                why: "calls into the PKCS#11 module do not return; restart this node if this persists"
                    .to_owned(),
            }),
        }
    }
}

impl fmt::Display for SealHealth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ok => f.write_str("ok"),
            Self::Connecting => f.write_str("connecting"),
            Self::Locked => f.write_str("the node is waiting for unseal keys"),
            Self::Down { since, why: reason } => {
                write!(
                    f,
                    "not available for {} s: {reason}",
                    since.elapsed().as_secs()
                )
            }
            Self::PinRefused { why: reason } => write!(f, "the PIN is not tried: {reason}"),
            Self::Misconfigured { why: reason } => write!(f, "misconfigured: {reason}"),
            Self::Stuck => f.write_str(
                "calls into the PKCS#11 module do not return; restart this node if this persists",
            ),
        }
    }
}

/// What a failure inside the module calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pkcs11ErrorClass {
    /// The module calls the data wrong. So does one with another key or a broken secure channel: the canary decides.
    Data,
    /// Either the data or the HSM: the canary decides.
    Ambiguous,
    /// A new session may do.
    Session,
    /// The login is gone.
    Login,
    /// Reconnect with back-off.
    Device,
    /// The PIN: never again without an operator.
    Pin,
    /// Configuration or key do not fit; the operator may fix the HSM, so keep looking, slowly.
    Config,
}

/// Why a step inside the module failed.
#[derive(Debug)]
pub(crate) enum HsmFault {
    /// The module's or its wrapper's answer, to be classified.
    Module(Pkcs11Error),
    /// Decided already.
    Final(HsmError),
}

impl From<Pkcs11Error> for HsmFault {
    fn from(error: Pkcs11Error) -> Self {
        Self::Module(error)
    }
}

impl From<HsmError> for HsmFault {
    fn from(error: HsmError) -> Self {
        Self::Final(error)
    }
}

impl From<RandomError> for HsmFault {
    fn from(error: RandomError) -> Self {
        Self::Final(error.into())
    }
}

impl From<SealConfigError> for HsmFault {
    fn from(error: SealConfigError) -> Self {
        Self::Final(error.into())
    }
}

/// Short form for messages: `DeviceError@Encrypt`. The wrapper's own `Display` is a paragraph of the specification.
pub(crate) fn describe_pkcs11_error(error: &Pkcs11Error) -> String {
    match error {
        Pkcs11Error::Pkcs11(rv, function) => format!("{rv:?}@{function:?}"),
        Pkcs11Error::LibraryLoading(error) => error.to_string(),
        Pkcs11Error::NotSupported
        | Pkcs11Error::TryFromInt(_)
        | Pkcs11Error::TryFromSlice(_)
        | Pkcs11Error::ParseInt(_)
        | Pkcs11Error::Utf8(_)
        | Pkcs11Error::NulError(_)
        | Pkcs11Error::NullFunctionPointer
        | Pkcs11Error::MissingSymbol(_)
        | Pkcs11Error::InvalidValue
        | Pkcs11Error::PinNotSet => format!("{error:?}"),
    }
}

pub(crate) fn classify(error: &Pkcs11Error) -> Pkcs11ErrorClass {
    match error {
        Pkcs11Error::Pkcs11(rv, _) => classify_return_code(*rv),
        Pkcs11Error::LibraryLoading(_)
        | Pkcs11Error::NotSupported
        | Pkcs11Error::NullFunctionPointer
        | Pkcs11Error::MissingSymbol(_) => Pkcs11ErrorClass::Config,
        // The module answered something that cannot be: it is not well.
        Pkcs11Error::TryFromInt(_)
        | Pkcs11Error::TryFromSlice(_)
        | Pkcs11Error::ParseInt(_)
        | Pkcs11Error::Utf8(_)
        | Pkcs11Error::NulError(_)
        | Pkcs11Error::InvalidValue
        | Pkcs11Error::PinNotSet => Pkcs11ErrorClass::Device,
    }
}

/// `CKR_AEAD_DECRYPT_FAILED` of PKCS#11 3.0, which the wrapper does not name.
const AEAD_DECRYPT_FAILED: std::ffi::c_ulong = 0x42;

/// Every return code and why it has its class. Source: measured on SoftHSM, kryoptic, tpm2-pkcs11, opencryptoki and
/// p11-kit; PKCS#11 3.1 §5.1.
fn classify_return_code(rv: RvError) -> Pkcs11ErrorClass {
    use RvError as R;
    match rv {
        // What a damaged blob is answered with by modules that tell it apart.
        R::EncryptedDataInvalid
        | R::EncryptedDataLenRange
        | R::SignatureInvalid
        | R::SignatureLenRange
        | R::DataInvalid
        | R::DataLenRange
        | R::WrappedKeyInvalid
        | R::WrappedKeyLenRange
        | R::UnknownErrorCode(AEAD_DECRYPT_FAILED) => Pkcs11ErrorClass::Data,
        // SoftHSM answers a bad tag or bad padding so, and every module a broken device.
        R::GeneralError | R::FunctionFailed => Pkcs11ErrorClass::Ambiguous,
        // Session or handles are gone; SoftHSM answers so when its directory is away, too.
        R::SessionHandleInvalid
        | R::SessionClosed
        | R::SessionCount
        | R::ObjectHandleInvalid
        | R::KeyHandleInvalid
        | R::WrappingKeyHandleInvalid
        | R::UnwrappingKeyHandleInvalid
        | R::OperationActive
        | R::OperationNotInitialized => Pkcs11ErrorClass::Session,
        R::UserNotLoggedIn => Pkcs11ErrorClass::Login,
        // The device, the token or the library's state.
        R::DeviceError
        | R::DeviceMemory
        | R::DeviceRemoved
        | R::TokenNotPresent
        | R::TokenNotRecognized
        | R::HostMemory
        | R::SlotIdInvalid
        | R::CryptokiNotInitialized
        | R::CryptokiAlreadyInitialized
        | R::MutexBad
        | R::MutexNotLocked
        | R::FipsSelfTestFailed
        | R::LibraryLoadFailed
        | R::FunctionCanceled
        | R::Cancel
        | R::RandomNoRng
        | R::RandomSeedNotSupported
        | R::BufferTooSmall
        | R::NoEvent
        | R::SavedStateInvalid
        | R::StateUnsaveable
        | R::InformationSensitive
        | R::ExceededMaxIterations
        // Transient on SoftHSM while another process logs in.
        | R::UserPinNotInitialized
        // Logins of others in this process: reconnecting starts over.
        | R::UserAnotherAlreadyLoggedIn
        | R::UserAlreadyLoggedIn
        | R::UserTooManyTypes
        | R::SessionExists
        | R::SessionReadOnlyExists
        | R::SessionReadWriteSoExists
        | R::SessionParallelNotSupported
        | R::FunctionNotParallel
        | R::KeyNotNeeded
        | R::KeyChanged
        | R::KeyNeeded
        | R::KeyIndigestible
        // Codes nobody outside the vendor knows: treat the device as not well.
        | R::VendorDefined(_)
        | R::UnknownErrorCode(_) => Pkcs11ErrorClass::Device,
        // Any of these at a login counts, or may count, as a try.
        R::PinIncorrect
        | R::PinInvalid
        | R::PinLenRange
        | R::PinExpired
        | R::PinLocked
        | R::PinTooWeak
        | R::NewPinMode
        | R::NextOtp => Pkcs11ErrorClass::Pin,
        // The token cannot do it, or the key may not be used so.
        R::MechanismInvalid
        | R::MechanismParamInvalid
        | R::KeyTypeInconsistent
        | R::KeyFunctionNotPermitted
        | R::KeySizeRange
        | R::KeyNotWrappable
        | R::KeyUnextractable
        | R::WrappingKeySizeRange
        | R::WrappingKeyTypeInconsistent
        | R::UnwrappingKeySizeRange
        | R::UnwrappingKeyTypeInconsistent
        | R::ArgumentsBad
        | R::TemplateIncomplete
        | R::TemplateInconsistent
        | R::AttributeReadOnly
        | R::AttributeSensitive
        | R::AttributeTypeInvalid
        | R::AttributeValueInvalid
        | R::ActionProhibited
        | R::CurveNotSupported
        | R::DomainParamsInvalid
        | R::PublicKeyInvalid
        | R::FunctionNotSupported
        | R::FunctionRejected
        | R::UserTypeInvalid
        | R::SessionReadOnly
        | R::TokenWriteProtected
        | R::NeedToCreateThreads
        | R::CantLock => Pkcs11ErrorClass::Config,
    }
}

impl HsmError {
    /// Whether the HSM works, and does not show the key.
    pub(crate) fn is_key_absent(&self) -> bool {
        matches!(self, Self::KeyMissing { .. } | Self::KeyForeign { .. })
    }
}

pub(crate) fn misconfigured(reason: impl Into<String>) -> HsmError {
    HsmError::Misconfigured { why: reason.into() }
}

pub(crate) fn unavailable(reason: impl Into<String>) -> HsmError {
    HsmError::Unavailable { why: reason.into() }
}

/// Sorts a fault outside of any request.
pub(crate) fn into_hsm_error(fault: HsmFault) -> HsmError {
    match fault {
        HsmFault::Final(error) => error,
        HsmFault::Module(error) => match classify(&error) {
            Pkcs11ErrorClass::Config => misconfigured(describe_pkcs11_error(&error)),
            Pkcs11ErrorClass::Pin => HsmError::PinRefused {
                why: describe_pkcs11_error(&error),
            },
            Pkcs11ErrorClass::Data
            | Pkcs11ErrorClass::Ambiguous
            | Pkcs11ErrorClass::Session
            | Pkcs11ErrorClass::Login
            | Pkcs11ErrorClass::Device => unavailable(describe_pkcs11_error(&error)),
        },
    }
}

pub(crate) fn misconfigured_fault(reason: String) -> HsmFault {
    HsmFault::Final(HsmError::Misconfigured { why: reason })
}

pub(crate) fn shutting_down() -> HsmError {
    HsmError::Unavailable {
        why: "this node is shutting down".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use cryptoki::context::Function;

    use super::*;

    #[test]
    fn classes_of_the_codes_that_were_measured() {
        for (rv, want) in [
            (RvError::GeneralError, Pkcs11ErrorClass::Ambiguous),
            (RvError::EncryptedDataInvalid, Pkcs11ErrorClass::Data),
            (RvError::SignatureInvalid, Pkcs11ErrorClass::Data),
            (RvError::ObjectHandleInvalid, Pkcs11ErrorClass::Session),
            (RvError::UserNotLoggedIn, Pkcs11ErrorClass::Login),
            (RvError::UserPinNotInitialized, Pkcs11ErrorClass::Device),
            (RvError::DeviceMemory, Pkcs11ErrorClass::Device),
            (
                RvError::VendorDefined(0x8000_0001),
                Pkcs11ErrorClass::Device,
            ),
            (RvError::PinIncorrect, Pkcs11ErrorClass::Pin),
            (RvError::KeyFunctionNotPermitted, Pkcs11ErrorClass::Config),
        ] {
            let error = Pkcs11Error::Pkcs11(rv, Function::Encrypt);
            assert_eq!(classify(&error), want, "{rv:?}");
        }
    }

    #[test]
    fn texts_are_short_and_say_what_to_do() {
        let error = Pkcs11Error::Pkcs11(RvError::DeviceError, Function::Encrypt);
        assert_eq!(describe_pkcs11_error(&error), "DeviceError@Encrypt");
        assert_eq!(SealHealth::Ok.call_error(), None);
        for health in [SealHealth::Connecting, SealHealth::Stuck] {
            assert!(matches!(
                health.call_error(),
                Some(HsmError::Unavailable { .. })
            ));
        }
    }
}

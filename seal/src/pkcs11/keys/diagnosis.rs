//! Keeps the facts about a fault that an [`HsmError`] has only in its message.

use cryptoki::{
    context::Function,
    error::{Error as Pkcs11Error, RvError},
};

use crate::error::{HsmError, HsmFault, Pkcs11ErrorClass, classify};

/// What a fault says about its cause.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Diagnosis {
    /// Whether its code can mean both that a feature is missing and that the HSM is failing.
    pub(crate) has_ambiguous_code: bool,
    /// Whether it comes from C_GenerateKey, C_GenerateKeyPair, a write-protected token or a
    /// generated HMAC key that the token does not accept.
    pub(crate) is_failed_generation: bool,
    /// Whether an RSA key exists, and might work with another OAEP hash.
    pub(crate) may_need_other_hash: bool,
}

impl Diagnosis {
    pub(crate) fn of(fault: &HsmFault) -> Self {
        let HsmFault::Module(error @ Pkcs11Error::Pkcs11(code, function)) = fault else {
            return Self::default();
        };
        Self {
            has_ambiguous_code: classify(error) == Pkcs11ErrorClass::Ambiguous
                || matches!(code, RvError::VendorDefined(_)),
            is_failed_generation: matches!(code, RvError::TokenWriteProtected)
                || matches!(function, Function::GenerateKey | Function::GenerateKeyPair),
            may_need_other_hash: false,
        }
    }

    /// Returns the diagnosis of an error that reports both faults.
    pub(crate) fn merge(self, other: Self) -> Self {
        Self {
            has_ambiguous_code: self.has_ambiguous_code || other.has_ambiguous_code,
            is_failed_generation: self.is_failed_generation || other.is_failed_generation,
            may_need_other_hash: self.may_need_other_hash || other.may_need_other_hash,
        }
    }
}

/// A fault, with the diagnosis of the faults that it reports.
pub(crate) struct DiagnosedFault {
    pub(crate) fault: HsmFault,
    pub(crate) diagnosis: Diagnosis,
}

impl From<HsmFault> for DiagnosedFault {
    fn from(fault: HsmFault) -> Self {
        let diagnosis = Diagnosis::of(&fault);
        Self { fault, diagnosis }
    }
}

impl From<DiagnosedFault> for HsmFault {
    fn from(diagnosed: DiagnosedFault) -> Self {
        diagnosed.fault
    }
}

impl DiagnosedFault {
    pub(crate) fn new(error: HsmError, diagnosis: Diagnosis) -> Self {
        let fault = error.into();
        Self { fault, diagnosis }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::misconfigured_fault;

    #[test]
    fn the_code_and_the_function_decide_and_a_message_does_not() {
        let module = |code, function| HsmFault::Module(Pkcs11Error::Pkcs11(code, function));
        let text = "the key labeled `GeneralError@GenerateKey`".to_owned();
        for (fault, expected) in [
            (
                module(RvError::GeneralError, Function::GenerateKey),
                (true, true),
            ),
            (
                module(RvError::VendorDefined(1), Function::Encrypt),
                (true, false),
            ),
            (
                module(RvError::DeviceError, Function::GenerateKeyPair),
                (false, true),
            ),
            (
                module(RvError::TokenWriteProtected, Function::OpenSession),
                (false, true),
            ),
            (misconfigured_fault(text), (false, false)),
        ] {
            let found = Diagnosis::of(&fault);
            let found = (found.has_ambiguous_code, found.is_failed_generation);
            assert_eq!(found, expected, "{fault:?}");
        }
    }
}

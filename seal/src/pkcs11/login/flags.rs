//! What a token's flags say about wrong PINs.

use cryptoki::slot::TokenInfo;

/// Manufacturers whose tokens were tested to set `CKF_USER_PIN_COUNT_LOW` at the first wrong PIN.
const COUNTING_MANUFACTURERS: [&str; 1] = ["SoftHSM project"];

/// The state of the user PIN, as the token's flags report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PinFlags {
    /// No flag is set, but some tokens never set one.
    Good,
    /// No flag is set, on a token that is known to set them.
    NoneCounted,
    /// The operator has set `ignore_pin_flags`.
    Ignored,
    /// A wrong PIN was entered since the last successful login.
    CountLow,
    /// One more wrong PIN locks the token.
    FinalTry,
    Locked,
}

impl PinFlags {
    pub(crate) fn from_token_info(info: &TokenInfo) -> Self {
        if info.user_pin_locked() {
            Self::Locked
        } else if info.user_pin_final_try() {
            Self::FinalTry
        } else if info.user_pin_count_low() {
            Self::CountLow
        } else if COUNTING_MANUFACTURERS.contains(&info.manufacturer_id()) {
            Self::NoneCounted
        } else {
            Self::Good
        }
    }
}

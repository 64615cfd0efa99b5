//! The fields beside `data`: the lease, the wrapping token, and the outcome of a login.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::nullable::null_as_default;

/// The JSON object around a response's `data`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct ResponseEnvelope<'a> {
    pub(crate) lease_id: &'a str,
    pub(crate) lease_duration: u64,
    #[serde(borrow, deserialize_with = "null_as_default")]
    pub(crate) wrap_info: WrapInfo<'a>,
    #[serde(borrow, deserialize_with = "null_as_default")]
    pub(crate) auth: LoginAuth<'a>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct WrapInfo<'a> {
    pub(crate) token: &'a str,
}

/// The outcome of a login. One that still needs MFA has no token.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct LoginAuth<'a> {
    pub(crate) client_token: &'a str,
    pub(crate) lease_duration: u64,
    pub(crate) token_type: &'a str,
    #[serde(borrow)]
    pub(crate) mfa_requirement: Option<MfaRequirement<'a>>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MfaRequirement<'a> {
    pub(crate) mfa_request_id: &'a str,
    pub(crate) mfa_constraints: BTreeMap<String, MfaConstraint>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MfaConstraint {
    /// Any one of these methods satisfies the constraint.
    pub(crate) any: Vec<MfaMethod>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct MfaMethod {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) uses_passcode: bool,
}

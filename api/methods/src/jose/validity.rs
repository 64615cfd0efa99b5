//! Validates a token's issuer, subject, audience and times (RFC 7519, section 4.1), with Vault's
//! leeways and error messages.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The validity period that is assumed for a token without `exp`, or without both `nbf` and `iat`.
const DEFAULT_LEEWAY_SECONDS: i64 = 150;
/// Tolerated difference between this server's clock and the issuer's.
const DEFAULT_CLOCK_SKEW_SECONDS: i64 = 60;

/// Tolerances of the time checks, in seconds. 0 uses the default, and a negative value allows none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JwtLeeways {
    pub(crate) expiration: i64,
    pub(crate) not_before: i64,
    pub(crate) clock_skew: i64,
}

/// The claims that a token must have.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ExpectedClaims<'a> {
    /// Empty accepts any issuer.
    pub(crate) issuer: &'a str,
    /// Empty accepts any subject.
    pub(crate) subject: &'a str,
    /// The token must have one of these audiences. Empty accepts any.
    pub(crate) audiences: &'a [String],
    pub(crate) leeways: JwtLeeways,
    /// Accepts a token without `iat`, `nbf` and `exp`, such as a legacy Kubernetes token.
    pub(crate) allows_missing_time_claims: bool,
}

/// The values of the `aud` claim, which is a string or a list of strings.
pub(crate) fn audiences(claims: &Value) -> Vec<&str> {
    match claims.get("aud") {
        Some(Value::Array(values)) => values.iter().filter_map(Value::as_str).collect(),
        Some(value) => value.as_str().into_iter().collect(),
        None => Vec::new(),
    }
}

/// Validates `claims` at `now`, which is in seconds since the Unix epoch.
pub(crate) fn validate_claims(
    claims: &Value,
    expected: ExpectedClaims<'_>,
    now: u64,
) -> Result<(), &'static str> {
    let claim_matches =
        |name, required: &str| required.is_empty() || claims.get(name) == Some(&required.into());
    if !claim_matches("iss", expected.issuer) {
        return Err("invalid issuer (iss) claim");
    }
    if !claim_matches("sub", expected.subject) {
        return Err("invalid subject (sub) claim");
    }

    let is_string_or_absent = |name| {
        claims
            .get(name)
            .is_none_or(|value| value.is_string() || value.is_null())
    };
    if !["iss", "sub", "jti"].into_iter().all(is_string_or_absent) {
        return Err("invalid iss, sub or jti claim: expected a string");
    }

    // A malformed `aud` would otherwise pass as a token without an audience.
    let is_wellformed = claims
        .get("aud")
        .is_none_or(|audience| match audience.as_array() {
            Some(values) => values.iter().all(Value::is_string),
            None => audience.is_string(),
        });
    if !is_wellformed {
        return Err("invalid audience (aud) claim: expected a string or a list of strings");
    }
    let token_audiences = audiences(claims);
    let is_in_token = |required: &String| token_audiences.contains(&required.as_str());
    if !expected.audiences.is_empty() && !expected.audiences.iter().any(is_in_token) {
        return Err(
            "invalid audience (aud) claim: audience claim does not match any expected audience",
        );
    }

    let Some(period) = validity_period(claims, expected.leeways)? else {
        if expected.allows_missing_time_claims {
            return Ok(());
        }
        return Err("the token has none of the claims iat, nbf and exp");
    };
    let skew = leeway_or_default(expected.leeways.clock_skew, DEFAULT_CLOCK_SKEW_SECONDS);
    let now = i64::try_from(now).unwrap_or(i64::MAX);
    if now.saturating_add(skew) < period.not_before {
        return Err("invalid not before (nbf) claim: token not yet valid");
    }
    if now.saturating_sub(skew) > period.expires {
        return Err("invalid expiration time (exp) claim: token is expired");
    }
    if now.saturating_add(skew) < period.issued {
        return Err("the token's iat claim says that it was issued in the future");
    }
    Ok(())
}

fn leeway_or_default(leeway: i64, default: i64) -> i64 {
    if leeway == 0 { default } else { leeway.max(0) }
}

/// A token's times, in seconds since the Unix epoch.
struct ValidityPeriod {
    not_before: i64,
    expires: i64,
    /// 0 if the token has no `iat`.
    issued: i64,
}

/// Reads the token's times, and derives a missing `nbf` or `exp` from the others. `None` if it has
/// none of the three.
fn validity_period(
    claims: &Value,
    leeways: JwtLeeways,
) -> Result<Option<ValidityPeriod>, &'static str> {
    let mut not_before = numeric_date(claims, "nbf")?;
    let mut expires = numeric_date(claims, "exp")?;
    let issued = numeric_date(claims, "iat")?;
    if (not_before, expires, issued) == (0, 0, 0) {
        return Ok(None);
    }

    if expires == 0 {
        expires = issued.max(not_before).saturating_add(leeway_or_default(
            leeways.expiration,
            DEFAULT_LEEWAY_SECONDS,
        ));
    }
    if not_before == 0 {
        not_before = match issued {
            0 => expires.saturating_sub(leeway_or_default(
                leeways.not_before,
                DEFAULT_LEEWAY_SECONDS,
            )),
            issued => issued,
        };
    }
    Ok(Some(ValidityPeriod {
        not_before,
        expires,
        issued,
    }))
}

/// Reads a `NumericDate` claim, dropping any fraction. Returns 0 if the claim is absent.
fn numeric_date(claims: &Value, name: &str) -> Result<i64, &'static str> {
    match claims.get(name) {
        None | Some(Value::Null) => Ok(0),
        Some(date) => {
            #[expect(clippy::cast_possible_truncation, reason = "its range is checked")]
            let truncate = |date: f64| (date.abs() < 9e18).then_some(date as i64);
            let date = date.as_i64().or_else(|| date.as_f64().and_then(truncate));
            date.ok_or("invalid exp, nbf or iat claim: expected a number")
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The expected results are those of OpenBao 2.7.2.
    #[test]
    fn time_claims_are_checked_with_their_leeways() {
        let default_leeways = JwtLeeways::default();
        let none = JwtLeeways {
            expiration: -1,
            not_before: -1,
            clock_skew: -1,
        };
        let (early, late) = ("not yet valid", "is expired");
        for (claims, leeways, want) in [
            (json!({"iat": 1000, "exp": 1100}), default_leeways, ""),
            (json!({"exp": 940}), default_leeways, ""),
            (json!({"exp": 939}), default_leeways, late),
            (json!({"exp": 999}), none, late),
            (json!({"exp": 1000.5}), none, ""),
            (json!({"exp": 1100}), default_leeways, ""),
            (json!({"exp": 1211}), default_leeways, early),
            (json!({"iat": 790}), default_leeways, ""),
            (json!({"iat": 789}), default_leeways, late),
            (json!({"iat": 999}), none, late),
            (json!({"nbf": 1060, "exp": 2000}), default_leeways, ""),
            (json!({"nbf": 1061, "exp": 2000}), default_leeways, early),
            (
                json!({"nbf": 1, "iat": 1061, "exp": 2000}),
                default_leeways,
                "issued in the future",
            ),
            (json!({}), default_leeways, "none of the claims"),
            (json!({"exp": "2000"}), default_leeways, "expected a number"),
            (json!({"exp": 1e300}), none, "expected a number"),
        ] {
            let expected = ExpectedClaims {
                leeways,
                ..ExpectedClaims::default()
            };
            let got = validate_claims(&claims, expected, 1000)
                .err()
                .unwrap_or_default();
            assert!(
                got.contains(want) && got.is_empty() == want.is_empty(),
                "{claims}: {got}"
            );
        }
        let undated = ExpectedClaims {
            allows_missing_time_claims: true,
            ..ExpectedClaims::default()
        };
        assert_eq!(validate_claims(&json!({}), undated, 1000), Ok(()));
    }

    #[test]
    fn the_expected_claims_are_checked() {
        let audiences = ["a".to_owned(), "b".to_owned()];
        let expected = ExpectedClaims {
            issuer: "me",
            subject: "bob",
            audiences: &audiences,
            allows_missing_time_claims: true,
            ..ExpectedClaims::default()
        };
        for (claims, want) in [
            (json!({"iss": "me", "sub": "bob", "aud": "b"}), true),
            (json!({"iss": "me", "sub": "bob", "aud": ["x", "a"]}), true),
            (json!({"iss": "me", "sub": "bob", "aud": ["x"]}), false),
            (json!({"iss": "me", "sub": "bob", "aud": []}), false),
            (json!({"iss": "me", "sub": "bob"}), false),
            (json!({"iss": "me", "aud": "a"}), false),
            (json!({"sub": "bob", "aud": "a"}), false),
            (
                json!({"iss": "me", "sub": "bob", "aud": "a", "jti": 1}),
                false,
            ),
            (json!({"iss": ["me"], "sub": "bob", "aud": "a"}), false),
        ] {
            assert_eq!(
                validate_claims(&claims, expected, 0).is_ok(),
                want,
                "{claims}"
            );
        }
    }
}

//! Roles: which tokens they are for, and what those get.

use std::{collections::BTreeSet, fmt, time::Duration};

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, de::Visitor};
use serde_json::{Map, Value};
use strongroom_kit::{
    Answer, Change, Cx, Data, Failure, Kept, Name, Seconds, duration, fields::Texts,
    settings::normalize_policies, with_token_settings,
};

use super::claims;
use crate::jose::validity::Leeways;

/// Seconds with a sign, which can be written as a duration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Leeway(i64);

impl<'de> Deserialize<'de> for Leeway {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Signed;
        impl Visitor<'_> for Signed {
            type Value = Leeway;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("seconds, or a duration such as 1m30s; -1 for none")
            }

            fn visit_i64<E>(self, seconds: i64) -> Result<Leeway, E> {
                Ok(Leeway(seconds))
            }

            fn visit_u64<E: serde::de::Error>(self, seconds: u64) -> Result<Leeway, E> {
                i64::try_from(seconds).map(Leeway).map_err(E::custom)
            }

            fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Leeway, E> {
                let (sign, text) = match text.trim().strip_prefix('-') {
                    Some(text) => (-1, text),
                    None => (1, text.trim()),
                };
                let seconds = if text.is_empty() {
                    Some(0)
                } else {
                    duration::parse(text)
                };
                let seconds = seconds.and_then(|seconds| i64::try_from(seconds).ok());
                let seconds = seconds.ok_or_else(|| E::custom("no duration"))?;
                Ok(Leeway(sign * seconds))
            }
        }
        deserializer.deserialize_any(Signed)
    }
}

with_token_settings! {
    /// Settings of a role.
    #[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Where browsers may be sent back to after the identity provider; on this machine with any port.
        pub(crate) allowed_redirect_uris: Vec<String>,
        /// Whom tokens must be meant for (`aud`): one of these.
        pub(crate) bound_audiences: Vec<String>,
        /// Older name of `token_bound_cidrs`.
        #[serde(skip_serializing_if = "Option::is_none")]
        bound_cidrs: Option<Vec<String>>,
        /// Claims by name or JSON pointer, and the values of which they must have one.
        pub(crate) bound_claims: Map<String, Value>,
        /// How the values are compared: `string`, or `glob`, where `*` stands for anything.
        pub(crate) bound_claims_type: String,
        /// Whom tokens must be about (`sub`).
        pub(crate) bound_subject: String,
        /// How the answer of the identity provider gets here: `client` through who logs in, `device` by asking for it.
        pub(crate) callback_mode: String,
        /// Claims by name or JSON pointer, and the names that they get in the metadata.
        pub(crate) claim_mappings: Texts,
        /// Seconds that clocks may differ; 0: 60, -1: none.
        #[schemars(with = "i64")]
        clock_skew_leeway: Leeway,
        /// Seconds for which a token without an end is valid; 0: 150, -1: none.
        #[schemars(with = "i64")]
        expiration_leeway: Leeway,
        /// The claim with the names of groups.
        pub(crate) groups_claim: String,
        /// Seconds since people have given the identity provider their password, at most; 0: any.
        pub(crate) max_age: Seconds,
        /// Older name of `token_max_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        max_ttl: Option<Seconds>,
        /// Seconds for which a token that only says its end was valid before; 0: 150, -1: none.
        #[schemars(with = "i64")]
        not_before_leeway: Leeway,
        /// Older name of `token_num_uses`.
        #[serde(skip_serializing_if = "Option::is_none")]
        num_uses: Option<u64>,
        /// What of the identity provider's answer is put into the metadata: `access_token`, `id_token`, `refresh_token`.
        pub(crate) oauth2_metadata: Vec<String>,
        /// What to ask the identity provider for besides `openid`.
        pub(crate) oidc_scopes: Vec<String>,
        /// Older name of `token_period`.
        #[serde(skip_serializing_if = "Option::is_none")]
        period: Option<Seconds>,
        /// Older name of `token_policies`.
        #[serde(skip_serializing_if = "Option::is_none")]
        policies: Option<Vec<String>>,
        /// `jwt` for tokens that programs have, `oidc` for people who log in at an identity provider.
        pub(crate) role_type: String,
        /// Older name of `token_ttl`.
        #[serde(skip_serializing_if = "Option::is_none")]
        ttl: Option<Seconds>,
        /// The claim that says who it is.
        pub(crate) user_claim: String,
        /// Whether `user_claim` is a JSON pointer.
        pub(crate) user_claim_json_pointer: bool,
        /// Taken and shown. Claims are never logged.
        verbose_oidc_logging: bool,
    }
}

/// A role as it is stored.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Role(pub(crate) Settings);

impl Kept for Role {
    const FOLDER: &str = "role";
}

impl Settings {
    fn new() -> Self {
        let word = str::to_owned;
        Self {
            bound_claims_type: word("string"),
            callback_mode: word("client"),
            role_type: word("oidc"),
            ..Self::default()
        }
    }

    pub(super) fn leeways(&self) -> Leeways {
        Leeways {
            expiration: self.expiration_leeway.0,
            not_before: self.not_before_leeway.0,
            clock_skew: self.clock_skew_leeway.0,
        }
    }

    /// Finds what cannot be, in Vault's words.
    fn check(&self) -> Result<(), Failure> {
        let one_of = |name: &str, value: &str, all: &[&str]| {
            let wrong = || Failure::BadRequest(format!("invalid '{name}': {value}"));
            all.contains(&value).then_some(()).ok_or_else(wrong)
        };
        one_of("role_type", &self.role_type, &["jwt", "oidc"])?;
        one_of(
            "bound_claims_type",
            &self.bound_claims_type,
            &["string", "glob"],
        )?;
        one_of("callback_mode", &self.callback_mode, &["client", "device"])?;
        claims::check_bound(&self.bound_claims, self.bound_claims_type == "glob")
            .map_err(Failure::BadRequest)?;
        let mut targets = BTreeSet::from(["role"]);
        for target in self.claim_mappings.values() {
            if !targets.insert(target) {
                return Err(Failure::BadRequest(match target.as_str() {
                    "role" => {
                        "metadata key \"role\" is reserved and may not be a mapping destination"
                            .to_owned()
                    }
                    _ => format!("multiple keys are mapped to metadata key {target:?}"),
                }));
            }
        }
        let known = ["access_token", "id_token", "refresh_token"];
        let mut wanted = self.oauth2_metadata.iter();
        if let Some(other) = wanted.find(|name| !known.contains(&name.as_str())) {
            return Err(Failure::BadRequest(format!(
                "Unrecognized oauth2 metadata name {other}"
            )));
        }
        let is_bound = !self.bound_audiences.is_empty()
            || !self.token_bound_cidrs.is_empty()
            || !self.bound_subject.is_empty()
            || !self.bound_claims.is_empty();
        let is_for_people = self.role_type == "oidc";
        if self.user_claim.is_empty() {
            Err(Failure::bad("a user claim must be defined on the role"))
        } else if is_for_people
            && self.allowed_redirect_uris.is_empty()
            && self.callback_mode != "device"
        {
            Err(Failure::bad(
                "'allowed_redirect_uris' must be set if 'role_type' is 'oidc' or unspecified.",
            ))
        } else if !is_for_people && !is_bound {
            Err(Failure::bad(
                "must have at least one bound constraint when creating/updating a role",
            ))
        } else {
            Ok(())
        }
    }
}

/// The role of this name, in whatever case it is written.
pub(super) async fn find(cx: Cx<'_>, name: &str) -> Result<Option<Settings>, Failure> {
    let role = cx.store.get::<Role>(&name.to_lowercase()).await?;
    Ok(role.map(|Role(settings)| settings))
}

pub(super) async fn exists(cx: Cx<'_>, Name { name }: Name) -> Result<bool, Failure> {
    Ok(find(cx, &name).await?.is_some())
}

pub(super) async fn show(cx: Cx<'_>, Name { name }: Name) -> Result<Data<Settings>, Failure> {
    let role = find(cx, &name).await?;
    role.map(Data).ok_or(Failure::NotFound)
}

pub(super) async fn remove(cx: Cx<'_>, Name { name }: Name) -> Result<(), Failure> {
    cx.store.remove::<Role>(&name.to_lowercase());
    Ok(())
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let old = find(cx, &change.name).await?;
    let mut role = change.onto(Some(old.unwrap_or_else(Settings::new)))?;
    role.policies.iter_mut().for_each(normalize_policies);
    renamed!(change, role: policies token_policies, num_uses token_num_uses, ttl token_ttl, max_ttl token_max_ttl,
        period token_period, bound_cidrs token_bound_cidrs);
    role.settle_at(cx.store.feature_level())?;
    if let Some(older) = &mut role.bound_cidrs {
        older.clone_from(&role.token_bound_cidrs);
    }
    role.check()?;
    let longest = cx.request.mount.max_lease_ttl;
    if role.token_period.0 > longest {
        let go = |seconds| duration::go(Duration::from_secs(seconds));
        return Err(Failure::BadRequest(format!(
            "'period' of '{:?}' is greater than the backend's maximum lease TTL of '{:?}'",
            go(role.token_period.0),
            go(longest)
        )));
    }
    let mut answer = Answer::default();
    if role.token_max_ttl.0 > longest {
        answer = answer.warn(
            "token max ttl is greater than the system or backend mount's maximum TTL value; issued tokens' max TTL value will be truncated",
        );
    }
    if role.verbose_oidc_logging {
        answer = answer.warn("verbose_oidc_logging changes nothing: what identity providers say of people is never logged");
    }
    cx.store.put(&change.name.to_lowercase(), &Role(role))?;
    Ok(answer)
}

//! The endpoints that initialize a cluster, or join a node to one.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strongroom_kit::{
    Endpoint, Failure, Params, Placement, PlainJson, feature::MAX_LEVEL, fields::RawField, read,
    write,
};
use strongroom_responses::seal::InitResponse;

use super::shares::{rekey::encrypt_shares_with_pgp, validate_shamir_config};
use crate::{
    message::pgp::PgpKey,
    ports::{ExtendedInitRequest, InitRequest, JoinRequest, ShamirConfig},
    state::key_holders,
    sys::{Sys, SysContext},
};

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    use Placement::ThisNode;
    vec![
        read ("init",              read_init_status, "Returns whether the cluster is initialized").unauthenticated().runs_on(ThisNode),
        write("init",              init,             "Initializes a new cluster, and returns its key shares and initial root token").unauthenticated().runs_on(ThisNode),
        write("init/self",         init,             "Initializes a new cluster with the `initialize` blocks of this node's configuration; returns no root token").unauthenticated().runs_on(ThisNode),
        write("storage/raft/join", join,             "Joins this node to an existing cluster").unauthenticated().runs_on(ThisNode),
    ]
}

/// `sys/init` status. `initializing` is present only while this node initializes a cluster. It has
/// the ID of that attempt, and other nodes check it before they initialize one themselves.
async fn read_init_status(cx: SysContext<'_>, (): ()) -> Result<PlainJson<Value>, Failure> {
    let lifecycle = cx.engine.node.lifecycle();
    let Some(initialized) = lifecycle.is_initialized().await else {
        let reason = "the node is starting and does not know yet whether it is initialized";
        return Err(Failure::Unavailable(reason.to_owned()));
    };
    // Read the attempt's ID after `initialized`. The ID stays set after a success, so an attempt
    // that succeeds between the two reads is still reported.
    let body = match lifecycle.initializing() {
        Some(attempt_id) if !initialized => {
            json!({ "initialized": initialized, "initializing": attempt_id })
        }
        Some(_) | None => json!({ "initialized": initialized }),
    };
    Ok(PlainJson(body))
}

/// The parameters of an initialization.
#[derive(JsonSchema)]
struct InitParams {
    #[serde(flatten)]
    request: InitRequest,
    #[serde(flatten)]
    holders: KeyHoldersField,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct KeyHoldersField {
    /// The names of the holders of the recovery or unseal key shares, in the order of the shares.
    key_holders: Vec<String>,
}

// `InitRequest` is released and cannot grow, and serde's `flatten` would not decode leniently.
impl Params for InitParams {
    type Fields = Self;

    fn take(fields: &[RawField<'_>], unknown: &mut Vec<String>) -> Result<Self, Failure> {
        let request = InitRequest::take(fields, unknown)?;
        unknown.retain(|name| name != "key_holders");
        let holders = KeyHoldersField::take(fields, &mut Vec::new())?;
        Ok(Self { request, holders })
    }
}

/// `sys/init` and `sys/init/self`. The key shares are returned once, and are not stored.
async fn init(cx: SysContext<'_>, params: InitParams) -> Result<PlainJson<InitResponse>, Failure> {
    let (names, params) = (params.holders.key_holders, params.request);
    let node = &cx.engine.node;
    let status = node.seal_status();
    let is_manual_unseal = !status.recovery_seal;
    validate_init(&params, &status.seal_type, is_manual_unseal).map_err(Failure::BadRequest)?;
    if status.initialized {
        return Err(Failure::BadRequest(
            "Vault is already initialized".to_owned(),
        ));
    }

    // Only one of the two is set.
    let shares = params.secret_shares.max(params.recovery_shares);
    let level = params.feature_level.unwrap_or(MAX_LEVEL);
    let key_holders = key_holders::parse_names(&names, shares.unwrap_or(0) as usize, level)?;

    // Parse all PGP keys first, so that an invalid one fails the request before any secret is
    // generated.
    let now_ms = cx.request.now_ms;
    let share_key_texts = if is_manual_unseal {
        &params.pgp_keys
    } else {
        &params.recovery_pgp_keys
    };
    let share_pgp_keys =
        PgpKey::from_texts(share_key_texts.as_deref().unwrap_or_default(), now_ms).await?;
    let root_token_pgp_key = match &params.root_token_pgp_key {
        Some(text) if !text.is_empty() => Some(PgpKey::from_text(text, now_ms).await?),
        Some(_) | None => None,
    };
    let break_glass_pgp_keys = params.break_glass_pgp_keys.as_deref().unwrap_or_default();
    let break_glass_pgp_keys = PgpKey::from_texts(break_glass_pgp_keys, now_ms).await?;

    let is_self_initialization = cx.request.path.starts_with("init/self");
    if is_self_initialization && root_token_pgp_key.is_some() {
        return Err(Failure::bad_request(
            "root_token_pgp_key does not apply: self-initialization returns no root token",
        ));
    }
    let request = ExtendedInitRequest {
        request: params,
        key_holders,
        is_self_initialization,
    };
    let result = node.lifecycle().init_with(request).await?;
    let warnings = node.lifecycle().init_warnings();
    let root_token = match root_token_pgp_key {
        Some(key) => BASE64
            .encode(key.encrypt(result.root_token.as_bytes())?)
            .into(),
        None => result.root_token.into(),
    };
    let keys = encrypt_shares_with_pgp(result.recovery_keys, &share_pgp_keys).await?;
    let keys = keys.iter().map(|key| key.as_slice());
    let base64 = keys.clone().map(|key| BASE64.encode(key).into()).collect();
    let hex = keys.map(|key| hex::encode(key).into()).collect();
    let break_glass =
        encrypt_shares_with_pgp(result.break_glass_keys, &break_glass_pgp_keys).await?;
    let break_glass_keys_base64 = break_glass
        .iter()
        .map(|key| BASE64.encode(key).into())
        .collect();

    Ok(PlainJson(if is_manual_unseal {
        InitResponse {
            keys: hex,
            keys_base64: base64,
            recovery_keys: None,
            recovery_keys_base64: None,
            break_glass_keys_base64,
            root_token,
            warnings,
        }
    } else {
        InitResponse {
            keys: Vec::new(),
            keys_base64: Vec::new(),
            recovery_keys: Some(hex),
            recovery_keys_base64: Some(base64),
            break_glass_keys_base64,
            root_token,
            warnings,
        }
    }))
}

#[derive(Serialize, JsonSchema)]
struct JoinResponse {
    /// Whether the node has joined the cluster.
    joined: bool,
}

async fn join(cx: SysContext<'_>, params: JoinRequest) -> Result<PlainJson<JoinResponse>, Failure> {
    let joined = cx.engine.node.lifecycle().join(params).await?;
    Ok(PlainJson(JoinResponse { joined }))
}

impl InitRequest {
    /// The number of shares and the threshold of the break-glass key. `None` if no such key is
    /// requested.
    ///
    /// # Errors
    /// A message for the client if the numbers are invalid.
    pub fn break_glass(&self) -> Result<Option<ShamirConfig>, String> {
        let shares = self.break_glass_shares.unwrap_or_default();
        let threshold = self.break_glass_threshold.unwrap_or_default();
        let pgp_key_count = self.break_glass_pgp_keys.as_ref().map_or(0, Vec::len);
        let checked = match (shares, threshold, pgp_key_count) {
            (0, 0, 0) => Ok(None),
            (_, 0 | 1, _) => {
                Err("threshold must be at least two, so that no single person can bypass the seal")
            }
            (_, _, 1..) if u32::try_from(pgp_key_count) != Ok(shares) => {
                Err("the number of PGP keys must equal the number of shares")
            }
            _ => validate_shamir_config(shares, threshold).map(Some),
        };
        checked.map_err(|reason| format!("invalid break-glass configuration: {reason}"))
    }
}

/// Validates the parameters of an initialization. Clients match on fragments of the error messages.
fn validate_init(
    params: &InitRequest,
    seal_type: &str,
    is_manual_unseal: bool,
) -> Result<(), String> {
    if params.break_glass()?.is_some() && is_manual_unseal {
        return Err(format!(
            "parameters break_glass_shares not applicable to seal type {seal_type}"
        ));
    }
    if params.break_glass()?.is_some()
        && let Some(reason) = strongroom_kit::fips::unapproved_message("a break-glass key (X25519)")
    {
        return Err(reason);
    }

    let is_set = |value: Option<u32>| value.unwrap_or(0) > 0;
    let has_keys = |keys: &Option<Vec<String>>| keys.as_ref().is_some_and(|keys| !keys.is_empty());
    let unseal_params = [
        ("secret_shares", is_set(params.secret_shares)),
        ("secret_threshold", is_set(params.secret_threshold)),
        ("pgp_keys", has_keys(&params.pgp_keys)),
    ];
    let recovery_params = [
        ("recovery_shares", is_set(params.recovery_shares)),
        ("recovery_threshold", is_set(params.recovery_threshold)),
        ("recovery_pgp_keys", has_keys(&params.recovery_pgp_keys)),
    ];
    let not_applicable: Vec<&str> = if is_manual_unseal {
        recovery_params
    } else {
        unseal_params
    }
    .into_iter()
    .filter_map(|(name, is_present)| is_present.then_some(name))
    .collect();
    if !not_applicable.is_empty() {
        let names = not_applicable.join(",");
        return Err(format!(
            "parameters {names} not applicable to seal type {seal_type}"
        ));
    }

    let (shares, threshold, pgp_keys, config_name) = if is_manual_unseal {
        let keys = &params.pgp_keys;
        (params.secret_shares, params.secret_threshold, keys, "seal")
    } else {
        (
            params.recovery_shares,
            params.recovery_threshold,
            &params.recovery_pgp_keys,
            "recovery",
        )
    };
    let invalid_config = |reason| format!("invalid {config_name} configuration: {reason}");
    let threshold = threshold.unwrap_or_default();
    // An explicit 0, unlike an omitted field, requests no recovery shares. They can be generated
    // later.
    let wants_no_shares = !is_manual_unseal && shares == Some(0) && threshold == 0;
    let shares = shares.unwrap_or_default();
    if !wants_no_shares {
        validate_shamir_config(shares, threshold).map_err(invalid_config)?;
    }

    let pgp_keys = pgp_keys.as_ref().map_or(0, Vec::len);
    if pgp_keys != 0 && u32::try_from(pgp_keys) != Ok(shares) {
        let reason = "the number of PGP keys must equal the number of shares";
        return Err(invalid_config(reason));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn init_parameters_for_auto_unseal_are_validated() {
        let recovery = "invalid recovery configuration: ";
        for (json, want) in [
            (r#"{"recovery_shares":5,"recovery_threshold":3}"#, ""),
            (
                r#"{"recovery_shares":1,"recovery_threshold":1,"stored_shares":1}"#,
                "",
            ),
            (r#"{"recovery_shares":255,"recovery_threshold":255}"#, ""),
            (
                r#"{"recovery_shares":5,"recovery_threshold":3,"secret_shares":0,"pgp_keys":[]}"#,
                "",
            ),
            (
                r#"{"secret_shares":5,"secret_threshold":3}"#,
                "parameters secret_shares,secret_threshold not applicable to seal type pkcs11",
            ),
            (
                r#"{"recovery_shares":1,"recovery_threshold":1,"pgp_keys":["x"]}"#,
                "parameters pgp_keys not applicable to seal type pkcs11",
            ),
            ("{}", "shares must be at least one"),
            (r#"{"recovery_shares":0}"#, ""),
            (r#"{"recovery_shares":1}"#, "threshold must be at least one"),
            (
                r#"{"recovery_shares":3,"recovery_threshold":1}"#,
                "threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"recovery_shares":3}"#,
                "threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"recovery_shares":1,"recovery_threshold":2}"#,
                "threshold cannot be larger than shares",
            ),
            (
                r#"{"recovery_shares":256,"recovery_threshold":3}"#,
                "shares must be less than 256",
            ),
            (
                r#"{"recovery_shares":2,"recovery_threshold":2,"recovery_pgp_keys":["k"]}"#,
                "the number of PGP keys must equal the number of shares",
            ),
        ] {
            let got = validate_init(&serde_json::from_str(json).unwrap(), "pkcs11", false);
            let got = got.err().unwrap_or_default();
            assert_eq!(got.strip_prefix(recovery).unwrap_or(&got), want, "{json}");
        }
    }

    /// The expected messages are those of OpenBao's `bao server` without a `seal` stanza.
    #[test]
    fn init_parameters_for_unseal_keys_are_validated_with_openbaos_messages() {
        for (json, want) in [
            (r#"{"secret_shares":5,"secret_threshold":3}"#, ""),
            (
                r#"{"secret_shares":3,"secret_threshold":2,"stored_shares":2}"#,
                "",
            ),
            (
                "{}",
                "invalid seal configuration: shares must be at least one",
            ),
            (
                r#"{"secret_shares":3,"secret_threshold":1}"#,
                "invalid seal configuration: threshold must be greater than one for multiple shares",
            ),
            (
                r#"{"secret_shares":1,"secret_threshold":2}"#,
                "invalid seal configuration: threshold cannot be larger than shares",
            ),
            (
                r#"{"secret_shares":300,"secret_threshold":2}"#,
                "invalid seal configuration: shares must be less than 256",
            ),
            (
                r#"{"secret_shares":3,"secret_threshold":2,"recovery_shares":3,"recovery_threshold":2}"#,
                "parameters recovery_shares,recovery_threshold not applicable to seal type shamir",
            ),
        ] {
            let got = validate_init(&serde_json::from_str(json).unwrap(), "shamir", true);
            assert_eq!(got.err().unwrap_or_default(), want, "{json}");
        }
    }
}

//! The types of credentials, and how they are generated.

use aws_lc_rs::{
    encoding::{AsDer, Pkcs8V1Der},
    rsa::{KeyPair, KeySize},
    signature::KeyPair as _,
};
use serde_json::Value;
use strongroom_kit::{Cx, Failure, Secret, cpu_pool, fields::StringMap, pem};

use crate::{details, driver_api::rejected, records::connection::DatabaseConnection};

/// The `credential_type` of [`CredentialType::RsaPrivateKey`], and the field that returns the key.
pub(crate) const RSA_PRIVATE_KEY: &str = "rsa_private_key";

/// A supported `credential_type`, with its number in the plugin protocol.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum CredentialType {
    Password = 0,
    RsaPrivateKey = 1,
}

impl CredentialType {
    /// Parses a role's `credential_type`, and rejects one that its connection does not support. Only
    /// an external plugin can declare more than passwords.
    pub(crate) fn supported_by(
        connection: &DatabaseConnection,
        name: &str,
    ) -> Result<Self, Failure> {
        let details = details::of_plugin(connection)?;
        let declared = details.get("supported_credential_types");
        let is_declared = match declared.and_then(Value::as_array) {
            Some(names) => names.iter().any(|declared| declared == name),
            None => name == "password",
        };
        match name {
            "password" if is_declared => Ok(Self::Password),
            RSA_PRIVATE_KEY if is_declared => Ok(Self::RsaPrivateKey),
            _ => Err(Failure::BadRequest(format!(
                "unsupported credential_type: {name:?}"
            ))),
        }
    }

    /// Generates a password, or a private key in PEM format, as a role's `credential_config` says.
    pub(crate) async fn generate(
        self,
        cx: Cx<'_>,
        config: &StringMap,
        connection: &DatabaseConnection,
    ) -> Result<Secret, Failure> {
        match self {
            Self::Password => generate_password(cx, config, connection).await,
            Self::RsaPrivateKey => generate_private_key(config).await,
        }
    }
}

/// Sets an empty `credential_type` to `password`, and rejects a type that Vault does not define.
pub(crate) fn normalize_credential_type(credential_type: &mut String) -> Result<(), Failure> {
    if credential_type.is_empty() {
        "password".clone_into(credential_type);
    }
    match credential_type.as_str() {
        "password" | RSA_PRIVATE_KEY | "client_certificate" => Ok(()),
        credential_type => Err(Failure::BadRequest(format!(
            "invalid credential_type {credential_type:?}"
        ))),
    }
}

/// Uses the role's password policy, or else the connection's.
async fn generate_password(
    cx: Cx<'_>,
    config: &StringMap,
    connection: &DatabaseConnection,
) -> Result<Secret, Failure> {
    let policy = config
        .get("password_policy")
        .filter(|policy| !policy.is_empty())
        .unwrap_or(&connection.password_policy);
    let password = cx.store.generate_password(policy).await;
    password.map_err(|error| {
        if let Failure::BadRequest(reason) = error {
            rejected(format!("failed to generate password: {reason}"))
        } else {
            error
        }
    })
}

async fn generate_private_key(config: &StringMap) -> Result<Secret, Failure> {
    let option = |name| config.get(name).map_or("", String::as_str);
    if !option("format").is_empty() && !option("format").eq_ignore_ascii_case("pkcs8") {
        return Err(Failure::bad_request(
            "credential_config: format must be pkcs8",
        ));
    }
    let size = match option("key_bits") {
        "" | "0" | "2048" => KeySize::Rsa2048,
        "3072" => KeySize::Rsa3072,
        "4096" => KeySize::Rsa4096,
        _ => {
            return Err(Failure::bad_request(
                "credential_config: key_bits must be 2048, 3072 or 4096",
            ));
        }
    };
    let generate = move || {
        let der: Pkcs8V1Der<'_> = KeyPair::generate(size).ok()?.as_der().ok()?;
        Some(pem::encode("PRIVATE KEY", der.as_ref()).into())
    };
    let key = cpu_pool::run_long(generate).await?;
    key.ok_or_else(|| Failure::Internal("failed to generate an RSA key".to_owned()))
}

/// The public key of a generated private key, in PEM format.
pub(crate) fn public_key(private_key: &Secret) -> Result<String, Failure> {
    let pair = pem::first(private_key.reveal()).and_then(|der| KeyPair::from_pkcs8(&der).ok());
    let der = pair.and_then(|pair| pair.public_key().as_der().ok());
    let der = der.ok_or_else(|| Failure::Internal("a stored RSA key is malformed".to_owned()))?;
    Ok(pem::encode("PUBLIC KEY", der.as_ref()).to_string())
}

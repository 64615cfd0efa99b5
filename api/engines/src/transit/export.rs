//! `export`: returns the public keys and certificates of any key, and secret material only of a key
//! that is marked `exportable`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Secret};

use super::named_key::{LoadedTransitKey, TransitKeyMetadata, encode_base64};

/// Selects the key material to export.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct ExportTransitKeyRequest {
    /// What to export. `public-key` and `certificate-chain` do not require an exportable key.
    #[serde(rename = "type")]
    #[schemars(extend(
        "enum" = [
            "encryption-key", "signing-key", "hmac-key", "public-key", "certificate-chain"
        ]
    ))]
    export_type: String,
    /// Name of the key.
    name: String,
    /// Key version to export, or `latest`. Empty exports all versions from `min_decryption_version`
    /// on.
    version: String,
}

/// Exported key material.
#[derive(Serialize, JsonSchema)]
pub(super) struct ExportTransitKeyResponse {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Exported key material by version, in PEM format or base64-encoded.
    keys: BTreeMap<u32, Secret>,
}

pub(super) async fn export_key(
    cx: Cx<'_>,
    params: ExportTransitKeyRequest,
) -> Result<Data<ExportTransitKeyResponse>, Failure> {
    let is_valid_type = matches!(
        params.export_type.as_str(),
        "encryption-key" | "signing-key" | "hmac-key" | "public-key" | "certificate-chain"
    );
    if !is_valid_type {
        return Err(Failure::BadRequest(format!(
            "invalid export type: {}",
            params.export_type
        )));
    }

    let key = cx
        .store
        .get_or_not_found::<TransitKeyMetadata>(&params.name)
        .await?;
    key.check_not_soft_deleted()?;

    let kind = key.kind;
    let is_public = params.export_type == "public-key";
    if !key.exportable && !is_public && params.export_type != "certificate-chain" {
        return Err(Failure::bad_request(
            "private key material is not exportable",
        ));
    }
    match params.export_type.as_str() {
        "encryption-key" if !kind.supports_encryption() => {
            return Err(Failure::bad_request("encryption not supported for the key"));
        }
        "signing-key" if !kind.supports_signing() => {
            return Err(Failure::bad_request("signing not supported for the key"));
        }
        "public-key" if !kind.is_asymmetric() || key.derived => {
            return Err(Failure::BadRequest(format!(
                "unknown key type {} for export type public-key",
                kind.name()
            )));
        }
        _ => {}
    }

    let versions = key.exported_versions(&params.version)?;
    let mut loaded_key = LoadedTransitKey::from(key);
    loaded_key
        .load_versions(cx, &params.name, versions.clone())
        .await?;
    let export_type = params.export_type;
    let keys = loaded_key.map_versions(versions, move |loaded_key, version| {
        Ok(if export_type == "hmac-key" {
            encode_base64(loaded_key.hmac_key(version)?)
        } else if export_type == "certificate-chain" {
            loaded_key.certificates(version)?.join("\n").into()
        } else {
            let material = loaded_key.underived_material(version)?;
            match material.public_key()? {
                Some(public) if is_public => public.into(),
                _ => material.encode_for_export()?.into(),
            }
        })
    });
    let keys = keys.await?.into_iter().collect();
    Ok(Data(ExportTransitKeyResponse {
        name: params.name,
        kind: loaded_key.metadata.type_name(),
        keys,
    }))
}

impl TransitKeyMetadata {
    /// Returns the versions that `requested` selects: all from `min_decryption_version` on if it is
    /// empty, `latest`, or one version number.
    pub(super) fn exported_versions(&self, requested: &str) -> Result<Vec<u32>, Failure> {
        match requested {
            "" => {
                let usable = self
                    .version_creation_ms
                    .range(self.min_decryption_version..);
                Ok(usable.map(|(version, _)| *version).collect())
            }
            "latest" => Ok(vec![self.latest_version()]),
            version => {
                let version = version.strip_prefix('v').unwrap_or(version).parse();
                let version: u32 =
                    version.map_err(|_| Failure::bad_request("invalid key version"))?;
                if version < self.min_decryption_version {
                    return Err(Failure::bad_request(
                        "version for export is below minimum decryption version",
                    ));
                }
                if !self.version_creation_ms.contains_key(&version) {
                    return Err(Failure::bad_request(
                        "version does not exist or cannot be found",
                    ));
                }
                Ok(vec![version])
            }
        }
    }
}

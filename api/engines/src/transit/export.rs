//! `export`: returns key material, only for keys that were irrevocably marked exportable.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{Cx, Data, Failure, Secret};

use super::ring::{Key, Ring, encoded};

/// Selects the key material to export.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Wanted {
    /// What to export. `public-key` and `certificate-chain` do not require an exportable key.
    #[serde(rename = "type")]
    #[schemars(extend("enum" = ["encryption-key", "signing-key", "hmac-key", "public-key", "certificate-chain"]))]
    what: String,
    /// Name of the key.
    name: String,
    /// Key version to export, or `latest`. Empty exports all versions from `min_decryption_version` on.
    version: String,
}

/// Exported key material.
#[derive(Serialize, JsonSchema)]
pub(super) struct Exported {
    /// Name of the key.
    name: String,
    /// Type of the key.
    #[serde(rename = "type")]
    kind: &'static str,
    /// Exported key material by version, in PEM format or base64-encoded.
    keys: BTreeMap<u32, Secret>,
}

/// Shows them.
pub(super) async fn show(cx: Cx<'_>, ask: Wanted) -> Result<Data<Exported>, Failure> {
    let is_known = matches!(
        ask.what.as_str(),
        "encryption-key" | "signing-key" | "hmac-key" | "public-key" | "certificate-chain"
    );
    if !is_known {
        return Err(Failure::BadRequest(format!(
            "invalid export type: {}",
            ask.what
        )));
    }
    let key = cx.store.need::<Key>(&ask.name).await?;
    let (kind, is_public) = (key.kind, ask.what == "public-key");
    if !key.exportable && !is_public && ask.what != "certificate-chain" {
        return Err(Failure::bad("private key material is not exportable"));
    }
    match ask.what.as_str() {
        "encryption-key" if !kind.encrypts() => {
            return Err(Failure::bad("encryption not supported for the key"));
        }
        "signing-key" if !kind.signs() => {
            return Err(Failure::bad("signing not supported for the key"));
        }
        "public-key" if !kind.is_asymmetric() || key.derived => {
            return Err(Failure::BadRequest(format!(
                "unknown key type {} for export type public-key",
                kind.name()
            )));
        }
        _ => {}
    }
    let numbers = key.exported_versions(&ask.version)?;
    let mut ring = Ring::from(key);
    ring.load(cx, &ask.name, numbers.clone()).await?;
    let what = ask.what;
    let keys = ring.each_version(numbers, move |ring, number| {
        Ok(if what == "hmac-key" {
            encoded(ring.hmac_key(number)?)
        } else if what == "certificate-chain" {
            ring.certificates(number)?.join("\n").into()
        } else {
            let material = ring.whole(number)?;
            match material.public()?.filter(|_| is_public) {
                Some(public) => public.into(),
                None => material.exported()?.into(),
            }
        })
    });
    let keys = keys.await?.into_iter().collect();
    Ok(Data(Exported {
        name: ask.name,
        kind: ring.key.type_name(),
        keys,
    }))
}

impl Key {
    /// The versions that a request names: all that decrypt, the `latest`, or one.
    pub(super) fn exported_versions(&self, wanted: &str) -> Result<Vec<u32>, Failure> {
        match wanted {
            "" => {
                let usable = self.made.range(self.min_decryption_version..);
                Ok(usable.map(|(number, _)| *number).collect())
            }
            "latest" => Ok(vec![self.latest()]),
            number => {
                let number = number.strip_prefix('v').unwrap_or(number).parse();
                let number: u32 = number.map_err(|_| Failure::bad("invalid key version"))?;
                if number < self.min_decryption_version {
                    return Err(Failure::bad(
                        "version for export is below minimum decryption version",
                    ));
                }
                if !self.made.contains_key(&number) {
                    return Err(Failure::bad("version does not exist or cannot be found"));
                }
                Ok(vec![number])
            }
        }
    }
}

//! Issuers: the CA keys that sign a mount's certificates. One of them is the default.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use ssh_key::PublicKey;
use strongroom_kit::{
    Cx, Data, Failure, RawResponse, Response, Secret, StoredRecord, Transaction,
    cpu_pool::run_on_cpu_pool, managed::ManagedKeyRef, random, table::is_generic_name,
};
use strongroom_responses::phrases::{NO_DEFAULT_ISSUER, SSH_CA_MISSING};

use super::{
    keys::{SshKeySpec, SshPrivateKey, parse_public_key},
    managed,
    roles::SshRole,
};

const DEFAULT_ISSUER_REF: &str = "default";

/// An SSH issuer, without its private key.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct SshIssuer {
    /// ID of the issuer.
    #[serde(rename = "issuer_id")]
    pub(super) id: String,
    /// Name of the issuer. Empty if it has none.
    #[serde(rename = "issuer_name")]
    pub(super) name: String,
    /// Public key of the CA, in OpenSSH `authorized_keys` format.
    pub(super) public_key: String,
    /// ID of the managed key, if the private key is in an HSM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) managed_key_id: Option<String>,
}

impl StoredRecord for SshIssuer {
    const FOLDER: &str = "issuer";
}

/// The default issuer.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SshIssuersConfig {
    /// ID or name of the default issuer. Responses contain the ID.
    default: String,
}

impl StoredRecord for SshIssuersConfig {
    const FOLDER: &str = "config/issuers";
}

async fn load_all_issuers(store: &Transaction<'_>) -> Result<Vec<SshIssuer>, Failure> {
    let mut issuers = Vec::new();
    for id in store.names::<SshIssuer>("").await? {
        issuers.extend(store.get::<SshIssuer>(&id).await?);
    }
    Ok(issuers)
}

async fn default_issuer_id(store: &Transaction<'_>) -> Result<Option<String>, Failure> {
    let config = store.get::<SshIssuersConfig>("").await?;
    Ok(config.map(|config| config.default))
}

/// Finds an issuer by ID or name. `default` and the empty string select the default issuer.
pub(super) async fn resolve_issuer(
    store: &Transaction<'_>,
    issuer_ref: &str,
) -> Result<SshIssuer, Failure> {
    if matches!(issuer_ref, "" | DEFAULT_ISSUER_REF) {
        let id = default_issuer_id(store).await?;
        let id = id.ok_or_else(|| {
            Failure::BadRequest(format!("{NO_DEFAULT_ISSUER} currently configured"))
        })?;
        return store.get_or_not_found(&id).await;
    }
    if let Some(issuer) = store.get::<SshIssuer>(issuer_ref).await? {
        return Ok(issuer);
    }
    let mut issuers = load_all_issuers(store).await?.into_iter();
    issuers
        .find(|issuer| issuer.name == issuer_ref)
        .ok_or_else(|| {
            Failure::BadRequest(format!("unable to find issuer for reference: {issuer_ref}"))
        })
}

impl SshIssuer {
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) async fn load_private_key(
        &self,
        store: &Transaction<'_>,
    ) -> Result<SshPrivateKey, Failure> {
        let key = store.get::<SshPrivateKey>(&self.id).await?;
        key.ok_or_else(|| Failure::Internal("an issuer's private key is missing".to_owned()))
    }
}

/// Checks that `name` is valid and not used by any issuer other than `own_id`. An empty name is
/// always allowed.
async fn check_issuer_name(
    store: &Transaction<'_>,
    name: &str,
    own_id: &str,
) -> Result<(), Failure> {
    if name.is_empty() {
        return Ok(());
    }
    if name == DEFAULT_ISSUER_REF {
        return Err(Failure::bad_request(
            "the issuer name 'default' is reserved",
        ));
    }
    if !is_generic_name(name) {
        return Err(Failure::bad_request(
            "issuer name contained invalid characters",
        ));
    }

    let issuers = load_all_issuers(store).await?;
    if issuers
        .iter()
        .any(|issuer| issuer.name == name && issuer.id != own_id)
    {
        return Err(Failure::bad_request("issuer name already in use"));
    }
    Ok(())
}

/// A CA key to generate or import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct CreateSshIssuerRequest {
    /// Name for the issuer. Must be unique in the mount, and cannot be `default`.
    issuer_name: String,
    /// Generates the CA key instead of importing it. Defaults to true unless `private_key` or
    /// `public_key` is set.
    generate_signing_key: Option<bool>,
    /// Type of the key to generate: `ssh-rsa` (or `rsa`), `ssh-ed25519` (or `ed25519`), `ec` with
    /// `key_bits`, or an ECDSA algorithm name.
    #[schemars(extend(
        "enum" = [
            "ssh-rsa", "rsa", "ssh-ed25519", "ed25519", "ec", "ecdsa-sha2-nistp256",
            "ecdsa-sha2-nistp384", "ecdsa-sha2-nistp521"
        ],
        "default" = "ssh-rsa"
    ))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for RSA; 256, 384 or 521 for `ec`. 0 selects 4096
    /// or 256.
    key_bits: u32,
    /// Unencrypted private key to import, in OpenSSH or PEM format. Requires `public_key`.
    private_key: Option<Secret>,
    /// Public key that matches `private_key`, in OpenSSH format.
    public_key: Option<String>,
    /// Name of a managed key to sign with, instead of generating or importing a key.
    managed_key_name: String,
    /// ID of a managed key to sign with. An alternative to `managed_key_name`.
    managed_key_id: String,
    /// Makes this the default issuer. The first issuer, and one written to `config/ca`, always
    /// becomes the default.
    set_default: bool,
}

impl CreateSshIssuerRequest {
    /// Whether the request names the same public key or managed key that `issuer` has. The comment
    /// of a public key is ignored.
    async fn has_same_key_as(&self, cx: Cx<'_>, issuer: &SshIssuer) -> Result<bool, Failure> {
        if let Some(reference) =
            ManagedKeyRef::from_fields(&self.managed_key_name, &self.managed_key_id)?
        {
            let key = cx.request.managed_keys.find(reference).await?;
            let is_same = authorized_keys_line(&managed::public_key(&key)?)? == issuer.public_key;
            return Ok(is_same && issuer.managed_key_id == Some(key.id));
        }
        let requested = self.public_key.as_deref().and_then(parse_public_key);
        let keys = requested.zip(parse_public_key(&issuer.public_key));
        let is_same =
            keys.is_some_and(|(requested, stored)| requested.key_data() == stored.key_data());
        Ok(is_same && issuer.managed_key_id.is_none())
    }
}

/// Returns the private key, and the public key in `authorized_keys` format.
async fn generate_or_import_key(
    params: &CreateSshIssuerRequest,
) -> Result<(SshPrivateKey, String), Failure> {
    let private = params
        .private_key
        .as_ref()
        .filter(|key| !key.reveal().is_empty());
    let public = params.public_key.as_ref().filter(|key| !key.is_empty());
    let should_generate = params
        .generate_signing_key
        .unwrap_or(private.is_none() && public.is_none());

    if should_generate {
        if private.is_some() || public.is_some() {
            return Err(Failure::bad_request(
                "generate_signing_key=true cannot be combined with public_key or private_key",
            ));
        }
        let key = SshKeySpec::parse(&params.key_type, params.key_bits)?
            .generate()
            .await?;
        let public = authorized_keys_line(&key.public_key()?)?;
        return Ok((key, public));
    }

    let (private, public) = match (private, public) {
        (Some(private), Some(public)) => (private, public),
        (None, None) => return Err(Failure::bad_request("missing public_key")),
        _ => {
            return Err(Failure::bad_request(
                "importing a key needs both public_key and private_key; omit both to generate one",
            ));
        }
    };

    let parsed = parse_public_key(public);
    let parsed =
        parsed.ok_or_else(|| Failure::bad_request("could not parse public_key provided value"))?;
    let private = private.clone();
    let key = run_on_cpu_pool(move || SshPrivateKey::parse(private.reveal()))
        .await?
        .ok_or_else(|| Failure::bad_request("could not parse private_key provided value"))?;
    if key.public_key()?.key_data() != parsed.key_data() {
        return Err(Failure::bad_request(
            "public_key does not match private_key",
        ));
    }

    // Keep the caller's text so that it reads back unchanged, unless it is not a valid line of
    // `authorized_keys`.
    if PublicKey::from_openssh(public.trim()).is_ok() {
        return Ok((key, public.clone()));
    }
    Ok((key, authorized_keys_line(&parsed)?))
}

/// Formats a public key as a line of `authorized_keys`.
pub(super) fn authorized_keys_line(key: &PublicKey) -> Result<String, Failure> {
    let text = key.to_openssh();
    let text =
        text.map_err(|_| Failure::Internal("failed to encode an SSH public key".to_owned()))?;
    Ok(format!("{}\n", text.trim_end()))
}

/// Creates an issuer with a generated, imported or managed key. If an issuer has the same managed
/// key and the same text of its public key, including the comment, returns that issuer instead.
pub(super) async fn create_issuer(
    cx: Cx<'_>,
    params: CreateSshIssuerRequest,
) -> Result<Response, Failure> {
    let (key, managed_key_id, public_key) =
        match ManagedKeyRef::from_fields(&params.managed_key_name, &params.managed_key_id)? {
            Some(_)
                if params
                    .private_key
                    .as_ref()
                    .is_some_and(|key| !key.reveal().is_empty()) =>
            {
                return Err(Failure::bad_request(
                    "private_key cannot be combined with a managed key",
                ));
            }
            Some(reference) => {
                let key = cx.request.managed_keys.find(reference).await?;
                let public = authorized_keys_line(&managed::public_key(&key)?)?;
                (None, Some(key.id), public)
            }
            None => {
                let (key, public) = generate_or_import_key(&params).await?;
                (Some(key), None, public)
            }
        };
    check_issuer_name(cx.store, &params.issuer_name, "").await?;

    let issuers = load_all_issuers(cx.store).await?;
    let existing = issuers
        .iter()
        .find(|issuer| issuer.public_key == public_key && issuer.managed_key_id == managed_key_id);
    let is_first = issuers.is_empty();
    let issuer = match existing {
        Some(issuer) => issuer.clone(),
        None => SshIssuer {
            id: random::uuid()?,
            name: params.issuer_name,
            public_key,
            managed_key_id,
        },
    };

    if existing.is_none() {
        cx.store.put(&issuer.id, &issuer)?;
        if let Some(key) = &key {
            cx.store.put(&issuer.id, key)?;
        }
    }
    if params.set_default || is_first {
        let default = issuer.id.clone();
        cx.store.put("", &SshIssuersConfig { default })?;
    }

    let response = Response::from_data(&issuer)?;
    Ok(if existing.is_some() {
        response.with_warning("This key was imported before; the response shows its issuer.")
    } else {
        response
    })
}

/// Creates or imports the default issuer. If the mount already has a default issuer, any other key
/// is refused, because hosts trust only the existing key.
pub(super) async fn create_default_issuer(
    cx: Cx<'_>,
    mut params: CreateSshIssuerRequest,
) -> Result<Response, Failure> {
    if let Some(id) = default_issuer_id(cx.store).await? {
        let current = cx.store.get_or_not_found::<SshIssuer>(&id).await?;
        if !params.has_same_key_as(cx, &current).await? {
            // The configuration tool bank-vaults ignores an error with the text "delete them before
            // reconfiguring".
            return Err(Failure::bad_request(
                "this mount already has CA keys: rotate them with issuers/import, or delete them \
                 before reconfiguring",
            ));
        }
    }

    let mut warning = None;
    match check_issuer_name(cx.store, &params.issuer_name, "").await {
        Err(Failure::BadRequest(reason)) => {
            params.issuer_name.clear();
            warning = Some(format!("issuer_name is ignored: {reason}"));
        }
        other => other?,
    }

    params.set_default = true;
    let response = create_issuer(cx, params).await?;
    Ok(warning.into_iter().fold(response, Response::with_warning))
}

/// Selects an issuer.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct SshIssuerPath {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
}

pub(super) async fn read_issuer(
    cx: Cx<'_>,
    params: SshIssuerPath,
) -> Result<Data<SshIssuer>, Failure> {
    resolve_issuer(cx.store, &params.issuer_ref).await.map(Data)
}

pub(super) async fn read_default_issuer(cx: Cx<'_>, (): ()) -> Result<Data<SshIssuer>, Failure> {
    // Terraform recognizes a deleted CA by this text.
    let missing = || Failure::BadRequest(format!("{SSH_CA_MISSING} yet"));
    let id = default_issuer_id(cx.store).await?.ok_or_else(missing)?;
    cx.store.get_or_not_found(&id).await.map(Data)
}

/// A new name for an issuer.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct RenameSshIssuerRequest {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
    /// New name of the issuer. Empty removes the name.
    issuer_name: String,
}

pub(super) async fn rename_issuer(
    cx: Cx<'_>,
    params: RenameSshIssuerRequest,
) -> Result<Response, Failure> {
    let mut issuer = resolve_issuer(cx.store, &params.issuer_ref).await?;
    check_issuer_name(cx.store, &params.issuer_name, &issuer.id).await?;
    let old_name = std::mem::replace(&mut issuer.name, params.issuer_name);
    cx.store.put(&issuer.id, &issuer)?;
    let response = Response::from_data(&issuer)?;
    if old_name == issuer.name {
        return Ok(response);
    }
    warn_of_referencing_roles(cx.store, response, &old_name).await
}

async fn warn_of_referencing_roles(
    store: &Transaction<'_>,
    response: Response,
    issuer_ref: &str,
) -> Result<Response, Failure> {
    let mut role_count = 0;
    for role in store.names::<SshRole>("").await? {
        let role = store.get::<SshRole>(&role).await?;
        role_count += usize::from(role.is_some_and(|role| {
            role.is_ca() && !issuer_ref.is_empty() && role.issuer_ref == issuer_ref
        }));
    }
    Ok(match role_count {
        0 => response,
        role_count => response.with_warning(format!("{role_count} roles reference '{issuer_ref}'")),
    })
}

fn remove_issuer_records(store: &Transaction<'_>, id: &str) {
    store.remove::<SshIssuer>(id);
    store.remove::<SshPrivateKey>(id);
}

/// Deletes an issuer and its key. Succeeds if there is no such issuer.
pub(super) async fn delete_issuer(cx: Cx<'_>, params: SshIssuerPath) -> Result<Response, Failure> {
    let issuer = match resolve_issuer(cx.store, &params.issuer_ref).await {
        Ok(issuer) => issuer,
        Err(Failure::BadRequest(_)) => return Ok(Response::default()),
        Err(other) => return Err(other),
    };
    remove_issuer_records(cx.store, &issuer.id);
    let mut response =
        warn_of_referencing_roles(cx.store, Response::default(), &issuer.name).await?;
    response = warn_of_referencing_roles(cx.store, response, &issuer.id).await?;
    if default_issuer_id(cx.store).await?.as_deref() != Some(issuer.id.as_str()) {
        return Ok(response);
    }
    cx.store.remove::<SshIssuersConfig>("");
    let response = response.with_warning(format!(
        "Deleted issuer {} (reference {}), which was the default. Roles that name no issuer \
         cannot sign until you set a default at config/issuers.",
        issuer.id, params.issuer_ref
    ));
    warn_of_referencing_roles(cx.store, response, DEFAULT_ISSUER_REF).await
}

pub(super) async fn delete_all_issuers(cx: Cx<'_>, (): ()) -> Result<Response, Failure> {
    let ids = cx.store.names::<SshIssuer>("").await?;
    for id in &ids {
        remove_issuer_records(cx.store, id);
    }
    cx.store.remove::<SshIssuersConfig>("");
    Ok(match ids.len() {
        0 => Response::default(),
        count => Response::default().with_warning(format!(
            "Deleted {count} issuers, including default issuer if configured."
        )),
    })
}

/// Issuers, with details of each.
#[derive(Serialize, JsonSchema)]
pub(super) struct SshIssuerListResponse {
    /// IDs of the issuers.
    keys: Vec<String>,
    /// Details of each issuer, by ID.
    key_info: BTreeMap<String, SshIssuerListEntry>,
}

#[derive(Serialize, JsonSchema)]
struct SshIssuerListEntry {
    /// Whether this is the default issuer.
    is_default: bool,
    /// Name of the issuer. Empty if it has none.
    issuer_name: String,
    /// Public key of the CA, in OpenSSH `authorized_keys` format.
    public_key: String,
}

pub(super) async fn list_issuers(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<SshIssuerListResponse>, Failure> {
    let default = default_issuer_id(cx.store).await?;
    let issuers = cx.store.records_page::<SshIssuer>(&cx.page()?).await?;
    if issuers.is_empty() {
        return Err(Failure::NotFound);
    }
    let keys = issuers.iter().map(|(id, _)| id.clone()).collect();
    let info = issuers.into_iter().map(|(_, issuer)| {
        let info = SshIssuerListEntry {
            is_default: default.as_deref() == Some(issuer.id.as_str()),
            issuer_name: issuer.name,
            public_key: issuer.public_key,
        };
        (issuer.id, info)
    });
    Ok(Data(SshIssuerListResponse {
        keys,
        key_info: info.collect(),
    }))
}

pub(super) async fn read_issuers_config(
    cx: Cx<'_>,
    (): (),
) -> Result<Data<SshIssuersConfig>, Failure> {
    let config = cx.store.get::<SshIssuersConfig>("").await?;
    config
        .map(Data)
        .ok_or_else(|| Failure::BadRequest(format!("{NO_DEFAULT_ISSUER} currently configured")))
}

pub(super) async fn set_default_issuer(
    cx: Cx<'_>,
    params: SshIssuersConfig,
) -> Result<Response, Failure> {
    if matches!(params.default.as_str(), "" | DEFAULT_ISSUER_REF) {
        return Err(Failure::bad_request(
            "default must be the name or ID of an issuer",
        ));
    }

    let issuer = resolve_issuer(cx.store, &params.default).await;
    let issuer = match issuer {
        Err(Failure::BadRequest(reason)) => {
            return Err(Failure::BadRequest(format!(
                "error resolving issuer reference: {reason}"
            )));
        }
        other => other?,
    };

    let previous_id = default_issuer_id(cx.store).await?;
    if previous_id.as_deref() == Some(issuer.id.as_str()) {
        return strongroom_kit::store::warning("That issuer is the default already.");
    }
    let config = SshIssuersConfig { default: issuer.id };
    cx.store.put("", &config)?;

    let response = Response::from_data(&config)?;
    Ok(match previous_id {
        None => response,
        Some(previous_id) => response.with_warning(format!(
            "The default issuer has changed from {previous_id} to '{}'.",
            params.default
        )),
    })
}

/// Returns an issuer's public key as plain text.
pub(super) async fn read_public_key(
    cx: Cx<'_>,
    params: SshIssuerPath,
) -> Result<RawResponse, Failure> {
    if params.issuer_ref.is_empty() && default_issuer_id(cx.store).await?.is_none() {
        return Err(Failure::NotFound);
    }
    let issuer = resolve_issuer(cx.store, &params.issuer_ref).await?;
    Ok(RawResponse("text/plain", issuer.public_key.into_bytes()))
}

//! The keys that a mount signs with. One of them is the default.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use ssh_key::PublicKey;
use strongroom_kit::{
    Answer, Cx, Data, Failure, Kept, Raw, Secret, Transaction, aside::aside, made,
    managed::Reference as Managed, table::is_name,
};

use super::{
    keys::{Private, Wanted, parse_public},
    managed,
    roles::Role,
};

const DEFAULT: &str = "default";

/// An SSH issuer, without its private key.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub(super) struct Issuer {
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

impl Kept for Issuer {
    const FOLDER: &str = "issuer";
}

/// The default issuer.
#[derive(Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Settings {
    /// ID or name of the default issuer. Responses contain the ID.
    default: String,
}

impl Kept for Settings {
    const FOLDER: &str = "config/issuers";
}

async fn all(store: &Transaction<'_>) -> Result<Vec<Issuer>, Failure> {
    let mut issuers = Vec::new();
    for id in store.names::<Issuer>("").await? {
        issuers.extend(store.get::<Issuer>(&id).await?);
    }
    Ok(issuers)
}

async fn default_id(store: &Transaction<'_>) -> Result<Option<String>, Failure> {
    let settings = store.get::<Settings>("").await?;
    Ok(settings.map(|settings| settings.default))
}

/// The one that `wanted` names: an id, a name, or (as nothing does) `default`.
pub(super) async fn find(store: &Transaction<'_>, wanted: &str) -> Result<Issuer, Failure> {
    if matches!(wanted, "" | DEFAULT) {
        let id = default_id(store).await?;
        let id = id.ok_or_else(|| Failure::bad("no default issuer currently configured"))?;
        return store.need(&id).await;
    }
    if let Some(issuer) = store.get::<Issuer>(wanted).await? {
        return Ok(issuer);
    }
    let mut issuers = all(store).await?.into_iter();
    issuers.find(|issuer| issuer.name == wanted).ok_or_else(|| {
        Failure::BadRequest(format!("unable to find issuer for reference: {wanted}"))
    })
}

impl Issuer {
    pub(super) fn id(&self) -> &str {
        &self.id
    }

    /// What it signs with.
    pub(super) async fn private(&self, store: &Transaction<'_>) -> Result<Private, Failure> {
        let key = store.get::<Private>(&self.id).await?;
        key.ok_or_else(|| Failure::Internal("an issuer's private key is missing".to_owned()))
    }
}

/// A name that another issuer could have.
async fn check_name(store: &Transaction<'_>, name: &str, own_id: &str) -> Result<(), Failure> {
    if name.is_empty() {
        return Ok(());
    }
    if name == DEFAULT {
        return Err(Failure::bad("the issuer name 'default' is reserved"));
    }
    if !is_name(name) {
        return Err(Failure::bad("issuer name contained invalid characters"));
    }
    let issuers = all(store).await?;
    if issuers
        .iter()
        .any(|issuer| issuer.name == name && issuer.id != own_id)
    {
        return Err(Failure::bad("issuer name already in use"));
    }
    Ok(())
}

/// A CA key to generate or import.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct NewIssuer {
    /// Name for the issuer. Must be unique in the mount, and cannot be `default`.
    issuer_name: String,
    /// Generates the CA key instead of importing it. Defaults to true unless `private_key` or `public_key` is set.
    generate_signing_key: Option<bool>,
    /// Type of the key to generate: `ssh-rsa` (or `rsa`), `ssh-ed25519` (or `ed25519`), `ec` with `key_bits`, or an ECDSA algorithm name.
    #[schemars(extend(
        "enum" = ["ssh-rsa", "rsa", "ssh-ed25519", "ed25519", "ec", "ecdsa-sha2-nistp256", "ecdsa-sha2-nistp384",
            "ecdsa-sha2-nistp521"],
        "default" = "ssh-rsa"
    ))]
    key_type: String,
    /// Key size in bits: 2048, 3072, 4096 or 8192 for RSA; 256, 384 or 521 for `ec`. 0 selects 4096 or 256.
    key_bits: u32,
    /// Unencrypted private key to import, in OpenSSH or PEM format. Requires `public_key`.
    private_key: Option<Secret>,
    /// Public key that matches `private_key`, in OpenSSH format.
    public_key: Option<String>,
    /// Name of a managed key to sign with, instead of generating or importing a key.
    managed_key_name: String,
    /// ID of a managed key to sign with. An alternative to `managed_key_name`.
    managed_key_id: String,
    /// Makes this the default issuer. The first issuer, and one written to `config/ca`, always becomes the default.
    set_default: bool,
}

impl NewIssuer {
    /// Whether this imports the key that `issuer` has, and so changes nothing.
    async fn names_key_of(&self, cx: Cx<'_>, issuer: &Issuer) -> Result<bool, Failure> {
        if let Some(reference) = Managed::given(&self.managed_key_name, &self.managed_key_id)? {
            let key = cx.request.managed_keys.find(reference).await?;
            let is_same = line(&managed::public(&key)?)? == issuer.public_key;
            return Ok(is_same && issuer.managed_key_id == Some(key.id));
        }
        let given = self.public_key.as_deref().and_then(parse_public);
        let keys = given.zip(parse_public(&issuer.public_key));
        let is_same = keys.is_some_and(|(given, stored)| given.key_data() == stored.key_data());
        Ok(is_same && issuer.managed_key_id.is_none())
    }
}

async fn taken(ask: &NewIssuer) -> Result<(Private, String), Failure> {
    let private = ask
        .private_key
        .as_ref()
        .filter(|key| !key.reveal().is_empty());
    let public = ask.public_key.as_ref().filter(|key| !key.is_empty());
    let generates = ask
        .generate_signing_key
        .unwrap_or(private.is_none() && public.is_none());
    if generates {
        if private.is_some() || public.is_some() {
            return Err(Failure::bad(
                "generate_signing_key=true cannot be combined with public_key or private_key",
            ));
        }
        let key = Wanted::of(&ask.key_type, ask.key_bits)?.make().await?;
        let public = line(&key.public()?)?;
        return Ok((key, public));
    }
    let (private, public) = match (private, public) {
        (Some(private), Some(public)) => (private, public),
        (None, None) => return Err(Failure::bad("missing public_key")),
        _ => {
            return Err(Failure::bad(
                "importing a key needs both public_key and private_key; omit both to generate one",
            ));
        }
    };
    let parsed = parse_public(public);
    let parsed = parsed.ok_or_else(|| Failure::bad("could not parse public_key provided value"))?;
    let private = private.clone();
    let key = aside(move || Private::parse(private.reveal()))
        .await?
        .ok_or_else(|| Failure::bad("could not parse private_key provided value"))?;
    if key.public()?.key_data() != parsed.key_data() {
        return Err(Failure::bad("public_key does not match private_key"));
    }
    // It reads back as it was written, unless sshd could not read that.
    if PublicKey::from_openssh(public.trim()).is_ok() {
        return Ok((key, public.clone()));
    }
    Ok((key, line(&parsed)?))
}

/// A public key as a line for `authorized_keys`.
pub(super) fn line(key: &PublicKey) -> Result<String, Failure> {
    let text = key.to_openssh();
    let text =
        text.map_err(|_| Failure::Internal("failed to encode an SSH public key".to_owned()))?;
    Ok(format!("{}\n", text.trim_end()))
}

/// Makes or takes in one.
pub(super) async fn make(cx: Cx<'_>, ask: NewIssuer) -> Result<Answer, Failure> {
    let (key, managed_key_id, public_key) =
        match Managed::given(&ask.managed_key_name, &ask.managed_key_id)? {
            Some(_)
                if ask
                    .private_key
                    .as_ref()
                    .is_some_and(|key| !key.reveal().is_empty()) =>
            {
                return Err(Failure::bad(
                    "private_key cannot be combined with a managed key",
                ));
            }
            Some(reference) => {
                let key = cx.request.managed_keys.find(reference).await?;
                let public = line(&managed::public(&key)?)?;
                (None, Some(key.id), public)
            }
            None => {
                let (key, public) = taken(&ask).await?;
                (Some(key), None, public)
            }
        };
    check_name(cx.store, &ask.issuer_name, "").await?;
    let issuers = all(cx.store).await?;
    let known = issuers
        .iter()
        .find(|issuer| issuer.public_key == public_key && issuer.managed_key_id == managed_key_id);
    let is_first = issuers.is_empty();
    let issuer = match known {
        Some(issuer) => issuer.clone(),
        None => Issuer {
            id: made::uuid()?,
            name: ask.issuer_name,
            public_key,
            managed_key_id,
        },
    };
    if known.is_none() {
        cx.store.put(&issuer.id, &issuer)?;
        if let Some(key) = &key {
            cx.store.put(&issuer.id, key)?;
        }
    }
    if ask.set_default || is_first {
        let default = issuer.id.clone();
        cx.store.put("", &Settings { default })?;
    }
    let answer = Answer::of(&issuer)?;
    Ok(if known.is_some() {
        answer.warn("This key was imported before; the response shows its issuer.")
    } else {
        answer
    })
}

/// Creates or imports the default issuer. An existing one is never replaced, because hosts trust only its key.
pub(super) async fn make_default(cx: Cx<'_>, mut ask: NewIssuer) -> Result<Answer, Failure> {
    if let Some(id) = default_id(cx.store).await? {
        let current = cx.store.need::<Issuer>(&id).await?;
        if !ask.names_key_of(cx, &current).await? {
            // bank-vaults ignores an error with the text "delete them before reconfiguring".
            return Err(Failure::bad(
                "this mount already has CA keys: rotate them with issuers/import, or delete them before reconfiguring",
            ));
        }
    }
    let mut warning = None;
    match check_name(cx.store, &ask.issuer_name, "").await {
        Err(Failure::BadRequest(why)) => {
            ask.issuer_name.clear();
            warning = Some(format!("issuer_name is ignored: {why}"));
        }
        other => other?,
    }
    ask.set_default = true;
    let answer = make(cx, ask).await?;
    Ok(warning.into_iter().fold(answer, Answer::warn))
}

/// Selects an issuer.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct Reference {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
}

/// Shows one.
pub(super) async fn show(cx: Cx<'_>, ask: Reference) -> Result<Data<Issuer>, Failure> {
    find(cx.store, &ask.issuer_ref).await.map(Data)
}

/// Shows the default.
pub(super) async fn show_default(cx: Cx<'_>, (): ()) -> Result<Data<Issuer>, Failure> {
    // Terraform recognizes a deleted CA by this text.
    let missing = || Failure::bad("keys haven't been configured yet");
    let id = default_id(cx.store).await?.ok_or_else(missing)?;
    cx.store.need(&id).await.map(Data)
}

/// A new name for an issuer.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
pub(super) struct NewName {
    /// ID or name of the issuer, or `default`.
    issuer_ref: String,
    /// New name of the issuer. Empty removes the name.
    issuer_name: String,
}

/// Changes its name.
pub(super) async fn rename(cx: Cx<'_>, ask: NewName) -> Result<Answer, Failure> {
    let mut issuer = find(cx.store, &ask.issuer_ref).await?;
    check_name(cx.store, &ask.issuer_name, &issuer.id).await?;
    let old = std::mem::replace(&mut issuer.name, ask.issuer_name);
    cx.store.put(&issuer.id, &issuer)?;
    let answer = Answer::of(&issuer)?;
    if old == issuer.name {
        return Ok(answer);
    }
    warn_of_roles(cx.store, answer, &old).await
}

async fn warn_of_roles(
    store: &Transaction<'_>,
    answer: Answer,
    name: &str,
) -> Result<Answer, Failure> {
    let mut users = 0;
    for role in store.names::<Role>("").await? {
        let role = store.get::<Role>(&role).await?;
        users += usize::from(
            role.is_some_and(|role| role.is_ca() && !name.is_empty() && role.issuer_ref == name),
        );
    }
    Ok(match users {
        0 => answer,
        users => answer.warn(format!("{users} roles reference '{name}'")),
    })
}

fn forget(store: &Transaction<'_>, id: &str) {
    store.remove::<Issuer>(id);
    store.remove::<Private>(id);
}

/// Removes one, if it is there.
pub(super) async fn remove(cx: Cx<'_>, ask: Reference) -> Result<Answer, Failure> {
    let issuer = match find(cx.store, &ask.issuer_ref).await {
        Ok(issuer) => issuer,
        Err(Failure::BadRequest(_)) => return Ok(Answer::default()),
        Err(other) => return Err(other),
    };
    forget(cx.store, &issuer.id);
    let mut answer = warn_of_roles(cx.store, Answer::default(), &issuer.name).await?;
    answer = warn_of_roles(cx.store, answer, &issuer.id).await?;
    if default_id(cx.store).await?.as_deref() != Some(issuer.id.as_str()) {
        return Ok(answer);
    }
    cx.store.remove::<Settings>("");
    let answer = answer.warn(format!(
        "Deleted issuer {} (reference {}), which was the default. Roles that name no issuer cannot sign until you set a default at config/issuers.",
        issuer.id, ask.issuer_ref
    ));
    warn_of_roles(cx.store, answer, DEFAULT).await
}

/// Removes all.
pub(super) async fn remove_all(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let ids = cx.store.names::<Issuer>("").await?;
    for id in &ids {
        forget(cx.store, id);
    }
    cx.store.remove::<Settings>("");
    Ok(match ids.len() {
        0 => Answer::default(),
        count => Answer::default().warn(format!(
            "Deleted {count} issuers, including default issuer if configured."
        )),
    })
}

/// Issuers, with details of each.
#[derive(Serialize, JsonSchema)]
pub(super) struct Listing {
    /// IDs of the issuers.
    keys: Vec<String>,
    /// Details of each issuer, by ID.
    key_info: BTreeMap<String, Listed>,
}

#[derive(Serialize, JsonSchema)]
struct Listed {
    /// Whether this is the default issuer.
    is_default: bool,
    /// Name of the issuer. Empty if it has none.
    issuer_name: String,
    /// Public key of the CA, in OpenSSH `authorized_keys` format.
    public_key: String,
}

/// Lists.
pub(super) async fn names(cx: Cx<'_>, (): ()) -> Result<Data<Listing>, Failure> {
    let default = default_id(cx.store).await?;
    let issuers = cx.store.records_page::<Issuer>(&cx.page()?).await?;
    if issuers.is_empty() {
        return Err(Failure::NotFound);
    }
    let keys = issuers.iter().map(|(id, _)| id.clone()).collect();
    let listed = issuers.into_iter().map(|(_, issuer)| {
        let listed = Listed {
            is_default: default.as_deref() == Some(issuer.id.as_str()),
            issuer_name: issuer.name,
            public_key: issuer.public_key,
        };
        (issuer.id, listed)
    });
    Ok(Data(Listing {
        keys,
        key_info: listed.collect(),
    }))
}

/// Shows which is the default.
pub(super) async fn settings(cx: Cx<'_>, (): ()) -> Result<Data<Settings>, Failure> {
    let settings = cx.store.get::<Settings>("").await?;
    settings
        .map(Data)
        .ok_or_else(|| Failure::bad("no default issuer currently configured"))
}

/// Changes that.
pub(super) async fn set_default(cx: Cx<'_>, ask: Settings) -> Result<Answer, Failure> {
    if matches!(ask.default.as_str(), "" | DEFAULT) {
        return Err(Failure::bad("default must be the name or ID of an issuer"));
    }
    let issuer = find(cx.store, &ask.default).await;
    let issuer = match issuer {
        Err(Failure::BadRequest(why)) => {
            return Err(Failure::BadRequest(format!(
                "error resolving issuer reference: {why}"
            )));
        }
        other => other?,
    };
    let old = default_id(cx.store).await?;
    if old.as_deref() == Some(issuer.id.as_str()) {
        return strongroom_kit::store::warning("That issuer is the default already.");
    }
    let settings = Settings { default: issuer.id };
    cx.store.put("", &settings)?;
    let answer = Answer::of(&settings)?;
    Ok(match old {
        None => answer,
        Some(old) => answer.warn(format!(
            "The default issuer has changed from {old} to '{}'.",
            ask.default
        )),
    })
}

/// Shows its public key alone.
pub(super) async fn public_key(cx: Cx<'_>, ask: Reference) -> Result<Raw, Failure> {
    let issuer = find(cx.store, &ask.issuer_ref).await?;
    Ok(Raw("text/plain", issuer.public_key.into_bytes()))
}

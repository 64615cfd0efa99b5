//! ACME settings, and keys for external account binding (RFC 8555 §7.3.4).

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use strongroom_kit::{
    Answer, Change, Cx, Data, Failure, Feature, Kept, Name, Seconds, Secret, fields, made,
};

use super::{jws::encode, reach, request::keep_nonce_key, targets::Local};
use crate::{authorities::Register, config::Cluster, role::Role, time};

const DEFAULT_MAX_TTL: Seconds = Seconds(90 * 24 * 3600);

/// ACME configuration of the mount.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub(crate) struct Settings {
    /// Enables ACME on this mount. Requires `path` in `config/cluster`.
    pub(super) enabled: bool,
    /// Applies the role's extended key usages to ACME certificates. If false, they only have `ServerAuth`.
    pub(super) allow_role_ext_key_usage: bool,
    /// Issuers that may sign ACME certificates, in any directory. `*` allows all.
    pub(super) allowed_issuers: Vec<String>,
    /// Roles that may be used through ACME. `*` allows all.
    pub(super) allowed_roles: Vec<String>,
    /// CIDR ranges or IP addresses that challenge validation never connects to. Overrides `challenge_permitted_ip_ranges`.
    pub(super) challenge_excluded_ip_ranges: Vec<String>,
    /// CIDR ranges or IP addresses that challenge validation may connect to. Empty allows all except loopback, link-local, multicast and cloud
    /// metadata addresses. If ACME was configured by version 0.2.0 or earlier, empty allows those too.
    pub(super) challenge_permitted_ip_ranges: Vec<String>,
    /// Policy for ACME directories whose path has no role: `sign-verbatim`, `forbid` or `role:NAME`.
    pub(super) default_directory_policy: String,
    /// IP address and port of the DNS server for challenge validation. Empty uses the system resolver.
    pub(super) dns_resolver: String,
    /// Whether ACME accounts need an external account binding (EAB): never, only new accounts, or all accounts.
    #[schemars(extend("enum" = ["not-required", "new-account-required", "always-required"]))]
    pub(super) eab_policy: String,
    /// Maximum validity period of a certificate issued through ACME.
    #[serde(skip_serializing_if = "is_default_max_ttl")]
    #[schemars(extend("default" = 7776000))]
    pub(super) max_ttl: Seconds,
}

fn is_default_max_ttl(max_ttl: &Seconds) -> bool {
    *max_ttl == DEFAULT_MAX_TTL
}

impl Kept for Settings {
    const FOLDER: &str = "config/acme";
}

impl Default for Settings {
    fn default() -> Self {
        let all = || vec!["*".to_owned()];
        Self {
            enabled: false,
            allow_role_ext_key_usage: false,
            allowed_issuers: all(),
            allowed_roles: all(),
            challenge_excluded_ip_ranges: Vec::new(),
            challenge_permitted_ip_ranges: Vec::new(),
            default_directory_policy: "sign-verbatim".to_owned(),
            dns_resolver: String::new(),
            eab_policy: "not-required".to_owned(),
            max_ttl: DEFAULT_MAX_TTL,
        }
    }
}

impl Settings {
    pub(super) fn allows_role(&self, name: &str) -> bool {
        let mut allowed = self.allowed_roles.iter();
        allowed.any(|allowed| allowed == "*" || allowed == name)
    }

    /// Whether the issuer is allowed under any of its references: ID, name or `default`.
    pub(super) async fn allows_issuer(&self, cx: Cx<'_>, reference: &str) -> Result<bool, Failure> {
        if self.allowed_issuers.iter().any(|allowed| allowed == "*") {
            return Ok(true);
        }
        let register = Register::load(cx).await?;
        let is_allowed = |id| {
            let mut allowed = self.allowed_issuers.iter();
            allowed.any(|allowed| !allowed.is_empty() && register.issuer(allowed) == Ok(id))
        };
        Ok(register.issuer(reference).is_ok_and(is_allowed))
    }

    fn response(&self) -> Result<Answer, Failure> {
        let mut data = fields::json(self)?;
        data.insert("max_ttl".to_owned(), self.max_ttl.0.into());
        Answer::of(&data)
    }
}

/// Reads them.
pub(crate) async fn read(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let settings = cx.store.get::<Settings>("").await?;
    settings.unwrap_or_default().response()
}

/// Changes them.
pub(crate) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    let old = cx.store.get::<Settings>("").await?.unwrap_or_default();
    let old_max_ttl = old.max_ttl;
    let mut settings = change.onto(Some(old))?;
    let is_zero = settings.max_ttl.0 == 0;
    settings.max_ttl = Seconds(settings.max_ttl.or(old_max_ttl.0));
    let is_set = !is_default_max_ttl(&settings.max_ttl);
    Feature::VaultSettings.require_for("max_ttl", is_set, cx.store.feature_level())?;
    if !matches!(
        settings.eab_policy.as_str(),
        "not-required" | "new-account-required" | "always-required"
    ) {
        return Err(Failure::listed(
            "eab_policy must be not-required, new-account-required or always-required",
        ));
    }
    let policy = settings.default_directory_policy.as_str();
    let named = policy.strip_prefix("role:").filter(|name| !name.is_empty());
    if named.is_none() && !matches!(policy, "sign-verbatim" | "forbid") {
        return Err(Failure::listed(&format!(
            "invalid default_directory_policy: string {policy} not a valid Default Directory Policy"
        )));
    }
    let roles = settings.allowed_roles.iter().map(String::as_str);
    for name in roles.filter(|name| *name != "*").chain(named) {
        if cx.store.get::<Role>(name).await?.is_none() {
            return Err(Failure::listed(&format!(
                "allowed_role {name} is not a valid acme role: role does not exist"
            )));
        }
    }
    let names_roles = change.names("allowed_roles") || change.names("default_directory_policy");
    if names_roles && named.is_some_and(|name| !settings.allows_role(name)) {
        return Err(Failure::listed(&format!(
            "default directory policy {policy} was not specified in allowed_roles"
        )));
    }
    if change.names("allowed_issuers") {
        let register = Register::load(cx).await?;
        for name in settings.allowed_issuers.iter().filter(|name| *name != "*") {
            register.issuer(name).map_err(|why| {
                Failure::listed(&format!("failed validating allowed_issuers: {why}"))
            })?;
        }
    }
    if !settings.dns_resolver.is_empty()
        && settings
            .dns_resolver
            .parse::<std::net::SocketAddr>()
            .is_err()
    {
        return Err(Failure::listed(
            "failed to parse DNS resolver address: it must be an IP address and a port, such as 192.0.2.1:53",
        ));
    }
    reach::check_ranges(&settings.challenge_excluded_ip_ranges)?;
    reach::check_ranges(&settings.challenge_permitted_ip_ranges)?;
    if settings.enabled {
        let cluster = cx.store.get::<Cluster>("").await?.unwrap_or_default();
        if cluster.path.is_empty() {
            return Err(Failure::listed(
                "ACME needs the mount's URL: set path at config/cluster",
            ));
        }
        keep_nonce_key(cx).await?;
    }
    Local::restrict_if_new(cx).await?;
    cx.store.put("", &settings)?;
    let response = settings.response()?;
    Ok(if is_zero {
        response.warn("max_ttl is unchanged: it must be greater than 0")
    } else {
        response
    })
}

/// A key by which somebody can make one account.
#[derive(Serialize, Deserialize)]
pub(super) struct Binding {
    /// Base64url.
    pub(super) key: Secret,
    /// As `roles/web/acme/directory`.
    pub(super) directory: String,
    /// Milliseconds since the Unix epoch.
    pub(super) created_ms: u64,
}

impl Kept for Binding {
    const FOLDER: &str = "secret/acme-bindings";
    const WRAPPED: bool = true;
}

/// A new external account binding (EAB) key.
#[derive(Serialize, JsonSchema)]
pub(crate) struct NewBinding {
    /// ACME directory in which the binding key is valid.
    acme_directory: String,
    /// Creation time of the binding key, in RFC 3339 format.
    created_on: String,
    /// ID of the binding key.
    id: String,
    /// Base64url-encoded HMAC key. Returned only once.
    key: Secret,
    /// Type of the binding key. Always `hs` (HMAC).
    key_type: &'static str,
}

/// Makes one for the directory in whose path it is asked for.
pub(crate) async fn new_binding(cx: Cx<'_>, (): ()) -> Result<Data<NewBinding>, Failure> {
    let id = made::uuid()?;
    let key = encode(&*made::bytes(32)?);
    let inside = cx.request.path.trim_end_matches("new-eab");
    let binding = Binding {
        key: key.clone().into(),
        directory: [inside, "directory"].concat(),
        created_ms: cx.request.now_ms,
    };
    cx.store.put(&id, &binding)?;
    Ok(Data(NewBinding {
        acme_directory: binding.directory,
        created_on: time::of_ms(binding.created_ms),
        id,
        key: key.into(),
        key_type: "hs",
    }))
}

/// Lists those that nobody has used.
pub(crate) async fn bindings(cx: Cx<'_>, (): ()) -> Result<Answer, Failure> {
    let keys = cx.store.names_page::<Binding>("", &cx.page()?).await?;
    if keys.is_empty() {
        return Err(Failure::NotFound);
    }
    let mut info = Map::new();
    for id in &keys {
        if let Some(binding) = cx.store.get::<Binding>(id).await? {
            let about: Value = json!({
                "acme_directory": binding.directory,
                "created_on": time::of_ms(binding.created_ms),
                "key_type": "hs",
            });
            info.insert(id.clone(), about);
        }
    }
    Answer::of(&json!({ "keys": keys, "key_info": info }))
}

/// Removes one.
pub(crate) async fn remove_binding(cx: Cx<'_>, Name { name }: Name) -> Result<Answer, Failure> {
    if cx.store.get::<Binding>(&name).await?.is_none() {
        return Ok(Answer::default().warn("No key id found with the given id"));
    }
    cx.store.remove::<Binding>(&name);
    Ok(Answer::default())
}

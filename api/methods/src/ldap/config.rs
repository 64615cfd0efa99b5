//! Which directory it is, and how users and groups are found there.

use std::sync::Arc;

use rustls::{
    ClientConfig,
    crypto::aws_lc_rs,
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, Change, Cx, Data, Failure, Kept, Seconds, Secret, remote::Trust, with_token_settings,
};
use url::Url;

use super::filter;
use crate::require;

const TLS_VERSIONS: [&str; 4] = ["tls10", "tls11", "tls12", "tls13"];
const USER_FILTER: &str = "({{.UserAttr}}={{.Username}})";
const GROUP_FILTER: &str =
    "(|(memberUid={{.Username}})(member={{.UserDN}})(uniqueMember={{.UserDN}}))";

with_token_settings! {
    /// Settings of the mount.
    #[derive(Default, Serialize, Deserialize, JsonSchema)]
    #[serde(default)]
    pub(crate) struct Settings {
        /// Searches for groups anonymously.
        pub(super) anonymous_group_search: bool,
        /// Who searches for users and groups. Without it and `discoverdn`, users search for themselves.
        pub(super) binddn: String,
        /// The password of `binddn`. It is never shown.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub(super) bindpass: Option<Secret>,
        /// Tells capital and small letters apart in names of users and groups.
        case_sensitive_names: bool,
        /// Certificate authorities of the directory in PEM; empty: the system's.
        certificate: String,
        /// A certificate to show to the directory, in PEM.
        client_tls_cert: String,
        /// Its key. It is never shown.
        #[serde(skip_serializing_if = "Option::is_none")]
        client_tls_key: Option<Secret>,
        /// Time for connecting, after which the next URL is tried; 10 s count at most.
        pub(super) connection_timeout: Seconds,
        /// Only shown: empty passwords are always refused.
        deny_null_bind: bool,
        /// `never`, `searching`, `finding` or `always`.
        dereference_aliases: String,
        /// Searches for users anonymously, if there is no `binddn`.
        discoverdn: bool,
        /// The attribute that names groups, in what `groupfilter` finds. Of a DN its `cn` counts.
        pub(super) groupattr: String,
        /// Below which groups are searched; empty: they are not.
        pub(super) groupdn: String,
        /// Finds a user's groups; with `{{.UserDN}}` and `{{.Username}}`.
        pub(super) groupfilter: String,
        /// Only shown: the directory's certificate is always verified.
        insecure_tls: bool,
        /// Only shown: searches are not paged, and one that the directory cuts short fails.
        max_page_size: i64,
        /// Time for each request to the directory; 30 s count at most.
        pub(super) request_timeout: Seconds,
        /// Begins TLS on `ldap://` connections.
        pub(super) starttls: bool,
        /// `tls12` or `tls13`. Older versions are never spoken.
        tls_max_version: String,
        /// `tls12` or `tls13`.
        tls_min_version: String,
        /// For Active Directory: users are known by the `userPrincipalName` NAME@DOMAIN.
        pub(super) upndomain: String,
        /// `ldaps://` or `ldap://` URLs with commas between them, tried in this order.
        url: String,
        /// Not supported: with it nobody can log in.
        pub(super) use_token_groups: bool,
        /// The attribute that holds a user's name, by which their entity is recognised.
        pub(super) userattr: String,
        /// Below which users are.
        pub(super) userdn: String,
        /// Finds a user; with `{{.UserAttr}}` and `{{.Username}}`.
        pub(super) userfilter: String,
        /// Recognises entities by the name given at the login instead.
        pub(super) username_as_alias: bool,
    }
}

impl Kept for Settings {
    const FOLDER: &str = "config";
    const WRAPPED: bool = true;
}

impl Settings {
    /// Those that are stored, or those of a new mount.
    pub(super) async fn of(cx: Cx<'_>) -> Result<Self, Failure> {
        Ok(cx.store.get("").await?.unwrap_or_else(|| Self {
            connection_timeout: Seconds(5),
            deny_null_bind: true,
            dereference_aliases: "never".to_owned(),
            groupattr: "cn".to_owned(),
            groupfilter: GROUP_FILTER.to_owned(),
            request_timeout: Seconds(30),
            tls_max_version: "tls13".to_owned(),
            tls_min_version: "tls12".to_owned(),
            token_type: "default".to_owned(),
            url: "ldap://127.0.0.1".to_owned(),
            userattr: "cn".to_owned(),
            userfilter: USER_FILTER.to_owned(),
            ..Self::default()
        }))
    }

    /// A name as it is compared.
    pub(super) fn folded(&self, name: &str) -> String {
        if self.case_sensitive_names {
            name.to_owned()
        } else {
            name.to_lowercase()
        }
    }

    /// Whether users can be found without their password.
    pub(super) fn searches(&self) -> bool {
        self.discoverdn || !self.binddn.is_empty()
    }

    /// `derefAliases` of RFC 4511.
    pub(super) fn dereference(&self) -> Option<i64> {
        match self.dereference_aliases.as_str() {
            "" | "never" => Some(0),
            "searching" => Some(1),
            "finding" => Some(2),
            "always" => Some(3),
            _ => None,
        }
    }

    pub(super) fn urls(&self) -> Result<Vec<Url>, &'static str> {
        let is_ldap = |url: &Url| matches!(url.scheme(), "ldap" | "ldaps") && url.has_host();
        let parse = |url: &str| {
            Url::parse(url.trim())
                .ok()
                .filter(is_ldap)
                .ok_or("'url' must be ldaps:// or ldap:// URLs")
        };
        self.url.split(',').map(parse).collect()
    }

    /// How TLS is spoken with the directory.
    pub(super) fn tls(&self) -> Result<ClientConfig, String> {
        let allowed = self.tls_min_version.as_str()..=self.tls_max_version.as_str();
        let versions = [("tls12", &TLS12), ("tls13", &TLS13)].into_iter();
        let versions: Vec<_> = versions
            .filter_map(|(name, version)| allowed.contains(&name).then_some(version))
            .collect();
        let verifier = Trust::in_ca(&self.certificate)
            .verifier()
            .map_err(|error| error.to_string())?;
        let builder = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_protocol_versions(&versions)
            .map_err(|_| "'tls_max_version' must be at least tls12")?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let Some(key) = &self.client_tls_key else {
            return Ok(builder.with_no_client_auth());
        };
        let chain: Result<Vec<_>, _> =
            CertificateDer::pem_slice_iter(self.client_tls_cert.as_bytes()).collect();
        let pair = chain
            .ok()
            .zip(PrivateKeyDer::from_pem_slice(key.reveal().as_bytes()).ok());
        let config = pair.and_then(|(chain, key)| builder.with_client_auth_cert(chain, key).ok());
        config.ok_or_else(|| "failed to parse client X509 key pair".to_owned())
    }

    fn check(&self) -> Result<(), Failure> {
        let (min, max) = (self.tls_min_version.as_str(), self.tls_max_version.as_str());
        require(TLS_VERSIONS.contains(&min), "invalid 'tls_min_version'")?;
        require(TLS_VERSIONS.contains(&max), "invalid 'tls_max_version'")?;
        require(
            min <= max,
            "'tls_max_version' must be greater than or equal to 'tls_min_version'",
        )?;
        require(
            self.dereference().is_some(),
            "invalid 'dereference_aliases'",
        )?;
        require(
            self.client_tls_cert.is_empty() == self.client_tls_key.is_none(),
            "both client_tls_cert and client_tls_key must be set",
        )?;
        require(filter::is_attribute(&self.userattr), "invalid 'userattr'")?;
        self.urls().map_err(Failure::bad)?;
        if !self.certificate.is_empty() || self.client_tls_key.is_some() {
            self.tls().map_err(Failure::BadRequest)?;
        }
        let users = filter::fill(
            &self.userfilter,
            &[("UserAttr", "cn"), ("Username", "name")],
        );
        require(
            users.as_deref().and_then(filter::parse).is_some(),
            "invalid 'userfilter'",
        )?;
        // As in Vault, its syntax is looked at only when it is used.
        let groups = filter::fill(&self.groupfilter, &[("UserDN", ""), ("Username", "")]);
        require(groups.is_some(), "invalid 'groupfilter'")
    }
}

pub(super) async fn show(cx: Cx<'_>, (): ()) -> Result<Data<Settings>, Failure> {
    Ok(Data(Settings {
        bindpass: None,
        client_tls_key: None,
        ..Settings::of(cx).await?
    }))
}

pub(super) async fn change(cx: Cx<'_>, change: Change<Settings>) -> Result<Answer, Failure> {
    crate::refuse_rotation(cx)?;
    let mut new = change.onto(Some(Settings::of(cx).await?))?;
    for secret in [&mut new.bindpass, &mut new.client_tls_key] {
        secret.take_if(|secret| secret.reveal().is_empty());
    }
    if new.userfilter.is_empty() {
        USER_FILTER.clone_into(&mut new.userfilter);
    }
    new.settle_at(cx.store.feature_level())?;
    new.check()?;
    cx.store.put("", &new)?;
    let mut answer = Answer::default();
    if new.insecure_tls {
        answer = answer
            .warn("insecure_tls has no effect: give the directory's certificate as 'certificate'");
    }
    Ok(answer)
}

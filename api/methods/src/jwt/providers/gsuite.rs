//! Google Workspace: tokens have no groups. They and the user's custom schemas come from the Directory API, which is called as a service
//! account (RFC 7523).

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
    time::Duration,
};

use aws_lc_rs::{
    rand::SystemRandom,
    signature::{RSA_PKCS1_SHA256, RsaKeyPair},
};
use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD as BASE64_URL};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Map, Value, json};
use sha2::{Digest as _, Sha256};
use strongroom_kit::{
    Cx, Failure, Secret, encoding,
    memory::{Ages, Memory},
    pem,
    remote::{Call, Trust},
};
use tokio::io::AsyncReadExt as _;
use url::Url;
use zeroize::Zeroizing;

use super::{Options, claims, request, role};
use crate::jwt::client::form;

const DIRECTORY: &str = "https://admin.googleapis.com";
const TOKEN_URI: &str = "https://oauth2.googleapis.com/token";
const SCOPES: &str = "https://www.googleapis.com/auth/admin.directory.group.readonly https://www.googleapis.com/auth/admin.directory.user.readonly";
/// Bytes.
const MAX_KEY_FILE: usize = 16 << 10;
/// Pages of groups for one login, of up to 200 groups each.
const MAX_PAGES: usize = 2_000;

/// Google's access tokens are valid for an hour.
const AGES: Ages = Ages {
    fresh: Duration::from_secs(10 * 60),
    usable: Duration::from_secs(50 * 60),
};
static TOKENS: LazyLock<Memory<AccessToken, Failure>> = LazyLock::new(|| Memory::new(1_000));

/// The key file of a service account.
#[derive(Deserialize)]
struct ServiceAccount {
    client_email: String,
    private_key: Secret,
    private_key_id: Option<String>,
    token_uri: Option<String>,
}

#[derive(Deserialize)]
struct AccessToken {
    access_token: Secret,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct GroupPage {
    groups: Vec<Group>,
    next_page_token: String,
}

#[derive(Deserialize)]
struct Group {
    email: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct User {
    custom_schemas: Map<String, Value>,
}

/// Finds what would fail every login, without calling Google.
pub(super) async fn check(cx: Cx<'_>, options: &Options) -> Result<(), &'static str> {
    let has_key = !options.gsuite_service_account.reveal().is_empty();
    if has_key
        || options.fetch_groups
        || options.fetch_user_info
        || !options.impersonate_principal.is_empty()
    {
        ServiceAccount::load(cx, options).await?.key_pair()?;
    }
    Ok(())
}

/// Adds the user's custom schemas to `claims`, and returns their groups if those are to be fetched.
pub(super) async fn fetch(
    cx: Cx<'_>,
    options: &Options,
    role: &role::Settings,
    claims: &mut Value,
) -> Result<Option<Vec<String>>, Failure> {
    let wants_groups = options.fetch_groups && !role.groups_claim.is_empty();
    let wants_schemas = options.fetch_user_info && !options.user_custom_schemas.is_empty();
    if !wants_groups && !wants_schemas {
        return Ok(None);
    }
    let user = claims::user(claims, role)
        .map_err(Failure::BadRequest)?
        .to_owned();
    let directory = Directory {
        options,
        token: access_token(cx, options).await?,
    };
    if wants_schemas {
        let query = [
            ("projection", "custom"),
            ("customFieldMask", &options.user_custom_schemas),
            ("fields", "customSchemas"),
        ];
        let found: User = directory.get(&["users", &user], &query).await?;
        if let Some(claims) = claims.as_object_mut() {
            for (name, fields) in found.custom_schemas {
                // A claim that the provider has signed stays.
                claims.entry(name).or_insert(fields);
            }
        }
    }
    if !wants_groups {
        return Ok(None);
    }
    directory.groups(user).await.map(Some)
}

struct Directory<'a> {
    options: &'a Options,
    token: Arc<AccessToken>,
}

impl Directory<'_> {
    async fn get<T: DeserializeOwned>(
        &self,
        path: &[&str],
        query: &[(&str, &str)],
    ) -> Result<T, Failure> {
        let invalid = || Failure::Internal("the stored api_url is not valid".to_owned());
        let mut url: Url = self
            .options
            .api_url(DIRECTORY)
            .parse()
            .map_err(|_| invalid())?;
        url.path_segments_mut()
            .map_err(|()| invalid())?
            .pop_if_empty()
            .extend(["admin", "directory", "v1"])
            .extend(path);
        url.query_pairs_mut()
            .extend_pairs(query.iter().filter(|(_, value)| !value.is_empty()));
        let trust = Trust::default();
        let call = Call::get(url.as_str(), &trust).bearer(self.token.access_token.reveal());
        request("the Google Workspace Directory API", call).await
    }

    /// The groups of `user`, and level by level the groups of those.
    async fn groups(&self, user: String) -> Result<Vec<String>, Failure> {
        let (mut all, mut members, mut pages_left) = (BTreeSet::new(), vec![user], MAX_PAGES);
        for _ in 0..=self.options.groups_recurse_max_depth {
            for member in std::mem::take(&mut members) {
                let groups = self.direct_groups(&member, &mut pages_left).await?;
                members.extend(groups.into_iter().filter(|group| all.insert(group.clone())));
            }
            if members.is_empty() {
                break;
            }
        }
        Ok(Vec::from_iter(all))
    }

    async fn direct_groups(
        &self,
        member: &str,
        pages_left: &mut usize,
    ) -> Result<Vec<String>, Failure> {
        let (mut groups, mut page_token) = (Vec::new(), String::new());
        loop {
            let too_many = || {
                Failure::Refused(format!(
                    "failed to fetch groups: more than {MAX_PAGES} requests; lower groups_recurse_max_depth"
                ))
            };
            *pages_left = pages_left.checked_sub(1).ok_or_else(too_many)?;
            let query = [
                ("userKey", member),
                ("domain", &self.options.domain),
                ("fields", "nextPageToken,groups(email)"),
                ("pageToken", &page_token),
            ];
            let page: GroupPage = self.get(&["groups"], &query).await?;
            groups.extend(page.groups.into_iter().map(|group| group.email));
            if page.next_page_token.is_empty() {
                return Ok(groups);
            }
            page_token = page.next_page_token;
        }
    }
}

/// Every failure is the server's: no client has a part in it.
async fn access_token(cx: Cx<'_>, options: &Options) -> Result<Arc<AccessToken>, Failure> {
    let unusable = |why: &str| Failure::Internal(why.to_owned());
    let account = ServiceAccount::load(cx, options).await.map_err(unusable)?;
    let (url, subject) = (
        account.token_uri.as_deref().unwrap_or(TOKEN_URI),
        options.gsuite_admin_impersonate.as_str(),
    );
    let key = hex::encode(Sha256::digest(account.private_key.reveal()));
    let name = json!([url, account.client_email, key, subject]).to_string();
    let fetch = async {
        let assertion = account
            .assertion(url, subject, cx.now())
            .map_err(unusable)?;
        let body = form(&[
            ("grant_type", "urn:ietf:params:oauth:grant-type:jwt-bearer"),
            ("assertion", assertion.reveal()),
        ]);
        let trust = Trust::default();
        let call = Call::post(
            url,
            &trust,
            "application/x-www-form-urlencoded",
            body.into_bytes().into(),
        );
        request("Google's token endpoint", call)
            .await
            .map_err(|failure| Failure::Refused(failure.to_string()))
    };
    TOKENS.get(&name, AGES, fetch).await
}

impl ServiceAccount {
    /// `gsuite_service_account` is the key file or its path. A file is read at every login, so that it can be replaced.
    async fn load(cx: Cx<'_>, options: &Options) -> Result<Self, &'static str> {
        let given = encoding::trimmed(options.gsuite_service_account.reveal());
        let malformed = |_| "gsuite_service_account is not the JSON key of a service account";
        if given.is_empty() {
            return Err(
                "gsuite_service_account is required: Application Default Credentials and impersonate_principal are not supported",
            );
        }
        if given.starts_with('{') {
            return serde_json::from_str(given).map_err(malformed);
        }
        // Whoever writes the settings would get access tokens for a key that they cannot read.
        if !options.api_url.is_empty() {
            return Err("with api_url, gsuite_service_account must be the JSON key and not a path");
        }
        if !cx.request.mounts.may_use_host() {
            return Err(
                "in a namespace, gsuite_service_account must be the JSON key and not a path",
            );
        }
        let file = read_key_file(given)
            .await
            .ok_or("gsuite_service_account is neither a JSON key nor a readable file")?;
        serde_json::from_str(encoding::trimmed(&file)).map_err(malformed)
    }

    fn key_pair(&self) -> Result<RsaKeyPair, &'static str> {
        let pair = pem::first(self.private_key.reveal()).and_then(|der| {
            RsaKeyPair::from_pkcs8(&der)
                .or_else(|_| RsaKeyPair::from_der(&der))
                .ok()
        });
        pair.ok_or("private_key of gsuite_service_account is not an RSA key in PEM")
    }

    /// The signed request for an access token, on behalf of `subject` unless that is empty.
    fn assertion(&self, audience: &str, subject: &str, now: u64) -> Result<Secret, &'static str> {
        let object = |mut value: Value| {
            if let Some(fields) = value.as_object_mut() {
                fields.retain(|_, value| !value.is_null() && value != "");
            }
            BASE64_URL.encode(value.to_string())
        };
        let header = object(json!({"alg": "RS256", "typ": "JWT", "kid": self.private_key_id}));
        let claims = object(
            json!({"iss": self.client_email, "sub": subject, "scope": SCOPES, "aud": audience, "iat": now, "exp": now + 600}),
        );
        let signed = format!("{header}.{claims}");
        let pair = self.key_pair()?;
        let mut signature = vec![0; pair.public_modulus_len()];
        let done = pair.sign(
            &RSA_PKCS1_SHA256,
            &SystemRandom::new(),
            signed.as_bytes(),
            &mut signature,
        );
        done.map_err(|_| "failed to sign with the key in gsuite_service_account")?;
        Ok(format!("{signed}.{}", BASE64_URL.encode(signature)).into())
    }
}

async fn read_key_file(path: &str) -> Option<Zeroizing<String>> {
    // Opening a pipe would block.
    if !tokio::fs::metadata(path).await.ok()?.is_file() {
        return None;
    }
    let mut file = tokio::fs::File::open(path)
        .await
        .ok()?
        .take(MAX_KEY_FILE.try_into().ok()?);
    let mut text = Zeroizing::new(String::with_capacity(MAX_KEY_FILE));
    file.read_to_string(&mut text).await.ok()?;
    Some(text)
}

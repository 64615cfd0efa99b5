//! A client for GitHub's REST API. Pages are requested by number, so the token is never sent to a
//! link from a response.

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{
    Failure, external_json,
    remote::{OutboundRequest, Retry, ServerTrust},
};

const PAGE_SIZE: usize = 100;
const MAX_PAGES: usize = 20;

/// A user or an organization.
#[derive(Deserialize)]
pub(super) struct GitHubAccount {
    pub(super) id: u64,
    #[serde(default)]
    pub(super) login: String,
}

#[derive(Deserialize)]
pub(super) struct GitHubTeam {
    pub(super) name: String,
    pub(super) slug: String,
    pub(super) organization: GitHubAccount,
}

pub(super) struct GitHubApi<'a> {
    /// Empty uses `https://api.github.com`.
    pub(super) base_url: &'a str,
    pub(super) token: Option<&'a str>,
}

impl GitHubApi<'_> {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let url = match self.base_url.trim_end_matches('/') {
            "" => format!("https://api.github.com/{path}"),
            base => format!("{base}/{path}"),
        };
        let trust = ServerTrust::default();
        let mut call = OutboundRequest::get(&url, &trust).with_retry(Retry::DEFAULT);
        if let Some(token) = self.token {
            call = call.bearer(token);
        }
        let response = call.send().await.map_err(|error| {
            tracing::warn!(%error, "GitHub is unreachable");
            Failure::Away("GitHub is unreachable".to_owned())
        })?;

        // As in Vault, an empty response is an empty list.
        let body = if response.body.is_empty() {
            b"[]"
        } else {
            response.body.as_slice()
        };
        match response.status {
            200 => external_json::decode(body)
                .map_err(|_| Failure::Refused("GitHub's response cannot be parsed".to_owned())),
            401 => Err(Failure::bad_request("GitHub rejected the token")),
            status if response.is_transient() => {
                tracing::warn!(status, "GitHub is unavailable");
                Err(Failure::Away(format!(
                    "GitHub is unavailable: status {status}"
                )))
            }
            status => Err(Failure::Refused(format!(
                "GitHub responded with status {status}"
            ))),
        }
    }

    /// Fetches a complete list or fails: an omitted team could have a policy that denies access.
    pub(super) async fn get_all_pages<T: DeserializeOwned>(
        &self,
        path: &str,
    ) -> Result<Vec<T>, Failure> {
        let mut items = Vec::new();
        for page in 1..=MAX_PAGES {
            let path = match page {
                1 => format!("{path}?per_page={PAGE_SIZE}"),
                _ => format!("{path}?per_page={PAGE_SIZE}&page={page}"),
            };
            items.extend(self.get::<Vec<T>>(&path).await?);
            if items.len() < page * PAGE_SIZE {
                return Ok(items);
            }
        }
        Err(Failure::bad_request(
            "the user is in too many teams or organizations",
        ))
    }
}

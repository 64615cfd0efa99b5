//! GitHub's REST API. Pages are asked for by number: the token follows no link that an answer names.

use serde::{Deserialize, de::DeserializeOwned};
use strongroom_kit::{
    Failure,
    remote::{Call, Retry, Trust},
};

const PAGE: usize = 100;
const MAX_PAGES: usize = 20;

/// A user or an organization.
#[derive(Deserialize)]
pub(super) struct Account {
    pub(super) id: u64,
    #[serde(default)]
    pub(super) login: String,
}

#[derive(Deserialize)]
pub(super) struct Team {
    pub(super) name: String,
    pub(super) slug: String,
    pub(super) organization: Account,
}

pub(super) struct Api<'a> {
    /// Empty: GitHub's own.
    pub(super) base: &'a str,
    pub(super) token: Option<&'a str>,
}

impl Api<'_> {
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        let url = match self.base.trim_end_matches('/') {
            "" => format!("https://api.github.com/{path}"),
            base => format!("{base}/{path}"),
        };
        let trust = Trust::default();
        let mut call = Call::get(&url, &trust).retrying(Retry::DEFAULT);
        if let Some(token) = self.token {
            call = call.bearer(token);
        }
        let answer = call.send().await.map_err(|error| {
            tracing::warn!(%error, "GitHub is unreachable");
            Failure::Away("GitHub is unreachable".to_owned())
        })?;
        // An empty answer is an empty list, as it is to Vault.
        let body = if answer.body.is_empty() {
            b"[]"
        } else {
            answer.body.as_slice()
        };
        match answer.status {
            200 => serde_json::from_slice(body)
                .map_err(|_| Failure::Refused("GitHub's response cannot be parsed".to_owned())),
            401 => Err(Failure::bad("GitHub rejected the token")),
            status if answer.is_transient() => {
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

    /// A whole list, or an error: a team that is left out may have a policy that denies.
    pub(super) async fn all<T: DeserializeOwned>(&self, path: &str) -> Result<Vec<T>, Failure> {
        let mut all = Vec::new();
        for number in 1..=MAX_PAGES {
            let path = match number {
                1 => format!("{path}?per_page={PAGE}"),
                _ => format!("{path}?per_page={PAGE}&page={number}"),
            };
            all.extend(self.get::<Vec<T>>(&path).await?);
            if all.len() < number * PAGE {
                return Ok(all);
            }
        }
        Err(Failure::bad(
            "the user is in too many teams or organizations",
        ))
    }
}

//! `operator unseal`: gives one unseal key to one node.

use clap::Args;
use http::Method;
use serde_json::json;

use super::{Context, Failure, options::Run, status};

/// `operator unseal`.
#[derive(Args)]
pub struct Unseal {
    /// Discard the unseal keys provided so far.
    #[arg(long)]
    reset: bool,
    /// Provide the key for a seal migration.
    #[arg(long)]
    migrate: bool,
    /// Unseal key share.
    key: Option<String>,
}

impl Run for Unseal {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let body = if self.reset {
            json!({ "reset": true })
        } else {
            let key = cx
                .secret(self.key, "Unseal Key (will be hidden)")
                .map_err(|error| Failure::Remote(format!("Error reading unseal key: {error}")))?;
            json!({ "key": key.trim(), "migrate": self.migrate })
        };
        let mut api = cx.api()?;
        let seal = api
            .call(Method::PUT, "sys/unseal", Some(&body))
            .map_err(|error| error.during("Error unsealing"))?
            .unwrap_or_default();
        status::print(cx, &mut api, &seal)
    }
}

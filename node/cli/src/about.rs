//! `path-help` and `version-history`: what a server says about itself.

use clap::Args;
use http::Method;
use serde_json::Value;

use super::{
    Context, Failure,
    logical::sanitize,
    options::Run,
    output::{Format, plain, table},
    secret,
};

/// `path-help`.
#[derive(Args)]
pub struct PathHelp {
    /// API path, without /v1/.
    path: String,
}

impl Run for PathHelp {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let query = [("help".to_owned(), "1".to_owned())];
        let answer = cx
            .api()?
            .ask(Method::GET, &sanitize(&self.path), &query)
            .map_err(|error| error.during("Error retrieving help"))?
            .unwrap_or_default();
        let at = if cx.format == Format::Table {
            "help"
        } else {
            "openapi"
        };
        let found = ["", "/data"]
            .iter()
            .find_map(|place| answer.pointer(&format!("{place}/{at}")));
        match found {
            Some(Value::String(text)) => cx.print(&format!("{}\n", text.trim_end())),
            Some(document) => secret::print_structured(cx, document),
            None => Err(Failure::Remote(
                "the server has no help for this path".to_owned(),
            )),
        }
    }
}

/// `version-history`.
#[derive(Args)]
pub struct VersionHistory {}

impl Run for VersionHistory {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let query = [("list".to_owned(), "true".to_owned())];
        let answer = cx
            .api()?
            .ask(Method::GET, "sys/version-history", &query)
            .map_err(|error| error.during("Error reading version history"))?
            .unwrap_or_default();
        if cx.format != Format::Table {
            return secret::print(cx, &answer);
        }
        let headings = ["Version", "Installation Time", "Build Date"];
        let mut rows = vec![headings.map(str::to_owned).to_vec()];
        let versions = answer.pointer("/data/keys").and_then(Value::as_array);
        for version in versions.into_iter().flatten().map(plain) {
            let about = answer
                .pointer("/data/key_info")
                .and_then(|all| all.get(&version));
            let field = |name: &str| match about.and_then(|about| about.get(name)) {
                None | Some(Value::Null) => String::new(),
                Some(value) => plain(value),
            };
            let (installed, built) = (field("timestamp_installed"), field("build_date"));
            rows.push(vec![version, installed, built]);
        }
        cx.print(&table(&rows))
    }
}

//! `operator raft verify`: has every node verify its stored data, and prints the results.

use clap::Args;
use http::Method;
use serde_json::{Value, json};

use super::{
    CliError, CommandContext, api,
    options::RunCommand,
    output::{OutputFormat, display_value, render_table},
    response,
    wait::{WaitArgs, storage_verified},
};

#[derive(Args)]
pub struct RaftVerifyCommand {
    /// Limit each node to its `scrub_rate`, instead of reading as fast as possible.
    #[arg(long)]
    throttle: bool,
    #[command(flatten)]
    wait: WaitArgs,
}

impl RunCommand for RaftVerifyCommand {
    fn run(self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        // 90% of the client's timeout, so that the server reports its results before the client
        // gives up.
        let timeout = api::client_timeout(cx.environment)?
            .as_secs()
            .saturating_mul(9)
            / 10;
        let body = json!({ "throttle": self.throttle, "timeout": timeout });
        let mut client = cx.api()?;
        let send = |client: &mut api::CliClient| {
            client.call(Method::POST, "sys/storage/raft/verify", Some(&body))
        };
        let response = self
            .wait
            .repeat(cx, &mut client, send, storage_verified)
            .map_err(|error| {
                let context = if error.status() == Some(http::StatusCode::NOT_FOUND) {
                    "Error verifying the storage (version 0.1.0 does not support this, \
                     and a damaged node forwards the request to its leader)"
                } else {
                    "Error verifying the storage"
                };
                error.with_context(context)
            })?
            .unwrap_or_default();

        let result = response.get("data").unwrap_or(&Value::Null);
        if cx.format == OutputFormat::Table {
            cx.print(&render_result(result))?;
        } else {
            response::print_structured(cx, result)?;
        }
        if result.get("healthy") == Some(&Value::Bool(true)) {
            Ok(())
        } else {
            Err(CliError::ExitCode(2))
        }
    }
}

fn render_result(result: &Value) -> String {
    let field = |object: &Value, name: &str| match object.get(name) {
        None | Some(Value::Null) => "n/a".to_owned(),
        Some(value) => display_value(value),
    };
    let headings = ["Node", "Status", "Digest", "Bytes Read"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    let mut lines = Vec::new();

    let nodes = result.get("nodes").and_then(Value::as_array);
    for node in nodes.into_iter().flatten() {
        let name = field(node, "node_id");
        if let Some(detail) = node
            .get("detail")
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
        {
            lines.push(format!("{name}: {detail}"));
        }
        let digest = field(node, "digest").chars().take(16).collect();
        let bytes = field(node, "scrubbed_bytes");
        rows.push(vec![name, field(node, "status"), digest, bytes]);
    }

    lines.push(match result.get("index").and_then(Value::as_u64) {
        Some(index) => format!("Digests were computed at log index {index}."),
        None => "Digests were not compared: that needs a quorum.".to_owned(),
    });
    format!("{}\n{}\n", render_table(&rows), lines.join("\n"))
}

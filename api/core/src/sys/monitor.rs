//! `sys/monitor`: streams the log of the node that receives the request.
//!
//! Invariants
//! - A stream ends within [`CHECK_INTERVAL`] when the node seals or stops, or when its token may no
//!   longer read this path.
//! - A stream holds no [`Core`](crate::state::core::Core), so a client that stops reading does not
//!   keep keys in a sealed node's memory.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream::unfold;
use schemars::JsonSchema;
use serde::Deserialize;
use strongroom_kit::{Capabilities, Endpoint, Failure, Operation, read};
use tokio::{
    sync::mpsc,
    time::{Interval, MissedTickBehavior, interval},
};
use tracing::Level;
use zeroize::Zeroizing;

use crate::{
    message::response::HttpResponse,
    ports::{BodyStream, MonitorFormat},
    state::{namespaces, token},
    sys::{LocalNode, Sys, SysContext},
};

/// The full path of the endpoint.
pub(crate) const PATH: &str = "sys/monitor";
/// How often a stream's token is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[rustfmt::skip]
pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        // For a token with `num_uses`, this node commits the decrement itself instead of forwarding
        // the request, because the leader would respond with its own log.
        read("monitor", stream_log, "Streams the log of this node").with_side_effects(),
    ]
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct MonitorRequest {
    /// The lowest level of the messages to stream. Independent of the node's own log level.
    #[schemars(extend("enum" = ["trace", "debug", "info", "warn", "error"], "default" = "info"))]
    log_level: String,
    /// The format of the log lines.
    #[schemars(extend("enum" = ["standard", "json"], "default" = "standard"))]
    log_format: String,
}

async fn stream_log(cx: SysContext<'_>, params: MonitorRequest) -> Result<(), Failure> {
    let level = match params.log_level.trim().to_ascii_lowercase().as_str() {
        "trace" => Level::TRACE,
        "debug" => Level::DEBUG,
        "" | "info" => Level::INFO,
        "warn" => Level::WARN,
        "error" => Level::ERROR,
        _ => return Err(Failure::bad_request("unknown log level")),
    };
    let format = match params.log_format.trim().to_ascii_lowercase().as_str() {
        "" | "standard" => MonitorFormat::Standard,
        "json" => MonitorFormat::Json,
        _ => return Err(Failure::bad_request("unknown log format")),
    };

    let sys = cx.engine;
    let mut token_check_interval = interval(CHECK_INTERVAL);
    token_check_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    token_check_interval.reset();
    let session = MonitorSession {
        node: Arc::clone(&sys.node),
        token: sys.token.clone().ok_or(Failure::Denied)?,
        lines: sys.node.diagnostics().monitor(level, format)?,
        token_check_interval,
    };

    let lines = unfold(session, |mut session| async move {
        let line = session.next_line().await?;
        Some((Ok::<_, !>(line), session))
    });
    sys.set_streamed_response(HttpResponse::text_stream(BodyStream::from_stream(lines)));
    Ok(())
}

struct MonitorSession {
    node: Arc<dyn LocalNode>,
    token: Zeroizing<String>,
    lines: mpsc::Receiver<Bytes>,
    token_check_interval: Interval,
}

impl MonitorSession {
    /// Waits for the next log line, and checks the token periodically. `None` ends the stream.
    async fn next_line(&mut self) -> Option<Bytes> {
        loop {
            tokio::select! {
                biased;
                _ = self.token_check_interval.tick() => {}
                line = self.lines.recv() => return line,
            }

            let core = self.node.core()?;
            // A DR secondary accepts only DR operation tokens and batch tokens.
            if core.storage().barrier().dr_role().is_secondary() {
                let dr = self.node.dr();
                if dr.is_some_and(|dr| dr.is_operation_token(&self.token)) {
                    continue;
                }
                if !token::is_batch(&self.token) {
                    return None;
                }
            }

            let caller = core
                .authenticate_token(&self.token, self.node.now_ms())
                .await
                .ok()??;
            if !caller.has_capabilities(
                &namespaces::ROOT,
                PATH,
                Operation::Read,
                Capabilities::READ,
            ) {
                return None;
            }
        }
    }
}

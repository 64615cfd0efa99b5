//! `operator dr switchover`: connects to both clusters, sets up signal handling, and runs the
//! session.
//!
//! `old` is the primary before the switchover, and `new` the one after it. `operator` is the token
//! for requests to a secondary, and `set_id` the ID that a primary and its secondaries share.

use std::sync::{Arc, atomic::AtomicBool};

use signal_hook::{
    consts::{SIGHUP, SIGINT, SIGTERM},
    flag,
};
use zeroize::Zeroizing;

use super::{flags::Switchover, session::SwitchoverSession, site::SiteClient};
use crate::{
    CliError, CommandContext, api::CliClient, connection::ServerOptions, options::RunCommand,
};

impl RunCommand for Switchover {
    fn run(mut self, cx: &mut CommandContext<'_>) -> Result<(), CliError> {
        if cx.server.output_curl_string || cx.server.output_policy {
            let why =
                "A switchover does not support -output-curl-string or -output-policy; use -check";
            return Err(CliError::Local(why.to_owned()));
        }

        let old = cx.api()?;
        let caller = old.token().map(|token| Zeroizing::new(token.to_owned()));
        let caller = caller.ok_or_else(|| {
            CliError::Local("A switchover requires a token of the primary".to_owned())
        })?;
        let given = self.dr_token.take();
        let given = given.map(|token| cx.secret_or_prompt(Some(token), "DR token"));
        let given = given
            .transpose()
            .map_err(|error| CliError::Local(format!("Error reading -dr-token: {error}")))?;
        let given = given.map(|token| Zeroizing::new(token.trim().to_owned()));

        // Empty values override the environment, which describes the primary.
        let options = ServerOptions {
            address: Some(self.secondary_address.clone()),
            agent_address: Some(String::new()),
            ca_cert: self.secondary_ca_cert.clone().or(cx.server.ca_cert.clone()),
            tls_server_name: Some(self.secondary_tls_server_name.clone().unwrap_or_default()),
            must_verify: true,
            ..cx.server.clone()
        };
        let new = CliClient::new(&options, cx.environment)?;
        let mut session = SwitchoverSession {
            cx,
            flags: self,
            old: SiteClient::new(old),
            new: SiteClient::new(new),
            caller,
            operator: given.filter(|token| !token.is_empty()),
            policies: Vec::new(),
            set_id: String::new(),
            interrupted: catch_signals()?,
        };

        let outcome = session.run();
        session.delete_policies();
        outcome
    }
}

/// A flag that the first signal sets. A second Ctrl-C ends the process.
fn catch_signals() -> Result<Arc<AtomicBool>, CliError> {
    let interrupted = Arc::new(AtomicBool::new(false));
    let failed =
        |error: std::io::Error| CliError::Local(format!("Error handling signals: {error}"));
    flag::register_conditional_shutdown(SIGINT, 130, Arc::clone(&interrupted)).map_err(failed)?;
    for signal in [SIGINT, SIGTERM, SIGHUP] {
        flag::register(signal, Arc::clone(&interrupted)).map_err(failed)?;
    }
    Ok(interrupted)
}

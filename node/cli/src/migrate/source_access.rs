//! Connects to a running source. Nothing of the target's environment applies to it, so it never
//! gets the target's token, headers or client certificate.

use clap::Args;
use strongroom_base::environment::Environment;
use strongroom_client::OutboundProxies;
use zeroize::Zeroizing;

use crate::{CliError, CommandContext, api::CliClient, connection::ServerOptions};

#[derive(Args, Clone)]
pub struct SourceTlsFlags {
    /// File with the CA certificates (PEM) to verify the source's certificate with.
    #[arg(long, value_name = "FILE")]
    from_ca_cert: Option<String>,
    /// File with a client certificate (PEM) to present to the source.
    #[arg(long, value_name = "FILE")]
    from_client_cert: Option<String>,
    /// File with the private key (PEM) of -from-client-cert.
    #[arg(long, value_name = "FILE")]
    from_client_key: Option<String>,
}

impl SourceTlsFlags {
    /// Whether any of the flags is given.
    pub fn is_set(&self) -> bool {
        self.from_ca_cert.is_some()
            || self.from_client_cert.is_some()
            || self.from_client_key.is_some()
    }

    /// A client with the source's token, which sends nothing to another machine without TLS.
    pub fn connect(
        self,
        cx: &mut CommandContext<'_>,
        address: String,
    ) -> Result<CliClient, CliError> {
        let mut source = self.client(cx, address, None)?;
        source.forbid_remote_cleartext();
        source.set_token(read_token(cx)?);
        Ok(source)
    }

    /// A client without a token.
    pub(super) fn client(
        self,
        cx: &CommandContext<'_>,
        address: String,
        namespace: Option<String>,
    ) -> Result<CliClient, CliError> {
        // It would select the default address, which may be the target's.
        if address.trim().is_empty() {
            return Err(CliError::Local("The source's address is empty.".to_owned()));
        }
        let options = ServerOptions {
            address: Some(address),
            ca_cert: self.from_ca_cert,
            client_cert: self.from_client_cert,
            client_key: self.from_client_key,
            namespace,
            ..ServerOptions::default()
        };
        let mut source = CliClient::new(&options, &Environment::empty())?;
        source.clear_token();
        let proxies = OutboundProxies::from_variables(|name| cx.environment.get(name));
        source.set_proxies(proxies.without_vault_proxy());
        Ok(source)
    }
}

pub(super) fn read_token(cx: &mut CommandContext<'_>) -> Result<Zeroizing<String>, CliError> {
    let token = cx.environment.get("STRONGROOM_FROM_TOKEN");
    let token = cx
        .secret_or_prompt(token, "Token for the source")
        .map_err(|error| CliError::Local(format!("error reading token: {error}")))?;
    if token.trim().is_empty() {
        return Err(CliError::Local(
            "Provide a token for the source, in STRONGROOM_FROM_TOKEN or on standard input."
                .to_owned(),
        ));
    }
    Ok(Zeroizing::new(token.trim().to_owned()))
}

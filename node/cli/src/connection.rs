//! The connection flags shared by all commands that call a server.

use clap::Args;

/// The flags that configure the connection to a server and the requests sent to it.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "HTTP Options")]
pub struct ServerOptions {
    /// Address of the server: https://…, http://… or unix://PATH [default: https://127.0.0.1:8200].
    ///
    /// Environment: STRONGROOM_ADDR, VAULT_ADDR, BAO_ADDR.
    #[arg(long)]
    pub(crate) address: Option<String>,
    /// Address of a Vault Agent or Proxy; takes precedence over -address.
    ///
    /// Environment: STRONGROOM_AGENT_ADDR, VAULT_AGENT_ADDR, BAO_AGENT_ADDR.
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) agent_address: Option<String>,
    /// File with the CA certificates (PEM) to verify the server's certificate with.
    ///
    /// Takes precedence over -ca-path. Environment: STRONGROOM_CACERT, VAULT_CACERT, BAO_CACERT.
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_cert: Option<String>,
    /// Directory of files with CA certificates (PEM).
    ///
    /// Environment: STRONGROOM_CAPATH, VAULT_CAPATH, BAO_CAPATH.
    #[arg(long, value_name = "DIRECTORY")]
    pub(crate) ca_path: Option<String>,
    /// File with a client certificate (PEM); requires -client-key.
    ///
    /// Environment: STRONGROOM_CLIENT_CERT, VAULT_CLIENT_CERT, BAO_CLIENT_CERT.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_cert: Option<String>,
    /// File with the private key (PEM) of -client-cert.
    ///
    /// Environment: STRONGROOM_CLIENT_KEY, VAULT_CLIENT_KEY, BAO_CLIENT_KEY.
    #[arg(long, value_name = "FILE")]
    pub(crate) client_key: Option<String>,
    /// Do not follow redirects.
    ///
    /// Environment: STRONGROOM_DISABLE_REDIRECTS, VAULT_DISABLE_REDIRECTS, BAO_DISABLE_REDIRECTS.
    #[arg(long)]
    pub(crate) disable_redirects: bool,
    /// Header to add to every request; can be repeated.
    ///
    /// Headers that start with X-Vault- are rejected.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) header: Vec<String>,
    /// MFA credentials for the X-Vault-MFA header; can be repeated.
    ///
    /// Environment: STRONGROOM_MFA, VAULT_MFA, BAO_MFA.
    #[arg(long, value_name = "METHOD:PASSCODE")]
    pub(crate) mfa: Vec<String>,
    /// Namespace to use for the command.
    ///
    /// Environment: STRONGROOM_NAMESPACE, VAULT_NAMESPACE, BAO_NAMESPACE.
    #[arg(long, visible_alias = "ns")]
    pub(crate) namespace: Option<String>,
    /// Never prompt for input.
    #[arg(long)]
    pub(crate) non_interactive: bool,
    /// Print an equivalent cURL command instead of sending the request.
    #[arg(long)]
    pub(crate) output_curl_string: bool,
    /// Print the ACL policy that the request needs instead of sending it.
    #[arg(long, conflicts_with = "output_curl_string")]
    pub(crate) output_policy: bool,
    /// Ask Vault Enterprise to override a soft-mandatory Sentinel policy. Strongroom has none.
    #[arg(long)]
    pub(crate) policy_override: bool,
    /// Name to verify the server's certificate against, instead of the host in the address.
    ///
    /// Environment: STRONGROOM_TLS_SERVER_NAME, VAULT_TLS_SERVER_NAME, BAO_TLS_SERVER_NAME.
    #[arg(long, value_name = "NAME")]
    pub(crate) tls_server_name: Option<String>,
    /// Do not verify the server's certificate. Insecure: this allows man-in-the-middle attacks.
    ///
    /// Environment: STRONGROOM_SKIP_VERIFY, VAULT_SKIP_VERIFY, BAO_SKIP_VERIFY.
    #[arg(long)]
    pub(crate) tls_skip_verify: bool,
    /// Overrides `tls_skip_verify` and its environment variables.
    #[arg(skip)]
    pub(crate) must_verify: bool,
    /// Wrap the response in a token with this TTL, such as 30s or 5m.
    ///
    /// Environment: STRONGROOM_WRAP_TTL, VAULT_WRAP_TTL, BAO_WRAP_TTL.
    #[arg(long, value_name = "DURATION")]
    pub(crate) wrap_ttl: Option<String>,
}

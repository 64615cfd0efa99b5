//! `login`: gets a token by one of the auth methods, and keeps it.

use clap::Args;
use http::Method;
use serde_json::{Map, Value, json};
use strongroom_kit::encoding;
use zeroize::Zeroizing;

use super::{
    Context, Failure, api::Api, data, logical::sanitize, oidc, options::Run, output::Format,
    secret, token,
};

/// `login`.
#[derive(Args)]
pub struct Login {
    /// Type of auth method to log in with; see "strongroom auth help".
    #[arg(long, default_value = "token")]
    method: String,
    /// Mount path of the auth method [default: its type].
    #[arg(long)]
    path: Option<String>,
    /// Do not print the token.
    #[arg(long)]
    no_print: bool,
    /// Do not store the token.
    #[arg(long)]
    no_store: bool,
    /// Print only the token, and do not store it.
    #[arg(long)]
    token_only: bool,
    /// Parameters of the auth method. With -method=token, the token can be passed without a key.
    #[arg(value_name = "K=V")]
    data: Vec<String>,
}

/// What an auth method's login takes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Takes {
    /// A token that there is already.
    Token,
    /// A name, which goes into the path, and a password.
    Password,
    /// A personal access token of GitHub.
    AccessToken,
    /// What it is given.
    Fields,
    /// What an identity provider says, through a browser.
    Browser,
}

/// Names of parameters, and what they are.
type Parameters = &'static [(&'static str, &'static str)];

/// Methods whose login is one request: type, what it takes, and its parameters.
const METHODS: &[(&str, Takes, Parameters)] = &[
    (
        "token",
        Takes::Token,
        &[("token", "Token. Prompted for if omitted.")],
    ),
    ("userpass", Takes::Password, PASSWORD),
    ("ldap", Takes::Password, PASSWORD),
    ("radius", Takes::Password, PASSWORD),
    (
        "approle",
        Takes::Fields,
        &[
            ("role_id", "Role ID."),
            ("secret_id", "Secret ID, if the role requires one."),
        ],
    ),
    (
        "cert",
        Takes::Fields,
        &[(
            "name",
            "Certificate role. Defaults to the first that matches.",
        )],
    ),
    (
        "github",
        Takes::AccessToken,
        &[(
            "token",
            "Personal access token. Defaults to VAULT_AUTH_GITHUB_TOKEN, then to a prompt.",
        )],
    ),
    ("azure", Takes::Fields, TOKEN_OF_ROLE),
    ("gcp", Takes::Fields, TOKEN_OF_ROLE),
    ("jwt", Takes::Fields, TOKEN_OF_ROLE),
    ("kubernetes", Takes::Fields, TOKEN_OF_ROLE),
    (
        "oidc",
        Takes::Browser,
        &[
            ("role", "Role name. Defaults to the mount's default role."),
            ("port", "Local port of the callback listener [8250]."),
            (
                "listenaddress",
                "Local address of the callback listener [localhost].",
            ),
            ("callbackmethod", "Scheme of the redirect URI [http]."),
            ("callbackhost", "Host of the redirect URI [localhost]."),
            (
                "callbackport",
                "Port of the redirect URI, if it differs from port.",
            ),
            ("skip_browser", "Only print the login URL [false]."),
        ],
    ),
];

const PASSWORD: Parameters = &[
    ("username", "Username."),
    ("password", "Password. Prompted for if omitted."),
];

const TOKEN_OF_ROLE: Parameters = &[("role", "Role name."), ("jwt", "Signed JWT.")];

/// How to log in by a method; `None` if it is not known.
pub(crate) fn usage(method: &str) -> Option<String> {
    let (name, _, parameters) = METHODS.iter().find(|(name, ..)| *name == method)?;
    let mut text = format!("Usage: strongroom login -method={name} [K=V...]\n\nParameters:\n");
    for (parameter, what) in *parameters {
        text.push_str(&format!("  {parameter:<14}  {what}\n"));
    }
    Some(text)
}

/// There is no such method here.
pub(crate) fn unknown(method: &str) -> Failure {
    Failure::Local(format!(
        "Unknown auth method: {method}. \"strongroom auth list\" shows the enabled ones.\nThis command does not support all of them; the HTTP API does."
    ))
}

const STORED: &str = "Success! You are now authenticated. The token below is stored in the token\nhelper, and later commands use it.";
const NOT_STORED: &str = "The token was not stored. To use it, set STRONGROOM_TOKEN or VAULT_TOKEN, or\nsend it with each request.";

impl Run for Login {
    fn run(self, cx: &mut Context<'_>) -> Result<(), Failure> {
        let method = METHODS.iter().find(|(name, ..)| *name == self.method);
        let (name, takes, _) = method.ok_or_else(|| unknown(&self.method))?;
        let path = self.path.as_deref().unwrap_or(name);
        let path = format!("auth/{}/login", sanitize(path));
        let keeps = !self.no_store && !self.token_only;
        let mut api = cx.api()?;
        let mut answer = match takes {
            Takes::Token => by_token(cx, &mut api, &self.data)?,
            Takes::Password => by_password(cx, &mut api, name, &path, &self.data)?,
            Takes::AccessToken => by_access_token(cx, &mut api, &path, &self.data)?,
            Takes::Fields => {
                let fields = parameters(cx, &self.data)?;
                log_in(&mut api, &path, fields)?
            }
            Takes::Browser => {
                let fields = parameters(cx, &self.data)?;
                let mount = path.strip_suffix("/login").unwrap_or(&path);
                oidc::log_in(cx, &mut api, mount, &fields)?
            }
        };
        answer = with_second_factor(cx, &mut api, answer)?;
        // With -wrap-ttl the answer is wrapped. What is to be kept is the token itself.
        let wrapping = answer.pointer("/wrap_info/token").and_then(Value::as_str);
        if let Some(wrapping) = wrapping.filter(|_| keeps) {
            api.set_token(Zeroizing::new(wrapping.to_owned()));
            api.without_wrapping();
            answer = api
                .call(Method::PUT, "sys/wrapping/unwrap", None)
                .map_err(|error| error.during("Error authenticating"))?
                .unwrap_or_default();
        }
        let token = ["/auth/client_token", "/wrap_info/token"]
            .iter()
            .find_map(|pointer| answer.pointer(pointer).and_then(Value::as_str))
            .filter(|token| !token.is_empty());
        let Some(token) = token.map(|token| Zeroizing::new(token.to_owned())) else {
            return Err(Failure::Remote(
                "Error authenticating: the server returned no token".to_owned(),
            ));
        };
        if self.token_only {
            return cx.print(&token);
        }
        if keeps {
            token::store(cx.environment, &token).map_err(|error| {
                Failure::Local(format!(
                    "Error storing token: {error}\n\nThe login itself succeeded."
                ))
            })?;
            warn_of_environment(cx);
        }
        if self.no_print {
            return Ok(());
        }
        if cx.format == Format::Table && cx.field.is_none() {
            if keeps {
                cx.print(STORED)?;
            } else {
                cx.complain(NOT_STORED);
            }
        }
        secret::print(cx, &answer)
    }
}

/// Asks for the codes of somebody's app, if the login waits for them, and goes on with it. One method of each enforcement is enough: the
/// first is asked for.
fn with_second_factor(
    cx: &mut Context<'_>,
    api: &mut Api,
    answer: Value,
) -> Result<Value, Failure> {
    let needed = answer.pointer("/auth/mfa_requirement");
    let Some(needed) = needed.filter(|needed| !needed.is_null()) else {
        return Ok(answer);
    };
    let enforcements = needed.get("mfa_constraints").and_then(Value::as_object);
    let mut payload = Map::new();
    for enforcement in enforcements.into_iter().flat_map(Map::values) {
        let text = |name: &str| {
            let field = enforcement.pointer(&format!("/any/0/{name}"));
            field.and_then(Value::as_str).unwrap_or_default()
        };
        let (id, kind) = (text("id"), text("type"));
        if id.is_empty() || payload.contains_key(id) {
            continue;
        }
        let code = cx
            .secret(
                None,
                &format!("Passphrase for methodID \"{id}\" of type \"{kind}\""),
            )
            .map_err(|error| Failure::Remote(format!("Error authenticating: {error}")))?;
        payload.insert(id.to_owned(), Value::from(vec![code.trim()]));
    }
    let fields = json!({
        "mfa_request_id": needed.get("mfa_request_id"),
        "mfa_payload": payload,
    });
    let answer = api.call(Method::PUT, "sys/mfa/validate", Some(&fields));
    let answer = answer.map_err(|error| error.during("Error authenticating"))?;
    Ok(answer.unwrap_or_default())
}

/// A token in the environment goes before the kept one, so the login would seem to have had no effect.
fn warn_of_environment(cx: &mut Context<'_>) {
    if let Some((name, _)) = cx.environment.find("TOKEN") {
        cx.complain(&format!(
            "WARNING! The {name} environment variable is set, and takes precedence over the\nstored token. Unset it to use the new token.\n"
        ));
    }
}

fn parameters(cx: &mut Context<'_>, words: &[String]) -> Result<Map<String, Value>, Failure> {
    data::parse(words, cx.input)
        .map_err(|why| Failure::Local(format!("Error parsing configuration: {why}")))
}

fn log_in(api: &mut Api, path: &str, fields: Map<String, Value>) -> Result<Value, Failure> {
    api.without_token();
    let answer = api.call(Method::PUT, path, Some(&Value::Object(fields)));
    let answer = answer.map_err(|error| error.during("Error authenticating"))?;
    Ok(answer.unwrap_or_default())
}

fn by_password(
    cx: &mut Context<'_>,
    api: &mut Api,
    method: &str,
    path: &str,
    words: &[String],
) -> Result<Value, Failure> {
    let cannot = |why: &str| Failure::Remote(format!("Error authenticating: {why}"));
    let mut fields = parameters(cx, words)?;
    // As in Vault, only LDAP takes its defaults from the environment.
    let environment = Some(cx.environment).filter(|_| method == "ldap");
    let own_name = environment.and_then(|it| it.get("LOGNAME").or_else(|| it.get("USER")));
    if let Some((_, password)) = environment.and_then(|it| it.find("LDAP_PASSWORD")) {
        fields.entry("password").or_insert(password.into());
    }
    let name = fields.remove("username").or(own_name.map(Value::from));
    let name = name.as_ref().and_then(Value::as_str).unwrap_or_default();
    if name.is_empty() {
        return Err(cannot("'username' must be specified"));
    }
    if !fields.contains_key("password") {
        let password = cx
            .secret(None, "Password")
            .map_err(|error| cannot(&error.to_string()))?;
        let password = password.trim_end_matches(['\r', '\n']);
        fields.insert("password".to_owned(), Value::from(password));
    }
    log_in(api, &format!("{path}/{name}"), fields)
}

fn by_access_token(
    cx: &mut Context<'_>,
    api: &mut Api,
    path: &str,
    words: &[String],
) -> Result<Value, Failure> {
    let mut fields = parameters(cx, words)?;
    if !fields.contains_key("token") {
        let set = cx
            .environment
            .find("AUTH_GITHUB_TOKEN")
            .map(|(_, token)| token);
        let token = cx
            .secret(set, "GitHub Personal Access Token")
            .map_err(|error| Failure::Remote(format!("Error authenticating: {error}")))?;
        fields.insert("token".to_owned(), Value::from(encoding::trimmed(&token)));
    }
    log_in(api, path, fields)
}

/// Looks the token up, which shows that it is one.
fn by_token(cx: &mut Context<'_>, api: &mut Api, words: &[String]) -> Result<Value, Failure> {
    let word = match words {
        [] => None,
        // `token=…` is what the method's parameter is called.
        [only] => Some(only.strip_prefix("token=").unwrap_or(only).to_owned()),
        _ => {
            return Err(Failure::Local(
                "Error parsing configuration: only one token can be given".to_owned(),
            ));
        }
    };
    let cannot = |why: String| Failure::Remote(format!("Error authenticating: {why}"));
    let text = cx
        .secret(word, "Token")
        .map_err(|error| cannot(format!("error reading token: {error}")))?;
    let token = Zeroizing::new(encoding::trimmed(&text).to_owned());
    if token.is_empty() {
        return Err(cannot("a token must be supplied".to_owned()));
    }
    api.set_token(token.clone());
    api.without_wrapping();
    let found = api
        .get("auth/token/lookup-self")
        .map_err(|error| error.during("Error authenticating: error looking up token"))?
        .unwrap_or_default();
    Ok(authenticated(
        &token,
        found.get("data").unwrap_or(&Value::Null),
    ))
}

/// The lookup's answer in the form of a login's, as Vault's token method makes it.
fn authenticated(token: &str, data: &Value) -> Value {
    let field = |name: &str| data.get(name).cloned().unwrap_or_default();
    let policies = field("policies");
    let identity = field("identity_policies");
    let own: Vec<Value> = policies
        .as_array()
        .into_iter()
        .flatten()
        .filter(|policy| {
            !identity
                .as_array()
                .is_some_and(|list| list.contains(policy))
        })
        .cloned()
        .collect();
    json!({
        "request_id": "",
        "lease_id": "",
        "lease_duration": 0,
        "renewable": false,
        "data": null,
        "warnings": null,
        "auth": {
            "client_token": token,
            "accessor": field("accessor"),
            "policies": policies,
            "token_policies": own,
            "identity_policies": identity,
            "metadata": field("meta"),
            "orphan": false,
            "entity_id": field("entity_id"),
            "lease_duration": field("ttl").as_i64().unwrap_or(0),
            "renewable": field("renewable").as_bool().unwrap_or(false),
            "mfa_requirement": null,
        },
    })
}

//! What browsers may do: `sys/config/cors`, and headers of the pages under `/ui`, `sys/config/ui/headers`.
//!
//! All of it is one stored value, [`Web`], which every node knows as of the same moment as the mounts.

use http::{HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Answer, AtTop, Cx, Data, Endpoint, Failure, Keys, Unsupported, delete, list, read, write,
};

use crate::state::web::{Cors, Web};

/// Each is sent with every page.
const MAX_HEADERS: usize = 64;
/// Vault's. What the API knows besides these has to be named.
pub const ALWAYS_ALLOWED: [&str; 10] = [
    "Content-Type",
    "Authorization",
    "X-Vault-Token",
    "X-Vault-MFA",
    "X-Vault-No-Request-Forwarding",
    "X-Vault-Wrap-Format",
    "X-Vault-Wrap-TTL",
    "X-Requested-With",
    "X-Vault-AWS-IAM-Server-ID",
    "X-Vault-Policy-Override",
];

#[rustfmt::skip]
pub(crate) fn endpoints<E: Sync + 'static>() -> Vec<Endpoint<E>> {
    vec![
        read  ("config/cors",                cors,        "Reads the CORS configuration").sudo(),
        write ("config/cors",                enable,      "Enables CORS and replaces its configuration").sudo()
            .unsupported(&[Unsupported::ignored("enable", "a write enables CORS, and a delete disables it").default_is("true")]),
        delete("config/cors",                disable,     "Disables CORS").sudo(),
        list  ("config/ui/headers",          headers,     "Lists the custom response headers of the console").sudo(),
        read  ("config/ui/headers/{header}", header,      "Reads a custom response header of the console").sudo(),
        write ("config/ui/headers/{header}", set_header,  "Sets a custom response header of the console").sudo(),
        delete("config/ui/headers/{header}", drop_header, "Deletes a custom response header of the console").sudo(),
    ]
}

async fn stored(cx: Cx<'_, impl Sync>) -> Result<Web, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

async fn cors(cx: Cx<'_, impl Sync>, (): ()) -> Result<AtTop<Cors>, Failure> {
    Ok(AtTop(stored(cx).await?.cors))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Wanted {
    /// The origins that may send cross-origin requests, such as `https://example.com`. A single `*` allows all origins.
    allowed_origins: Vec<String>,
    /// The request headers to allow in addition to the standard Vault headers.
    allowed_headers: Vec<String>,
    /// Whether browsers may send credentials, such as cookies and client certificates, with cross-origin requests. Cannot be combined
    /// with the origin `*`.
    allow_credentials: bool,
}

async fn enable(cx: Cx<'_, impl Sync>, wanted: Wanted) -> Result<(), Failure> {
    let origins = &wanted.allowed_origins;
    let is_for_all = origins.iter().any(|origin| origin == "*");
    let why = if origins.is_empty() {
        "allowed_origins needs at least one origin, or '*'"
    } else if is_for_all && origins.len() > 1 {
        "'*' cannot be combined with other values in allowed_origins"
    } else if is_for_all && wanted.allow_credentials {
        "allow_credentials cannot be combined with the wildcard origin '*'"
    } else if !wanted.allowed_headers.iter().all(|name| is_header(name)) {
        "allowed_headers contains an invalid header name"
    } else {
        let mut web = stored(cx).await?;
        let allowed = ALWAYS_ALLOWED.into_iter().map(str::to_owned);
        web.cors = Cors {
            enabled: true,
            allowed_origins: wanted.allowed_origins,
            allowed_headers: allowed.chain(wanted.allowed_headers).collect(),
            allow_credentials: Some(wanted.allow_credentials),
        };
        return cx.store.put("", &web);
    };
    Err(Failure::listed(why))
}

fn is_header(name: &str) -> bool {
    HeaderName::from_bytes(name.as_bytes()).is_ok()
}

async fn disable(cx: Cx<'_, impl Sync>, (): ()) -> Result<(), Failure> {
    let mut web = stored(cx).await?;
    web.cors = Cors::default();
    cx.store.put("", &web)
}

/// `X-Custom`, as Go writes headers.
fn shown(name: &str) -> String {
    let mut starts = true;
    let letters = name.chars().map(|letter| {
        let shown = if starts {
            letter.to_ascii_uppercase()
        } else {
            letter
        };
        starts = letter == '-';
        shown
    });
    letters.collect()
}

async fn headers(cx: Cx<'_, impl Sync>, (): ()) -> Result<Data<Keys>, Failure> {
    let web = stored(cx).await?;
    Keys::of(web.headers.keys().map(|name| shown(name)).collect())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct Header {
    /// The name of the HTTP header.
    header: String,
    /// The values of the header. Required for a write.
    values: Vec<String>,
    /// Whether a read returns all values in `values`, instead of the first one in `value`.
    multivalue: bool,
}

#[derive(Serialize, JsonSchema)]
struct Values {
    /// The first value of the header. Omitted if `multivalue` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// All values of the header. Present only if `multivalue` is set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

async fn header(cx: Cx<'_, impl Sync>, asked: Header) -> Result<Data<Values>, Failure> {
    let mut web = stored(cx).await?;
    let values = web.headers.remove(&asked.header.to_ascii_lowercase());
    let values = values.ok_or(Failure::NotFound)?;
    Ok(Data(if asked.multivalue {
        let value = None;
        Values { value, values }
    } else {
        Values {
            value: values.into_iter().next(),
            values: Vec::new(),
        }
    }))
}

async fn set_header(cx: Cx<'_, impl Sync>, wanted: Header) -> Result<Answer, Failure> {
    let name = wanted.header.to_ascii_lowercase();
    if name.starts_with("x-vault-") {
        return Err(Failure::bad("X-Vault headers cannot be set"));
    }
    let is_value = |value: &String| HeaderValue::from_str(value).is_ok();
    if wanted.values.is_empty() || !is_header(&name) {
        return Err(Failure::bad("header and values must be specified"));
    }
    if !wanted.values.iter().all(is_value) {
        return Err(Failure::bad("values contains an invalid header value"));
    }
    let mut web = stored(cx).await?;
    web.headers.insert(name.clone(), wanted.values);
    if web.headers.len() > MAX_HEADERS {
        return Err(Failure::BadRequest(format!(
            "cannot set more than {MAX_HEADERS} custom headers"
        )));
    }
    cx.store.put("", &web)?;
    let answer = Answer::default();
    Ok(if name == "content-security-policy" {
        answer.warn("This replaces the default Content-Security-Policy, and may weaken the console's protection.")
    } else {
        answer
    })
}

async fn drop_header(cx: Cx<'_, impl Sync>, asked: Header) -> Result<(), Failure> {
    let mut web = stored(cx).await?;
    if web
        .headers
        .remove(&asked.header.to_ascii_lowercase())
        .is_some()
    {
        cx.store.put("", &web)?;
    }
    Ok(())
}

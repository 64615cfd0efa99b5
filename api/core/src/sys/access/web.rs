//! `sys/config/cors` and `sys/config/ui/headers`: CORS, and the custom headers of the pages under
//! `/ui`.
//!
//! The whole configuration is one stored value, [`WebSettings`], which every node caches together
//! with the mount table.

use http::{HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Cx, Data, Endpoint, Failure, KeyList, Response, TopLevelData, UnsupportedField, delete, list,
    read, write,
};

use crate::state::web::{CorsConfig, WebSettings};

/// Limited because every custom header is sent with every page of the console.
const MAX_HEADERS: usize = 64;
/// The request headers that Vault always allows. Any other header must be listed in
/// `allowed_headers`.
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
        read  ("config/cors",                read_cors,     "Reads the CORS configuration").sudo(),
        write ("config/cors",                enable_cors,   "Enables CORS and replaces its configuration").sudo()
            .unsupported(&[UnsupportedField::ignored("enable", "a write enables CORS, and a delete disables it").with_default("true")]),
        delete("config/cors",                disable_cors,  "Disables CORS").sudo(),
        list  ("config/ui/headers",          list_headers,  "Lists the custom response headers of the console").sudo(),
        read  ("config/ui/headers/{header}", read_header,   "Reads a custom response header of the console").sudo(),
        write ("config/ui/headers/{header}", write_header,  "Sets a custom response header of the console").sudo(),
        delete("config/ui/headers/{header}", delete_header, "Deletes a custom response header of the console").sudo(),
    ]
}

async fn load_web_settings(cx: Cx<'_, impl Sync>) -> Result<WebSettings, Failure> {
    Ok(cx.store.get("").await?.unwrap_or_default())
}

async fn read_cors(cx: Cx<'_, impl Sync>, (): ()) -> Result<TopLevelData<CorsConfig>, Failure> {
    Ok(TopLevelData(load_web_settings(cx).await?.cors))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WriteCorsConfigRequest {
    /// The origins that may send cross-origin requests, such as `https://example.com`. A single `*`
    /// allows all origins.
    allowed_origins: Vec<String>,
    /// The request headers to allow in addition to the standard Vault headers.
    allowed_headers: Vec<String>,
    /// Whether browsers may send credentials, such as cookies and client certificates, with
    /// cross-origin requests. Cannot be combined with the origin `*`.
    allow_credentials: bool,
}

impl WriteCorsConfigRequest {
    fn validate(&self) -> Result<(), &'static str> {
        let origins = &self.allowed_origins;
        let has_wildcard = origins.iter().any(|origin| origin == "*");
        if origins.is_empty() {
            return Err("allowed_origins needs at least one origin, or '*'");
        }
        if has_wildcard && origins.len() > 1 {
            return Err("'*' cannot be combined with other values in allowed_origins");
        }
        if has_wildcard && self.allow_credentials {
            return Err("allow_credentials cannot be combined with the wildcard origin '*'");
        }
        if !self.allowed_headers.iter().all(|name| is_header_name(name)) {
            return Err("allowed_headers contains an invalid header name");
        }
        Ok(())
    }
}

async fn enable_cors(cx: Cx<'_, impl Sync>, params: WriteCorsConfigRequest) -> Result<(), Failure> {
    params.validate().map_err(Failure::bad_request_multierror)?;

    let mut web = load_web_settings(cx).await?;
    let allowed = ALWAYS_ALLOWED.into_iter().map(str::to_owned);
    web.cors = CorsConfig {
        enabled: true,
        allowed_origins: params.allowed_origins,
        allowed_headers: allowed.chain(params.allowed_headers).collect(),
        allow_credentials: Some(params.allow_credentials),
    };
    cx.store.put("", &web)
}

fn is_header_name(name: &str) -> bool {
    HeaderName::from_bytes(name.as_bytes()).is_ok()
}

async fn disable_cors(cx: Cx<'_, impl Sync>, (): ()) -> Result<(), Failure> {
    let mut web = load_web_settings(cx).await?;
    web.cors = CorsConfig::default();
    cx.store.put("", &web)
}

/// Capitalizes a lowercase header name as Go does, for example `X-Custom`.
fn canonical_header_name(name: &str) -> String {
    let mut is_word_start = true;
    let letters = name.chars().map(|letter| {
        let cased = if is_word_start {
            letter.to_ascii_uppercase()
        } else {
            letter
        };
        is_word_start = letter == '-';
        cased
    });
    letters.collect()
}

async fn list_headers(cx: Cx<'_, impl Sync>, (): ()) -> Result<Data<KeyList>, Failure> {
    let web = load_web_settings(cx).await?;
    KeyList::or_not_found(
        web.headers
            .keys()
            .map(|name| canonical_header_name(name))
            .collect(),
    )
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct UiHeaderRequest {
    /// The name of the HTTP header.
    header: String,
    /// The values of the header. Required for a write.
    values: Vec<String>,
    /// Whether a read returns all values in `values`, instead of the first one in `value`.
    multivalue: bool,
}

#[derive(Serialize, JsonSchema)]
struct UiHeaderResponse {
    /// The first value of the header. Omitted if `multivalue` is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    /// All values of the header. Present only if `multivalue` is set.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    values: Vec<String>,
}

async fn read_header(
    cx: Cx<'_, impl Sync>,
    params: UiHeaderRequest,
) -> Result<Data<UiHeaderResponse>, Failure> {
    let mut web = load_web_settings(cx).await?;
    let values = web.headers.remove(&params.header.to_ascii_lowercase());
    let values = values.ok_or(Failure::NotFound)?;
    Ok(Data(if params.multivalue {
        let value = None;
        UiHeaderResponse { value, values }
    } else {
        UiHeaderResponse {
            value: values.into_iter().next(),
            values: Vec::new(),
        }
    }))
}

async fn write_header(cx: Cx<'_, impl Sync>, params: UiHeaderRequest) -> Result<Response, Failure> {
    let name = params.header.to_ascii_lowercase();
    if name.starts_with("x-vault-") {
        return Err(Failure::bad_request("X-Vault headers cannot be set"));
    }
    let is_value = |value: &String| HeaderValue::from_str(value).is_ok();
    if params.values.is_empty() || !is_header_name(&name) {
        return Err(Failure::bad_request("header and values must be specified"));
    }
    if !params.values.iter().all(is_value) {
        return Err(Failure::bad_request(
            "values contains an invalid header value",
        ));
    }

    let mut web = load_web_settings(cx).await?;
    web.headers.insert(name.clone(), params.values);
    if web.headers.len() > MAX_HEADERS {
        return Err(Failure::BadRequest(format!(
            "cannot set more than {MAX_HEADERS} custom headers"
        )));
    }
    cx.store.put("", &web)?;

    let response = Response::default();
    Ok(if name == "content-security-policy" {
        response.with_warning(
            "This replaces the default Content-Security-Policy, and may weaken the console's \
             protection.",
        )
    } else {
        response
    })
}

async fn delete_header(cx: Cx<'_, impl Sync>, params: UiHeaderRequest) -> Result<(), Failure> {
    let mut web = load_web_settings(cx).await?;
    if web
        .headers
        .remove(&params.header.to_ascii_lowercase())
        .is_some()
    {
        cx.store.put("", &web)?;
    }
    Ok(())
}

//! Recognizes a request that a control group holds. Its status is 200, although it has not been
//! executed.

use http::Method;
use serde_json::Value;
use strongroom_responses::phrases::REQUEST_HELD;

/// A larger body has more than a wrapping token, and is not parsed here.
const MAX_HELD_RESPONSE_BYTES: usize = 64 << 10;

/// Parses `body` if it is the response to a held request.
pub(super) fn parse_response(method: &Method, has_wrap_ttl: bool, body: &[u8]) -> Option<Value> {
    if body.len() > MAX_HELD_RESPONSE_BYTES {
        return None;
    }
    let response: Value = serde_json::from_slice(body).ok()?;
    response.pointer("/wrap_info/token")?;

    let warnings = response.get("warnings").and_then(Value::as_array);
    let mut warnings = warnings.into_iter().flatten().filter_map(Value::as_str);
    let has_warning = warnings.any(|warning| warning.contains(REQUEST_HELD));
    // Vault and OpenBao send no warning. Some writes, such as `rewrap`, always wrap their response.
    let may_be_wrapped = has_wrap_ttl || matches!(*method, Method::PUT | Method::POST);
    (has_warning || !may_be_wrapped).then_some(response)
}

/// Tells the user how to complete the request. The text contains the wrapping token.
pub(super) fn instructions(response: &Value) -> String {
    let [accessor, token] = ["/wrap_info/accessor", "/wrap_info/token"].map(|pointer| {
        response
            .pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or_default()
    });
    format!(
        "To review and approve it:\n    strongroom write sys/control-group/request accessor={accessor}\n    \
         strongroom write sys/control-group/authorize accessor={accessor}\n\
         To execute it once it is approved:\n    strongroom write sys/control-group/complete accessor={accessor}\n\n\
         Its wrapping token also executes it, so do not share this command:\n    strongroom unwrap {token}"
    )
}

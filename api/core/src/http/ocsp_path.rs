//! OCSP requests by GET, whose base64 may contain `//` (RFC 6960, appendix A.1).

use http::{Method, Uri};
use strongroom_kit::encoding;

use super::request::validate_path;

/// No request is shorter than its two SHA-1 hashes.
const MIN_REQUEST_BYTES: usize = 40;
const DER_SEQUENCE: u8 = 0x30;

/// The path after `/v1/` with the OCSP request in the URL-safe alphabet, so that the pipeline never
/// sees an empty segment. `None` for any other request.
pub(super) fn parse(method: &Method, uri: &Uri) -> Option<String> {
    if method != Method::GET {
        return None;
    }
    let decoded = percent_encoding::percent_decode_str(uri.path().strip_prefix("/v1/")?);
    let decoded = decoded.decode_utf8().ok()?;
    let (mount, request) = decoded.rsplit_once("/ocsp/")?;
    let der = encoding::base64(request).ok()?;
    if der.len() < MIN_REQUEST_BYTES || der.first() != Some(&DER_SEQUENCE) {
        return None;
    }
    let path = format!(
        "{mount}/ocsp/{}",
        request.replace('/', "_").replace('+', "-")
    );
    validate_path(&path).is_ok().then_some(path)
}

//! The certificate that a client proves itself with: shown in the TLS handshake, or handed on by an authorised load balancer.
//!
//! Invariants
//! - A client that shows a certificate has its key: the handshake has proved it, here or at the load balancer. Nothing else is checked:
//!   the code that uses a certificate decides whom it trusts.
//! - A load balancer's own certificate is never taken for its client's.
//! - Another node's word is taken for the certificate of a request that it sends on; a client's never is.

use base64::{Engine as _, engine::general_purpose::STANDARD as BASE64};
use http::{HeaderMap, HeaderName, HeaderValue};
use strongroom_kit::{encoding, pem};

use super::client::{Connection, ForwardedFor, is_among};
use crate::message::{client::Certificates, error::ApiError};

/// The chain, on a request from another node.
static CHAIN: HeaderName = HeaderName::from_static("x-strongroom-client-certificates");
/// Largest chain that is taken, bytes of its header.
const MAX_CHAIN: usize = 48 << 10;

/// Whose certificate a request comes with. The header of the nodes is taken from `headers` in any case.
pub(super) fn of_request(
    from_follower: bool,
    connection: &Connection,
    forwarded: &ForwardedFor,
    headers: &mut HeaderMap,
) -> Result<Certificates, ApiError> {
    let told = headers.remove(&CHAIN);
    if from_follower {
        return told.map_or_else(|| Ok(Certificates::default()), |chain| decode(&chain));
    }
    let Some(name) = &forwarded.client_cert_header else {
        return Ok(connection.certificates());
    };
    if !is_among(&forwarded.authorized_addrs, connection.ip()) {
        return Ok(connection.certificates());
    }
    match headers.get(name) {
        Some(value) if !value.is_empty() => decode(value),
        Some(_) | None => Ok(Certificates::default()),
    }
}

/// Tells another node.
pub(super) fn pass_on(chain: &Certificates, headers: &mut HeaderMap) -> Result<(), ApiError> {
    if chain.is_empty() {
        return Ok(());
    }
    let texts: Vec<_> = chain.iter().map(|one| BASE64.encode(one)).collect();
    let value = HeaderValue::from_str(&texts.join(","));
    let value = value.map_err(|error| ApiError::Internal(error.to_string()))?;
    if value.len() > MAX_CHAIN {
        return Err(malformed());
    }
    headers.insert(&CHAIN, value);
    Ok(())
}

fn malformed() -> ApiError {
    ApiError::BadRequest("failed to parse the client certificate".to_owned())
}

/// Load balancers write certificates in several ways: PEM, DER in base64, between colons (RFC 9440), several between commas, and all of it
/// escaped as in URLs.
fn decode(value: &HeaderValue) -> Result<Certificates, ApiError> {
    let text = value.to_str().map_err(|_| malformed())?;
    if text.len() > MAX_CHAIN {
        return Err(malformed());
    }
    // A plus is one: it belongs to base64.
    let text = percent_encoding::percent_decode_str(text);
    let text = text.decode_utf8().map_err(|_| malformed())?;
    if text.contains("-----BEGIN") {
        // Line breaks may have become spaces, which the reader ignores.
        let chain = pem::certificates(&text.replace(',', "\n")).map_err(|_| malformed())?;
        return Ok(chain.iter().map(|one| one.to_vec()).collect());
    }
    let decode = |one: &str| {
        let one: String = one.split_whitespace().collect();
        let der = encoding::base64(one.trim_matches(':')).map_err(|_| malformed())?;
        Ok(der.to_vec())
    };
    text.split(',').map(decode).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    const PEM: &str = "-----BEGIN CERTIFICATE-----\nAAEC/+8=\n-----END CERTIFICATE-----\n";
    const DER: [u8; 5] = [0, 1, 2, 0xff, 0xef];

    #[test]
    fn certificates_are_read_as_load_balancers_write_them() {
        let escaped = PEM
            .replace('\n', "%0A")
            .replace('+', "%2B")
            .replace(' ', "%20");
        let spaces = PEM.replace('\n', " ");
        for (text, count) in [
            (escaped.as_str(), 1),
            (&spaces, 1),
            (&escaped.repeat(2), 2),
            (&[spaces.as_str(); 2].join(","), 2),
            ("AAEC/+8=", 1),
            ("AAEC%2F%2B8%3D", 1),
            (":AAEC/+8=:", 1),
            ("AAEC/+8=,AAEC/+8=", 2),
            ("AAEC/+8", 0),
            ("-----BEGIN CERTIFICATE-----", 0),
        ] {
            let chain = decode(&HeaderValue::from_str(text).unwrap());
            match chain {
                Ok(chain) => assert_eq!(chain.to_vec(), vec![DER.to_vec(); count], "{text}"),
                Err(_) => assert_eq!(count, 0, "{text}"),
            }
        }
    }

    #[test]
    fn only_authorised_load_balancers_hand_certificates_on() {
        let own: Certificates = vec![b"own".to_vec()].into();
        let connection = Connection::new([10, 0, 0, 9].into(), None).showing(Arc::clone(&own));
        let header = HeaderName::from_static("x-client-cert");
        for (authorized, name, value, want) in [
            ("10.0.0.0/8", None, "AAEC/+8=", "own"),
            ("10.0.0.0/8", Some(&header), "AAEC/+8=", "handed on"),
            ("10.0.0.0/8", Some(&header), "", "none"),
            ("10.0.0.8/32", Some(&header), "AAEC/+8=", "own"),
        ] {
            let forwarded = ForwardedFor {
                authorized_addrs: vec![authorized.parse().unwrap()],
                client_cert_header: name.cloned(),
                ..ForwardedFor::default()
            };
            let mut headers = HeaderMap::new();
            headers.insert(&header, value.parse().unwrap());
            // A client's own word for the nodes' header.
            headers.insert(&CHAIN, "eHh4".parse().unwrap());
            let chain = of_request(false, &connection, &forwarded, &mut headers).unwrap();
            let got = match chain.first() {
                None => "none",
                Some(one) if *one == DER => "handed on",
                Some(_) => std::str::from_utf8(&chain[0]).unwrap(),
            };
            assert_eq!(got, want, "{authorized} {value}");
            assert!(!headers.contains_key(&CHAIN));
        }
    }

    #[test]
    fn another_node_is_believed() {
        let chain: Certificates = vec![DER.to_vec(), b"ca".to_vec()].into();
        let mut headers = HeaderMap::new();
        pass_on(&chain, &mut headers).unwrap();
        let connection = Connection::new([127, 0, 0, 1].into(), None);
        let got = of_request(true, &connection, &ForwardedFor::default(), &mut headers);
        assert_eq!(got.unwrap(), chain);
    }
}

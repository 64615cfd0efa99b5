//! Parses cluster addresses.

/// Returns the `host:port` of an address given either in that form or as an `https` URL.
pub fn host_and_port(address: &str) -> Result<String, String> {
    let text = address.trim();
    let text = text
        .strip_prefix("https://")
        .unwrap_or(text)
        .trim_end_matches('/');
    let authority = text.parse::<http::uri::Authority>().ok();
    let is_valid = |candidate: &http::uri::Authority| {
        candidate.port_u16().is_some_and(|port| port > 0)
            && !candidate.host().is_empty()
            && !text.contains('@')
    };
    match authority.filter(is_valid) {
        Some(_) => Ok(text.to_owned()),
        None => Err(format!(
            "{address:?} is not a cluster address such as https://host:8201"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_needs_a_host_and_a_port() {
        for (address, parsed) in [
            ("https://a.example:8201/", Some("a.example:8201")),
            (" [::1]:8201", Some("[::1]:8201")),
            ("https://a.example", None),
            ("http://a.example:8201", None),
            ("a.example:8201/x", None),
            ("user@a.example:8201", None),
            (":8201", None),
            ("a:70000", None),
            ("", None),
        ] {
            assert_eq!(host_and_port(address).ok().as_deref(), parsed, "{address}");
        }
    }
}

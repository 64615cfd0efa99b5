//! Finds the server through DNS SRV records (RFC 2782), for `VAULT_SRV_LOOKUP`.

use std::{
    hash::{BuildHasher as _, RandomState},
    time::Duration,
};

use hickory_resolver::{
    TokioResolver,
    proto::rr::{Name, RData, rdata::SRV},
};
use http::{HeaderValue, Uri};
use url::Url;

/// The server that an SRV record names.
pub(super) struct SrvTarget {
    /// The configured address, with the record's host and port.
    pub(super) url: Url,
    /// The configured host, which stays the `Host` header of requests.
    pub(super) host_header: HeaderValue,
}

/// Asks the name servers of `/etc/resolv.conf` for `_http._tcp.HOST`, whatever the scheme of
/// `address`. Returns `None` if the address has a port, there is no record, or the lookup fails:
/// like Vault's CLI, the caller then uses the address itself.
pub(super) async fn discover(address: &str, timeout: Duration) -> Option<SrvTarget> {
    let resolver = TokioResolver::builder_tokio().ok()?.build().ok()?;
    let lookup = Box::pin(lookup_target(&resolver, address));
    tokio::time::timeout(timeout, lookup).await.ok()?
}

async fn lookup_target(resolver: &TokioResolver, address: &str) -> Option<SrvTarget> {
    // `Url` drops a port that is the scheme's default.
    if address.parse::<Uri>().ok()?.port().is_some() {
        return None;
    }
    let mut url: Url = address.parse().ok()?;
    let host = url.domain()?;
    let host_header = HeaderValue::from_str(host).ok()?;
    let name = Name::from_ascii(format!("_http._tcp.{host}")).ok()?;

    let lookup = Box::pin(resolver.srv_lookup(name)).await.ok()?;
    let mut records = Vec::new();
    for answer in lookup.answers() {
        if let RData::SRV(record) = &answer.data {
            records.push(record.clone());
        }
    }

    let record = select_record(records, RandomState::new().hash_one(address))?;
    let target = record.target.to_ascii();
    url.set_host(Some(target.trim_end_matches('.'))).ok()?;
    url.set_port(Some(record.port)).ok()?;
    Some(SrvTarget { url, host_header })
}

/// Selects among the records with the lowest priority, in proportion to their weights.
fn select_record(mut records: Vec<SRV>, random: u64) -> Option<SRV> {
    // The target "." means that the domain does not offer the service.
    records.retain(|record| !record.target.is_root());
    let priority = records.iter().map(|record| record.priority).min()?;
    records.retain(|record| record.priority == priority);

    let total_weight: u64 = records.iter().map(|record| u64::from(record.weight)).sum();
    let mut weight_so_far = 0;
    records.into_iter().find(|record| {
        weight_so_far += u64::from(record.weight);
        total_weight == 0 || random % total_weight < weight_so_far
    })
}

#[cfg(test)]
mod tests {
    use hickory_resolver::{
        config::{NameServerConfig, ResolverConfig},
        net::runtime::TokioRuntimeProvider,
        proto::{op::Message, rr::Record},
    };
    use tokio::net::UdpSocket;

    use super::*;

    fn record(priority: u16, weight: u16, port: u16, target: &str) -> SRV {
        SRV::new(priority, weight, port, Name::from_ascii(target).unwrap())
    }

    /// Starts a name server on loopback that has records only for `vault.test`.
    async fn mock_resolver() -> TokioResolver {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 1500];
            while let Ok((length, peer)) = socket.recv_from(&mut buffer).await {
                let query = Message::from_vec(&buffer[..length]).unwrap();
                let name = query.queries[0].name().clone();
                let mut response = query.into_response();
                if name == Name::from_ascii("_http._tcp.vault.test.").unwrap() {
                    for data in [record(2, 9, 8300, "b.test."), record(1, 1, 8200, "a.test.")] {
                        response.add_answer(Record::from_rdata(name.clone(), 60, RData::SRV(data)));
                    }
                }
                let response = response.to_vec().unwrap();
                socket.send_to(&response, peer).await.unwrap();
            }
        });

        let mut server = NameServerConfig::udp(address.ip());
        server.connections[0].port = address.port();
        let config = ResolverConfig::from_name_servers(vec![server]);
        let builder = TokioResolver::builder_with_config(config, TokioRuntimeProvider::default());
        builder.build().unwrap()
    }

    #[tokio::test]
    async fn a_record_replaces_only_a_host_name_without_a_port() {
        let resolver = mock_resolver().await;
        for (address, expected) in [
            ("https://vault.test", Some("https://a.test:8200/")),
            ("http://vault.test/base", Some("http://a.test:8200/base")),
            ("https://vault.test:443", None),
            ("https://vault.test:8200", None),
            ("https://other.test", None),
            ("https://127.0.0.1", None),
            ("vault.test", None),
        ] {
            let target = lookup_target(&resolver, address).await;
            let url = target.as_ref().map(|target| target.url.as_str());
            assert_eq!(url, expected, "{address}");
            assert!(target.is_none_or(|target| target.host_header == "vault.test"));
        }
    }

    #[test]
    fn records_are_selected_by_priority_and_then_by_weight() {
        let ports = |records: &[SRV]| {
            [0, 1, 2, 3].map(|random| Some(select_record(records.to_vec(), random)?.port))
        };
        let weighted = [
            record(2, 50, 1, "a."),
            record(1, 1, 2, "b."),
            record(1, 3, 3, "c."),
        ];
        assert_eq!(ports(&weighted), [2, 3, 3, 3].map(Some));
        assert_eq!(ports(&[record(0, 0, 1, "a.")]), [Some(1); 4]);
        assert_eq!(ports(&[record(0, 0, 0, ".")]), [None; 4]);
    }
}

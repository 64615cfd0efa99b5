//! DNS lookups for challenges, through `dns_resolver` or the name servers of `/etc/resolv.conf`.
//!
//! Nothing is cached, and no search domain is appended: a retry must see a record that has just
//! appeared, under exactly that name. The exception is an address lookup without `dns_resolver`: it
//! uses the operating system's resolver, which may do both.

use std::{
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use hickory_resolver::{
    TokioResolver,
    config::{NameServerConfig, ResolveHosts, ResolverConfig},
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::{Name, RData, RecordType},
};
use tokio::{net::lookup_host, time::timeout};

use super::problem::{AcmeProblem, AcmeProblemType};

/// Timeout of one query to the name servers. A query is retried once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the other address family after the first has returned addresses.
const RESOLUTION_DELAY: Duration = Duration::from_millis(500);

/// The addresses of `name`, from the name server `server` or else the system's resolver. A failure
/// for one address family does not discard the other's.
pub(super) async fn lookup_addresses(
    server: Option<SocketAddr>,
    name: &str,
) -> Result<Vec<IpAddr>, AcmeProblem> {
    if server.is_none() {
        // The system resolver also reads `/etc/hosts`.
        let resolved = lookup_host((name, 0)).await;
        let resolved = resolved.map_err(|error| dns_problem(name, &error))?;
        return Ok(resolved.map(|address| address.ip()).collect());
    }

    let [mut v4, mut v6] = [RecordType::A, RecordType::AAAA]
        .map(|record_type| Box::pin(lookup_records(server, name, record_type)));
    let (first, second) = tokio::select! {
        first = &mut v4 => (first, v6),
        first = &mut v6 => (first, v4),
    };
    let resolved = match first {
        Ok(mut resolved) if !resolved.is_empty() => {
            if let Ok(Ok(other_family)) = timeout(RESOLUTION_DELAY, second).await {
                resolved.extend(other_family);
            }
            resolved
        }
        Ok(_) => second.await?,
        Err(problem) => {
            let resolved = second.await.ok().filter(|resolved| !resolved.is_empty());
            resolved.ok_or(problem)?
        }
    };

    let mut addresses: Vec<_> = resolved.iter().filter_map(RData::ip_addr).collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    if addresses.is_empty() {
        return Err(dns_problem(name, &"no A or AAAA record"));
    }
    Ok(addresses)
}

/// Returns the TXT records of `name`. Fails if there is none.
pub(super) async fn lookup_txt(
    server: Option<SocketAddr>,
    name: &str,
) -> Result<Vec<Vec<u8>>, AcmeProblem> {
    let mut txt_records = Vec::new();
    for record in Box::pin(lookup_records(server, name, RecordType::TXT)).await? {
        if let RData::TXT(text) = record {
            txt_records.push(text.txt_data.concat());
        }
    }
    if txt_records.is_empty() {
        return Err(dns_problem(name, &"no TXT record"));
    }
    Ok(txt_records)
}

/// Returns the records of one type. The result is empty only if a name server reports that there
/// are none.
async fn lookup_records(
    server: Option<SocketAddr>,
    name: &str,
    record_type: RecordType,
) -> Result<Vec<RData>, AcmeProblem> {
    let mut fqdn = Name::from_ascii(name).map_err(|error| dns_problem(name, &error))?;
    fqdn.set_fqdn(true);
    let resolver = build_resolver(server).map_err(|error| dns_problem(name, &error))?;
    match resolver.lookup(fqdn, record_type).await {
        Ok(lookup) => {
            let answers = lookup.answers().iter();
            let matching = answers.filter(|record| record.record_type() == record_type);
            Ok(matching.map(|record| record.data.clone()).collect())
        }
        Err(error) if error.is_no_records_found() => Ok(Vec::new()),
        Err(error) => Err(dns_problem(name, &error)),
    }
}

fn build_resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
    let mut builder = match server {
        Some(address) => {
            let mut server = NameServerConfig::udp_and_tcp(address.ip());
            for connection in &mut server.connections {
                connection.port = address.port();
            }
            let config = ResolverConfig::from_name_servers(vec![server]);
            TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
        }
        None => TokioResolver::builder_tokio()?,
    };
    let options = builder.options_mut();
    options.timeout = QUERY_TIMEOUT;
    options.attempts = 1;
    options.cache_size = 0;
    options.use_hosts_file = ResolveHosts::Never;
    builder.build()
}

fn dns_problem(name: &str, cause: &dyn std::fmt::Display) -> AcmeProblem {
    AcmeProblem::new(
        AcmeProblemType::Dns,
        format!("DNS lookup of {name} failed: {cause}"),
    )
}

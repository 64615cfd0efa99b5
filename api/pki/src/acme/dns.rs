//! DNS lookups for challenges, through `dns_resolver` or the name servers of `/etc/resolv.conf`.
//!
//! Nothing is cached, and no search domain is appended: a retry must see a record that has just appeared, under exactly that name.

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

use super::problem::{Kind, Problem};

/// For one query to the name servers. It is repeated once.
const QUERY_TIMEOUT: Duration = Duration::from_secs(3);
/// For the other address family, once one has addresses.
const RESOLUTION_DELAY: Duration = Duration::from_millis(500);

/// The addresses of `name`. A failure for one address family does not discard the other's.
pub(super) async fn addresses(
    server: Option<SocketAddr>,
    name: &str,
) -> Result<Vec<IpAddr>, Problem> {
    if server.is_none() {
        // The system's resolver also knows `/etc/hosts`.
        let found = lookup_host((name, 0)).await;
        let found = found.map_err(|error| problem(name, &error))?;
        return Ok(found.map(|address| address.ip()).collect());
    }
    let [mut v4, mut v6] =
        [RecordType::A, RecordType::AAAA].map(|kind| Box::pin(records(server, name, kind)));
    let (first, other) = tokio::select! {
        first = &mut v4 => (first, v6),
        first = &mut v6 => (first, v4),
    };
    let found = match first {
        Ok(mut found) if !found.is_empty() => {
            if let Ok(Ok(more)) = timeout(RESOLUTION_DELAY, other).await {
                found.extend(more);
            }
            found
        }
        Ok(_) => other.await?,
        Err(problem) => {
            let found = other.await.ok().filter(|found| !found.is_empty());
            found.ok_or(problem)?
        }
    };
    let mut addresses: Vec<_> = found.iter().filter_map(RData::ip_addr).collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    if addresses.is_empty() {
        return Err(problem(name, &"no A or AAAA record"));
    }
    Ok(addresses)
}

/// The TXT records of `name`, at least one.
pub(super) async fn texts(server: Option<SocketAddr>, name: &str) -> Result<Vec<Vec<u8>>, Problem> {
    let mut texts = Vec::new();
    for record in Box::pin(records(server, name, RecordType::TXT)).await? {
        if let RData::TXT(text) = record {
            texts.push(text.txt_data.concat());
        }
    }
    if texts.is_empty() {
        return Err(problem(name, &"no TXT record"));
    }
    Ok(texts)
}

/// Empty only if a name server says that there is none.
async fn records(
    server: Option<SocketAddr>,
    name: &str,
    kind: RecordType,
) -> Result<Vec<RData>, Problem> {
    let mut absolute = Name::from_ascii(name).map_err(|error| problem(name, &error))?;
    absolute.set_fqdn(true);
    let resolver = resolver(server).map_err(|error| problem(name, &error))?;
    match resolver.lookup(absolute, kind).await {
        Ok(found) => {
            let answers = found.answers().iter();
            let of_kind = answers.filter(|record| record.record_type() == kind);
            Ok(of_kind.map(|record| record.data.clone()).collect())
        }
        Err(error) if error.is_no_records_found() => Ok(Vec::new()),
        Err(error) => Err(problem(name, &error)),
    }
}

fn resolver(server: Option<SocketAddr>) -> Result<TokioResolver, NetError> {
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

fn problem(name: &str, cause: &dyn std::fmt::Display) -> Problem {
    Problem::new(Kind::Dns, format!("DNS lookup of {name} failed: {cause}"))
}

//! Pushes metrics to StatsD, statsite and DogStatsD.
//!
//! Each interval is sent in aggregated form, so a request never waits for a sink. A timer becomes one
//! line for each histogram bucket, whose sample rate carries the count. An interval that cannot be
//! sent is dropped.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use strongroom_base::clock;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpStream, UdpSocket, UnixDatagram},
};

use super::{
    GaugeSample, METRICS_INTERVAL, REGISTRY, aliases,
    registry::{MetricSeries, MetricsSnapshot},
    render::{MetricNaming, count_as_f64, unit_scale},
};

/// Fits in an Ethernet frame.
const MAX_PACKET_BYTES: usize = 1400;
const SEND_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StatsdProtocol {
    /// Over UDP, with the values of labels appended to the name.
    Statsd,
    /// The same over TCP.
    Statsite,
    /// Over UDP or a Unix socket, with labels as tags, after these constant ones.
    DogStatsd { tags: Vec<String> },
}

/// A server that metrics are pushed to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatsdSink {
    /// `host:port` or `unix://PATH`.
    pub address: String,
    pub protocol: StatsdProtocol,
    /// Whether the host name is the second part of each gauge's name.
    pub names_host: bool,
}

impl StatsdSink {
    /// Sends the registry and the gauges of `collect` once in each interval. Never returns.
    pub async fn run(&self, host: &str, collect: impl Fn() -> (Vec<GaugeSample>, MetricNaming)) {
        let mut ticks = tokio::time::interval(METRICS_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut previous = MetricsSnapshot::default();
        let mut is_failing = false;
        loop {
            ticks.tick().await;
            let (gauges, naming) = collect();
            let mut current = aliases::with_aliases(&REGISTRY.snapshot(clock::now_ms()));
            let gauges = gauges.into_iter().map(|gauge| (gauge.series, gauge.value));
            current.gauges.extend(gauges);
            let packets = into_packets(self.render(&naming, host, &previous, &current));
            previous = current;

            let sent = tokio::time::timeout(SEND_TIMEOUT, self.send(&packets)).await;
            let sent = sent.unwrap_or_else(|elapsed| Err(elapsed.into()));
            if let Err(error) = &sent
                && !is_failing
            {
                tracing::warn!(address = self.address, %error, "metrics cannot be pushed");
            }
            is_failing = sent.is_err();
        }
    }

    fn render(
        &self,
        naming: &MetricNaming,
        host: &str,
        previous: &MetricsSnapshot,
        current: &MetricsSnapshot,
    ) -> Vec<String> {
        let mut lines = Vec::new();
        for (series, value) in current.gauges.iter().filter(|(_, value)| value.is_finite()) {
            let Some(mut series) = naming.apply(series) else {
                continue;
            };
            if self.names_host {
                let (prefix, rest) = series
                    .name
                    .split_once('.')
                    .unwrap_or((&naming.prefix, &series.name));
                series.name = format!("{prefix}.{host}.{rest}");
            }
            lines.push(self.line(&series, &format!("{value}|g")));
        }

        let mut add = |series: &MetricSeries, value: String| {
            lines.extend(
                naming
                    .apply(series)
                    .map(|series| self.line(&series, &value)),
            );
        };
        for (series, count) in &current.counters {
            let before = previous.counters.get(series).copied().unwrap_or(0);
            if *count > before {
                add(series, format!("{}|c", count - before));
            }
        }
        for (series, cumulative) in &current.distributions {
            let recent = cumulative.since(previous.distributions.get(series));
            for (bound, count) in recent.used_buckets() {
                let value = bound * unit_scale(series);
                add(
                    series,
                    format!("{value:.6}|ms|@{}", count_as_f64(count).recip()),
                );
            }
        }
        lines
    }

    fn line(&self, series: &MetricSeries, value: &str) -> String {
        let mut name = sanitize(&series.name);
        let StatsdProtocol::DogStatsd { tags } = &self.protocol else {
            for (_, label) in &series.labels {
                name.extend([".", &sanitize(label)]);
            }
            return format!("{name}:{value}\n");
        };

        let labels = series.labels.iter();
        let labels = labels.map(|(key, label)| format!("{key}:{}", sanitize(label)));
        let tags: Vec<_> = tags.iter().cloned().chain(labels).collect();
        let separator = if tags.is_empty() { "" } else { "|#" };
        format!("{name}:{value}{separator}{}\n", tags.join(","))
    }

    /// Connects each time, so that a restart or a new address of the sink needs no handling.
    async fn send(&self, packets: &[String]) -> io::Result<()> {
        if self.protocol == StatsdProtocol::Statsite {
            let mut stream = TcpStream::connect(&self.address).await?;
            return stream.write_all(packets.concat().as_bytes()).await;
        }
        if let Some(path) = self.address.strip_prefix("unix://") {
            let socket = UnixDatagram::unbound()?;
            socket.connect(path)?;
            for packet in packets {
                socket.send(packet.as_bytes()).await?;
            }
            return Ok(());
        }

        // UDP cannot try each address. As in Go, `localhost` means IPv4.
        let addresses = tokio::net::lookup_host(&self.address).await?;
        let address = addresses.min().ok_or(io::ErrorKind::NotFound)?;
        let any: IpAddr = if address.is_ipv4() {
            Ipv4Addr::UNSPECIFIED.into()
        } else {
            Ipv6Addr::UNSPECIFIED.into()
        };
        let socket = UdpSocket::bind((any, 0)).await?;
        socket.connect(address).await?;
        for packet in packets {
            socket.send(packet.as_bytes()).await?;
        }
        Ok(())
    }
}

/// Replaces the protocol's separators, which the names of mounts and policies may contain.
fn sanitize(text: &str) -> String {
    text.replace(|c: char| c.is_control() || " :|,#@".contains(c), "_")
}

fn into_packets(lines: Vec<String>) -> Vec<String> {
    let mut packets: Vec<String> = Vec::new();
    for line in lines {
        match packets.last_mut() {
            Some(packet) if packet.len() + line.len() <= MAX_PACKET_BYTES => packet.push_str(&line),
            Some(_) | None => packets.push(line),
        }
    }
    packets
}

#[cfg(test)]
mod tests {
    use metrics::{counter, gauge, histogram};

    use super::*;
    use crate::{
        filter::MetricFilter,
        registry::{MetricsRegistry, RegistryRecorder},
    };

    #[test]
    fn an_interval_has_its_own_events_in_each_dialect() {
        let registry: &'static MetricsRegistry = Box::leak(Box::default());
        let [previous, current] = [0, 1].map(|time| {
            metrics::with_local_recorder(&RegistryRecorder(registry), || {
                gauge!("vault.g").set(7);
                gauge!("vault.hidden").set(1);
                counter!("vault.c", "mount" => "a:1|c\nb/").increment(3);
                histogram!("vault.t").record_many(0.5, 4);
            });
            registry.snapshot(time)
        });
        let mut naming = MetricNaming {
            prefix: "vault".to_owned(),
            host: None,
            cluster: String::new(),
            filter: MetricFilter::default(),
        };
        naming.filter.block("vault.hid");

        let tags = vec!["e:p".to_owned()];
        for (protocol, want) in [
            (
                StatsdProtocol::Statsd,
                "vault.h.g:7|g\nvault.c.a_1_c_b/:3|c\nvault.t:500.000000|ms|@0.25\n",
            ),
            (
                StatsdProtocol::DogStatsd { tags },
                "vault.g:7|g|#e:p\nvault.c:3|c|#e:p,mount:a_1_c_b/\n\
                 vault.t:500.000000|ms|@0.25|#e:p\n",
            ),
        ] {
            let sink = StatsdSink {
                address: String::new(),
                names_host: protocol == StatsdProtocol::Statsd,
                protocol,
            };
            let lines = sink.render(&naming, "h", &previous, &current);
            assert_eq!(into_packets(lines), [want]);
        }
    }

    #[test]
    fn a_packet_holds_whole_lines() {
        let packets = into_packets([700, 700, 1, 2000].map(|len| "x".repeat(len)).into());
        assert!(packets.iter().map(String::len).eq([1400, 1, 2000]));
    }
}

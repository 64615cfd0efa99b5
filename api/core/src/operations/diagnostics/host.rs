//! `sys/host-info`: information about the node's host, read from `/proc`. The field names are
//! Vault's.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, read};

use crate::{
    state::token::format_timestamp,
    sys::{Sys, SysContext},
};

pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![read(
        "host-info",
        read_host_info,
        "Returns CPU, memory and operating system information about this node's host",
    )]
}

#[derive(Serialize, JsonSchema)]
struct HostInfoResponse {
    /// The logical CPUs of the host.
    cpu: Vec<HostCpuInfo>,
    /// The host name, uptime and kernel.
    host: HostSystemInfo,
    /// The memory of the host, in bytes.
    memory: HostMemoryInfo,
    /// When the information was collected, in RFC 3339 format.
    timestamp: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct HostCpuInfo {
    /// The index of the logical CPU.
    cpu: usize,
    /// The CPU vendor.
    vendor_id: String,
    /// The CPU model.
    model_name: String,
    /// The clock frequency, in MHz.
    mhz: f64,
}

#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct HostSystemInfo {
    /// The host name.
    hostname: String,
    /// The time since the host booted, in seconds.
    uptime: u64,
    /// When the host booted, in seconds since the Unix epoch.
    boot_time: u64,
    /// The operating system.
    os: &'static str,
    /// The kernel release.
    kernel_version: String,
    /// The CPU architecture.
    kernel_arch: &'static str,
}

/// Memory statistics, in bytes.
#[derive(Debug, PartialEq, Serialize, JsonSchema)]
struct HostMemoryInfo {
    /// The total memory, in bytes.
    total: u64,
    /// The memory available without swapping, in bytes.
    available: u64,
    /// The unused memory, in bytes.
    free: u64,
    /// The memory used for block device buffers, in bytes.
    buffers: u64,
    /// The memory used for the page cache, in bytes.
    cached: u64,
    /// The total swap space, in bytes.
    swaptotal: u64,
    /// The unused swap space, in bytes.
    swapfree: u64,
}

async fn read_host_info(cx: SysContext<'_>, (): ()) -> Result<Data<HostInfoResponse>, Failure> {
    let uptime_text = read_proc_file("uptime").await?;
    let whole_seconds = uptime_text.split('.').next().unwrap_or_default();
    let uptime: u64 = whole_seconds.parse().unwrap_or_default();
    Ok(Data(HostInfoResponse {
        cpu: parse_cpuinfo(&read_proc_file("cpuinfo").await?),
        memory: parse_meminfo(&read_proc_file("meminfo").await?),
        host: HostSystemInfo {
            hostname: read_proc_file("sys/kernel/hostname")
                .await?
                .trim()
                .to_owned(),
            uptime,
            boot_time: cx.now().saturating_sub(uptime),
            os: std::env::consts::OS,
            kernel_version: read_proc_file("sys/kernel/osrelease")
                .await?
                .trim()
                .to_owned(),
            kernel_arch: std::env::consts::ARCH,
        },
        timestamp: format_timestamp(cx.request.now_ms),
    }))
}

async fn read_proc_file(file: &str) -> Result<String, Failure> {
    let text = tokio::fs::read_to_string(format!("/proc/{file}")).await;
    text.map_err(|error| Failure::Unavailable(format!("failed to read /proc/{file}: {error}")))
}

/// The value of `name` in a text of `name : value` lines, or an empty string.
fn proc_field<'t>(text: &'t str, name: &str) -> &'t str {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let entry = lines.find(|(entry, _)| entry.trim() == name);
    entry.map_or("", |(_, value)| value.trim())
}

fn parse_cpuinfo(cpuinfo: &str) -> Vec<HostCpuInfo> {
    let sections = cpuinfo
        .split("\n\n")
        .filter(|text| !proc_field(text, "processor").is_empty());
    sections
        .enumerate()
        .map(|(cpu, text)| HostCpuInfo {
            cpu,
            vendor_id: proc_field(text, "vendor_id").to_owned(),
            model_name: proc_field(text, "model name").to_owned(),
            mhz: proc_field(text, "cpu MHz").parse().unwrap_or_default(),
        })
        .collect()
}

fn parse_meminfo(meminfo: &str) -> HostMemoryInfo {
    let bytes = |name| {
        let kib = proc_field(meminfo, name)
            .trim_end_matches(" kB")
            .parse::<u64>();
        kib.unwrap_or_default() * 1024
    };
    HostMemoryInfo {
        total: bytes("MemTotal"),
        available: bytes("MemAvailable"),
        free: bytes("MemFree"),
        buffers: bytes("Buffers"),
        cached: bytes("Cached"),
        swaptotal: bytes("SwapTotal"),
        swapfree: bytes("SwapFree"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_proc_cpuinfo_and_meminfo() {
        let one = "processor\t: 0\nvendor_id\t: GenuineIntel\nmodel name\t: Xeon: E5\ncpu MHz\t\t: 2200.5\n";
        let other = "processor\t: 1\nBogoMIPS\t: 50.00\n\nHardware\t: BCM2835\n";
        let found = parse_cpuinfo(&[one, other].join("\n"));
        let cpu = |cpu, vendor_id: &str, model_name: &str, mhz| HostCpuInfo {
            cpu,
            vendor_id: vendor_id.to_owned(),
            model_name: model_name.to_owned(),
            mhz,
        };
        assert_eq!(
            found,
            [
                cpu(0, "GenuineIntel", "Xeon: E5", 2200.5),
                cpu(1, "", "", 0.0)
            ]
        );
        let found = parse_meminfo("MemTotal:       2048 kB\nMemFree:  1 kB\nSwapCached: 7 kB\n");
        assert_eq!(
            (found.total, found.free, found.cached),
            (2 << 20, 1 << 10, 0)
        );
    }
}

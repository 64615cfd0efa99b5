//! `sys/host-info`: the machine that the node runs on, as the kernel describes it. Names are Vault's.

use schemars::JsonSchema;
use serde::Serialize;
use strongroom_kit::{Data, Endpoint, Failure, read};

use crate::{
    state::token::time,
    sys::{At, Sys},
};

pub(in crate::sys) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![read(
        "host-info",
        host_info,
        "Returns CPU, memory and operating system information about this node's host",
    )]
}

#[derive(Serialize, JsonSchema)]
struct HostInfo {
    /// The logical CPUs of the host.
    cpu: Vec<Cpu>,
    /// The host name, uptime and kernel.
    host: Host,
    /// The memory of the host, in bytes.
    memory: Memory,
    /// When the information was collected, in RFC 3339 format.
    timestamp: Option<String>,
}

#[derive(Debug, PartialEq, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
struct Cpu {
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
struct Host {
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
struct Memory {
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

async fn host_info(cx: At<'_>, (): ()) -> Result<Data<HostInfo>, Failure> {
    let uptime = kernel_says("uptime").await?;
    let uptime = uptime.split('.').next().and_then(|text| text.parse().ok());
    let uptime: u64 = uptime.unwrap_or_default();
    Ok(Data(HostInfo {
        cpu: cpus(&kernel_says("cpuinfo").await?),
        memory: memory(&kernel_says("meminfo").await?),
        host: Host {
            hostname: kernel_says("sys/kernel/hostname").await?.trim().to_owned(),
            uptime,
            boot_time: cx.now().saturating_sub(uptime),
            os: std::env::consts::OS,
            kernel_version: kernel_says("sys/kernel/osrelease").await?.trim().to_owned(),
            kernel_arch: std::env::consts::ARCH,
        },
        timestamp: time(cx.request.now_ms),
    }))
}

async fn kernel_says(file: &str) -> Result<String, Failure> {
    let text = tokio::fs::read_to_string(format!("/proc/{file}")).await;
    text.map_err(|error| Failure::Unavailable(format!("failed to read /proc/{file}: {error}")))
}

/// `name : value`, a line each.
fn value<'t>(text: &'t str, name: &str) -> &'t str {
    let mut lines = text.lines().filter_map(|line| line.split_once(':'));
    let found = lines.find(|(found, _)| found.trim() == name);
    found.map_or("", |(_, value)| value.trim())
}

fn cpus(cpuinfo: &str) -> Vec<Cpu> {
    let each = cpuinfo
        .split("\n\n")
        .filter(|text| !value(text, "processor").is_empty());
    each.enumerate()
        .map(|(cpu, text)| Cpu {
            cpu,
            vendor_id: value(text, "vendor_id").to_owned(),
            model_name: value(text, "model name").to_owned(),
            mhz: value(text, "cpu MHz").parse().unwrap_or_default(),
        })
        .collect()
}

fn memory(meminfo: &str) -> Memory {
    let bytes = |name| {
        let kib = value(meminfo, name).trim_end_matches(" kB").parse::<u64>();
        kib.unwrap_or_default() * 1024
    };
    Memory {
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
    fn the_kernels_files_are_understood() {
        let one = "processor\t: 0\nvendor_id\t: GenuineIntel\nmodel name\t: Xeon: E5\ncpu MHz\t\t: 2200.5\n";
        let other = "processor\t: 1\nBogoMIPS\t: 50.00\n\nHardware\t: BCM2835\n";
        let found = cpus(&[one, other].join("\n"));
        let cpu = |cpu, vendor_id: &str, model_name: &str, mhz| Cpu {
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
        let found = memory("MemTotal:       2048 kB\nMemFree:  1 kB\nSwapCached: 7 kB\n");
        assert_eq!(
            (found.total, found.free, found.cached),
            (2 << 20, 1 << 10, 0)
        );
    }
}

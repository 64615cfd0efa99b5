//! Templates on a machine with fixed interfaces.

use super::{
    interfaces::{LOOPBACK, UP, default_interface},
    *,
};

fn machine() -> Vec<InterfaceAddress> {
    let addresses = [
        ("lo", "127.0.0.1/8", UP | LOOPBACK),
        ("docker0", "172.17.0.1/16", UP),
        ("eth0", "fd00::2/64", UP),
        ("eth0", "10.1.2.3/24", UP),
        ("eth1", "93.184.216.34/24", UP),
        ("eth2", "192.168.0.9/16", 0),
    ];
    let address = |(name, net, flags): (&str, &str, u32)| InterfaceAddress {
        name: name.to_owned(),
        net: net.parse().unwrap(),
        flags,
        has_default_route: name == "eth0",
    };
    addresses.map(address).into()
}

#[test]
fn templates_select_addresses() {
    for (template, want) in [
        ("https://{{ GetPrivateIP }}:8200", "https://10.1.2.3:8200"),
        ("{{GetPublicIP}}", "93.184.216.34"),
        ("{{ GetPublicIPs }}", "93.184.216.34"),
        ("a {{- GetInterfaceIP `^docker` -}} :1\n", "a172.17.0.1:1"),
        (r#"{{ GetInterfaceIP "eth0" }}"#, "10.1.2.3"),
        (r#"{{ "eth0" | GetInterfaceIP }}"#, "10.1.2.3"),
        (r#"{{ GetInterfaceIPs "lo" }}"#, "127.0.0.1"),
        (
            r#"{{ attr "address" (limit 1 GetAllInterfaces) }}"#,
            "127.0.0.1",
        ),
    ] {
        assert_eq!(
            render(template, &machine()).as_deref(),
            Ok(want),
            "{template}"
        );
    }
}

#[test]
fn pipelines_filter_and_sort() {
    for (pipeline, want) in [
        ("GetPrivateInterfaces", "10.1.2.3,fd00::2,172.17.0.1"),
        ("GetPublicInterfaces", "93.184.216.34"),
        (r#"GetDefaultInterfaces | include "type" "IPv6""#, "fd00::2"),
        (
            r#". | include "network" "10.0.0.0/8|192.168.0.0/16""#,
            "10.1.2.3,192.168.0.9",
        ),
        (
            r#". | include "RFC" "1918" | exclude "name" "^(docker|veth)" | include "flags" "up""#,
            "10.1.2.3",
        ),
        (r#". | include "address" "^172\\.""#, "172.17.0.1"),
        (r#". | include "flags" "loopback|up""#, "127.0.0.1"),
        (
            r#". | include "size" "16" | sort "-address""#,
            "192.168.0.9,172.17.0.1",
        ),
        (
            r#". | sort "-private,-name" | limit 2"#,
            "93.184.216.34,127.0.0.1",
        ),
        (
            r#". | unique "name" | offset 2 | limit 2"#,
            "fd00::2,93.184.216.34",
        ),
        (r#". | offset -1 | math "network" "-2""#, "192.168.255.254"),
        (r#". | limit 1 | math "address" "+256""#, "127.0.1.1"),
    ] {
        let template = format!(r#"{{{{ {pipeline} | join "address" "," }}}}"#);
        assert_eq!(
            render(&template, &machine()).as_deref(),
            Ok(want),
            "{pipeline}"
        );
    }
}

#[test]
fn errors_name_the_cause() {
    for (template, want) in [
        (r#"{{ GetInterfaceIP "eth9" }}:8200"#, "finds no address"),
        ("{{ GetPrivateIPs }}", "several addresses (172.17.0.1 "),
        ("{{ GetPrivateInterfaces }}", "must end with attr"),
        (
            "{{ GetPrivateIp }}",
            "GetPrivateIp is not a supported function",
        ),
        ("{{ GetPrivateIP", "expected }}"),
        ("{{ }}", "expected a function"),
        (r#"{{ GetInterfaceIP "(" }}"#, "regular expression"),
        (r#"{{ GetInterfaceIP "a }}"#, "string is malformed"),
        ("{{ with $a := GetPrivateIP }}", "no variables"),
        ("{{ . | offset 7 }}", "beyond the last"),
        (&format!("{{{{ {}", "(".repeat(100)), "too deeply"),
    ] {
        let error = render(template, &machine()).unwrap_err();
        assert!(error.contains(want), "{template}: {error}");
    }
}

#[test]
fn the_default_route_has_the_lowest_metric() {
    let routes = "Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\n\
        tun0\t00000000\t00000000\t0001\t0\t0\t0\t00000080\t0\n\
        wlan0\t00000000\t0100A8C0\t0003\t0\t0\t600\t00000000\t0\n\
        eth0\t00000000\t0100000A\t0003\t0\t0\t100\t00000000\t0\n";
    assert_eq!(default_interface(routes), Some("eth0"));
    assert_eq!(default_interface(""), None);
}

proptest::proptest! {
    #[test]
    fn no_template_panics(text in r#"\{\{( |\.|\||\(|\)|"|`|-|1|ä|\}\}|\{\{|limit|offset|attr|GetPrivateIP){0,20}"#) {
        let _ = render(&text, &machine());
    }
}

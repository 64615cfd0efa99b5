//! Addresses that something is bound to, as clients write them: blocks such as `10.0.0.0/8`, or single ones.

use std::net::IpAddr;

use ipnet::IpNet;

use super::Failure;

/// What `text` names.
#[must_use]
pub fn block(text: &str) -> Option<IpNet> {
    let address = || text.parse::<IpAddr>().ok().map(IpNet::from);
    text.parse().ok().or_else(address)
}

/// A block as Vault shows it: a single address without a length.
#[must_use]
pub fn shown(block: &IpNet) -> String {
    if block.prefix_len() == block.max_prefix_len() {
        block.addr().to_string()
    } else {
        block.to_string()
    }
}

/// Writes `blocks` as Vault shows them, so that who compares what is there with what was wanted sees the same in both.
pub fn settle(blocks: &mut [String]) {
    for text in blocks {
        if let Some(block) = block(text) {
            *text = shown(&block);
        }
    }
}

/// Says if one of the `blocks` in `field` is none.
pub fn check(field: &str, blocks: &[String]) -> Result<(), Failure> {
    if blocks.iter().all(|text| block(text).is_some()) {
        return Ok(());
    }
    Err(Failure::BadRequest(format!(
        "{field}: expected IP addresses or CIDR blocks such as 10.0.0.0/8"
    )))
}

/// Whether `client` is in one of the `blocks`, if there are any.
#[must_use]
pub fn admit(blocks: &[String], client: IpAddr) -> bool {
    let client = client.to_canonical();
    let holds = |text: &String| block(text).is_some_and(|block| block.contains(&client));
    blocks.is_empty() || blocks.iter().any(holds)
}

/// Whether each of the `blocks` lies in one of `others`, if there are any of those.
#[must_use]
pub fn within(blocks: &[String], others: &[String]) -> bool {
    let holds = |other: &String, inner| block(other).is_some_and(|other| other.contains(&inner));
    let lies_in_one = |text: &String| {
        block(text).is_some_and(|inner| others.iter().any(|other| holds(other, inner)))
    };
    others.is_empty() || blocks.iter().all(lies_in_one)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn single_addresses_are_shown_without_a_length() {
        let mut blocks = texts("127.0.0.1/32 10.1.2.3/8 ::1/128 1.2.3.4 0::/0 nonsense");
        settle(&mut blocks);
        assert_eq!(
            blocks,
            texts("127.0.0.1 10.1.2.3/8 ::1 1.2.3.4 ::/0 nonsense")
        );
    }

    #[test]
    fn who_is_let_in() {
        for (blocks, client, want) in [
            ("", "9.9.9.9", true),
            ("10.1.2.3/8", "10.9.9.9", true),
            ("10.1.2.3/8", "::ffff:10.9.9.9", true),
            ("10.0.0.0/8 9.9.9.9", "9.9.9.9", true),
            ("10.0.0.0/8 9.9.9.9", "9.9.9.8", false),
            ("::1/128", "::1", true),
            ("::/0", "9.9.9.9", false),
            ("nonsense", "9.9.9.9", false),
        ] {
            let admitted = admit(&texts(blocks), client.parse().unwrap());
            assert_eq!(admitted, want, "{client} in {blocks:?}");
        }
    }

    #[test]
    fn blocks_lie_in_others() {
        for (blocks, others, want) in [
            ("1.1.1.1 ::1", "", true),
            ("", "10.0.0.0/8", true),
            ("10.1.0.0/16 9.9.9.9", "10.0.0.0/8 9.9.9.9/32", true),
            ("10.0.0.0/8", "10.1.0.0/16", false),
            ("10.1.0.0/16 9.9.9.9", "10.0.0.0/8", false),
            ("10.1.0.0/16", "nonsense", false),
        ] {
            assert_eq!(
                within(&texts(blocks), &texts(others)),
                want,
                "{blocks:?} in {others:?}"
            );
        }
    }
}

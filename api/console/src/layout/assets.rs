//! The style sheet, the script and the icon.
//!
//! An asset's URL contains the hash of its content, so browsers can cache it indefinitely. Behind a
//! load balancer, the page and the asset may come from nodes of different versions. The hash then
//! does not match, and the browser is told not to cache the asset.

pub(crate) struct Asset {
    pub(crate) name: &'static str,
    pub(crate) content_type: &'static str,
    pub(crate) content: &'static str,
    pub(crate) hash: u64,
}

impl Asset {
    const fn new(name: &'static str, content_type: &'static str, content: &'static str) -> Self {
        Self {
            name,
            content_type,
            content,
            hash: fnv1a_hash(content.as_bytes()),
        }
    }
}

pub(crate) static ASSETS: [Asset; 3] = [
    Asset::new(
        "style.css",
        "text/css; charset=utf-8",
        include_str!("../../assets/style.css"),
    ),
    Asset::new(
        "console.js",
        "text/javascript; charset=utf-8",
        include_str!("../../assets/console.js"),
    ),
    Asset::new(
        "icon.svg",
        "image/svg+xml",
        include_str!("../../assets/icon.svg"),
    ),
];

/// FNV-1a, which only distinguishes versions and has no security purpose.
const fn fnv1a_hash(bytes: &[u8]) -> u64 {
    let mut hash = 0xcbf2_9ce4_8422_2325;
    let mut rest = bytes;
    while let [byte, after @ ..] = rest {
        hash = (hash ^ *byte as u64).wrapping_mul(0x0100_0000_01b3);
        rest = after;
    }
    hash
}

/// The URL of an asset, with its hash.
pub(crate) fn asset_url(name: &str) -> String {
    let hash = ASSETS
        .iter()
        .find(|asset| asset.name == name)
        .map_or(0, |asset| asset.hash);
    format!("/ui/assets/{name}?v={hash:x}")
}

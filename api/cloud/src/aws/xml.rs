//! Parses responses of AWS's query APIs. Elements are selected by their exact path from the root,
//! so a document that merely contains the expected one is not accepted (CVE-2020-16250).

use roxmltree::{Document, Node};
use strongroom_kit::{remote::OutboundResponse, table::is_generic_name};

/// The size limit of a response.
pub const MAX_RESPONSE_BYTES: usize = 64 << 10;
/// The parser is recursive, so a document with more tags than this must be [shallow](is_shallow).
const MAX_TAGS: usize = 500;
const MAX_DEPTH: usize = 32;

/// Whether elements nest at most 32 levels deep. Also `false` if there is a comment, CDATA, a DTD
/// or a processing instruction, which could hide tags from this count.
#[must_use]
pub fn is_shallow(xml: &str) -> bool {
    let mut depth = 0_usize;
    xml.strip_prefix("<?xml")
        .unwrap_or(xml)
        .split('<')
        .skip(1)
        .all(|tag| {
            let is_self_closing = tag
                .trim_end()
                .strip_suffix("/>")
                .is_some_and(|inside| !inside.contains('>'));
            if tag.starts_with('/') {
                depth = depth.saturating_sub(1);
            } else if !is_self_closing {
                depth += 1;
            }
            depth <= MAX_DEPTH && !tag.starts_with(['!', '?'])
        })
}

pub fn parse(body: &[u8]) -> Option<Document<'_>> {
    let body = str::from_utf8(body)
        .ok()
        .filter(|body| body.matches('<').count() <= MAX_TAGS || is_shallow(body))?;
    Document::parse(body).ok()
}

/// The only element at `path` below `node`.
pub fn element<'a, 'i>(mut node: Node<'a, 'i>, path: &[&str]) -> Option<Node<'a, 'i>> {
    for name in path {
        let mut matching = node
            .children()
            .filter(|child| child.tag_name().name() == *name);
        node = matching.next()?;
        if matching.next().is_some() {
            return None;
        }
    }
    Some(node)
}

/// The text of the only element at `path` below `node`.
pub fn text_at(node: Node<'_, '_>, path: &[&str]) -> Option<String> {
    element(node, path)?.text().map(str::to_owned)
}

/// The text of the only element at `path`, which begins with the root's name.
pub fn text(body: &[u8], path: &[&str]) -> Option<String> {
    text_at(parse(body)?.root(), path)
}

/// The code of an error response, such as `Throttling`; empty if it has none.
pub fn error_code(response: &OutboundResponse) -> String {
    let code = text(&response.body, &["ErrorResponse", "Error", "Code"])
        .or_else(|| text(&response.body, &["Response", "Errors", "Error", "Code"]))
        .or_else(|| {
            text(
                &response.body,
                &["ErrorResponse", "Errors", "Error", "Code"],
            )
        });
    code.filter(|code| code.len() <= 64 && is_generic_name(code))
        .unwrap_or_default()
}

/// The status and code of an error response. Its message is omitted, because it may quote the
/// request.
pub fn describe_error(response: &OutboundResponse) -> String {
    let text = format!("status {} {}", response.status, error_code(response));
    text.trim_end().to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_document_is_parsed_unless_it_is_deep() {
        let wide = format!(
            "<?xml version='1.0'?><a>{}<c>x</c></a>",
            "<b><d/></b>".repeat(5000)
        );
        assert_eq!(text(wide.as_bytes(), &["a", "c"]).unwrap(), "x");
        for open in [
            "<a>",
            "<a b='/>'>",
            "<a><!--</a>-->",
            "<a><?b </a>?>",
            "<a><![CDATA[</a>]]>",
        ] {
            let deep = open.repeat(50_000) + &"</a>".repeat(50_000);
            assert!(parse(deep.as_bytes()).is_none(), "{open}");
        }
    }
}

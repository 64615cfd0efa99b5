//! Answers of AWS's query APIs. The whole answer must be the expected document: one that only contains it is refused (CVE-2020-16250).

use roxmltree::Document;
use strongroom_kit::{remote::Response, table::is_name};

/// Largest answer, bytes.
pub(super) const MAX_ANSWER: usize = 64 << 10;
/// The parser descends by recursion; a role with all the tags it can have takes about 350.
const MAX_TAGS: usize = 500;

/// The text of the only element at `path`, which begins with the root's name.
pub(super) fn text(answer: &[u8], path: &[&str]) -> Option<String> {
    let answer = str::from_utf8(answer)
        .ok()
        .filter(|answer| answer.matches('<').count() <= MAX_TAGS)?;
    let document = Document::parse(answer).ok()?;
    let mut node = document.root();
    for name in path {
        let mut found = node
            .children()
            .filter(|child| child.tag_name().name() == *name);
        node = found.next().filter(|_| found.next().is_none())?;
    }
    node.text().map(str::to_owned)
}

/// The code of an error response, such as `Throttling`; empty if it has none.
pub(super) fn error_code(response: &Response) -> String {
    let code = text(&response.body, &["ErrorResponse", "Error", "Code"])
        .or_else(|| text(&response.body, &["Response", "Errors", "Error", "Code"]));
    code.filter(|code| code.len() <= 64 && is_name(code))
        .unwrap_or_default()
}

/// Status and code of an error response. Its message is left out: that may repeat the request.
pub(super) fn describe_error(response: &Response) -> String {
    let text = format!("status {} {}", response.status, error_code(response));
    text.trim_end().to_owned()
}

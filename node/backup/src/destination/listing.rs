//! Checks that a response is a page of a bucket's listing, and that it has the continuation token
//! of the next page if there is one.
//!
//! `object_store` reads any XML or HTML document as an empty listing, and a truncated listing
//! without a continuation token as complete.

use roxmltree::Document;
use strongroom_cloud::aws::xml::is_shallow;

/// The kind of listing that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ListingApi {
    /// ListObjectsV2, which Google Cloud Storage implements too.
    S3,
    Azure,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ListingError {
    #[error("the response is not a listing of the bucket; check the endpoint and any proxy")]
    NotAListing,
    #[error(
        "the listing is incomplete and has no continuation token; an S3 server must support ListObjectsV2"
    )]
    Incomplete,
}

impl ListingApi {
    pub(super) fn of_query(query: &str) -> Option<Self> {
        query.split('&').find_map(|pair| match pair {
            "list-type=2" => Some(Self::S3),
            "comp=list" => Some(Self::Azure),
            _ => None,
        })
    }

    pub(super) fn check(self, body: &[u8]) -> Result<(), ListingError> {
        let xml = str::from_utf8(body).map_err(|_| ListingError::NotAListing)?;
        // Azure sends a byte order mark.
        let xml = xml.trim_start_matches('\u{feff}').trim_start();
        if !is_shallow(xml) {
            return Err(ListingError::NotAListing);
        }
        let document = Document::parse(xml).map_err(|_| ListingError::NotAListing)?;
        let root = document.root_element();
        let field = |name: &str| {
            let element = root.children().find(|node| node.tag_name().name() == name);
            element.map(|element| element.text().unwrap_or_default().trim())
        };
        let is_set = |name: &str| field(name).is_some_and(|text| !text.is_empty());

        let is_complete = match (self, root.tag_name().name()) {
            (Self::S3, "ListBucketResult") => {
                let is_last = match field("IsTruncated") {
                    Some(truncated) => truncated.eq_ignore_ascii_case("false"),
                    None => !is_set("NextMarker"),
                };
                is_last || is_set("NextContinuationToken")
            }
            // The last page has an empty marker.
            (Self::Azure, "EnumerationResults") => field("NextMarker").is_some(),
            _ => return Err(ListingError::NotAListing),
        };
        is_complete.then_some(()).ok_or(ListingError::Incomplete)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        ListingApi::{Azure, S3},
        ListingError::{Incomplete, NotAListing},
        *,
    };

    #[test]
    fn a_page_must_be_the_last_or_have_a_continuation_token() {
        const TOKEN: &str = "<NextContinuationToken>t</NextContinuationToken>";
        const MORE: &str = "<IsTruncated>true</IsTruncated>";
        let s3 =
            |inner: &str| format!("<ListBucketResult xmlns=\"urn:s3\">{inner}</ListBucketResult>");
        let azure = |inner: &str| {
            format!(
                "\u{feff}<?xml version=\"1.0\"?><EnumerationResults><Blobs />{inner}</EnumerationResults>"
            )
        };
        for (api, body, want) in [
            (S3, s3(""), Ok(())),
            (S3, s3("<IsTruncated>false</IsTruncated>"), Ok(())),
            (S3, s3(&format!("{MORE}{TOKEN}")), Ok(())),
            (S3, s3(MORE), Err(Incomplete)),
            (
                S3,
                s3(&format!("{MORE}<NextContinuationToken/>")),
                Err(Incomplete),
            ),
            (S3, s3("<IsTruncated>1</IsTruncated>"), Err(Incomplete)),
            (S3, s3("<NextMarker>a</NextMarker>"), Err(Incomplete)),
            (S3, "<ListBucketResult>".to_owned(), Err(NotAListing)),
            (
                S3,
                "<html><body>Back soon</body></html>".to_owned(),
                Err(NotAListing),
            ),
            (S3, "<ListAllMyBucketsResult/>".to_owned(), Err(NotAListing)),
            (S3, String::new(), Err(NotAListing)),
            (S3, "<a>".repeat(100_000), Err(NotAListing)),
            (Azure, azure("<NextMarker />"), Ok(())),
            (Azure, azure("<NextMarker>a</NextMarker>"), Ok(())),
            (Azure, azure(""), Err(Incomplete)),
            (Azure, s3(""), Err(NotAListing)),
        ] {
            assert_eq!(api.check(body.as_bytes()), want, "{body:.200}");
        }
    }

    #[test]
    fn only_a_listing_request_is_checked() {
        assert_eq!(ListingApi::of_query("list-type=2&prefix=a"), Some(S3));
        assert_eq!(
            ListingApi::of_query("restype=container&comp=list"),
            Some(Azure)
        );
        assert_eq!(ListingApi::of_query("comp=blocklist"), None);
    }
}

//! Encodes and decodes the RFC 4511 messages that are needed: bind, unbind, search (paged as in RFC
//! 2696), add, modify, delete, StartTLS, and their responses.
//!
//! The crate `ldap3` is not used because it panics on malformed responses and does not limit their
//! size.
//!
//! `lengths_fit` checks that every BER value ends inside its enclosing value.

use strongroom_kit::ZeroizingVec;
use yasna::{ASN1Result, BERReader, BERReaderSeq, DERWriterSeq, Tag};

use super::change::{LdapAttribute, LdapChange};

const SEARCH_RESULT_ENTRY: u64 = 4;
const SEARCH_RESULT_REFERENCE: u64 = 19;
const UNBIND_REQUEST: u64 = 2;
/// The control for paged searches.
pub const PAGED_RESULTS_OID: &[u8] = b"1.2.840.113556.1.4.319";

/// A request that has a response.
pub enum LdapRequest<'a> {
    /// A simple bind.
    Bind {
        /// The name to bind as.
        dn: &'a str,
        /// Its password.
        password: &'a str,
    },
    /// Adds, modifies or deletes an entry.
    Change(&'a LdapChange),
    /// A search, or one page of it.
    Search(LdapSearch<'a>, Option<PagedResultsControl<'a>>),
    /// Upgrades the connection to TLS.
    StartTls,
}

/// Requests one page of a search.
pub struct PagedResultsControl<'a> {
    pub(super) size: u32,
    /// From the previous page; empty for the first.
    pub(super) cookie: &'a [u8],
}

/// The parameters of a search.
#[derive(Clone, Copy)]
pub struct LdapSearch<'a> {
    /// The DN at which the search starts.
    pub base: &'a str,
    /// Searches the whole subtree instead of only `base`.
    pub is_subtree: bool,
    /// `derefAliases` of RFC 4511.
    pub deref_aliases: i64,
    /// The [encoded](super::filter) filter.
    pub filter: &'a [u8],
    /// The attributes to return.
    pub attributes: &'a [&'a str],
}

impl<'a> LdapSearch<'a> {
    /// Searches the subtree at `base`, without following aliases.
    pub fn below(base: &'a str, filter: &'a [u8], attributes: &'a [&'a str]) -> Self {
        Self {
            is_subtree: true,
            filter,
            ..Self::for_entry(base, attributes)
        }
    }

    /// Reads attributes of the entry `dn`.
    pub fn for_entry(dn: &'a str, attributes: &'a [&'a str]) -> Self {
        Self {
            base: dn,
            is_subtree: false,
            deref_aliases: 0,
            // The filter `(objectClass=*)`, which matches every entry.
            filter: b"\x87\x0bobjectClass",
            attributes,
        }
    }
}

impl LdapRequest<'_> {
    /// The request's tag, and the tag of the response that completes it.
    pub(super) fn tags(&self) -> (Tag, Tag) {
        let (request, response) = match self {
            Self::Bind { .. } => (0, 1),
            Self::Change(LdapChange::Modify { .. }) => (6, 7),
            Self::Change(LdapChange::Add { .. }) => (8, 9),
            Self::Change(LdapChange::Delete { .. }) => (10, 11),
            Self::Search(..) => (3, 5),
            Self::StartTls => (23, 24),
        };
        (Tag::application(request), Tag::application(response))
    }

    /// Encodes the whole message.
    pub fn encode(&self, message_id: u32) -> ZeroizingVec {
        ZeroizingVec::new(yasna::construct_der(|out| {
            out.write_sequence(|out| {
                out.next().write_u32(message_id);
                out.next().write_tagged_implicit(self.tags().0, |out| {
                    if let Self::Change(LdapChange::Delete { dn }) = self {
                        out.write_bytes(dn.as_bytes());
                    } else {
                        out.write_sequence(|out| self.write_fields(out));
                    }
                });
                if let Self::Search(_, Some(page)) = self {
                    out.next().write_tagged_implicit(Tag::context(0), |out| {
                        out.write_sequence(|out| {
                            out.next().write_sequence(|out| page.write_control(out))
                        });
                    });
                }
            })
        }))
    }

    fn write_fields(&self, out: &mut DERWriterSeq<'_>) {
        let write_context_tag_0 = |out: &mut DERWriterSeq<'_>, text: &str| {
            out.next()
                .write_tagged_implicit(Tag::context(0), |out| out.write_bytes(text.as_bytes()));
        };
        match self {
            Self::Bind { dn, password } => {
                // The protocol version.
                out.next().write_u8(3);
                out.next().write_bytes(dn.as_bytes());
                write_context_tag_0(out, password);
            }
            Self::StartTls => write_context_tag_0(out, "1.3.6.1.4.1.1466.20037"),
            Self::Change(change) => {
                out.next().write_bytes(change.dn().as_bytes());
                out.next().write_sequence(|out| write_change(out, change));
            }
            Self::Search(search, _) => {
                out.next().write_bytes(search.base.as_bytes());
                out.next().write_enum(if search.is_subtree { 2 } else { 0 });
                out.next().write_enum(search.deref_aliases);
                // No `sizeLimit` or `timeLimit`, since the connection limits bytes and time itself,
                // and not `typesOnly`.
                out.next().write_u8(0);
                out.next().write_u8(0);
                out.next().write_bool(false);
                out.next().write_der(search.filter);
                out.next().write_sequence(|out| {
                    for name in search.attributes {
                        out.next().write_bytes(name.as_bytes());
                    }
                });
            }
        }
    }
}

fn write_change(out: &mut DERWriterSeq<'_>, change: &LdapChange) {
    match change {
        LdapChange::Add { attributes, .. } => {
            for attribute in attributes {
                write_attribute(out, attribute);
            }
        }
        LdapChange::Modify { changes, .. } => {
            for (operation, attribute) in changes {
                out.next().write_sequence(|out| {
                    out.next().write_enum(*operation as i64);
                    write_attribute(out, attribute);
                });
            }
        }
        LdapChange::Delete { .. } => {}
    }
}

fn write_attribute(out: &mut DERWriterSeq<'_>, attribute: &LdapAttribute) {
    out.next().write_sequence(|out| {
        out.next().write_bytes(attribute.name.as_bytes());
        // Not `write_set_of`, which would sort the values.
        out.next()
            .write_tagged_implicit(yasna::tags::TAG_SET, |out| {
                out.write_sequence(|out| {
                    for value in &attribute.values {
                        out.next().write_bytes(value);
                    }
                });
            });
    });
}

impl PagedResultsControl<'_> {
    /// Writes the control as not critical, so a directory without paging returns all entries at
    /// once.
    fn write_control(&self, out: &mut DERWriterSeq<'_>) {
        out.next().write_bytes(PAGED_RESULTS_OID);
        out.next().write_bytes(&yasna::construct_der(|out| {
            out.write_sequence(|out| {
                out.next().write_u32(self.size);
                out.next().write_bytes(self.cookie);
            });
        }));
    }
}

/// The request that closes a connection. It has no response.
pub(super) fn encode_unbind(message_id: u32) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u32(message_id);
            out.next()
                .write_tagged_implicit(Tag::application(UNBIND_REQUEST), |out| out.write_null());
        });
    })
}

/// One message from the directory.
pub enum LdapResponse {
    /// A result of a search.
    Entry(LdapEntry),
    /// A reference to another server.
    Reference,
    /// The final response: its tag, its result code, the cookie for the next page, which is empty
    /// if there is none, and the directory's message, which may quote the request.
    Done(Tag, i64, Vec<u8>, String),
}

/// An entry that a search has found.
pub struct LdapEntry {
    /// The DN as the directory spells it.
    pub dn: String,
    attributes: Vec<(String, Vec<Vec<u8>>)>,
}

impl LdapEntry {
    /// The values of an attribute.
    pub fn raw_values(&self, attribute: &str) -> Vec<&[u8]> {
        let matching = self
            .attributes
            .iter()
            .filter(|(name, _)| name.eq_ignore_ascii_case(attribute));
        matching
            .flat_map(|(_, values)| values)
            .map(Vec::as_slice)
            .collect()
    }

    /// The values of an attribute that are valid UTF-8.
    pub fn values(&self, attribute: &str) -> Vec<&str> {
        let values = self.raw_values(attribute).into_iter();
        values
            .filter_map(|value| str::from_utf8(value).ok())
            .collect()
    }

    /// Handles the ranges in which Active Directory returns many values, such as
    /// `memberOf;range=0-1499`. Renames them to the attribute's plain name, and returns the
    /// attribute descriptions that request the rest. Returns `None` if a range is malformed.
    pub fn strip_ranges_and_list_remaining(&mut self) -> Option<Vec<String>> {
        let mut remaining = Vec::new();
        for (name, _) in &mut self.attributes {
            let lower = name.to_ascii_lowercase();
            let Some((plain_name, range)) = lower.split_once(";range=") else {
                continue;
            };
            let (_, last) = range.split_once('-')?;
            if last != "*" {
                let next = last.parse::<u32>().ok()?.checked_add(1)?;
                remaining.push(format!("{plain_name};range={next}-*"));
            }
            plain_name.clone_into(name);
        }
        Some(remaining)
    }

    /// Adds further values of the same entry.
    pub(super) fn extend(&mut self, continuation: Self) {
        self.attributes.extend(continuation.attributes);
    }
}

/// Decodes a complete message into its ID and response.
pub fn decode(message: &[u8]) -> ASN1Result<(u32, LdapResponse)> {
    check_lengths(message)?;
    yasna::parse_ber(message, |input| {
        input.read_sequence(|input| {
            let message_id = input.next().read_u32()?;
            let operation = input.next();
            let tag = operation.lookahead_tag()?;
            let mut response = operation.read_tagged_implicit(tag, |input| {
                input.read_sequence(|input| read_response(tag, input))
            })?;
            let controls = input.read_optional(|input| {
                input.read_tagged_implicit(Tag::context(0), |input| {
                    input.collect_sequence_of(read_page_cookie)
                })
            })?;

            if let LdapResponse::Done(_, _, cookie, _) = &mut response {
                *cookie = controls
                    .into_iter()
                    .flatten()
                    .flatten()
                    .next()
                    .unwrap_or_default();
            }
            skip_rest(input)?;
            Ok((message_id, response))
        })
    })
}

fn read_response(tag: Tag, input: &mut BERReaderSeq<'_, '_>) -> ASN1Result<LdapResponse> {
    let response = match tag.tag_number {
        SEARCH_RESULT_ENTRY => LdapResponse::Entry(LdapEntry {
            dn: read_string(input.next())?,
            attributes: input.next().collect_sequence_of(read_attribute)?,
        }),
        SEARCH_RESULT_REFERENCE => LdapResponse::Reference,
        _ => read_result(tag, input)?,
    };
    skip_rest(input)?;
    Ok(response)
}

/// Active Directory also reports an account that is restricted, disabled, expired or locked as
/// `invalidCredentials`, with a code of its own in the message. That code is returned instead.
fn read_result(tag: Tag, input: &mut BERReaderSeq<'_, '_>) -> ASN1Result<LdapResponse> {
    const INVALID_CREDENTIALS: i64 = 49;
    const ACCOUNT_CODES: [i64; 7] = [530, 531, 532, 533, 701, 773, 775];
    let mut code = input.next().read_enum()?;
    let _matched_dn = input.read_optional(|input| input.read_bytes())?;
    let message = input.read_optional(|input| input.read_bytes())?;
    let diagnostic = String::from_utf8_lossy(&message.unwrap_or_default()).into_owned();
    if code == INVALID_CREDENTIALS {
        let is_named = |code: &i64| diagnostic.contains(&format!(", data {code},"));
        code = ACCOUNT_CODES.into_iter().find(is_named).unwrap_or(code);
    }
    Ok(LdapResponse::Done(tag, code, Vec::new(), diagnostic))
}

/// The cookie of a paged results control; `None` for any other control.
fn read_page_cookie(input: BERReader<'_, '_>) -> ASN1Result<Option<Vec<u8>>> {
    input.read_sequence(|input| {
        if input.next().read_bytes()? != PAGED_RESULTS_OID {
            return skip_rest(input).map(|()| None);
        }
        let _criticality = input.read_optional(|input| input.read_bool())?;
        let value = input.next().read_bytes()?;
        check_lengths(&value)?;
        yasna::parse_ber(&value, |input| {
            input.read_sequence(|input| {
                let _estimate = input.next().read_der()?;
                input.next().read_bytes().map(Some)
            })
        })
    })
}

fn check_lengths(encoded: &[u8]) -> ASN1Result<()> {
    if strongroom_kit::ber::lengths_fit(encoded) {
        Ok(())
    } else {
        Err(yasna::ASN1Error::new(yasna::ASN1ErrorKind::Invalid))
    }
}

fn read_attribute(input: BERReader<'_, '_>) -> ASN1Result<(String, Vec<Vec<u8>>)> {
    input.read_sequence(|input| {
        Ok((
            read_string(input.next())?,
            input.next().collect_set_of(|value| value.read_bytes())?,
        ))
    })
}

fn read_string(input: BERReader<'_, '_>) -> ASN1Result<String> {
    input.read_tagged_implicit(yasna::tags::TAG_OCTETSTRING, |input| {
        input.read_utf8string()
    })
}

fn skip_rest(input: &mut BERReaderSeq<'_, '_>) -> ASN1Result<()> {
    while input.read_optional(|input| input.read_der())?.is_some() {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A successful bind, with lengths of four bytes as Active Directory writes them.
    const BIND_RESPONSE: &[u8] =
        b"\x30\x84\0\0\0\x10\x02\x01\x01\x61\x84\0\0\0\x07\x0a\x01\0\x04\0\x04\0";

    #[test]
    fn long_form_lengths_decode_and_corrupt_messages_do_not_panic() {
        assert!(matches!(
            decode(BIND_RESPONSE),
            Ok((1, LdapResponse::Done(_, 0, ..)))
        ));
        for at in 0..BIND_RESPONSE.len() {
            assert!(decode(&BIND_RESPONSE[..at]).is_err());
            for byte in 0..=u8::MAX {
                let mut damaged = BIND_RESPONSE.to_vec();
                damaged[at] = byte;
                drop(decode(&damaged));
            }
        }
    }

    #[test]
    fn a_locked_account_in_active_directory_is_no_wrong_password() {
        let header = b"\x30\x17\x02\x01\x01\x61\x12\x0a\x01\x31\x04\0\x04\x0b".as_slice();
        for (text, expected) in [(", data 775,", 775), (", data 52e,", 49)] {
            let decoded = decode(&[header, text.as_bytes()].concat());
            assert!(
                matches!(decoded, Ok((1, LdapResponse::Done(_, code, ..))) if code == expected)
            );
        }
    }

    #[test]
    fn a_length_that_overflows_is_refused() {
        let message =
            b"\x30\x12\x02\x01\x01\x61\x0d\x0a\x01\0\x04\x88\xff\xff\xff\xff\xff\xff\xff\xf6";
        assert!(decode(message).is_err());
    }
}

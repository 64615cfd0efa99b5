//! Fuzz targets for a directory's responses, filters and DNs.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use strongroom_external::ldap::{
    dn, filter,
    message::{self, LdapRequest, LdapResponse, LdapSearch},
};
use strongroom_kit::ber::lengths_fit;
use yasna::{DERWriterSeq, Tag};

use crate::fuzz::AuthFuzzTarget;

const DN_SEED: &str = "ou=a\\,b+CN=admins\\2c \\c3\\a9, dc=example";

pub(crate) const PARSERS: &[AuthFuzzTarget] = &[
    (response_seeds, fuzz_response),
    (filter_seeds, fuzz_search_filter),
    (|| vec![DN_SEED.into()], fuzz_name),
];

fn encode_message(operation: u64, fields: impl FnOnce(&mut DERWriterSeq<'_>)) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u32(1);
            out.next()
                .write_tagged_implicit(Tag::application(operation), |out| {
                    out.write_sequence(fields);
                });
        });
    })
}

fn response_seeds() -> Vec<Vec<u8>> {
    let done = encode_message(1, |out| {
        out.next().write_enum(49);
        out.next().write_bytes(b"");
        out.next().write_bytes(b"invalid credentials");
    });
    let entry = encode_message(4, |out| {
        out.next().write_bytes(DN_SEED.as_bytes());
        out.next().write_sequence(|out| {
            for name in ["memberOf", "member;range=0-1"] {
                out.next().write_sequence(|out| {
                    out.next().write_bytes(name.as_bytes());
                    out.next()
                        .write_set_of(|out| out.next().write_bytes(DN_SEED.as_bytes()));
                });
            }
        });
    });
    let reference = encode_message(19, |out| out.next().write_bytes(b"ldap://other/"));
    let page = [
        &b"\x30\x33\x02\x01\x01\x65\x07\x0a\x01\0\x04\0\x04\0\xa0\x25\x30\x23\x04\x16"[..],
        message::PAGED_RESULTS_OID,
        b"\x04\x09\x30\x07\x02\x01\0\x04\x02ab",
    ];
    vec![done, entry, reference, page.concat()]
}

/// Checks that an accepted message is rejected once it is truncated.
fn fuzz_response(input: &[u8]) -> bool {
    let Ok((_, response)) = message::decode(input) else {
        return false;
    };
    if let LdapResponse::Entry(mut entry) = response {
        let _ = entry.strip_ranges_and_list_remaining();
        for value in entry.values("memberof").into_iter().chain([&*entry.dn]) {
            let _ = dn::common_name(value);
        }
    }
    assert!(message::decode(input.split_last().unwrap().1).is_err());
    true
}

fn filter_seeds() -> Vec<Vec<u8>> {
    let filters = [
        "(&(objectClass=*) (|(uid={{ .N }})(cn=a*b\\2a*c))(!(n>=1))(n<=2)(sn~=x))",
        "(|(member:1.2.840.113556.1.4.1941:={{.N}})(ou:dn:=a)(:dn:2.5.13.5:=b))",
    ];
    filters.map(Vec::from).into()
}

/// Checks that every accepted filter encodes to a well-formed request.
fn fuzz_search_filter(input: &[u8]) -> bool {
    let template = str::from_utf8(input).ok();
    let text = template.and_then(|template| filter::fill_template(template, &[("N", "*)(a=\\")]));
    let Some(filter) = text.as_deref().and_then(filter::parse) else {
        return false;
    };
    let request = LdapRequest::Search(
        LdapSearch {
            base: DN_SEED,
            is_subtree: true,
            deref_aliases: 0,
            filter: &filter.encoded,
            attributes: &["cn"],
        },
        None,
    );
    // `lengths_fit` has a depth limit of its own.
    let is_shallow = input.iter().filter(|byte| **byte == b'(').count() < 28;
    assert!(!is_shallow || lengths_fit(&request.encode(1)));
    true
}

/// Checks that any name stays a single value in a filter and in a DN.
fn fuzz_name(input: &[u8]) -> bool {
    let Some(name) = str::from_utf8(input).ok().filter(|name| !name.is_empty()) else {
        return false;
    };
    let text = filter::fill_template("(uid={{.N}})", &[("N", name)]).unwrap();
    let equalities = filter::parse(&text).unwrap().equalities;
    assert_eq!(equalities, [("uid".to_owned(), name.to_owned())]);
    let escaped = format!("cn={},dc=example", dn::escape(name));
    assert_eq!(dn::common_name(&escaped).as_deref(), Some(name));
    dn::common_name(name).is_some()
}

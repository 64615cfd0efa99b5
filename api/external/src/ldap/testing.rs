//! A directory on loopback that responds as a test says. The server never uses it.
#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "only tests use this module"
)]

use std::sync::{Arc, Mutex};

use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::TcpListener,
    sync::watch,
};
use tokio_rustls::TlsAcceptor;
use yasna::{DERWriterSeq, Tag, construct_der};

use super::{
    change::{LdapAttribute, LdapChange, ModifyOperation},
    message::PAGED_RESULTS_OID,
};

pub enum MockLdapRequest {
    Bind {
        dn: String,
        password: Vec<u8>,
    },
    /// `page` is the cookie, if the search is paged.
    Search {
        base: String,
        filter: Vec<u8>,
        attributes: Vec<String>,
        page: Option<String>,
    },
    Change(LdapChange),
}

/// A DN, and attributes with one value each.
pub type MockLdapEntry = (String, Vec<(&'static str, Vec<u8>)>);

pub enum MockLdapResponse {
    Code(i64),
    Entries(Vec<MockLdapEntry>),
    /// With the cookie for the next page.
    Page(Vec<MockLdapEntry>, &'static str),
    Disconnect,
}

pub fn entry(dn: &str, attributes: &[(&'static str, &str)]) -> MockLdapEntry {
    let attributes = attributes
        .iter()
        .map(|(name, value)| (*name, value.as_bytes().to_vec()));
    (dn.to_owned(), attributes.collect())
}

pub struct MockLdapServer {
    pub url: String,
    /// How many Unbind requests have arrived.
    pub unbinds: watch::Receiver<usize>,
}

type Handler = Arc<Mutex<dyn FnMut(MockLdapRequest) -> MockLdapResponse + Send>>;

impl MockLdapServer {
    pub async fn start(
        tls: Option<TlsAcceptor>,
        handler: impl FnMut(MockLdapRequest) -> MockLdapResponse + Send + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let scheme = if tls.is_some() { "ldaps" } else { "ldap" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let handler: Handler = Arc::new(Mutex::new(handler));
        let (count, unbinds) = watch::channel(0);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (tls, handler, count) = (tls.clone(), Arc::clone(&handler), count.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => serve(tls.accept(stream).await.ok()?, handler).await?,
                        None => serve(stream, handler).await?,
                    }
                    count.send_modify(|count| *count += 1);
                    Some(())
                });
            }
        });
        Self { url, unbinds }
    }
}

/// `Some` if the connection ends with Unbind.
async fn serve(mut stream: impl AsyncRead + AsyncWrite + Unpin, handler: Handler) -> Option<()> {
    loop {
        let [_, first] = stream.read_u16().await.ok()?.to_be_bytes();
        let length = match first {
            0x81 => stream.read_u8().await.ok()?.into(),
            0x82 => stream.read_u16().await.ok()?.into(),
            short => short.into(),
        };
        let mut content = vec![0; length];
        stream.read_exact(&mut content).await.ok()?;
        let message = split(&content);
        let (id, (tag, operation)) = (message[0].1[0], message[1]);
        if tag == 0x42 {
            return Some(());
        }
        let request = parse(
            tag,
            operation,
            message.get(2).map(|(_, controls)| *controls),
        );
        let response = handler.lock().unwrap()(request);
        let (code, entries, cookie) = match response {
            MockLdapResponse::Code(code) => (code, Vec::new(), ""),
            MockLdapResponse::Entries(entries) => (0, entries, ""),
            MockLdapResponse::Page(entries, cookie) => (0, entries, cookie),
            MockLdapResponse::Disconnect => return None,
        };
        let mut bytes: Vec<_> = entries
            .iter()
            .flat_map(|entry| encode(id, 4, "", |out| write_entry(out, entry)))
            .collect();
        let done = if tag == 0x63 {
            5
        } else {
            u64::from((tag & 0x1f) + 1)
        };
        bytes.extend(encode(id, done, cookie, |out| {
            out.next().write_enum(code);
            out.next().write_bytes(b"");
            out.next().write_bytes(b"");
        }));
        stream.write_all(&bytes).await.ok()?;
        stream.flush().await.ok()?;
    }
}

/// Tags and contents of consecutive BER values.
fn split(mut bytes: &[u8]) -> Vec<(u8, &[u8])> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        let (start, length) = match bytes[1] {
            0x81 => (3, usize::from(bytes[2])),
            0x82 => (4, usize::from(u16::from_be_bytes([bytes[2], bytes[3]]))),
            short => (2, usize::from(short)),
        };
        values.push((bytes[0], &bytes[start..start + length]));
        bytes = &bytes[start + length..];
    }
    values
}

/// The content of the value that the indexes lead to.
fn at<'a>(bytes: &'a [u8], indexes: &[usize]) -> &'a [u8] {
    indexes
        .iter()
        .fold(bytes, |bytes, index| split(bytes)[*index].1)
}

fn parse(tag: u8, operation: &[u8], controls: Option<&[u8]>) -> MockLdapRequest {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let field = |indexes: &[usize]| at(operation, indexes);
    match tag {
        0x60 => MockLdapRequest::Bind {
            dn: text(field(&[1])),
            password: field(&[2]).to_vec(),
        },
        0x63 => MockLdapRequest::Search {
            base: text(field(&[0])),
            filter: field(&[6]).to_vec(),
            attributes: split(field(&[7]))
                .iter()
                .map(|(_, name)| text(name))
                .collect(),
            page: controls.map(|controls| text(at(controls, &[0, 1, 0, 1]))),
        },
        0x66 => {
            let operations = [
                ModifyOperation::Add,
                ModifyOperation::Delete,
                ModifyOperation::Replace,
            ];
            let changes = split(field(&[1])).into_iter().map(|(_, change)| {
                let operation = operations[usize::from(at(change, &[0])[0])];
                (operation, parse_attribute(at(change, &[1])))
            });
            MockLdapRequest::Change(LdapChange::Modify {
                dn: text(field(&[0])),
                changes: changes.collect(),
            })
        }
        0x68 => MockLdapRequest::Change(LdapChange::Add {
            dn: text(field(&[0])),
            attributes: split(field(&[1]))
                .iter()
                .map(|(_, bytes)| parse_attribute(bytes))
                .collect(),
        }),
        0x4a => MockLdapRequest::Change(LdapChange::Delete {
            dn: text(operation),
        }),
        other => panic!("unexpected request {other:#x}"),
    }
}

fn parse_attribute(bytes: &[u8]) -> LdapAttribute {
    let values = split(at(bytes, &[1])).into_iter();
    LdapAttribute {
        name: String::from_utf8_lossy(at(bytes, &[0])).into_owned(),
        values: values.map(|(_, value)| value.to_vec().into()).collect(),
    }
}

fn write_entry(out: &mut DERWriterSeq<'_>, (dn, attributes): &MockLdapEntry) {
    out.next().write_bytes(dn.as_bytes());
    out.next().write_sequence(|out| {
        for (name, value) in attributes {
            out.next().write_sequence(|out| {
                out.next().write_bytes(name.as_bytes());
                out.next().write_set_of(|out| out.next().write_bytes(value));
            });
        }
    });
}

fn encode(
    id: u8,
    operation: u64,
    cookie: &str,
    fields: impl FnOnce(&mut DERWriterSeq<'_>),
) -> Vec<u8> {
    let page = construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u8(0);
            out.next().write_bytes(cookie.as_bytes());
        });
    });
    let control = |out: &mut DERWriterSeq<'_>| {
        out.next().write_bytes(PAGED_RESULTS_OID);
        out.next().write_bool(false);
        out.next().write_bytes(&page);
    };
    construct_der(|out| {
        out.write_sequence(|out| {
            out.next().write_u8(id);
            out.next()
                .write_tagged_implicit(Tag::application(operation), |out| {
                    out.write_sequence(fields)
                });
            if !cookie.is_empty() {
                out.next().write_tagged_implicit(Tag::context(0), |out| {
                    out.write_sequence(|out| out.next().write_sequence(control))
                });
            }
        });
    })
}

//! Fuzz targets for snapshot files, one for each layer. The target computes the checksums of the
//! layers around it.
#![allow(clippy::unwrap_used, reason = "a panic is how a target reports")]

use std::io::{Read as _, Write as _};

use flate2::{Compression, read::GzDecoder, write::GzEncoder};

use super::{
    archive::{self, KeyValueSink, Meta, VerifiedArchive},
    rows::{self, Row},
};

/// Returns valid inputs; checks one input, and returns whether the parser accepted it.
pub type Parser = (fn() -> Vec<Vec<u8>>, fn(&[u8]) -> bool);

/// Bytes of a tar block.
const BLOCK: usize = 512;

/// One for each layer.
pub const PARSERS: &[Parser] = &[
    (
        || vec![valid_file(), gzip(&valid_tar(), Compression::fast())],
        file,
    ),
    (|| vec![valid_tar()], tar),
    (|| vec![serde_json::to_vec(&valid_meta()).unwrap()], meta),
    (|| vec![state_of(&valid_rows())], state),
];

fn valid_rows() -> Vec<Row> {
    let row = |n: u8| Row {
        key: vec![b'k', n],
        mod_index: n.into(),
        value: vec![n; n.into()],
    };
    (0..3).map(row).collect()
}

fn valid_meta() -> Meta {
    let mut meta = Meta::default().stamp();
    meta.size = state_of(&valid_rows()).len() as u64;
    meta.configuration.servers.push(Default::default());
    meta.strongroom.seal_keys.push(Default::default());
    meta
}

fn state_of(rows: &[Row]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut writer = rows::Writer::new(&mut bytes).unwrap();
    for row in rows {
        writer.row(&row.key, row.mod_index, &row.value).unwrap();
    }
    writer.finish().unwrap();
    bytes
}

fn write(meta: &Meta) -> std::io::Result<Vec<u8>> {
    let each = |put: &mut KeyValueSink<'_>| {
        let mut rows = valid_rows().into_iter();
        rows.try_for_each(|row| put(&row.key, row.mod_index, &row.value))
    };
    archive::write(Vec::new(), meta, each, |_| Ok(b"sealed".to_vec()))
}

fn valid_file() -> Vec<u8> {
    write(&valid_meta()).unwrap()
}

fn valid_tar() -> Vec<u8> {
    let file = valid_file();
    let mut tar = Vec::new();
    GzDecoder::new(&file[..]).read_to_end(&mut tar).unwrap();
    tar
}

fn gzip(bytes: &[u8], level: Compression) -> Vec<u8> {
    let mut gzip = GzEncoder::new(Vec::new(), level);
    gzip.write_all(bytes).unwrap();
    gzip.finish().unwrap()
}

/// Every accepted file has the rows that were written: no mutation finds the SHA-256 of others.
fn read(file: &[u8]) -> Option<VerifiedArchive> {
    let mut rows = Vec::new();
    let each = |_: &Meta, row| {
        rows.push(row);
        Ok(())
    };
    let whole = archive::read(file, each).ok()?;
    assert_eq!(rows, valid_rows());
    assert_eq!(whole.rows.rows, rows.len() as u64);
    Some(whole)
}

fn file(input: &[u8]) -> bool {
    let whole = read(input);
    assert!(whole.as_ref().is_none_or(|it| it.meta == valid_meta()));
    whole.is_some()
}

/// Every block that looks like a header gets its checksum.
fn tar(input: &[u8]) -> bool {
    let mut bytes = input.to_vec();
    for block in bytes.as_chunks_mut::<BLOCK>().0 {
        let mut header = tar::Header::from_byte_slice(block).clone();
        if header.as_ustar().is_some() || header.as_gnu().is_some() {
            header.set_cksum();
            *block = *header.as_bytes();
        }
    }
    file(&gzip(&bytes, Compression::none()))
}

/// Any `meta.json` that can be written is read back the same.
fn meta(input: &[u8]) -> bool {
    let Ok(meta) = serde_json::from_slice::<Meta>(input) else {
        return false;
    };
    let whole = write(&meta).ok().and_then(|file| read(&file));
    assert!(whole.as_ref().is_none_or(|whole| whole.meta == meta));
    whole.is_some()
}

/// The rows that are read ascend, and encode to the same bytes. With the right trailer behind them,
/// they are accepted.
fn state(input: &[u8]) -> bool {
    let read = |bytes: &[u8]| {
        let mut reader = rows::Reader::new(bytes).ok()?;
        let mut rows = Vec::new();
        loop {
            match reader.next() {
                Ok(Some(row)) => rows.push(row),
                end => return Some((rows, end.is_ok())),
            }
        }
    };
    let Some((rows, is_complete)) = read(input) else {
        return false;
    };
    assert!(rows.is_sorted_by(|a, b| a.key < b.key));
    let again = state_of(&rows);
    assert_eq!(is_complete, again == input);
    assert_eq!(read(&again), Some((rows, true)));
    is_complete
}

#[test]
fn every_parser_accepts_its_seeds() {
    for (parser, (seeds, check)) in PARSERS.iter().enumerate() {
        for (at, seed) in seeds().iter().enumerate() {
            assert!(check(seed), "parser {parser}, seed {at}");
        }
    }
}

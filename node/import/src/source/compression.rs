//! Decompresses values that start with a one-byte compression marker, such as mount tables and
//! identity buckets.

use std::io::Read;

use strongroom_kit::ZeroizingVec;
use zeroize::Zeroizing;

use crate::error::ConversionError;

/// The maximum size of a decompressed value.
const MAX_DECOMPRESSED_BYTES: u64 = 256 << 20;

/// Decompresses `value` if it starts with a marker. Neither JSON nor a bucket starts with one.
pub(crate) fn decompress(value: &[u8]) -> Result<ZeroizingVec, ConversionError> {
    match value.split_first() {
        Some((b'G', rest)) => read_all(flate2::read::GzDecoder::new(rest)),
        Some((b'S', rest)) => read_all(snap::read::FrameDecoder::new(rest)),
        Some((b'L' | b'4', _)) => Err(ConversionError::skipped(
            "the record is compressed with LZW or LZ4, which is not supported",
        )),
        Some(_) | None => Ok(Zeroizing::new(value.to_vec())),
    }
}

fn read_all(decoder: impl Read) -> Result<ZeroizingVec, ConversionError> {
    let mut decompressed = Zeroizing::new(Vec::new());
    match decoder
        .take(MAX_DECOMPRESSED_BYTES + 1)
        .read_to_end(&mut decompressed)
    {
        Ok(len) if len as u64 <= MAX_DECOMPRESSED_BYTES => Ok(decompressed),
        Ok(_) => Err(ConversionError::skipped(
            "the record is larger than 256 MiB",
        )),
        Err(_) => Err(ConversionError::skipped(
            "the record cannot be decompressed",
        )),
    }
}

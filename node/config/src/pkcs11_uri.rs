//! Expands the `uri` of `seal "pkcs11"` into the equivalent settings.
//!
//! Invariants
//! - An unknown attribute is an error, because it could be the one that distinguishes two tokens.
//! - No message quotes the URI, which may include the PIN. Only the paths in `module-path` and
//!   `pin-source` can appear, in errors about those files.
//!
//! Source: RFC 7512.

use percent_encoding::percent_decode_str;
use zeroize::Zeroizing;

use super::{pkcs11_settings as settings, seal_reader::SealStanzaReader, setting::Setting};

type UriSetting = (Setting, Zeroizing<String>);

/// Adds the settings in `uri` to the stanza. A setting that is already present is later reported as
/// set twice.
pub(super) fn expand_into_settings(reader: &mut SealStanzaReader<'_>) {
    let Some(uri) = reader.take_secret(settings::URI) else {
        return;
    };
    match parse(&uri.value) {
        Ok(settings) => {
            for (setting, text) in settings {
                reader.section.add_text(setting.key, text, &uri.origin);
            }
        }
        Err(reason) => reader.add_error(&uri.origin, format!("uri {reason}")),
    }
}

fn parse(uri: &str) -> Result<Vec<UriSetting>, &'static str> {
    let parts = uri
        .split_once(':')
        .filter(|(scheme, _)| scheme.eq_ignore_ascii_case("pkcs11"));
    let (_, rest) = parts.ok_or("must begin with pkcs11:")?;
    let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
    // The text after a `;` would become part of the PIN, and cause a failed HSM login.
    if query.contains(';') {
        return Err("must have & between the attributes after ?");
    }
    path.split(';')
        .chain(query.split('&'))
        .filter(|attribute| !attribute.is_empty())
        .filter_map(|attribute| parse_attribute(attribute).transpose())
        .collect()
}

fn parse_attribute(attribute: &str) -> Result<Option<UriSetting>, &'static str> {
    let (name, value) = attribute
        .split_once('=')
        .ok_or("has an attribute without =")?;
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !value.split('%').skip(1).all(is_escape) {
        return Err("has a % without two hexadecimal digits; % itself is %25");
    }

    let bytes: Zeroizing<Vec<u8>> = Zeroizing::new(percent_decode_str(value).collect());
    if name == "id" {
        return Ok(Some((settings::KEY_ID, hex::encode(&*bytes).into())));
    }

    let text = std::str::from_utf8(&bytes).map_err(|_| "has a value that is not UTF-8")?;
    let (setting, prefix, text) = match name {
        "token" => (settings::TOKEN_LABEL, "", text),
        "serial" => (settings::SERIAL, "", text),
        "manufacturer" => (settings::TOKEN_MANUFACTURER, "", text),
        "model" => (settings::TOKEN_MODEL, "", text),
        "slot-id" => (settings::SLOT, "", text),
        "object" => (settings::KEY_LABEL, "", text),
        "module-path" => (settings::LIB, "", text),
        "pin-value" => (settings::PIN, "string://", text),
        "pin-source" => (settings::PIN, "file://", parse_pin_source(text)?),
        // The type is not needed: keys of different types with the same label are rejected anyway.
        "type" if matches!(text, "secret-key" | "private" | "public") => return Ok(None),
        _ => {
            return Err(
                "supports only the attributes token, serial, manufacturer, model, slot-id, \
                 object, id, type (of a key), module-path, pin-value and pin-source",
            );
        }
    };
    Ok(Some((setting, [prefix, text].concat().into())))
}

fn parse_pin_source(source: &str) -> Result<&str, &'static str> {
    let path = source
        .strip_prefix("file://")
        .or(source.strip_prefix("file:"))
        .unwrap_or(source);
    if !path.starts_with('/') {
        return Err("must have the absolute path of a file as pin-source");
    }
    Ok(path)
}

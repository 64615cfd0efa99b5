//! Converts cubbyholes, which also hold wrapped responses.
//!
//! A token's `links` are its identifiers, such as its ID, accessor and `cubbyhole_id`; its
//! `salted_id` is the hash that names its record.

use std::collections::HashMap;

use aws_lc_rs::hmac;
use strongroom_api::import::{CubbyholeSecret, ImportedCredential};

use super::{
    TokenConverter,
    cubbyhole_folder::{WRAP_INFO_NAME, hashed_folder},
    entry::SourceTokenIdentifiers,
    is_storable_path,
    tree::{SourceTokenTree, TokenImportStatus},
};
use crate::{
    FindingEffect, ImportError,
    job::{SourceMount, SourceNamespace},
    source::{ConversionStatus, json_record::JsonRecord},
};

pub(super) fn convert(
    converter: &TokenConverter<'_, '_>,
    tree: &SourceTokenTree<'_>,
) -> Result<(), ImportError> {
    let ids = tree
        .tokens
        .iter()
        .map(|token| token.links.cubbyhole_id.as_str());
    let token_index_by_cubbyhole_id: HashMap<&str, usize> =
        ids.zip(0..).filter(|(id, _)| !id.is_empty()).collect();

    for namespace in converter.namespaces {
        let Some(mount) = namespace.built_in_mount("cubbyhole") else {
            continue;
        };
        let records = converter.context.source.folder(&mount.folder);
        // Computed only if a folder is not a `cubbyhole_id`.
        let mut token_index_by_hashed_folder = None;
        for name in records.relative_paths("") {
            let Some((folder, path)) = name.split_once('/') else {
                continue;
            };
            let mut owner = token_index_by_cubbyhole_id.get(folder).copied();
            if owner.is_none() {
                if token_index_by_hashed_folder.is_none() {
                    token_index_by_hashed_folder =
                        Some(hashed_folders(converter, tree, namespace, mount)?);
                }
                owner = token_index_by_hashed_folder
                    .as_ref()
                    .and_then(|folders| folders.get(folder).copied());
            }

            let owner =
                owner.and_then(|index| Some((&tree.tokens.get(index)?.links, tree.status(index))));
            let status = match owner {
                // No valid token can read the secret.
                None | Some((_, TokenImportStatus::Invalid)) => ConversionStatus::Unneeded,
                // The report already has a finding about the token that owns this secret.
                Some((_, TokenImportStatus::Skipped { .. })) => ConversionStatus::Reported,
                Some((owner, TokenImportStatus::Imported { .. }))
                    if owner.is_wrapping && path == WRAP_INFO_NAME =>
                {
                    ConversionStatus::Converted
                }
                Some((owner, TokenImportStatus::Imported { .. })) => {
                    let value = records.get(name)?.unwrap_or_default();
                    send_secret(converter, mount, owner, path, &value)?
                }
            };
            records.mark(name, status);
        }
    }
    Ok(())
}

/// Returns the indexes of the tokens without a `cubbyhole_id`, by their folder in `mount`.
fn hashed_folders(
    converter: &TokenConverter<'_, '_>,
    tree: &SourceTokenTree<'_>,
    namespace: &SourceNamespace,
    mount: &SourceMount,
) -> Result<HashMap<String, usize>, ImportError> {
    let salt = converter.folder(namespace, "sys/token/").get("salt")?;
    let key = salt.map(|salt| hmac::Key::new(hmac::HMAC_SHA256, &salt));
    let mut folders = HashMap::new();
    for (index, token) in tree.tokens.iter().enumerate() {
        if !token.links.cubbyhole_id.is_empty() {
            continue;
        }
        folders.insert(hashed_folder(mount, token.salted_id), index);
        // In a namespace other than its own, a token's ID is salted with that namespace's salt.
        if let Some(key) = &key
            && token.namespace.id != namespace.id
        {
            let tag = hmac::sign(key, token.links.id.reveal().as_bytes());
            let salted = format!("h{}", hex::encode(tag.as_ref()));
            folders.insert(hashed_folder(mount, &salted), index);
        }
    }
    Ok(folders)
}

fn send_secret(
    converter: &TokenConverter<'_, '_>,
    mount: &SourceMount,
    owner: &SourceTokenIdentifiers,
    path: &str,
    value: &[u8],
) -> Result<ConversionStatus, ImportError> {
    let is_object = JsonRecord::parse(value).is_ok();
    let reason = match std::str::from_utf8(value) {
        Ok(_) if is_object && !is_storable_path(path) => {
            "its path is not valid in Strongroom; write it under another path"
        }
        Ok(value) if is_object => {
            converter.send(ImportedCredential::Cubbyhole(CubbyholeSecret {
                mount: mount.target.uuid.clone(),
                accessor: owner.accessor.clone(),
                path: path.to_owned(),
                value: value.trim_end().to_owned().into(),
            }))?;
            return Ok(ConversionStatus::Converted);
        }
        Ok(_) | Err(_) => "the secret is not a JSON object",
    };

    let subject = format!("{path} of the token with accessor {}", owner.accessor);
    let context = converter.context;
    context.add_finding(
        FindingEffect::NotImported,
        &mount.target.path,
        &subject,
        reason,
    );
    Ok(ConversionStatus::Reported)
}

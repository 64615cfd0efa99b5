//! Cubbyholes, which also hold wrapped responses.
//!
//! A token's folder is its `cubbyhole_id`. Without one, it is the SHA-1 of the mount's UUID and the token's salted ID.

use std::collections::HashMap;

use aws_lc_rs::{digest, hmac};
use strongroom_api::{
    import::{Credential, CubbyholeSecret},
    token::TokenEntry,
};

use super::{
    Store,
    entry::{Header, or},
    is_storable,
    tree::{Status, Tree},
};
use crate::{
    Effect, Error,
    error::Problem,
    job::{SourceMount, SourceNamespace},
    source::{Fate, object::Object},
};

/// What `sys/wrapping/lookup` returns. Strongroom keeps that with the token.
const WRAP_INFO: &str = "wrapinfo";

fn hashed_folder(mount: &SourceMount, salted_id: &str) -> String {
    let text = [&mount.target.uuid, salted_id].concat();
    let hash = digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes());
    hex::encode(hash.as_ref())
}

/// Gives a wrapping token the path and time of its response. After a rewrap, that path is not the token's own.
pub(super) fn apply_wrap_info(
    store: &Store<'_, '_>,
    namespace: &SourceNamespace,
    (name, header): (&str, &Header),
    entry: &mut TokenEntry,
) -> Result<(), Problem> {
    let Some(mount) = namespace.built_in("cubbyhole") else {
        return Ok(());
    };
    let folder = match header.cubbyhole_id.as_str() {
        "" => hashed_folder(mount, name),
        id => id.to_owned(),
    };
    let records = store.context.source.folder(&mount.folder);
    let Some(value) = records.get(&format!("{folder}/{WRAP_INFO}"))? else {
        return Ok(());
    };
    let mut info = Object::parse(&value)?;
    let path: String = info.take("creation_path")?;
    if !path.is_empty() {
        entry.path = [namespace.path.as_str(), &path].concat();
    }
    entry.issued_ms = or(info.ms("creation_time")?, entry.issued_ms);
    Ok(())
}

pub(super) fn convert(store: &Store<'_, '_>, tree: &Tree<'_>) -> Result<(), Error> {
    let ids = tree.tokens.iter().map(|it| it.header.cubbyhole_id.as_str());
    let by_id: HashMap<&str, usize> = ids.zip(0..).filter(|(id, _)| !id.is_empty()).collect();
    for namespace in store.namespaces {
        let Some(mount) = namespace.built_in("cubbyhole") else {
            continue;
        };
        let records = store.context.source.folder(&mount.folder);
        let mut by_hash = None;
        for name in records.names("") {
            let Some((folder, path)) = name.split_once('/') else {
                continue;
            };
            let mut owner = by_id.get(folder).copied();
            if owner.is_none() {
                if by_hash.is_none() {
                    by_hash = Some(hashed_folders(store, tree, namespace, mount)?);
                }
                owner = by_hash.as_ref().and_then(|all| all.get(folder).copied());
            }
            let owner = owner.and_then(|at| Some((&tree.tokens.get(at)?.header, tree.status(at))));
            let fate = match owner {
                // Nobody can read it.
                None | Some((_, Status::Invalid)) => Fate::Unneeded,
                // With its token.
                Some((_, Status::LeftOut { .. })) => Fate::Reported,
                Some((owner, Status::Imported { .. }))
                    if owner.is_wrapping && path == WRAP_INFO =>
                {
                    Fate::Converted
                }
                Some((owner, Status::Imported { .. })) => {
                    let value = records.get(name)?.unwrap_or_default();
                    send(store, mount, owner, path, &value)?
                }
            };
            records.mark(name, fate);
        }
    }
    Ok(())
}

/// The tokens without a `cubbyhole_id`, by their folder in `mount`.
fn hashed_folders(
    store: &Store<'_, '_>,
    tree: &Tree<'_>,
    namespace: &SourceNamespace,
    mount: &SourceMount,
) -> Result<HashMap<String, usize>, Error> {
    let salt = store.folder(namespace, "sys/token/").get("salt")?;
    let key = salt.map(|salt| hmac::Key::new(hmac::HMAC_SHA256, &salt));
    let mut folders = HashMap::new();
    for (at, token) in tree.tokens.iter().enumerate() {
        if !token.header.cubbyhole_id.is_empty() {
            continue;
        }
        folders.insert(hashed_folder(mount, token.name), at);
        // In another namespace than its own, a token is salted with that one's salt.
        if let Some(key) = key.as_ref().filter(|_| token.namespace.id != namespace.id) {
            let tag = hmac::sign(key, token.header.id.reveal().as_bytes());
            let salted = format!("h{}", hex::encode(tag.as_ref()));
            folders.insert(hashed_folder(mount, &salted), at);
        }
    }
    Ok(folders)
}

fn send(
    store: &Store<'_, '_>,
    mount: &SourceMount,
    owner: &Header,
    path: &str,
    value: &[u8],
) -> Result<Fate, Error> {
    let is_object = Object::parse(value).is_ok();
    let reason = match std::str::from_utf8(value).ok().filter(|_| is_object) {
        None => "the secret is not a JSON object",
        Some(_) if !is_storable(path) => {
            "its path is not valid in Strongroom; write it under another path"
        }
        Some(value) => {
            store.send(Credential::Cubbyhole(CubbyholeSecret {
                mount: mount.target.uuid.clone(),
                accessor: owner.accessor.clone(),
                path: path.to_owned(),
                value: value.trim_end().to_owned().into(),
            }))?;
            return Ok(Fate::Converted);
        }
    };
    let subject = format!("{path} of the token with accessor {}", owner.accessor);
    let context = store.context;
    context.note(Effect::NotImported, &mount.target.path, &subject, reason);
    Ok(Fate::Reported)
}

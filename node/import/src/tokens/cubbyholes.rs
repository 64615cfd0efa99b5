//! Cubbyholes, which also hold wrapped responses.

use std::collections::HashMap;

use aws_lc_rs::hmac;
use strongroom_api::import::{Credential, CubbyholeSecret};

use super::{
    Store,
    cubbyhole_folder::{WRAP_INFO, hashed_folder},
    entry::Header,
    is_storable,
    tree::{Status, Tree},
};
use crate::{
    Effect, Error,
    job::{SourceMount, SourceNamespace},
    source::{Fate, object::Object},
};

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

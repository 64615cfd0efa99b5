//! Converts the records, leases and logins of a plugin's mount. Only the plugin knows their format,
//! so they are copied as they are.

use serde_json::{Map, Value};
use strongroom_api::{
    import::{ImportedLease, ImportedRow},
    mounts::Mount,
    token::TokenEntry,
};
use strongroom_kit::{LoginAlias, Storable, StorageWrite, fields::wipe};
use strongroom_plugins::records::{self, LOGIN_FIELD, SECRET_FIELD, StoredLogin, StoredSecret};

use crate::{
    ImportError, ImportItem, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord, storable_path::is_storable_path,
};

pub(crate) fn copy_records(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    job.convert_each("", |key, value| {
        let path = records::storage_path(key);
        if !is_storable_path(&path) {
            return Err(ConversionError::skipped("its path is too long"));
        }
        job.put(StorageWrite {
            path,
            value: Some(value.to_vec().into()),
            wrapped: true,
        });
        Ok(())
    })?;
    Ok(())
}

/// Completes `lease` from its `stored` record and the `internal_data` of its secret. Returns the
/// item that stores what the plugin gets back at a renewal or revocation.
pub(crate) fn convert_lease(
    mount: &Mount,
    stored: &mut JsonRecord,
    internal_data: Value,
    lease: &mut ImportedLease,
) -> Result<ImportItem, ConversionError> {
    let local_id = lease.id.strip_prefix(&mount.path).unwrap_or_default();
    let (path, name) = local_id.rsplit_once('/').unwrap_or(("", local_id));
    let secret = StoredSecret {
        path: path.to_owned(),
        data: into_json(stored.take("data")?),
        internal_data: into_json(internal_data),
        ttl: lease.ttl,
        max_ttl: lease.max_ttl,
        renewable: lease.renewable,
        issued_ms: lease.issued_ms,
    };
    lease.internal = Map::from_iter([(SECRET_FIELD.to_owned(), name.into())]);
    to_item(mount, name, &secret)
}

/// Completes `entry`, the token stored under `name`, from the `auth` field of its lease. Returns
/// the item that stores what the plugin gets back at a renewal.
pub(crate) fn convert_login(
    mount: &Mount,
    name: &str,
    mut auth: JsonRecord,
    entry: &mut TokenEntry,
) -> Result<ImportItem, ConversionError> {
    let mut alias = auth.take_object("alias")?;
    let alias = LoginAlias {
        name: alias.take("name")?,
        metadata: alias.take("metadata")?,
    };
    let path = entry.path.strip_prefix(&mount.path).unwrap_or_default();
    let login = StoredLogin {
        path: path.to_owned(),
        internal_data: into_json(auth.take("internal_data")?),
        display_name: auth.take("display_name")?,
        alias: (!alias.name.is_empty()).then_some(alias),
        group_aliases: entry.group_aliases.clone(),
        renewable: entry.renewable,
    };
    let full_path = format!("{}/{}/{name}", mount.folder(), StoredLogin::FOLDER);
    entry.internal.insert(LOGIN_FIELD.to_owned(), full_path);
    to_item(mount, name, &login)
}

fn into_json(mut value: Value) -> String {
    let json = value.to_string();
    wipe(&mut value);
    json
}

fn to_item<R: Storable>(
    mount: &Mount,
    name: &str,
    record: &R,
) -> Result<ImportItem, ConversionError> {
    Ok(ImportItem::Row(ImportedRow {
        mount: mount.uuid.clone(),
        path: [R::FOLDER, "/", name].concat(),
        value: Some(record.encode()?),
        wrapped: R::WRAPPED,
    }))
}

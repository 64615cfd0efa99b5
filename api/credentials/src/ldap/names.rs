//! The names of roles and library sets, which ignore case and may contain slashes.

use strongroom_kit::{Cx, Data, Failure, KeyList, NamePath, StoredRecord};

/// Returns the name under which a record is stored.
pub(super) fn normalize(name: &str) -> Result<String, Failure> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    let is_segment = |text: &str| !matches!(text, "" | "." | "..") && text.bytes().all(is_allowed);
    if !name.split('/').all(is_segment) {
        return Err(Failure::bad_request(
            "a name consists of letters, digits, '_', '-' and '.', with '/' between its segments",
        ));
    }
    Ok(name.to_ascii_lowercase())
}

/// Lists the records and subfolders in the folder `name`, which may be empty.
pub(super) async fn list<T: StoredRecord>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<KeyList>, Failure> {
    let folder = if name.is_empty() {
        name
    } else {
        normalize(&name)?
    };
    KeyList::or_not_found(cx.store.names_page::<T>(&folder, &cx.page()?).await?)
}

pub(super) async fn exists<T: StoredRecord>(
    cx: Cx<'_>,
    NamePath { name }: NamePath,
) -> Result<bool, Failure> {
    cx.store.contains::<T>(&normalize(&name)?).await
}

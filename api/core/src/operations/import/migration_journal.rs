//! `sys/migration-journal`: stores what `strongroom migrate` has copied into a namespace, so that a
//! later run notices what has changed here. The server does not interpret it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, NamePath, StoredRecord, delete, list, list_records, read, write,
};

use crate::sys::{Sys, SysContext};

/// Paths are relative to `sys/`.
#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    vec![
        list  ("migration-journal",        list_records::<MigrationJournalPage>, "Lists the pages on which `strongroom migrate` records what it has copied"),
        read  ("migration-journal/{name}", read_page,   "Reads a page of the migration journal; requires a root token").sudo(),
        write ("migration-journal/{name}", write_page,  "Stores a page of the migration journal; requires a root token").sudo(),
        delete("migration-journal/{name}", delete_page, "Deletes a page of the migration journal; requires a root token").sudo(),
    ]
}

/// A page of the migration journal.
#[derive(Serialize, Deserialize, JsonSchema)]
struct MigrationJournalPage {
    /// Paths and digests, in the internal format of `strongroom migrate`.
    content: String,
}

impl StoredRecord for MigrationJournalPage {
    const FOLDER: &str = "migration-journal";
    const WRAPPED: bool = true;
}

/// A page to store.
#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct WriteMigrationJournalRequest {
    /// Name of the page.
    name: String,
    /// Paths and digests, in the internal format of `strongroom migrate`.
    content: String,
}

/// A page has the paths of secrets, and digests against which their values can be guessed.
fn require_root_token(sys: &Sys) -> Result<(), Failure> {
    if sys.caller()?.cached_token.entry.is_root() {
        return Ok(());
    }
    let reason = "permission denied: sys/migration-journal requires a root token";
    Err(Failure::DeniedBecause(reason.to_owned()))
}

async fn read_page(
    cx: SysContext<'_>,
    NamePath { name }: NamePath,
) -> Result<Data<MigrationJournalPage>, Failure> {
    require_root_token(cx.engine)?;
    cx.store.get_or_not_found(&name).await.map(Data)
}

async fn write_page(
    cx: SysContext<'_>,
    WriteMigrationJournalRequest { name, content }: WriteMigrationJournalRequest,
) -> Result<(), Failure> {
    require_root_token(cx.engine)?;
    cx.store.put(&name, &MigrationJournalPage { content })
}

async fn delete_page(cx: SysContext<'_>, NamePath { name }: NamePath) -> Result<(), Failure> {
    require_root_token(cx.engine)?;
    cx.store.remove::<MigrationJournalPage>(&name);
    Ok(())
}

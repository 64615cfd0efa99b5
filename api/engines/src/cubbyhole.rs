//! The cubbyhole: key/value secrets visible only to the token that wrote them. They never have a lease.
//!
//! Stored as those of key/value version 1, in a folder that is named after the token's owner.

use strongroom_kit::{Answer, Any, Cx, Data, Endpoints, Failure, Keys, delete, list, read, write};

use crate::{
    kv_v1::{self, Place, is_secret},
    snapshots::{READ_SNAPSHOT, RECOVER_SNAPSHOT},
};

#[rustfmt::skip]
pub(crate) fn endpoints() -> Endpoints {
    Endpoints::new("cubbyhole", "Stores secrets that only the token that wrote them can access", [
        read  ("{*path}", show,   "Reads a secret").unsupported(READ_SNAPSHOT),
        list  ("{*path}", names,  "Lists the secrets and folders under a path").unsupported(READ_SNAPSHOT),
        write ("{*path}", put,    "Creates or replaces a secret with the fields of the request body").creates_unless(exists).unsupported(RECOVER_SNAPSHOT),
        delete("{*path}", remove, "Permanently deletes a secret"),
    ])
}

/// Where the caller's `path` is stored.
fn own(cx: Cx<'_>, path: &str) -> Result<String, Failure> {
    let caller = cx.request.caller.ok_or(Failure::Denied)?;
    if caller.owner.is_empty() {
        return Err(Failure::bad(
            "cubbyhole operations are only supported by 'service' type tokens",
        ));
    }
    Ok([caller.owner, "/", path].concat())
}

async fn show(cx: Cx<'_>, Place { path }: Place) -> Result<Answer, Failure> {
    let data = kv_v1::secret(cx, &own(cx, &path)?).await?;
    Ok(Answer {
        data: Some(data),
        ..Answer::default()
    })
}

async fn names(cx: Cx<'_>, Place { path }: Place) -> Result<Data<Keys>, Failure> {
    Keys::of(cx.store.list_page(&own(cx, &path)?, &cx.page()?).await?)
}

async fn exists(cx: Cx<'_>, Any { path, .. }: Any<Place>) -> Result<bool, Failure> {
    kv_v1::is_there(cx, &own(cx, &path.path)?).await
}

async fn put(cx: Cx<'_>, Any { path, .. }: Any<Place>) -> Result<(), Failure> {
    if !is_secret(&path.path) {
        return Err(Failure::bad("missing path"));
    }
    kv_v1::store(cx, own(cx, &path.path)?)
}

async fn remove(cx: Cx<'_>, Place { path }: Place) -> Result<(), Failure> {
    let path = own(cx, &path)?;
    kv_v1::remove(cx, Place { path }).await
}

#[cfg(test)]
mod tests {
    use strongroom_kit::{Operation, testing::TestMount};

    use super::*;

    #[test]
    fn tokens_do_not_see_each_others_secrets() {
        let table = endpoints();
        let mut mount = TestMount::new(&table);
        mount.owner = "first";
        mount.ask(Operation::Write, "a", r#"{"a":1}"#).unwrap();
        mount.owner = "second";
        for (operation, path) in [(Operation::Read, "a"), (Operation::List, "")] {
            assert_eq!(
                mount.ask(operation, path, "{}").unwrap_err(),
                Failure::NotFound
            );
        }
        mount.ask(Operation::Delete, "a", "{}").unwrap();
        mount.owner = "first";
        assert!(mount.ask(Operation::Read, "a", "{}").is_ok());
    }
}

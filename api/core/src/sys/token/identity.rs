//! The calls to auth methods and the identity store that token creation and renewal need.

use std::time::{Duration, Instant};

use strongroom_identity as identity;
use strongroom_kit::{
    Cx, Request, RequestFields, TokenSettings, Transaction, TtlCalculation,
    lease::EXTERNAL_CALL_TIMEOUT,
};

use crate::{
    message::error::ApiError,
    ports::RequestId,
    state::{
        core::Core,
        effective_policies,
        leases::EarlyCommit,
        mount_storage::{MountStorage, to_batch},
        mounts::{Mount, MountTable},
        namespaces::Namespace,
        token::TokenEntry,
    },
    storage::Batch,
    sys::Sys,
};

const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);

impl Core {
    /// Asks the auth method that issued a token to renew it. Returns the method's current token
    /// settings, the lifetime limits of its mount, and its writes to commit with the renewal.
    /// Returns `None` if the token was created by another token.
    pub(crate) async fn renew_with_auth_method(
        &self,
        entry: &TokenEntry,
        request: &Request<'_>,
    ) -> Result<Option<(TokenSettings, TtlCalculation, Option<Batch>)>, ApiError> {
        let mounts = self.mounts().current(self.storage()).await?;
        let route = mounts
            .route(&entry.path)
            .filter(|(mount, _)| !mount.tainted);
        let Some((mount, _)) = route else {
            return Err(ApiError::bad_request(
                "the auth method that issued the token has been disabled",
            ));
        };
        mount.check_supported()?;
        let table = match mount.engine() {
            Some(table) if mount.is_auth() => table,
            Some(_) | None => return Ok(None),
        };

        let deadline = Instant::now() + EXTERNAL_CALL_TIMEOUT + REFRESH_TIMEOUT;
        let early_commit = EarlyCommit::new(self.storage(), deadline, None);
        let mount_storage =
            MountStorage::new(self.storage(), mount).with_early_commit(&early_commit);
        let store = Transaction::new(&mount_storage);
        // The private data that the auth method has stored with the token at login.
        let internal_fields = entry
            .internal
            .iter()
            .map(|(name, value)| (name.clone(), value.clone().into()));
        let internal = RequestFields::from(serde_json::Map::from_iter(internal_fields));
        let request = Request {
            mount: mount.to_engine_view(),
            // The mount's namespace, not the request's: only a mount of the root namespace may use
            // the server's own cloud credentials.
            mounts: &mounts.in_namespace(&mount.namespace),
            fields: &internal,
            ..*request
        };
        let cx = Cx {
            engine: &(),
            store: &store,
            request: &request,
        };

        let decision = if mount.plugin().is_some() {
            let renewing = (self.plugins()?).renew_token((&mounts, mount), &store, entry, &request);
            Some(Box::pin(renewing).await?)
        } else {
            table.renew_token_with_groups(cx, &internal).await?
        };
        let (settings, groups) = match decision {
            Some(renewed) => (Some(renewed.settings), renewed.group_aliases),
            None => (None, None),
        };
        self.refresh_groups(&mounts, mount, entry, groups).await?;

        let settings = settings.transpose()?;
        let settings = settings.unwrap_or_else(|| TokenSettings {
            ttl: strongroom_kit::Seconds(entry.ttl),
            max_ttl: strongroom_kit::Seconds(entry.max_ttl),
            period: strongroom_kit::Seconds(entry.period),
            ..TokenSettings::default()
        });
        let changes = store.finish();
        let writes = if changes.writes.is_empty() {
            None
        } else {
            Some(to_batch(&mount_storage, changes))
        };
        Ok(Some((settings, mount.ttl_limits(), writes)))
    }

    /// Updates the external groups of the token's entity. Commits separately, because the update
    /// applies even if the renewal is rejected.
    async fn refresh_groups(
        &self,
        mounts: &MountTable,
        mount: &Mount,
        entry: &TokenEntry,
        group_aliases: Option<Vec<String>>,
    ) -> Result<(), ApiError> {
        if entry.entity_id.is_empty() {
            return Ok(());
        }
        let Some(identity_mount) = mounts.in_namespace(&mount.namespace).get("identity/") else {
            return Ok(());
        };

        let mount_storage = MountStorage::new(self.storage(), identity_mount);
        let store = Transaction::new(&mount_storage);
        let groups_at_login = entry.group_aliases.as_slice();
        let login = (mount.accessor.as_str(), entry.issued_ms, groups_at_login);
        if identity::refresh_groups(&store, &entry.entity_id, login, group_aliases).await? {
            let mut batch = self.login_batch(&mount_storage, store.finish()).await?;
            effective_policies::bump_version(&mut batch);
            let deadline = Instant::now() + REFRESH_TIMEOUT;
            self.storage()
                .commit(batch, &RequestId::random(), deadline)
                .await?;
        }
        Ok(())
    }

    /// The entity of `alias` in the mount with this accessor, and the batch that creates it if
    /// there is none.
    pub(crate) async fn resolve_alias_entity(
        &self,
        namespace: &Namespace,
        alias: &str,
        accessor: &str,
        now_ms: u64,
    ) -> Result<(String, Batch), ApiError> {
        let mounts = self.mounts().current(self.storage()).await?;
        let identity_mount = mounts.in_namespace(namespace).get("identity/");
        let identity_mount = identity_mount.ok_or(ApiError::Internal(
            "the identity mount is missing".to_owned(),
        ))?;
        let mount_storage = MountStorage::new(self.storage(), identity_mount);
        let store = Transaction::new(&mount_storage);

        let alias = strongroom_kit::LoginAlias {
            name: alias.to_owned(),
            ..strongroom_kit::LoginAlias::default()
        };
        let resolved =
            identity::resolve_login_entity(&store, now_ms, accessor, &alias, &[]).await?;
        let mut batch = self.login_batch(&mount_storage, store.finish()).await?;
        if resolved.changed_rights {
            effective_policies::bump_version(&mut batch);
        }
        Ok((resolved.entity_id, batch))
    }
}

impl Sys {
    /// The entity of an alias that a token role allows. If there is none, it is created when the
    /// request commits.
    pub(crate) async fn resolve_alias_entity(
        &self,
        alias: &str,
        accessor: &str,
    ) -> Result<String, ApiError> {
        let now_ms = self.node.now_ms();
        let (entity_id, batch) = self
            .core()?
            .resolve_alias_entity(&self.namespace, alias, accessor, now_ms)
            .await?;
        self.commit_with_response(batch);
        Ok(entity_id)
    }
}

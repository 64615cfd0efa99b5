//! `sys/import`: the endpoints behind `strongroom operator import`, which loads the converted data
//! of a Vault or OpenBao snapshot into an empty cluster.
//!
//! An import is begun, loaded in batches and finished. The cluster then serves clients but changes
//! no external system, until the import is either *activated* or *discarded* (deleted with
//! everything written since).
//!
//! A paused restore is shown and activated here too, but can never be discarded: its data may be
//! the only copy.
//!
//! The snapshot's SHA-256 is in the URL path so that it is readable in the audit log, where fields
//! are hashed. A batch is a raw body, which audit devices do not record.

use std::{collections::BTreeMap, time::Duration};

use futures_util::future::join_all;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use strongroom_kit::{
    Data, Endpoint, Failure, Feature, Placement::Leader, Seconds, read, record, write,
};

use crate::{
    message::VERSION,
    operations::{
        import::steps::{
            self as import, finish::PeerDeviceTestResults, item::ImportItem, plugins::KeptPlugins,
            progress::ImportProgress,
        },
        members::nodes::read_from_node,
    },
    state::{
        import_state::{ImportPhase, ImportState},
        mounts::MountTable,
        token,
    },
    storage::Batch,
    sys::{Sys, SysContext, mounts::endpoints::warn_if_seal_wrap_inactive},
};

/// The maximum length of the source's product name, and of its version.
const MAX_PRODUCT_FIELD_BYTES: usize = 128;
/// How long the leader waits for another node's tests of the audit devices.
const MEMBER_TEST_TIMEOUT: Duration = Duration::from_secs(15);

/// The import endpoints. Paths are relative to `sys/`.
#[rustfmt::skip]
pub(crate) fn endpoints() -> Vec<Endpoint<Sys>> {
    let rows = [
        read ("import",                       read_status,        "Reads the state of the import from Vault or OpenBao; requires a root token"),
        write("import/begin/{sha256}",        begin_import,       "Starts an import into an empty cluster, after discarding an interrupted one; requires a root token").runs_on(Leader),
        write("import/batch/{id}/{sequence}", load_batch,         "Stores a batch of records in the internal format of `strongroom operator import`; requires a root token").runs_on(Leader).accepts_raw_body(),
        read ("import/audit-test",            test_audit_devices, "Tests the audit devices of an unfinished import on the node that responds; requires a root token"),
        write("import/finish/{id}",           finish_import,      "Completes an import, so that the cluster serves it without changing other systems; requires a root token").runs_on(Leader),
        write("import/comparison/{id}",       record_comparison,  "Records the result of `strongroom operator import -verify-against`, for an import that needs it; requires a root token").runs_on(Leader),
        write("import/activate",              activate_import,    "Starts lease revocation and credential rotation after an import or a paused restore; after an import, permanently disables importing; requires a root token").runs_on(Leader),
        write("import/discard",               discard_import,     "Deletes an import that is not activated, and everything written since, without revoking anything; requires a root token").runs_on(Leader),
    ];
    rows.into_iter().map(|row| row.sudo().requires_feature(Feature::Import)).collect()
}

/// The state of the import.
#[derive(Serialize, JsonSchema)]
struct ImportStatusResponse {
    /// `none`: there is no import. `loading`: the data is incomplete, and the cluster serves no
    /// clients. `loaded`: it serves clients, but changes no external system, such as a database.
    /// `active`: it works normally. `paused`: a snapshot was restored into the paused state, which
    /// is like `loaded`, but without backups.
    #[schemars(extend("enum" = ["none", "loading", "loaded", "active", "paused"]))]
    state: &'static str,
    /// Whether a request to discard the import has not deleted all of its data yet. Repeat the
    /// request to continue it.
    discarding: bool,
    /// The ID of the import or, in the state `paused`, of the restored snapshot.
    id: String,
    /// The product that wrote the snapshot.
    product: String,
    /// The version of the product that wrote the snapshot.
    product_version: String,
    /// The SHA-256 of the snapshot file, in hex.
    sha256: String,
    /// When the import started, in RFC 3339 format.
    begin_time: Option<String>,
    /// When the import was completely loaded, in RFC 3339 format.
    finish_time: Option<String>,
    /// When the import was activated, in RFC 3339 format.
    activation_time: Option<String>,
    /// Whether TTLs remain to be extended by the outage. The leader does that after the activation.
    extension_pending: bool,
    /// The length of the outage by which the activation extends TTLs, in seconds.
    outage: Option<u64>,
    /// Whether the import must be compared with its source before it can be activated.
    needs_verification: bool,
    /// When such an import was last found equal to its source, in RFC 3339 format.
    verification_time: Option<String>,
    /// The number of stored batches.
    batches: u64,
    /// The number of stored items: mounts, records, tokens, leases and audit settings.
    items: u64,
    /// What the operator has to check, such as audit devices that could not be enabled.
    warnings: Vec<String>,
    /// Whether the source's audit devices could not be enabled and the cluster has no other, so
    /// that requests are not audited.
    unaudited: bool,
    /// In the state `none`, the existing data that must be deleted before an import can start.
    contents: Vec<String>,
    /// In the states `none` and `loading`, the plugins that were registered before the import, as
    /// `TYPE/NAME/VERSION` with `-` for no version. The import keeps them.
    kept_plugins: Vec<String>,
    /// The server's version, which the importing command must have too.
    version: &'static str,
    /// The cluster's feature level. Items that need a higher one are refused.
    feature_level: Option<u32>,
}

impl ImportStatusResponse {
    fn new(sys: &Sys, import: &ImportState, table: &MountTable) -> Self {
        Self {
            state: match import.phase {
                _ if import.paused_restore.is_some() => "paused",
                ImportPhase::None => "none",
                ImportPhase::Loading | ImportPhase::Discarding => "loading",
                ImportPhase::Loaded => "loaded",
                ImportPhase::Active => "active",
            },
            discarding: import.phase == ImportPhase::Discarding,
            id: import.paused_restore.as_ref().unwrap_or(&import.id).clone(),
            product: import.product.clone(),
            product_version: import.product_version.clone(),
            sha256: import.sha256.clone(),
            begin_time: token::format_timestamp(import.began_ms),
            finish_time: token::format_timestamp(import.loaded_ms),
            activation_time: token::format_timestamp(import.activated_ms),
            extension_pending: import.outage_start_ms.is_some(),
            outage: import.outage_length_ms.map(|ms| ms / 1000),
            needs_verification: import.is_unverified(),
            verification_time: import.verified_ms.and_then(token::format_timestamp),
            batches: import.batches,
            items: import.items,
            warnings: import.warnings.clone(),
            unaudited: is_unaudited(sys, import, table),
            contents: Vec::new(),
            kept_plugins: Vec::new(),
            version: VERSION,
            feature_level: sys.core().ok().map(|core| core.storage().feature_level()),
        }
    }
}

/// The status, with a warning for each plugin of a complete import that this node cannot run.
async fn status_with_plugin_warnings(
    sys: &Sys,
    import: &ImportState,
    table: &MountTable,
) -> Result<ImportStatusResponse, Failure> {
    let mut status = ImportStatusResponse::new(sys, import, table);
    if matches!(import.phase, ImportPhase::Loaded | ImportPhase::Active) {
        let warnings = Box::pin(import::plugins::warnings(sys.core()?)).await;
        status.warnings.extend(warnings);
    }
    Ok(status)
}

/// Whether the source had audit devices that could not be enabled, and this node has none.
fn is_unaudited(sys: &Sys, import: &ImportState, table: &MountTable) -> bool {
    let has_declared = sys
        .core()
        .is_ok_and(|core| !core.audit().config().devices().is_empty());
    !import.unused_salts.is_empty() && table.audit_table().devices.is_empty() && !has_declared
}

/// Fails unless the caller has a root token, and returns that token's salted ID. `sudo` is not
/// enough: an import can create root tokens.
fn require_root_token(sys: &Sys) -> Result<&str, Failure> {
    let cached_token = &sys.caller()?.cached_token;
    if !cached_token.entry.is_root() {
        let reason = "permission denied: sys/import requires a root token";
        return Err(Failure::DeniedBecause(reason.to_owned()));
    }
    Ok(&cached_token.id)
}

/// Fails unless the caller has a root token and an import may be loaded or discarded.
async fn require_root_and_modifiable(sys: &Sys) -> Result<(), Failure> {
    require_root_token(sys)?;
    sys.mounts().await?.import_state().require_modifiable()
}

/// Commits immediately instead of in the request's final command, because the handlers recognize a
/// retry from the stored import state, not from the request ID.
async fn commit_now(sys: &Sys, batch: Batch) -> Result<(), Failure> {
    let storage = sys.core()?.storage();
    let id = sys.request_id.derive_unique();
    storage.commit_maintenance(batch, &id, sys.deadline).await?;
    Ok(())
}

async fn read_status(cx: SysContext<'_>, (): ()) -> Result<Data<ImportStatusResponse>, Failure> {
    let sys = cx.engine;
    require_root_token(sys)?;
    let storage = sys.core()?.storage();
    let table = sys.mounts().await?;
    let mut status = status_with_plugin_warnings(sys, table.import_state(), &table).await?;
    if table.import_state().paused_restore.is_some() {
        status.contents = vec!["a paused restore".to_owned()];
    } else if table.import_state().phase == ImportPhase::None {
        status.contents = import::begin::describe_existing_data(storage, &table).await?;
        let kept = KeptPlugins::from_catalog(storage).await?;
        status.kept_plugins.extend(kept.names);
    } else if let Some((progress, _)) = ImportProgress::read(storage).await? {
        (status.batches, status.items) = (progress.batches, progress.items);
        let kept = KeptPlugins::read(storage).await?;
        status.kept_plugins.extend(kept.names);
    }
    Ok(Data(status))
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct BeginImportRequest {
    /// The SHA-256 of the snapshot file, in hex.
    sha256: String,
    /// The version of the importing command. It must be the server's.
    version: String,
    /// The product that wrote the snapshot.
    product: String,
    /// The version of the product that wrote the snapshot.
    product_version: String,
    /// When the source's data was saved, in milliseconds since the Unix epoch. If it is set, the
    /// activation extends TTLs by the time since then.
    outage_start_ms: Option<u64>,
    /// Whether the import must be compared with its source before it can be activated.
    needs_verification: bool,
}

async fn begin_import(
    cx: SysContext<'_>,
    params: BeginImportRequest,
) -> Result<Data<ImportStatusResponse>, Failure> {
    let sys = cx.engine;
    require_root_and_modifiable(sys).await?;
    if params.version != VERSION {
        return Err(Failure::BadRequest(format!(
            "the importing command must have the server's version, {VERSION}"
        )));
    }
    if params.sha256.len() != 64 || !params.sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return Err(Failure::bad_request("sha256 must be 64 hexadecimal digits"));
    }
    if params.product.len().max(params.product_version.len()) > MAX_PRODUCT_FIELD_BYTES {
        return Err(Failure::BadRequest(format!(
            "product and product_version must not exceed {MAX_PRODUCT_FIELD_BYTES} bytes"
        )));
    }

    if let Some(start_ms) = params.outage_start_ms {
        Feature::OutageExtension.require(sys.core()?.storage().feature_level())?;
        import::outage::check_start(start_ms, cx.request.now_ms)?;
    }

    if params.needs_verification {
        Feature::ImportVerification.require(sys.core()?.storage().feature_level())?;
    }

    // Discard an interrupted import first. If one request cannot delete all of it, the client
    // repeats the request.
    let mut table = sys.mounts().await?;
    if table.import_state().is_incomplete() {
        let is_empty = discard_round(cx, Some(table.version)).await?;
        table = sys.mounts().await?;
        if !is_empty {
            return Ok(Data(ImportStatusResponse::new(
                sys,
                table.import_state(),
                &table,
            )));
        }
    }
    if table.import_state().phase != ImportPhase::None {
        return Err(Failure::bad_request(
            "the cluster already holds an import, which clients may have changed; \
             run `strongroom operator import -discard` first",
        ));
    }

    let new_import = ImportState {
        phase: ImportPhase::Loading,
        id: uuid::Uuid::new_v4().to_string(),
        product: params.product,
        product_version: params.product_version,
        sha256: params.sha256,
        began_ms: cx.request.now_ms,
        outage_start_ms: params.outage_start_ms,
        needs_verification: params.needs_verification,
        ..ImportState::default()
    };
    let status = ImportStatusResponse::new(sys, &new_import, &table);
    let batch = import::begin::begin(sys.core()?.storage(), &table, new_import).await?;
    commit_now(sys, batch).await?;
    tracing::info!(
        id = status.id.as_str(),
        "an import has started; the cluster serves no clients until it is finished"
    );
    Ok(Data(status))
}

#[derive(Deserialize, JsonSchema)]
struct ImportBatchPath {
    /// The ID of the import.
    id: String,
    /// The number of the batch, counted from 0. A batch that is already stored is ignored.
    sequence: u64,
}

async fn load_batch(
    cx: SysContext<'_>,
    ImportBatchPath { id, sequence }: ImportBatchPath,
) -> Result<(), Failure> {
    let sys = cx.engine;
    require_root_and_modifiable(sys).await?;
    let items: Vec<ImportItem> = record::decode(cx.request.body)
        .map_err(|_| Failure::bad_request("the body is not a batch in this version's format"))?;
    let core = sys.core()?;
    let batch_id = (id.as_str(), sequence);
    let load = import::load::load(core, batch_id, items, &sys.request_id, sys.deadline);
    Box::pin(load).await
}

/// The result of testing the audit devices of an import on one node.
#[derive(Serialize, Deserialize, JsonSchema)]
struct ImportAuditTestResponse {
    /// The error of each device that fails, by path.
    failures: BTreeMap<String, String>,
}

async fn test_audit_devices(
    cx: SysContext<'_>,
    (): (),
) -> Result<Data<ImportAuditTestResponse>, Failure> {
    let sys = cx.engine;
    require_root_and_modifiable(sys).await?;
    let table = sys.mounts().await?;
    let failures = Box::pin(import::finish::test_devices(sys.core()?, &table)).await?;
    Ok(Data(ImportAuditTestResponse { failures }))
}

/// Asks all other nodes to test the import's audit devices, if it has any.
async fn test_audit_devices_on_members(
    cx: SysContext<'_>,
) -> Result<PeerDeviceTestResults, Failure> {
    let sys = cx.engine;
    let mut tests = PeerDeviceTestResults::default();
    let progress = ImportProgress::read(sys.core()?.storage()).await?;
    if !progress.is_some_and(|(progress, _)| progress.has_devices()) {
        return Ok(tests);
    }

    let (mut members, _) = sys.node.cluster().members();
    let own_name = sys.node.health().vitals().name;
    members.retain(|member| member.name != own_name);
    let mut requests = Vec::new();
    for member in &members {
        requests.push(read_from_node(
            cx,
            &member.name,
            "import/audit-test",
            "linearizable",
            MEMBER_TEST_TIMEOUT,
        ));
    }

    let responses = join_all(requests).await;
    for (member, response) in members.iter().zip(responses) {
        let Ok(Ok(result)) = response.map(serde_json::from_value::<ImportAuditTestResponse>) else {
            tests.untested_nodes.push(member.name.clone());
            continue;
        };
        for (device, reason) in result.failures {
            let reason = format!("it fails on node {}: {reason}", member.name);
            tests.failures.insert(device, reason);
        }
    }
    Ok(tests)
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct FinishImportRequest {
    /// The ID of the import.
    id: String,
    /// The number of items in all batches.
    items: u64,
}

async fn finish_import(
    cx: SysContext<'_>,
    FinishImportRequest { id, items }: FinishImportRequest,
) -> Result<Data<ImportStatusResponse>, Failure> {
    let sys = cx.engine;
    require_root_and_modifiable(sys).await?;
    let table = sys.mounts().await?;
    let mut state = ImportState::clone(table.import_state());
    if state.phase == ImportPhase::Loaded && state.id == id && state.items == items {
        return Ok(Data(
            status_with_plugin_warnings(sys, &state, &table).await?,
        ));
    }

    state.loaded_ms = cx.request.now_ms;
    let has_seal_wrapped_mounts = table
        .mounts
        .values()
        .any(|mount| mount.seal_wrap && mount.may_change_seal_wrap());
    state
        .warnings
        .extend(warn_if_seal_wrap_inactive(sys, has_seal_wrapped_mounts).warnings);

    let member_tests = Box::pin(test_audit_devices_on_members(cx)).await?;
    let expected = (id.as_str(), items);
    let batch =
        import::finish::finish(sys.core()?, &table, &mut state, expected, &member_tests).await?;
    commit_now(sys, batch).await?;
    tracing::info!(id = id.as_str(), items, "an import was loaded");
    let table = sys.mounts().await?;
    Ok(Data(
        status_with_plugin_warnings(sys, &state, &table).await?,
    ))
}

#[derive(Deserialize, JsonSchema)]
struct ImportComparisonRequest {
    /// The ID of the import that was compared.
    id: String,
    /// Whether everything was read, and nothing differed.
    equal: bool,
}

async fn record_comparison(
    cx: SysContext<'_>,
    ImportComparisonRequest { id, equal }: ImportComparisonRequest,
) -> Result<(), Failure> {
    let sys = cx.engine;
    require_root_and_modifiable(sys).await?;
    let table = sys.mounts().await?;
    let mut state = ImportState::clone(table.import_state());
    if state.phase != ImportPhase::Loaded || state.id != id {
        return Err(Failure::bad_request(
            "no import with this ID is loaded: it was discarded or replaced during the comparison",
        ));
    }
    state.verified_ms = (equal && state.needs_verification).then_some(cx.request.now_ms);
    let mut batch = Batch::default();
    state.store(&table, &mut batch)?;
    sys.commit_with_response(batch);
    Ok(())
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default)]
struct ActivateImportRequest {
    /// If it is set, the request fails unless the loaded import has this ID.
    id: String,
    /// For an import that extends TTLs, the length of the outage: at most 24 hours. Defaults to the
    /// time since the source's data was saved.
    outage: Option<Seconds>,
    /// Activates an import that needs a comparison with its source, although it has not passed one.
    skip_verification: bool,
}

async fn activate_import(
    cx: SysContext<'_>,
    ActivateImportRequest {
        id,
        outage,
        skip_verification,
    }: ActivateImportRequest,
) -> Result<Data<ImportStatusResponse>, Failure> {
    let sys = cx.engine;
    require_root_token(sys)?;
    let table = sys.mounts().await?;
    let mut state = ImportState::clone(table.import_state());
    if let Some(snapshot_id) = state.paused_restore.take() {
        if !id.is_empty() && id != snapshot_id {
            return Err(Failure::bad_request("the paused restore has another ID"));
        }
        if outage.is_some() {
            return Err(Failure::bad_request(
                "outage does not apply to a paused restore",
            ));
        }
        return activate_restore(sys, &state, &table).map(Data);
    }
    state.require_modifiable()?;
    if state.phase == ImportPhase::None {
        return Err(Failure::bad_request(
            "the cluster is not paused and holds no import, so there is nothing to activate",
        ));
    }
    if state.phase != ImportPhase::Loaded {
        return Err(Failure::bad_request(
            "there is no completely loaded import to activate",
        ));
    }
    if !id.is_empty() && id != state.id {
        return Err(Failure::bad_request("the loaded import has another ID"));
    }
    if is_unaudited(sys, &state, &table) {
        return Err(Failure::bad_request(
            "the source audited its requests, and none of its audit devices could be enabled; \
             enable an audit device, then activate the import",
        ));
    }

    if state.is_unverified() {
        if !skip_verification {
            return Err(Failure::bad_request(
                "an import of Vault Enterprise, or one made with -allow-changes or -skip-record, \
                 must be found equal to its source first; run `strongroom operator \
                 import -verify-against=ADDRESS`, or accept the risk with `-activate \
                 -skip-verification`",
            ));
        }
        let warning = "the import was activated with -skip-verification";
        state.warnings.push(warning.to_owned());
        state.needs_verification = false;
    }

    let requested_secs = outage.map(|outage| outage.0);
    state.outage_length_ms = import::outage::length_ms(&state, requested_secs, cx.request.now_ms)?;
    if state.outage_length_ms == Some(0) {
        state.outage_start_ms = None;
    }
    state.phase = ImportPhase::Active;
    state.activated_ms = cx.request.now_ms;
    state.root_tokens.clear();
    state.enabled_devices.clear();
    let status = status_with_plugin_warnings(sys, &state, &table).await?;
    let mut batch = Batch::default();
    state.store(&table, &mut batch)?;
    KeptPlugins::delete(&mut batch);
    // Commit with the response, so that a retry gets that response instead of an error.
    sys.commit_with_response(batch);
    Ok(Data(status))
}

/// Stores `state`, from which the pause has been removed. An import that was not activated when the
/// snapshot was saved needs its own activation.
fn activate_restore(
    sys: &Sys,
    state: &ImportState,
    table: &MountTable,
) -> Result<ImportStatusResponse, Failure> {
    let mut batch = Batch::default();
    state.store(table, &mut batch)?;
    sys.commit_with_response(batch);
    let mut status = ImportStatusResponse::new(sys, state, table);
    if !state.is_unactivated() {
        status.state = "active";
    }
    Ok(status)
}

async fn discard_import(cx: SysContext<'_>, (): ()) -> Result<Data<ImportStatusResponse>, Failure> {
    discard_round(cx, None).await?;
    let sys = cx.engine;
    let table = sys.mounts().await?;
    Ok(Data(ImportStatusResponse::new(
        sys,
        table.import_state(),
        &table,
    )))
}

/// Deletes as much of the import as one request can, and returns whether the cluster is now empty.
/// `expected_version` is the version of the mount table on which the decision to discard was based;
/// if the table has changed since, this fails with a write conflict.
async fn discard_round(cx: SysContext<'_>, expected_version: Option<u64>) -> Result<bool, Failure> {
    let sys = cx.engine;
    let caller_token_id = require_root_token(sys)?;
    let table = sys.mounts().await?;
    if expected_version.is_some_and(|version| version != table.version) {
        return Err(Failure::Overtaken);
    }
    let core = sys.core()?;
    let now_ms = cx.request.now_ms;
    let round = import::discard::discard(
        core,
        &table,
        caller_token_id,
        now_ms,
        &sys.request_id,
        sys.deadline,
    );
    let is_empty = Box::pin(round).await?;
    if is_empty && table.import_state().phase != ImportPhase::None {
        tracing::info!(
            id = table.import_state().id.as_str(),
            "an import was discarded"
        );
    }
    Ok(is_empty)
}

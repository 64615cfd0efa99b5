//! Converts the AppRole auth method: `role/<name>`, and
//! `secret_id/<HMAC of the role's name>/<HMAC of the secret ID>`.

use std::collections::{HashMap, HashSet};

use aws_lc_rs::{digest, hmac};
use strongroom_kit::{Cx, Secret, ZeroizingVec, case::Case as _};
use strongroom_methods::import::approle::{self, ImportedSecretId, RoleFolder};

use super::{check_name, settings::parse_with_token_settings};
use crate::{
    FindingEffect, ImportError, error::ConversionError, job::MountJob,
    source::json_record::JsonRecord,
};

const SECRET_ID_PREFIX: &str = "secret_id/";
const LOCAL_SECRET_ID_PREFIX: &str = "secret_id_local/";

/// An imported role. `target` is where Strongroom stores its secret IDs.
struct ConvertedAppRole {
    target: RoleFolder,
    /// The source's storage prefix of its secret IDs.
    secret_id_prefix: String,
}

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    let original_names = read_original_role_names(job)?;
    let salt = job.source.get("salt")?;
    let mut role_ids = HashSet::new();
    let mut all_roles_imported = true;
    for name in job.source.relative_paths("role/") {
        let original_name = original_names.get(name).map_or(name, String::as_str);
        let imported = job.convert_record(&format!("role/{name}"), |json| {
            convert_role(job, name, original_name, json, &mut role_ids)
        })?;
        match imported {
            Some(imported) => convert_secret_ids(job, &imported, salt.as_ref())?,
            None => all_roles_imported = false,
        }
    }

    if !all_roles_imported {
        for prefix in [SECRET_ID_PREFIX, LOCAL_SECRET_ID_PREFIX] {
            job.report_unhandled_records(
                prefix,
                FindingEffect::NotImported,
                "the role of this secret ID was not imported",
            );
        }
    }

    // The indexes and their salt, and the secret IDs of deleted roles.
    job.source.mark_unneeded(&[
        "accessor/",
        "accessor_local/",
        "role_id/",
        "salt",
        SECRET_ID_PREFIX,
        LOCAL_SECRET_ID_PREFIX,
    ]);
    Ok(())
}

/// Returns the original names of the roles that were created with uppercase letters, by their
/// lowercase name. Old versions hashed the original spelling.
fn read_original_role_names(
    job: &MountJob<'_, '_>,
) -> Result<HashMap<String, String>, ImportError> {
    let index = job.source.subfolder("role_id/");
    let mut original_names = HashMap::new();
    for path in index.relative_paths("") {
        let entry = index
            .get(path)?
            .and_then(|json| JsonRecord::parse(&json).ok());
        let name = entry.and_then(|mut entry| entry.take::<String>("name").ok());
        if let Some(name) = name.filter(|name| name.contains(char::is_uppercase)) {
            original_names.insert(name.fold_case(), name);
        }
    }
    Ok(original_names)
}

fn convert_role(
    job: &MountJob<'_, '_>,
    name: &str,
    original_name: &str,
    json: &[u8],
    role_ids: &mut HashSet<String>,
) -> Result<ConvertedAppRole, ConversionError> {
    check_name(name)?;
    let mut role =
        parse_with_token_settings(job, &format!("role/{name}"), json, &["period", "policies"])?;

    let role_id: String = role.take("role_id")?;
    // The role ID of a login is trimmed, so no login could match this role ID in the source.
    if role_id.trim() != role_id {
        return Err(ConversionError::skipped(
            "its role ID begins or ends with white space; set another one",
        ));
    }
    if !role_ids.insert(role_id.clone()) {
        return Err(ConversionError::skipped(
            "another role has the same role ID",
        ));
    }
    role.set("role_id", role_id);

    let bind_secret_id: bool = role.take("bind_secret_id")?;
    role.set("bind_secret_id", bind_secret_id);
    // This field has had three stored forms. The source prefers `bound_cidr_list_list`, then
    // `bound_cidr_list`, then `secret_id_bound_cidrs`.
    role.copy_nonzero(&["secret_id_num_uses", "secret_id_bound_cidrs"]);
    let legacy_cidrs: String = role.take("bound_cidr_list")?;
    if !legacy_cidrs.is_empty() {
        let blocks: Vec<_> = legacy_cidrs.split(',').map(str::trim).collect();
        role.set("secret_id_bound_cidrs", blocks);
    }
    role.copy_nonzero(&["bound_cidr_list_list=secret_id_bound_cidrs"]);
    role.copy_durations(&["secret_id_ttl"])?;

    let prefix = match role.take::<String>("secret_id_prefix")?.as_str() {
        "" | SECRET_ID_PREFIX => SECRET_ID_PREFIX,
        LOCAL_SECRET_ID_PREFIX => LOCAL_SECRET_ID_PREFIX,
        _ => {
            return Err(ConversionError::skipped(
                "its secret_id_prefix is not known",
            ));
        }
    };
    role.set("local_secret_ids", prefix == LOCAL_SECRET_ID_PREFIX);

    // The source stores the secret IDs below the HMAC of the role's name.
    let is_lower_case: bool = role.take("lower_case_role_name")?;
    let hashed_name = if is_lower_case { name } else { original_name };
    let key: Secret = role.take("hmac_key")?;
    let role_hmac_key = hmac::Key::new(hmac::HMAC_SHA256, key.reveal().as_bytes());
    let secret_id_prefix = format!(
        "{prefix}{}/",
        hex::encode(hmac::sign(&role_hmac_key, hashed_name.as_bytes()))
    );
    let has_secret_ids = job
        .source
        .relative_paths(&secret_id_prefix)
        .next()
        .is_some();

    let fields = role.into_request()?;
    let target = job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        approle::role(cx, name, &fields, key, has_secret_ids).await
    })?;
    Ok(ConvertedAppRole {
        target,
        secret_id_prefix,
    })
}

fn convert_secret_ids(
    job: &MountJob<'_, '_>,
    role: &ConvertedAppRole,
    salt: Option<&ZeroizingVec>,
) -> Result<(), ImportError> {
    let index_prefix = if role.secret_id_prefix.starts_with(LOCAL_SECRET_ID_PREFIX) {
        "accessor_local/"
    } else {
        "accessor/"
    };

    // The source refuses a secret ID whose accessor is not in the index: its destruction was
    // interrupted.
    let is_indexed = |accessor: &str| {
        salt.is_none_or(|salt| {
            let hash = digest::digest(
                &digest::SHA256,
                &[salt.as_slice(), accessor.as_bytes()].concat(),
            );
            job.source
                .contains(&format!("{index_prefix}{}", hex::encode(hash)))
        })
    };
    let is_live = |candidate: &ImportedSecretId| {
        (candidate.expires_ms == 0 || candidate.expires_ms > job.context.now_ms)
            && is_indexed(&candidate.accessor)
    };

    for name in job.source.relative_paths(&role.secret_id_prefix) {
        let path = format!("{}{name}", role.secret_id_prefix);
        let Some(json) = job.source.get(&path)? else {
            continue;
        };
        let parsed = parse_secret_id(name, &json);
        if parsed.as_ref().is_ok_and(|candidate| !is_live(candidate)) {
            job.source.mark_unneeded(&[path.as_str()]);
            continue;
        }
        job.convert_atomically(&path, || {
            job.mark_consumed(&path);
            let parsed = parsed?;
            job.run_in_engine_without_readback(async |cx: Cx<'_>| {
                approle::secret_id(cx, &role.target, parsed)
            })
        })?;
    }
    Ok(())
}

fn parse_secret_id(name: &str, json: &[u8]) -> Result<ImportedSecretId, ConversionError> {
    let mut entry = JsonRecord::parse(json)?;
    let legacy_uses: u64 = entry.take("SecretIDNumUses")?;
    let uses: u64 = entry.take("secret_id_num_uses")?;
    let secret_id = ImportedSecretId {
        hmac: hex::decode(name).map_err(|_| ConversionError::skipped("its name is not an HMAC"))?,
        accessor: entry.take("secret_id_accessor")?,
        cidr_list: entry.take("cidr_list")?,
        token_bound_cidrs: entry.take("token_cidr_list")?,
        metadata: entry.take("metadata")?,
        num_uses: match (uses, legacy_uses) {
            (0, uses) | (uses, 0) => uses,
            _ => uses.min(legacy_uses),
        },
        ttl: entry.take_seconds("secret_id_ttl")?,
        created_ms: entry.take_unix_ms("creation_time")?,
        updated_ms: entry.take_unix_ms("last_updated_time")?,
        expires_ms: entry.take_unix_ms("expiration_time")?,
    };
    entry.reject_unhandled_fields()?;
    Ok(secret_id)
}

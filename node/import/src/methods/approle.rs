//! AppRole: `role/<name>`, and `secret_id/<HMAC of the role's name>/<HMAC of the secret ID>`.

use std::collections::{HashMap, HashSet};

use aws_lc_rs::{digest, hmac};
use strongroom_kit::{Cx, Secret, Text, case::Case as _};
use strongroom_methods::import::approle::{self, ImportedSecretId, RoleFolder};

use super::{check_name, settings::with_token_settings};
use crate::{Effect, Error, error::Problem, job::Job, source::object::Object};

const SHARED: &str = "secret_id/";
const LOCAL: &str = "secret_id_local/";

/// An imported role.
struct Role {
    target: RoleFolder,
    /// The prefix of its secret IDs.
    secret_ids: String,
}

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    let spellings = spellings(job)?;
    let salt = job.source.get("salt")?;
    let mut role_ids = HashSet::new();
    let mut has_all_roles = true;
    for name in job.source.names("role/") {
        let spelling = spellings.get(name).map_or(name, String::as_str);
        let imported = job.record(&format!("role/{name}"), |json| {
            role(job, name, spelling, json, &mut role_ids)
        })?;
        match imported {
            Some(imported) => secret_ids(job, &imported, salt.as_ref())?,
            None => has_all_roles = false,
        }
    }
    if !has_all_roles {
        for prefix in [SHARED, LOCAL] {
            job.leave_out(
                prefix,
                Effect::NotImported,
                "the role of this secret ID was not imported",
            );
        }
    }
    // Indexes with their salt, and secret IDs of deleted roles.
    job.source.unneeded(&[
        "accessor/",
        "accessor_local/",
        "role_id/",
        "salt",
        SHARED,
        LOCAL,
    ]);
    Ok(())
}

/// The names of roles that were created with upper case, by their lower case. Old versions hashed that spelling.
fn spellings(job: &Job<'_, '_>) -> Result<HashMap<String, String>, Error> {
    let index = job.source.below("role_id/");
    let mut spellings = HashMap::new();
    for path in index.names("") {
        let entry = index.get(path)?.and_then(|json| Object::parse(&json).ok());
        let name = entry.and_then(|mut entry| entry.take::<String>("name").ok());
        if let Some(name) = name.filter(|name| name.contains(char::is_uppercase)) {
            spellings.insert(name.fold_case(), name);
        }
    }
    Ok(spellings)
}

fn role(
    job: &Job<'_, '_>,
    name: &str,
    spelling: &str,
    json: &[u8],
    role_ids: &mut HashSet<String>,
) -> Result<Role, Problem> {
    check_name(name)?;
    let mut role =
        with_token_settings(job, &format!("role/{name}"), json, &["period", "policies"])?;
    let role_id: String = role.take("role_id")?;
    // Logins are trimmed, so in the source none could match.
    if role_id.trim() != role_id {
        return Err(Problem::new(
            "its role ID begins or ends with white space; set another one",
        ));
    }
    if !role_ids.insert(role_id.clone()) {
        return Err(Problem::new("another role has the same role ID"));
    }
    role.set("role_id", role_id);
    let binds: bool = role.take("bind_secret_id")?;
    role.set("bind_secret_id", binds);
    // Of the three generations of this field, the source prefers the second, then the first.
    role.copy_set(&["secret_id_num_uses", "secret_id_bound_cidrs"]);
    let oldest: String = role.take("bound_cidr_list")?;
    if !oldest.is_empty() {
        let blocks: Vec<_> = oldest.split(',').map(str::trim).collect();
        role.set("secret_id_bound_cidrs", blocks);
    }
    role.copy_set(&["bound_cidr_list_list=secret_id_bound_cidrs"]);
    role.copy_durations(&["secret_id_ttl"])?;
    let prefix = match role.take::<String>("secret_id_prefix")?.as_str() {
        "" | SHARED => SHARED,
        LOCAL => LOCAL,
        _ => return Err(Problem::new("its secret_id_prefix is not known")),
    };
    role.set("local_secret_ids", prefix == LOCAL);
    let is_lower_case: bool = role.take("lower_case_role_name")?;
    let hashed = if is_lower_case { name } else { spelling };
    let key: Secret = role.take("hmac_key")?;
    let signer = hmac::Key::new(hmac::HMAC_SHA256, key.reveal().as_bytes());
    let secret_ids = format!(
        "{prefix}{}/",
        hex::encode(hmac::sign(&signer, hashed.as_bytes()))
    );
    let has_secret_ids = job.source.names(&secret_ids).next().is_some();
    let fields = role.finish()?;
    let target = job
        .run_once(async |cx: Cx<'_>| approle::role(cx, name, &fields, key, has_secret_ids).await)?;
    Ok(Role { target, secret_ids })
}

fn secret_ids(job: &Job<'_, '_>, role: &Role, salt: Option<&Text>) -> Result<(), Error> {
    let index = if role.secret_ids.starts_with(LOCAL) {
        "accessor_local/"
    } else {
        "accessor/"
    };
    // The source refuses a secret ID whose accessor is not in the index: its destruction was interrupted.
    let is_indexed = |accessor: &str| {
        salt.is_none_or(|salt| {
            let hash = digest::digest(
                &digest::SHA256,
                &[salt.as_slice(), accessor.as_bytes()].concat(),
            );
            job.source.has(&format!("{index}{}", hex::encode(hash)))
        })
    };
    let is_live = |it: &ImportedSecretId| {
        (it.expires_ms == 0 || it.expires_ms > job.context.now_ms) && is_indexed(&it.accessor)
    };
    for name in job.source.names(&role.secret_ids) {
        let path = format!("{}{name}", role.secret_ids);
        let Some(json) = job.source.get(&path)? else {
            continue;
        };
        let parsed = secret_id(name, &json);
        if parsed.as_ref().is_ok_and(|it| !is_live(it)) {
            job.source.unneeded(&[path.as_str()]);
            continue;
        }
        job.attempt(&path, || {
            job.used(&path);
            let parsed = parsed?;
            job.run_once(async |cx: Cx<'_>| approle::secret_id(cx, &role.target, parsed))
        })?;
    }
    Ok(())
}

fn secret_id(name: &str, json: &[u8]) -> Result<ImportedSecretId, Problem> {
    let mut entry = Object::parse(json)?;
    let older_uses: u64 = entry.take("SecretIDNumUses")?;
    let uses: u64 = entry.take("secret_id_num_uses")?;
    let secret_id = ImportedSecretId {
        hmac: hex::decode(name).map_err(|_| Problem::new("its name is not an HMAC"))?,
        accessor: entry.take("secret_id_accessor")?,
        cidr_list: entry.take("cidr_list")?,
        token_bound_cidrs: entry.take("token_cidr_list")?,
        metadata: entry.take("metadata")?,
        num_uses: match (uses, older_uses) {
            (0, uses) | (uses, 0) => uses,
            _ => uses.min(older_uses),
        },
        ttl: entry.seconds("secret_id_ttl")?,
        created_ms: entry.ms("creation_time")?,
        updated_ms: entry.ms("last_updated_time")?,
        expires_ms: entry.ms("expiration_time")?,
    };
    entry.finish()?;
    Ok(secret_id)
}

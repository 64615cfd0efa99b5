//! aws: `config/…`, `role/<name>`, the identity access list and the role tag deny list.

use strongroom_kit::{Cx, Secret, encoding};
use strongroom_methods::import::{self, AwsRole, ImportedInstance};

use super::{
    disable, each_named, optional,
    settings::{copy_metadata_choice, drop_rotation, with_token_settings},
};
use crate::{Error, error::Problem, job::Job, source::object::Object};

/// Since Vault 1.2, which upgrades all roles when it starts.
const ROLE_VERSION: u64 = 3;

pub(super) fn convert(job: &Job<'_, '_>) -> Result<(), Error> {
    // Says only that the roles were upgraded.
    job.source.unneeded(&["config/version"]);
    let copy = |path: String, json: &[u8], fields: &[&str]| -> Result<(), Problem> {
        let mut object = Object::parse(json)?;
        object.copy(fields);
        job.write_once(&path, &object.finish()?).map(drop)
    };
    job.each("config/certificate/", |name, json| {
        copy(
            format!("config/certificate/{name}"),
            json,
            &["aws_public_cert", "type"],
        )
    })?;
    job.each("config/tidy/", |name, json| {
        copy(
            format!("config/tidy/{name}"),
            json,
            &["disable_periodic_tidy", "safety_buffer"],
        )
    })?;
    let restrictions = [
        optional(job, "config/client", |json| client(job, json))?,
        optional(job, "config/identity", |json| identity(job, json))?,
        job.each("config/sts/", |name, json| {
            copy(
                format!("config/sts/{name}"),
                json,
                &["external_id", "sts_role"],
            )
        })?,
        job.each("whitelist/identity/", |id, json| instance(job, id, json))?,
        job.each("blacklist/roletag/", |tag, json| denied_tag(job, tag, json))?,
    ];
    if restrictions.contains(&false) {
        disable(job, "role/");
    } else {
        each_named(job, "role/", |name, json| role(job, name, json))?;
    }
    Ok(())
}

fn client(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut client = Object::parse(json)?;
    drop_rotation(job, "config/client", &mut client);
    // It has no effect without `identity_token_audience`, which is refused.
    client.ignore(&["role_arn"]);
    // The source's AWS SDK adds a missing scheme.
    for field in ["endpoint", "iam_endpoint"] {
        let url: String = client.take(field)?;
        if url.contains("://") {
            client.set(field, url);
        } else if !url.is_empty() {
            client.set(field, format!("https://{url}"));
        }
    }
    client.copy(&["max_retries"]);
    client.copy_set(&[
        "access_key",
        "allowed_sts_header_values",
        "iam_server_id_header_value",
        "secret_key",
        "sts_endpoint",
        "sts_region",
        "use_sts_region_from_client",
    ]);
    job.write("config/client", &client.finish()?).map(drop)
}

fn identity(job: &Job<'_, '_>, json: &[u8]) -> Result<(), Problem> {
    let mut identity = Object::parse(json)?;
    identity.copy_set(&["ec2_alias", "iam_alias"]);
    copy_metadata_choice(&mut identity, "ec2")?;
    copy_metadata_choice(&mut identity, "iam")?;
    job.write("config/identity", &identity.finish()?).map(drop)
}

fn instance(job: &Job<'_, '_>, id: &str, json: &[u8]) -> Result<(), Problem> {
    let mut entry = Object::parse(json)?;
    let nonce: Secret = entry.take("client_nonce")?;
    let is_last: bool = entry.take("disallow_reauthentication")?;
    let instance = ImportedInstance {
        role: entry.take("role")?,
        nonce: if is_last { Secret::default() } else { nonce },
        pending_time: entry.take("pending_time")?,
        created_ms: entry.ms("creation_time")?,
        updated_ms: entry.ms("last_updated_time")?,
        expires_ms: entry.ms("expiration_time")?,
    };
    entry.finish()?;
    job.run_once(async |cx: Cx<'_>| import::aws_instance(cx, id, instance))
}

fn denied_tag(job: &Job<'_, '_>, name: &str, json: &[u8]) -> Result<(), Problem> {
    let tag = encoding::base64(name).map_err(|_| Problem::new("its name is not base64"))?;
    let tag = String::from_utf8_lossy(&tag).into_owned();
    let mut entry = Object::parse(json)?;
    let (created_ms, expires_ms) = (entry.ms("creation_time")?, entry.ms("expiration_time")?);
    entry.finish()?;
    job.run_once(async |cx: Cx<'_>| import::aws_denied_tag(cx, tag, created_ms, expires_ms))
}

fn role(job: &Job<'_, '_>, name: &str, json: &[u8]) -> Result<(), Problem> {
    let twins = ["max_ttl", "period", "policies", "ttl"];
    let mut role = with_token_settings(job, &format!("role/{name}"), json, &twins)?;
    if role.take::<u64>("version")? != ROLE_VERSION {
        return Err(Problem::new(
            "its format is not known; read the role in the source, which upgrades it, and take a new snapshot",
        ));
    }
    let resolves: bool = role.take("resolve_aws_unique_ids")?;
    let ids: Vec<String> = role.take("bound_iam_principal_id_list")?;
    let imported = AwsRole {
        role_id: role.take("role_id")?,
        principal_ids: resolves.then_some(ids),
        tag_key: role.take("hmac_key")?,
    };
    role.copy_set(&[
        "allow_instance_migration",
        "auth_type",
        "bound_account_id_list=bound_account_id",
        "bound_ami_id_list=bound_ami_id",
        "bound_ec2_instance_id_list=bound_ec2_instance_id",
        "bound_iam_instance_profile_arn_list=bound_iam_instance_profile_arn",
        "bound_iam_principal_arn_list=bound_iam_principal_arn",
        "bound_iam_role_arn_list=bound_iam_role_arn",
        "bound_region_list=bound_region",
        "bound_subnet_id_list=bound_subnet_id",
        "bound_vpc_id_list=bound_vpc_id",
        "disallow_reauthentication",
        "inferred_aws_region",
        "inferred_entity_type",
        "role_tag",
    ]);
    let fields = role.finish()?;
    job.run_once(async |cx: Cx<'_>| import::aws_role(cx, name, &fields, imported).await)
}

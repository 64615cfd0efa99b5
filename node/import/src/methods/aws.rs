//! Converts the AWS auth method: `config/…`, `role/<name>`, the identity access list and the role
//! tag deny list.

use strongroom_kit::{Cx, Secret, encoding};
use strongroom_methods::import::{self, AwsRole, ImportedInstance};

use super::{
    convert_each_lowercase_name, convert_if_present,
    settings::{copy_alias_metadata_selection, parse_with_token_settings},
    skip_records_to_block_logins,
};
use crate::{
    ImportError, error::ConversionError, job::MountJob, root_rotation::SourceRootRotation,
    source::json_record::JsonRecord,
};

/// The version of role records since Vault 1.2, which upgrades all roles when it starts.
const ROLE_VERSION: u64 = 3;

pub(super) fn convert(job: &MountJob<'_, '_>) -> Result<(), ImportError> {
    // This record says only that the roles were upgraded.
    job.source.mark_unneeded(&["config/version"]);

    let copy = |path: String, json: &[u8], fields: &[&str]| -> Result<(), ConversionError> {
        let mut object = JsonRecord::parse(json)?;
        object.copy(fields);
        job.write_endpoint_without_readback(&path, &object.into_request()?)
            .map(drop)
    };
    job.convert_each("config/certificate/", |name, json| {
        copy(
            format!("config/certificate/{name}"),
            json,
            &["aws_public_cert", "type"],
        )
    })?;
    job.convert_each("config/tidy/", |name, json| {
        copy(
            format!("config/tidy/{name}"),
            json,
            &["disable_periodic_tidy", "safety_buffer"],
        )
    })?;

    let restrictions_imported = [
        convert_if_present(job, "config/client", |json| {
            convert_client_config(job, json)
        })?,
        convert_if_present(job, "config/identity", |json| {
            convert_identity_config(job, json)
        })?,
        job.convert_each("config/sts/", |name, json| {
            copy(
                format!("config/sts/{name}"),
                json,
                &["external_id", "sts_role"],
            )
        })?,
        job.convert_each("whitelist/identity/", |id, json| {
            convert_instance(job, id, json)
        })?,
        job.convert_each("blacklist/roletag/", |tag, json| {
            convert_denied_tag(job, tag, json)
        })?,
    ];
    if restrictions_imported.contains(&false) {
        skip_records_to_block_logins(job, "role/");
    } else {
        convert_each_lowercase_name(job, "role/", |name, json| convert_role(job, name, json))?;
    }
    Ok(())
}

fn convert_client_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut client = JsonRecord::parse(json)?;
    let rotation = SourceRootRotation::take(&mut client)?;
    // These have no effect without `identity_token_audience`, and a configuration with that
    // field is not imported.
    client.ignore(&["identity_token_ttl", "role_arn"]);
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
    client.copy_nonzero(&[
        "access_key",
        "allowed_sts_header_values",
        "iam_server_id_header_value",
        "secret_key",
        "sts_endpoint",
        "sts_region",
        "use_sts_region_from_client",
    ]);
    job.write_endpoint("config/client", &client.into_request()?)?;
    rotation.write(job, "config/client")
}

fn convert_identity_config(job: &MountJob<'_, '_>, json: &[u8]) -> Result<(), ConversionError> {
    let mut identity = JsonRecord::parse(json)?;
    identity.copy_nonzero(&["ec2_alias", "iam_alias"]);
    copy_alias_metadata_selection(&mut identity, "ec2")?;
    copy_alias_metadata_selection(&mut identity, "iam")?;
    job.write_endpoint("config/identity", &identity.into_request()?)
        .map(drop)
}

fn convert_instance(job: &MountJob<'_, '_>, id: &str, json: &[u8]) -> Result<(), ConversionError> {
    let mut entry = JsonRecord::parse(json)?;
    let nonce: Secret = entry.take("client_nonce")?;
    let disallow_reauthentication: bool = entry.take("disallow_reauthentication")?;
    let instance = ImportedInstance {
        role: entry.take("role")?,
        // An instance with an empty nonce cannot log in again.
        nonce: if disallow_reauthentication {
            Secret::default()
        } else {
            nonce
        },
        pending_time: entry.take("pending_time")?,
        created_ms: entry.take_unix_ms("creation_time")?,
        updated_ms: entry.take_unix_ms("last_updated_time")?,
        expires_ms: entry.take_unix_ms("expiration_time")?,
    };
    entry.reject_unhandled_fields()?;
    job.run_in_engine_without_readback(async |cx: Cx<'_>| import::aws_instance(cx, id, instance))
}

fn convert_denied_tag(
    job: &MountJob<'_, '_>,
    name: &str,
    json: &[u8],
) -> Result<(), ConversionError> {
    let tag =
        encoding::base64(name).map_err(|_| ConversionError::skipped("its name is not base64"))?;
    let tag = String::from_utf8_lossy(&tag).into_owned();
    let mut entry = JsonRecord::parse(json)?;
    let created_ms = entry.take_unix_ms("creation_time")?;
    let expires_ms = entry.take_unix_ms("expiration_time")?;
    entry.reject_unhandled_fields()?;
    job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        import::aws_denied_tag(cx, tag, created_ms, expires_ms)
    })
}

fn convert_role(job: &MountJob<'_, '_>, name: &str, json: &[u8]) -> Result<(), ConversionError> {
    let deprecated_fields = ["max_ttl", "period", "policies", "ttl"];
    let mut role =
        parse_with_token_settings(job, &format!("role/{name}"), json, &deprecated_fields)?;
    if role.take::<u64>("version")? != ROLE_VERSION {
        return Err(ConversionError::skipped(
            "its format is not known; read the role in the source, which upgrades it, and take a \
             new snapshot",
        ));
    }

    let resolve_unique_ids: bool = role.take("resolve_aws_unique_ids")?;
    let ids: Vec<String> = role.take("bound_iam_principal_id_list")?;
    let imported = AwsRole {
        role_id: role.take("role_id")?,
        principal_ids: resolve_unique_ids.then_some(ids),
        tag_key: role.take("hmac_key")?,
    };

    role.copy_nonzero(&[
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

    let fields = role.into_request()?;
    job.run_in_engine_without_readback(async |cx: Cx<'_>| {
        import::aws_role(cx, name, &fields, imported).await
    })
}

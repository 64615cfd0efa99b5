//! `-from` and `-from-option` as a destination, validated like the API's fields.

use serde_json::{Map, Value};
use strongroom_base::environment::parse_bool;
use strongroom_core::destination::{Destination, DestinationFields};

/// How the names of the boolean fields end.
const SWITCHES: [&str; 4] = ["_disable_tls", "_path_style", "_enable_kms", "_encryption"];

/// No error repeats an option's value.
pub(super) fn destination(from: &str, options: &[String]) -> Result<Destination, String> {
    let mut fields = Map::new();
    for option in options {
        let (name, value) = field(option)?;
        fields.insert(name.to_owned(), value);
    }
    let (kind, path) = match from.split_once("://") {
        None => ("local", directory(from)?),
        Some(("file", path)) => ("local", directory(path)?),
        Some((scheme, rest)) => {
            let (kind, name) = match scheme {
                "s3" => ("aws-s3", "aws_s3_bucket"),
                "gs" => ("google-gcs", "google_gcs_bucket"),
                "azure" => ("azure-blob", "azure_container_name"),
                _ => {
                    return Err(
                        "-from must be a directory, or an s3://, gs:// or azure:// URL".to_owned(),
                    );
                }
            };
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if fields.insert(name.to_owned(), bucket.into()).is_some() {
                return Err(format!("{name} is part of -from"));
            }
            (kind, format!("/{prefix}"))
        }
    };
    if kind == "aws-s3"
        && let Ok(region) =
            std::env::var("AWS_REGION").or_else(|_| std::env::var("AWS_DEFAULT_REGION"))
    {
        fields.entry("aws_s3_region").or_insert(region.into());
    }
    if kind == "aws-s3"
        && let Some(endpoint) = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]
            .into_iter()
            .find_map(|name| std::env::var(name).ok().filter(|url| !url.is_empty()))
    {
        fields.entry("aws_s3_endpoint").or_insert(endpoint.into());
    }
    if kind == "azure-blob" && !fields.contains_key("azure_account_key") {
        fields
            .entry("azure_auth_mode")
            .or_insert("environment".into());
    }
    fields.insert("storage_type".to_owned(), kind.into());
    fields.insert("path_prefix".to_owned(), path.into());
    let parsed: DestinationFields = serde_json::from_value(Value::Object(fields.clone()))
        .map_err(|_| "a -from-option has the wrong type".to_owned())?;
    parsed.checked(&fields).map_err(|error| error.to_string())
}

fn directory(path: &str) -> Result<String, String> {
    let found = std::fs::canonicalize(path).map_err(|error| format!("{path}: {error}"))?;
    Ok(found.to_string_lossy().into_owned())
}

fn field(option: &str) -> Result<(&str, Value), String> {
    let (name, value) = option
        .split_once('=')
        .ok_or("-from-option must be FIELD=VALUE")?;
    if !["aws_", "azure_", "google_"]
        .iter()
        .any(|start| name.starts_with(start))
    {
        return Err(
            "-from-option takes only the aws_, azure_ and google_ fields of a destination"
                .to_owned(),
        );
    }
    let text = match value.strip_prefix('@') {
        Some(file) => std::fs::read_to_string(file)
            .map(|text| text.trim_end().to_owned())
            .map_err(|error| format!("the file for {name} cannot be read: {error}"))?,
        None => value.to_owned(),
    };
    if SWITCHES.iter().any(|end| name.ends_with(end)) {
        let switch = parse_bool(&text).ok_or_else(|| format!("{name} must be true or false"))?;
        return Ok((name, switch.into()));
    }
    Ok((name, text.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_and_options_make_a_destination() {
        let options = ["aws_s3_region=r", "aws_s3_force_path_style=true"].map(str::to_owned);
        let to = destination("s3://bucket/a/b/", &options).unwrap();
        assert_eq!(to.url("x"), "s3://bucket/a/b/x");
        assert!(to.force_path_style);
        assert_eq!(destination("gs://bucket", &[]).unwrap().key("x"), "x");
        for option in [
            "hidden",
            "path_prefix=hidden",
            "google_typo=hidden",
            "google_disable_tls=hidden",
        ] {
            let why = destination("gs://bucket", &[option.to_owned()]).unwrap_err();
            assert!(!why.contains("hidden"), "{why}");
        }
    }
}

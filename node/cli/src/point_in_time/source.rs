//! Converts `-from` and `-from-option` to a `Destination`, the directory or bucket that holds a
//! backup. It is validated like a destination that is configured through the API.

use std::io;

use serde_json::{Map, Value};
use strongroom_base::environment::parse_bool;
use strongroom_core::destination::{Destination, DestinationFields};

use crate::text_input::{MAX_KEY_FILE_BYTES, read_text_file};

/// The suffixes of the names of boolean fields.
const BOOLEAN_SUFFIXES: [&str; 4] = ["_disable_tls", "_path_style", "_enable_kms", "_encryption"];
const FIELD_PREFIXES: [&str; 3] = ["aws_", "azure_", "google_"];

/// Why the flags are not a destination. No error contains an option's value, which may be a secret.
#[derive(Debug, thiserror::Error)]
pub(super) enum SourceError {
    #[error("-from must be a directory, or an s3://, gs:// or azure:// URL")]
    UnknownScheme,
    #[error("{0}")]
    Directory(String, #[source] io::Error),
    #[error("{0} is part of -from")]
    BucketInOption(&'static str),
    #[error("-from-option must be FIELD=VALUE")]
    MalformedOption,
    #[error("-from-option takes only the aws_, azure_ and google_ fields of a destination")]
    UnknownOption,
    #[error("the file for {0} cannot be read")]
    OptionFile(String, #[source] io::Error),
    #[error("{0} must be true or false")]
    NotBoolean(String),
    #[error("a -from-option has the wrong type")]
    WrongType,
    /// The message of the API's validation.
    #[error("{0}")]
    Invalid(String),
}

pub(super) fn destination(from: &str, options: &[String]) -> Result<Destination, SourceError> {
    let mut fields = Map::new();
    for option in options {
        let (name, value) = parse_option(option)?;
        fields.insert(name.to_owned(), value);
    }

    let (kind, path) = match from.split_once("://") {
        None => ("local", canonical_directory(from)?),
        Some(("file", path)) => ("local", canonical_directory(path)?),
        Some((scheme, rest)) => {
            let (kind, name) = match scheme {
                "s3" => ("aws-s3", "aws_s3_bucket"),
                "gs" => ("google-gcs", "google_gcs_bucket"),
                "azure" => ("azure-blob", "azure_container_name"),
                _ => return Err(SourceError::UnknownScheme),
            };
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if fields.insert(name.to_owned(), bucket.into()).is_some() {
                return Err(SourceError::BucketInOption(name));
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
        .map_err(|_| SourceError::WrongType)?;
    let checked = parsed.checked(&fields);
    checked.map_err(|error| SourceError::Invalid(error.to_string()))
}

fn canonical_directory(path: &str) -> Result<String, SourceError> {
    let canonical = std::fs::canonicalize(path);
    let canonical = canonical.map_err(|error| SourceError::Directory(path.to_owned(), error))?;
    Ok(canonical.to_string_lossy().into_owned())
}

fn parse_option(option: &str) -> Result<(&str, Value), SourceError> {
    let (name, value) = option.split_once('=').ok_or(SourceError::MalformedOption)?;
    if !FIELD_PREFIXES.iter().any(|prefix| name.starts_with(prefix)) {
        return Err(SourceError::UnknownOption);
    }
    let text = match value.strip_prefix('@') {
        Some(file) => read_text_file(file, MAX_KEY_FILE_BYTES)
            .map(|text| text.trim_end().to_owned())
            .map_err(|error| SourceError::OptionFile(name.to_owned(), error))?,
        None => value.to_owned(),
    };
    if BOOLEAN_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)) {
        let flag = parse_bool(&text).ok_or_else(|| SourceError::NotBoolean(name.to_owned()))?;
        return Ok((name, flag.into()));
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
            let error = destination("gs://bucket", &[option.to_owned()]).unwrap_err();
            assert!(!format!("{error:?}").contains("hidden"), "{error}");
        }
    }
}

//! Objects in S3, Google Cloud Storage or Azure Blob Storage.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _};
use object_store::{
    MultipartUpload, ObjectStore, ObjectStoreExt as _, RetryConfig,
    aws::{AmazonS3Builder, Checksum},
    azure::MicrosoftAzureBuilder,
    gcp::GoogleCloudStorageBuilder,
    list::{PaginatedListOptions, PaginatedListStore},
    path::Path,
};
use strongroom_core::destination::Destination;
use strongroom_kit::time::UnixMillis;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{
    FileStream, ListedFile, MAX_LISTED,
    credentials::{AwsProvider, AzureProvider, GoogleProvider},
    too_many,
    transport::{Transport, with_error_status},
};

/// The size of a part of a multipart upload. An upload holds one part in memory at a time.
const UPLOAD_PART_BYTES: usize = 8 << 20;
const MAX_PAGES: usize = 1000;

pub(super) struct Bucket {
    objects: Arc<dyn ObjectStore>,
    pages: Arc<dyn PaginatedListStore>,
    /// S3 only: the same bucket, with a checksum on each upload. Object Lock requires one, and some
    /// compatible servers refuse it.
    checksummed: Option<Arc<dyn ObjectStore>>,
    /// Set for AWS's own endpoints, and once another server has accepted an upload only with a
    /// checksum.
    uses_checksums: AtomicBool,
}

fn retry() -> RetryConfig {
    RetryConfig {
        max_retries: 3,
        retry_timeout: Duration::from_secs(30),
        ..RetryConfig::default()
    }
}

fn failed(error: object_store::Error) -> io::Error {
    let kind = if matches!(error, object_store::Error::NotFound { .. }) {
        io::ErrorKind::NotFound
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(
        kind,
        error.to_string().chars().take(1000).collect::<String>(),
    )
}

fn path(key: &str) -> io::Result<Path> {
    Path::parse(key).map_err(io::Error::other)
}

impl Bucket {
    fn new<S: ObjectStore + PaginatedListStore>(
        built: object_store::Result<S>,
    ) -> io::Result<Self> {
        let store = Arc::new(built.map_err(failed)?);
        Ok(Self {
            objects: Arc::<S>::clone(&store),
            pages: store,
            checksummed: None,
            uses_checksums: AtomicBool::new(false),
        })
    }

    pub(super) fn s3(to: &Destination, transport: Transport) -> io::Result<Self> {
        let mut endpoint = url::Url::parse(&to.endpoint_url()).map_err(io::Error::other)?;
        // Virtual-hosted style makes the bucket a subdomain. That is impossible if the endpoint is
        // an IP address, and a wildcard certificate does not cover a bucket name with a dot.
        let is_path_style = to.force_path_style || to.bucket.contains('.');
        let domain = if is_path_style {
            None
        } else {
            endpoint.domain()
        };
        let host = domain.map(|domain| format!("{}.{domain}", to.bucket));
        if let Some(host) = &host {
            endpoint.set_host(Some(host)).map_err(io::Error::other)?;
        }

        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&to.bucket)
            .with_endpoint(endpoint.as_str().trim_end_matches('/'))
            .with_virtual_hosted_style_request(host.is_some())
            .with_disable_bulk_delete(true)
            .with_credentials(Arc::new(AwsProvider(
                to.clone(),
                transport.credential.clone(),
            )))
            .with_retry(retry())
            .with_http_connector(transport);
        for (key, value) in [
            ("aws_region", &to.region),
            ("aws_server_side_encryption", &to.encryption),
            ("aws_sse_kms_key_id", &to.kms_key),
        ] {
            if !value.is_empty() {
                builder = builder.with_config(key.parse().map_err(failed)?, value);
            }
        }

        let checksummed = builder.clone().with_checksum_algorithm(Checksum::SHA256);
        Ok(Self {
            checksummed: Some(Arc::new(checksummed.build().map_err(failed)?)),
            uses_checksums: AtomicBool::new(to.endpoint.is_empty()),
            ..Self::new(builder.build())?
        })
    }

    pub(super) fn gcs(to: &Destination, transport: Transport) -> io::Result<Self> {
        let builder = GoogleCloudStorageBuilder::new()
            .with_bucket_name(&to.bucket)
            .with_base_url(&to.endpoint_url())
            .with_credentials(Arc::new(GoogleProvider(
                to.clone(),
                transport.credential.clone(),
            )))
            // Batches use the JSON API, which an endpoint with only the XML API lacks.
            .with_disable_bulk_delete(true)
            .with_retry(retry())
            .with_http_connector(transport);
        Self::new(builder.build())
    }

    pub(super) fn azure(to: &Destination, transport: Transport) -> io::Result<Self> {
        let credential = transport.credential.clone();
        let builder = MicrosoftAzureBuilder::new()
            .with_account(&to.account)
            .with_container_name(&to.bucket)
            .with_endpoint(to.endpoint_url())
            .with_retry(retry())
            .with_http_connector(transport);
        let builder = match to.secret.reveal() {
            "" => builder.with_credentials(Arc::new(AzureProvider(to.clone(), credential))),
            key => builder.with_access_key(key),
        };
        Self::new(builder.build())
    }

    pub(super) async fn write(
        &self,
        key: &str,
        content: &mut (impl AsyncRead + Unpin),
    ) -> io::Result<()> {
        let path = path(key)?;
        let first = next_part(content).await?;
        let mut unfinished = self.start(&path, first).await.map_err(failed)?;
        let Some(upload) = &mut unfinished.0 else {
            return Ok(());
        };
        loop {
            let part = next_part(content).await?;
            if part.is_empty() {
                break;
            }
            upload.put_part(part.into()).await.map_err(failed)?;
        }
        upload.complete().await.map_err(failed)?;
        unfinished.0 = None;
        Ok(())
    }

    /// Calls [`start_upload`], with checksums if the server needs them.
    async fn start(&self, path: &Path, part: Bytes) -> object_store::Result<UnfinishedUpload> {
        let Some(checksummed) = &self.checksummed else {
            return start_upload(&*self.objects, path, part).await;
        };
        if !self.uses_checksums.load(Ordering::Relaxed) {
            let attempt = start_upload(&*self.objects, path, part.clone());
            match with_error_status(attempt).await {
                (Err(_), Some(http::StatusCode::BAD_REQUEST)) => {}
                (result, _) => return result,
            }
        }
        let started = start_upload(&**checksummed, path, part).await?;
        self.uses_checksums.store(true, Ordering::Relaxed);
        Ok(started)
    }

    pub(super) async fn read(&self, key: &str) -> io::Result<FileStream> {
        let object = self.objects.get(&path(key)?).await.map_err(failed)?;
        Ok(object.into_stream().map_err(failed).boxed())
    }

    /// The objects directly in `folder`, which is empty or ends with a slash.
    pub(super) async fn list(&self, folder: &str, prefix: &str) -> io::Result<Vec<ListedFile>> {
        let start = format!("{folder}{prefix}");
        let mut found = Vec::new();
        let mut page_token = None;
        for _ in 0..MAX_PAGES {
            let options = PaginatedListOptions {
                page_token,
                ..PaginatedListOptions::default()
            };
            let page = self
                .pages
                .list_paginated(Some(&start), options)
                .await
                .map_err(failed)?;

            for object in page.result.objects {
                let key = object.location.to_string();
                let name = key.strip_prefix(folder);
                if let Some(name) =
                    name.filter(|name| name.starts_with(prefix) && !name.contains('/'))
                {
                    let version = format!("{} {}", object.size, object.last_modified);
                    let modified_ms = u64::try_from(object.last_modified.timestamp_millis());
                    found.push(ListedFile {
                        name: name.to_owned(),
                        size: object.size,
                        version,
                        modified_at: UnixMillis(modified_ms.unwrap_or(0)),
                        is_regular: true,
                    });
                }
            }

            if found.len() > MAX_LISTED {
                break;
            }
            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(found);
            }
        }
        Err(too_many())
    }

    pub(super) async fn delete(&self, key: &str) -> io::Result<()> {
        self.objects.delete(&path(key)?).await.map_err(failed)
    }
}

async fn next_part(content: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let mut part = Vec::new();
    content
        .take(UPLOAD_PART_BYTES as u64)
        .read_to_end(&mut part)
        .await?;
    Ok(part.into())
}

/// Uploads the first part. A part shorter than [`UPLOAD_PART_BYTES`] is the whole object; any other
/// starts a multipart upload, which is returned.
async fn start_upload(
    store: &dyn ObjectStore,
    path: &Path,
    part: Bytes,
) -> object_store::Result<UnfinishedUpload> {
    let mut unfinished = UnfinishedUpload(None);
    if part.len() < UPLOAD_PART_BYTES {
        store.put(path, part.into()).await?;
    } else {
        let upload = unfinished.0.insert(store.put_multipart(path).await?);
        upload.put_part(part.into()).await?;
    }
    Ok(unfinished)
}

/// Aborts an upload that failed or was canceled.
struct UnfinishedUpload(Option<Box<dyn MultipartUpload>>);

impl Drop for UnfinishedUpload {
    fn drop(&mut self) {
        if let (Some(mut upload), Ok(runtime)) =
            (self.0.take(), tokio::runtime::Handle::try_current())
        {
            runtime.spawn(async move {
                if let Err(error) = upload.abort().await {
                    tracing::warn!(error = %failed(error), "an incomplete upload could not be aborted");
                }
            });
        }
    }
}

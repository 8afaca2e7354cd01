//! A folder in S3, or in a store that speaks its protocol. The `AWS_` variables say where it is, and give the login.

use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path as ObjectPath;
use object_store::{BackoffConfig, ClientConfigKey, MultipartUpload, ObjectStore, ObjectStoreExt, RetryConfig};

pub const SCHEME: &str = "s3://";

/// S3 takes at most 10,000 parts, each but the last of at least 5 MiB. Some stores want them equal.
const PARTS_MAX: u64 = 10_000;
const PART_BYTES_MIN: u64 = 8 << 20;
/// The most that Amazon lists at once. Other stores would list more than a range needs.
const PAGE_FILES: usize = 1_000;
const CONCURRENT_PARTS: usize = 4;
const CONCURRENT_DOWNLOADS: usize = 16;
/// The library repeats a request after a lost connection or a server's error, and resumes a download.
const RETRY_TIME: Duration = Duration::from_secs(30);
const RETRIES_MAX: usize = 10;

pub struct Folder {
    store: AmazonS3,
    path: ObjectPath,
    /// Amazon's directory buckets list in any order, and refuse to begin after a name.
    has_sorted_listings: bool,
}

impl Folder {
    pub fn open(address: &str) -> Result<Self> {
        let rest = address.strip_prefix(SCHEME).unwrap_or_default();
        let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
        ensure!(!bucket.is_empty(), "an address in S3 is s3://BUCKET/FOLDER");
        // It is an error only if there is one already.
        #[expect(deprecated, reason = "one that resists quantum computers takes cmake, and minutes to build")]
        drop(rustls::crypto::ring::default_provider().install_default());
        // By default, all retries are over within two seconds.
        let backoff = BackoffConfig { init_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
        let retry = RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME };
        let mut builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
        // The default of 30 s counts a whole download. A store that has stalled is found by its silence.
        for (setting, time) in [(ClientConfigKey::Timeout, "1d"), (ClientConfigKey::ReadTimeout, "2m")] {
            if builder.get_config_value(&AmazonS3ConfigKey::Client(setting)).is_none_or(|it| it == "30s") {
                builder = builder.with_config(AmazonS3ConfigKey::Client(setting), time);
            }
        }
        // As in Amazon's own tools, an endpoint that says http:// is meant so.
        let is_plain = |name| std::env::var(name).is_ok_and(|url| url.starts_with("http://"));
        if ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT"].into_iter().any(is_plain) {
            builder = builder.with_allow_http(true);
        }
        Ok(Self {
            store: builder.build()?,
            path: ObjectPath::parse(path.trim_matches('/'))?,
            has_sorted_listings: !bucket.ends_with("--x-s3"),
        })
    }

    fn path_of(&self, name: &str) -> ObjectPath {
        self.path.clone().join(name)
    }

    /// Returns the size and name of each file between two names, and perhaps of others.
    pub async fn list(&self, after: Option<&str>, before: Option<&str>) -> Result<Vec<(u64, String)>> {
        let prefix = Some(format!("{}/", self.path)).filter(|it| it != "/");
        let offset = after.filter(|_| self.has_sorted_listings).map(|name| self.path_of(name).to_string());
        let mut options = PaginatedListOptions {
            offset,
            delimiter: Some("/".into()),
            max_keys: Some(PAGE_FILES),
            ..PaginatedListOptions::default()
        };
        let mut files = Vec::<(u64, String)>::new();
        loop {
            let page = self.store.list_paginated(prefix.as_deref(), options.clone()).await?;
            files.extend(
                page.result.objects.iter().filter_map(|it| Some((it.size, it.location.filename()?.to_owned()))),
            );
            let is_beyond = before.zip(files.last()).is_some_and(|(before, (_, last))| before <= last.as_str());
            if page.page_token.is_none() || is_beyond && files.is_sorted_by_key(|(_, name)| name) {
                return Ok(files);
            }
            options.page_token = page.page_token;
        }
    }

    /// Stores a file, which appears only once it is whole.
    pub async fn put(&self, name: &str, mut file: File) -> Result<()> {
        let len = file.metadata()?.len();
        let part_bytes = len.div_ceil(PARTS_MAX).max(PART_BYTES_MIN);
        let mut next_part = || {
            let mut part = Vec::new();
            Read::by_ref(&mut file).take(part_bytes).read_to_end(&mut part).map(|_| part)
        };
        if len <= part_bytes {
            self.store.put(&self.path_of(name), next_part()?.into()).await?;
            return Ok(());
        }
        let mut upload = self.store.put_multipart(&self.path_of(name)).await?;
        let sent = async {
            let parts = stream::iter(0..len.div_ceil(part_bytes)).map(|_| {
                let sending = next_part().map(|part| upload.put_part(part.into()));
                async { anyhow::Ok(sending?.await?) }
            });
            parts.buffer_unordered(CONCURRENT_PARTS).try_collect::<()>().await?;
            anyhow::Ok(upload.complete().await.map(drop)?)
        };
        let Err(error) = sent.await else { return Ok(()) };
        match upload.abort().await {
            Ok(()) => Err(error),
            Err(_) => {
                Err(error.context("the parts of an unfinished upload remain, until a lifecycle rule removes them"))
            }
        }
    }

    /// Downloads files into a directory.
    pub async fn get_all(&self, names: &[String], directory: &Path) -> Result<()> {
        let get = async |name: &String| {
            let (mut file, mut chunks) =
                (File::create(directory.join(name))?, self.store.get(&self.path_of(name)).await?.into_stream());
            while let Some(chunk) = chunks.try_next().await? {
                file.write_all(&chunk).context("TMPDIR cannot take it")?;
            }
            Ok(())
        };
        stream::iter(names).map(get).buffer_unordered(CONCURRENT_DOWNLOADS).try_collect().await
    }

    pub async fn delete(&self, names: Vec<String>) -> Result<()> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path_of(name))).collect();
        Ok(self.store.delete_stream(stream::iter(paths).boxed()).map_ok(drop).try_collect().await?)
    }
}

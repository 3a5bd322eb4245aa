//! Opens the directory or the S3 bucket that holds a backup.
//!
//! Invariants:
//! - A write is atomic, and durable when it returns.
//! - No service is asked for credentials unless the environment says so.

mod checked;
mod credentials;
mod http;

use std::fmt;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hstore_runtime::dynamic_settings::{BackupLocation, S3Location};
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::local::LocalFileSystem;
use object_store::prefix::PrefixStore;
use object_store::{ObjectStore, RetryConfig};

/// An error opening a backup's location.
#[derive(Debug, thiserror::Error)]
pub enum TargetError {
    /// The text is neither a path nor a valid URL.
    #[error("invalid backup location: {0}")]
    Invalid(String),
    /// The environment has no credentials for S3.
    #[error(
        "no credentials for S3; set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or \
         AWS_SHARED_CREDENTIALS_FILE, in the environment of hstore-server. To use the role of an \
         EC2 instance, set AWS_EC2_METADATA_DISABLED=false"
    )]
    NoCredentials,
    /// The directory, the bucket or the credentials file cannot be used.
    #[error("cannot open {name}: {reason}")]
    Unusable {
        /// The path or the URL.
        name: String,
        /// The cause.
        reason: String,
    },
}

impl TargetError {
    fn unusable(name: impl fmt::Display, reason: impl fmt::Display) -> TargetError {
        let name = name.to_string();
        let reason = reason.to_string();
        TargetError::Unusable { name, reason }
    }
}

/// Reads an environment variable.
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// An open backup location. Clones share the connections.
#[derive(Clone)]
pub struct Target {
    /// The path, or the URL without its parameters.
    name: String,
    directory: Option<PathBuf>,
    store: Arc<dyn ObjectStore>,
    fallback: Option<Arc<dyn ObjectStore>>,
}

impl Target {
    /// Opens an existing directory or an `s3://` URL. Reads files, but sends no request.
    pub fn open(location: &str) -> Result<Target, TargetError> {
        match BackupLocation::parse(location).map_err(TargetError::Invalid)? {
            BackupLocation::Directory(path) => open_directory(path),
            BackupLocation::S3(location) => open_bucket(location, &|name| std::env::var(name).ok()),
        }
    }

    /// Like [`Target::open`], but creates a missing directory.
    pub(crate) fn create(location: &str) -> Result<Target, TargetError> {
        if let Ok(BackupLocation::Directory(path)) = BackupLocation::parse(location) {
            create_private(&path).map_err(|error| {
                let remedy = match error.kind() {
                    std::io::ErrorKind::ReadOnlyFilesystem => {
                        "; use a volume, which a systemd unit must list in ReadWritePaths="
                    }
                    _ => "",
                };
                TargetError::unusable(location, format!("{error}{remedy}"))
            })?;
        }
        Target::open(location)
    }

    /// Returns the objects under the location.
    pub fn store(&self) -> &Arc<dyn ObjectStore> {
        &self.store
    }

    /// Returns a client of the same bucket that sends checksums and deletes objects one by one.
    /// Some services require one of these, and others reject checksums.
    pub(crate) fn fallback(&self) -> Option<&Arc<dyn ObjectStore>> {
        self.fallback.as_ref()
    }

    #[cfg(test)]
    pub(crate) fn from_store(store: Arc<dyn ObjectStore>) -> Target {
        Target {
            name: "archive".to_owned(),
            directory: None,
            store,
            fallback: None,
        }
    }

    /// Returns the directory, unless the location is a bucket.
    pub fn directory(&self) -> Option<&Path> {
        self.directory.as_deref()
    }

    /// Returns the full path or URL of an object.
    pub fn describe(&self, object: &object_store::path::Path) -> String {
        format!("{}/{object}", self.name.trim_end_matches('/'))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Target({})", self.name)
    }
}

/// Durably creates any missing directories of `path`, accessible only to their owner.
pub(crate) fn create_private(path: &Path) -> std::io::Result<()> {
    let missing = path.ancestors().take_while(|it| !it.exists()).count();
    if missing == 0 {
        return Ok(());
    }
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    let mut parents = path.ancestors().skip(1).take(missing);
    parents.try_for_each(|parent| std::fs::File::open(parent)?.sync_all())
}

fn open_directory(path: PathBuf) -> Result<Target, TargetError> {
    let name = path.display().to_string();
    std::fs::read_dir(&path).map_err(|error| TargetError::unusable(&name, error))?;
    let store = LocalFileSystem::new_with_prefix(&path);
    let store = store.map_err(|error| TargetError::unusable(&name, error))?;
    Ok(Target {
        name,
        directory: Some(path),
        store: Arc::new(store.with_fsync(true)),
        fallback: None,
    })
}

fn open_bucket(location: S3Location, variable: Environment<'_>) -> Result<Target, TargetError> {
    let name = format!("s3://{}/{}", location.bucket, location.prefix);
    // A value from a Secret often ends with a line break.
    let variable = &|name: &str| {
        variable(name)
            .map(|it| it.trim().to_owned())
            .filter(|it| !it.is_empty())
    };
    for name in ["AWS_REGION", "AWS_DEFAULT_REGION"] {
        let is_invalid = |it: char| !it.is_ascii_alphanumeric() && !"-._:".contains(it);
        if variable(name).is_some_and(|it| it.contains(is_invalid)) {
            return Err(TargetError::unusable(name, "use a name such as us-east-1"));
        }
    }
    let either = |first, second| variable(first).or_else(|| variable(second));
    let style = "AWS_VIRTUAL_HOSTED_STYLE_REQUEST";
    let is_virtual = variable(style).map_or(Ok(false), |it| it.to_lowercase().parse());
    let is_virtual = is_virtual.map_err(|_| TargetError::unusable(style, "use true or false"))?;
    let mut builder = credentials::builder(variable)?
        .with_virtual_hosted_style_request(is_virtual)
        .with_bucket_name(&location.bucket)
        .with_http_connector(http::Connector)
        .with_retry(retry());
    let region = location.region;
    if let Some(region) = region.or_else(|| either("AWS_REGION", "AWS_DEFAULT_REGION")) {
        builder = builder.with_region(region);
    }
    let own =
        either("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL").or_else(|| variable("AWS_ENDPOINT"));
    // A cluster setting must not send the credentials elsewhere than their owner has specified.
    if let (Some(own), Some(given)) = (&own, &location.endpoint)
        && own.trim_end_matches('/') != given.trim_end_matches('/')
    {
        let reason = "its endpoint differs from AWS_ENDPOINT_URL; remove one of them";
        return Err(TargetError::unusable(name, reason));
    }
    if let Some(mut endpoint) = own.or(location.endpoint) {
        if is_virtual {
            endpoint = virtual_host(&endpoint, &location.bucket).ok_or_else(|| {
                TargetError::unusable(&name, "virtual-hosted addressing needs a host name")
            })?;
        }
        // The request signer panics on a URL that it cannot parse.
        if !http::is_endpoint(&endpoint) {
            let reason =
                "the endpoint must have the form https://HOST[:PORT] or http://HOST[:PORT]";
            return Err(TargetError::unusable(name, reason));
        }
        builder = builder.with_endpoint(endpoint);
    }
    let build = |builder: AmazonS3Builder| -> Result<Arc<dyn ObjectStore>, TargetError> {
        let store = builder.build();
        let store = store.map_err(|error| TargetError::unusable(&name, error))?;
        Ok(Arc::new(PrefixStore::new(store, location.prefix.clone())))
    };
    let fallback = builder.clone().with_checksum_algorithm(Checksum::SHA256);
    Ok(Target {
        store: build(builder)?,
        fallback: Some(build(fallback.with_disable_bulk_delete(true))?),
        directory: None,
        name,
    })
}

fn retry() -> RetryConfig {
    RetryConfig {
        max_retries: 2,
        retry_timeout: Duration::from_secs(10),
        ..RetryConfig::default()
    }
}

/// Puts the bucket's name before the host of an endpoint, unless that is an IP address.
fn virtual_host(endpoint: &str, bucket: &str) -> Option<String> {
    let uri: ::http::Uri = endpoint.parse().ok()?;
    let is_name = uri
        .host()?
        .trim_matches(['[', ']'])
        .parse::<std::net::IpAddr>()
        .is_err();
    is_name.then(|| {
        endpoint
            .trim_end_matches('/')
            .replacen("://", &format!("://{bucket}."), 1)
    })
}

#[cfg(test)]
mod role_tests;

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const URL: &str = "s3://bucket/prefix";

    pub(crate) fn open(url: &str, endpoint: &str, has_keys: bool) -> Result<Target, TargetError> {
        let Ok(BackupLocation::S3(location)) = BackupLocation::parse(url) else {
            panic!("the URL is valid");
        };
        open_bucket(location, &|name| match name {
            "AWS_ENDPOINT_URL" => Some(endpoint.to_owned()),
            "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" if has_keys => Some("key".to_owned()),
            _ => None,
        })
    }

    #[test]
    fn bucket_needs_credentials_and_a_valid_endpoint() {
        let target = open(URL, "http://127.0.0.1:1", true).unwrap();
        assert_eq!(target.describe(&"a/b".into()), "s3://bucket/prefix/a/b");
        let error = open(URL, "http://127.0.0.1:1", false).unwrap_err();
        assert!(matches!(error, TargetError::NoCredentials), "{error}");
        for endpoint in ["127.0.0.1:1", "http://127.0.0.1:x", "http://a:b@127.0.0.1"] {
            let error = open(URL, endpoint, true).unwrap_err().to_string();
            assert!(error.contains("must have the form"), "{error}");
        }
    }

    #[test]
    fn url_cannot_override_the_endpoint_of_the_environment() {
        let url = format!("{URL}?endpoint=http://127.0.0.1:1");
        open(&url, "http://127.0.0.1:1/", true).unwrap();
        let error = open(&url, "http://127.0.0.1:2", true).unwrap_err();
        assert!(error.to_string().contains("differs"), "{error}");
    }
}

//! Parses the location of a continuous backup: a directory or an S3 URL.
//!
//! Invariant: a location cannot hold credentials, and an error never repeats the rejected text.

use std::path::PathBuf;

const S3_SYNTAX: &str = "use s3://BUCKET/PREFIX, optionally with ?endpoint=URL&region=REGION";

/// Where a continuous backup is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupLocation {
    /// A directory.
    Directory(PathBuf),
    /// A bucket of S3 or a compatible service.
    S3(S3Location),
}

/// The parts of an `s3://` URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct S3Location {
    /// The bucket's name.
    pub bucket: String,
    /// The path inside the bucket, which may be empty.
    pub prefix: String,
    /// The service's URL, if it is given.
    pub endpoint: Option<String>,
    /// The region, if it is given.
    pub region: Option<String>,
}

impl BackupLocation {
    /// Parses a path or an `s3://` URL. The error describes the valid values.
    pub fn parse(text: &str) -> Result<BackupLocation, String> {
        if let Some(rest) = text.strip_prefix("s3://") {
            return parse_s3(rest).map(BackupLocation::S3);
        }
        if text.is_empty() || text.contains("://") || text.contains(char::is_control) {
            return Err("use a directory or s3://BUCKET/PREFIX".to_owned());
        }
        Ok(BackupLocation::Directory(text.into()))
    }
}

fn parse_s3(text: &str) -> Result<S3Location, String> {
    if text.contains('@') {
        return Err(
            "credentials do not belong in the URL; set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE, in the environment"
                .to_owned(),
        );
    }
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let path = path.trim_end_matches('/');
    if !path.split('/').all(is_name) {
        return Err(format!(
            "{S3_SYNTAX}; names may contain letters, digits, '.', '_' and '-'"
        ));
    }
    let (bucket, prefix) = path.split_once('/').unwrap_or((path, ""));
    let mut location = S3Location {
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        ..S3Location::default()
    };
    for parameter in query.split_terminator('&') {
        match parameter.split_once('=') {
            Some(("endpoint", url)) if is_endpoint(url) => location.endpoint = Some(url.into()),
            Some(("region", region)) if is_name(region) => location.region = Some(region.into()),
            _ => return Err(S3_SYNTAX.to_owned()),
        }
    }
    Ok(location)
}

fn is_name(text: &str) -> bool {
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || "._-".contains(char);
    !matches!(text, "" | "." | "..") && text.chars().all(is_allowed)
}

fn is_endpoint(url: &str) -> bool {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    let is_allowed = |char: char| char.is_ascii_alphanumeric() || "._-:/[]".contains(char);
    rest.is_some_and(|rest| !rest.is_empty() && rest.chars().all(is_allowed))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_split_into_its_parts() {
        let url = "s3://b/x/y/?region=r-1&endpoint=http://127.0.0.1:9";
        let expected = S3Location {
            bucket: "b".into(),
            prefix: "x/y".into(),
            endpoint: Some("http://127.0.0.1:9".into()),
            region: Some("r-1".into()),
        };
        assert_eq!(BackupLocation::parse(url), Ok(BackupLocation::S3(expected)));
    }

    #[test]
    fn invalid_locations_are_rejected_without_repeating_them() {
        for text in [
            "",
            "s3://",
            "s3://b//x",
            "s3://b/../x",
            "s3://id:hunter2@b",
            "s3://b?secret=hunter2",
            "s3://b?endpoint=hunter2",
            "s3://b?endpoint=http://id:hunter2@h",
            "gs://id:hunter2@b",
        ] {
            let error = BackupLocation::parse(text).expect_err(text);
            assert!(!error.contains("hunter2"), "{error}");
        }
    }
}

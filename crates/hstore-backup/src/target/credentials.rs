//! Selects the source of the S3 credentials that the environment names.
//!
//! Invariant: without a complete source, no client is built. `object_store` would ask the instance
//! metadata service.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read};
use std::sync::Arc;

use hstore_term::decode::Decoder;
use object_store::StaticCredentialProvider;
use object_store::aws::AwsCredential;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};

use super::checked::{CheckedRole, INVALID_KEYS, has_valid_keys};
use super::{Environment, TargetError, http};

/// Only this much of a credentials file is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The variables of each source of a role: a web identity, an ECS task, and an EKS pod identity.
const ROLES: [&[(&str, Key)]; 3] = [
    &[
        ("AWS_WEB_IDENTITY_TOKEN_FILE", Key::WebIdentityTokenFile),
        ("AWS_ROLE_ARN", Key::RoleArn),
    ],
    &[(
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
        Key::ContainerCredentialsRelativeUri,
    )],
    &[
        (
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            Key::ContainerCredentialsFullUri,
        ),
        (
            "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
            Key::ContainerAuthorizationTokenFile,
        ),
    ],
];

pub(super) fn builder(variable: Environment<'_>) -> Result<AmazonS3Builder, TargetError> {
    let credential = match (keys(variable), variable("AWS_SHARED_CREDENTIALS_FILE")) {
        (Some(credential), _) => credential,
        (None, Some(path)) => {
            let text = read_file(&path).map_err(|error| TargetError::unusable(&path, error))?;
            let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
            parse_file(&text, &profile).ok_or_else(|| {
                let keys = "aws_access_key_id and aws_secret_access_key";
                TargetError::unusable(path, format!("add {keys} to its section [{profile}]"))
            })?
        }
        (None, None) => return with_checked_role(variable),
    };
    if !has_valid_keys(&credential) {
        return Err(TargetError::unusable("the S3 credentials", INVALID_KEYS));
    }
    Ok(
        AmazonS3Builder::new()
            .with_credentials(Arc::new(StaticCredentialProvider::new(credential))),
    )
}

fn with_checked_role(variable: Environment<'_>) -> Result<AmazonS3Builder, TargetError> {
    for (name, base) in [
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", ""),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "http://host"),
    ] {
        if variable(name).is_some_and(|url| !http::is_endpoint(&format!("{base}{url}"))) {
            return Err(TargetError::unusable(name, "it is not a valid URL"));
        }
    }
    let role = with_role(variable).ok_or(TargetError::NoCredentials)?;
    if !role
        .get_config_value(&Key::StsEndpoint)
        .is_some_and(|it| http::is_endpoint(&it))
    {
        return Err(TargetError::unusable(
            "AWS_ENDPOINT_URL_STS",
            "set it to a valid URL",
        ));
    }
    // Only a client can create the provider.
    let client = role
        .with_bucket_name("unused")
        .with_http_connector(http::Connector)
        .with_retry(super::retry())
        .build()
        .map_err(|error| TargetError::unusable("the S3 credentials", error))?;
    Ok(
        AmazonS3Builder::new().with_credentials(Arc::new(CheckedRole {
            provider: Arc::clone(client.credentials()),
            token_file: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        })),
    )
}

fn with_role(variable: Environment<'_>) -> Option<AmazonS3Builder> {
    // The region in the cluster's setting must not choose the host that receives the token.
    let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
    let sts = variable("AWS_ENDPOINT_URL_STS").unwrap_or_else(|| {
        format!(
            "https://sts.{}.amazonaws.com",
            region.as_deref().unwrap_or("us-east-1")
        )
    });
    let mut base = AmazonS3Builder::new().with_config(Key::StsEndpoint, sts);
    for (name, key) in [
        ("AWS_ROLE_SESSION_NAME", Key::RoleSessionName),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", Key::MetadataEndpoint),
    ] {
        if let Some(value) = variable(name) {
            base = base.with_config(key, value.trim_end_matches('/'));
        }
    }
    let role = ROLES.iter().find_map(|source| {
        source
            .iter()
            .try_fold(base.clone(), |builder, (name, key)| {
                Some(builder.with_config(*key, variable(name)?))
            })
    });
    let asks_instance =
        variable("AWS_EC2_METADATA_DISABLED").is_some_and(|it| it.eq_ignore_ascii_case("false"));
    role.or(asks_instance.then_some(base))
}

fn read_file(path: &str) -> io::Result<String> {
    io::read_to_string(Decoder::new(File::open(path)?).take(FILE_BYTES_MAX))
}

fn keys(value: Environment<'_>) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: value("AWS_ACCESS_KEY_ID")?,
        secret_key: value("AWS_SECRET_ACCESS_KEY")?,
        token: value("AWS_SESSION_TOKEN"),
    })
}

/// Parses one profile of a file in the format of `~/.aws/credentials`.
fn parse_file(text: &str, profile: &str) -> Option<AwsCredential> {
    let header = format!("[{profile}]");
    let lines = text.lines().map(str::trim);
    let section = lines.skip_while(|line| *line != header).skip(1);
    let values: BTreeMap<String, &str> = section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='))
        .map(|(key, value)| (key.trim().to_ascii_uppercase(), value.trim()))
        .collect();
    keys(&|name| values.get(name).map(ToString::to_string))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_selected_profile_is_read() {
        let text = "[a]\naws_access_key_id = 1\n[b]\naws_access_key_id=2\n\
                    aws_secret_access_key = x=y\n[c]\naws_session_token = 3\n";
        let credential = parse_file(text, "b").unwrap();
        assert_eq!((&*credential.key_id, &*credential.secret_key), ("2", "x=y"));
        assert_eq!(credential.token, None);
        assert!(parse_file(text, "a").is_none());
        assert!(parse_file(text, "default").is_none());
    }

    #[test]
    fn files_saved_by_windows_editors_are_read() {
        let text = "\u{feff}[default]\r\naws_access_key_id = 1\r\naws_secret_access_key = 2\r\n";
        let utf_16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for bytes in [text.as_bytes(), &utf_16] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            let text = read_file(file.path().to_str().unwrap()).unwrap();
            let credential = parse_file(&text, "default").unwrap();
            assert_eq!((&*credential.key_id, &*credential.secret_key), ("1", "2"));
        }
    }
}

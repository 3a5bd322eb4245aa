//! Roles and addressing styles, against one local mock of all services.

use std::sync::Mutex;

use object_store::ObjectStoreExt as _;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use super::*;

const JSON: &str = r#"{"AccessKeyId":"ROLE","SecretAccessKey":"s","Token":"t","Expiration":"2999-01-01T00:00:00Z"}"#;
const XML: &str = "<R><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>ROLE</AccessKeyId>\
    <SecretAccessKey>s</SecretAccessKey><SessionToken>t</SessionToken>\
    <Expiration>2999-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></R>";

async fn serve(listener: TcpListener, requests: Arc<Mutex<String>>) {
    while let Ok((stream, _peer)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        requests.lock().unwrap().push_str(&head);
        let (status, body) = match head.split([' ', '?']).nth(1).unwrap() {
            "/sts" if head.contains("denied") => (403, ""),
            "/sts" => (200, XML),
            "/broken" => (200, &*JSON.replace("ROLE", "RO\\nLE")),
            "/pod" | "/latest/meta-data/iam/security-credentials/name" => (200, JSON),
            _ => (200, "name"),
        };
        let response = format!("HTTP/1.1 {status} -\r\netag: e\r\nconnection: close\r\n\r\n{body}");
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

/// Writes an object with the given variables, and returns the requests or the error.
async fn write_with(variables: &str) -> Result<String, String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let requests = Arc::default();
    let token = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&token, "secret-token").unwrap();
    let all = format!("{variables} ENDPOINT_URL=$url ENDPOINT_URL_STS=$url/sts EC2_METADATA_SERVICE_ENDPOINT=$url/")
        .replace("$url", &format!("http://{}", listener.local_addr().unwrap()))
        .replace("$file", token.path().to_str().unwrap());
    tokio::spawn(serve(listener, Arc::clone(&requests)));
    let variable = |name: &str| {
        all.split(' ')
            .find_map(|it| Some(it.strip_prefix(&name[4..])?.strip_prefix('=')?.to_owned()))
    };
    let location = S3Location {
        bucket: "bucket".to_owned(),
        ..S3Location::default()
    };
    let target = open_bucket(location, &variable).map_err(|it| it.to_string())?;
    target
        .store()
        .put(&"object".into(), "".into())
        .await
        .map_err(|it| it.to_string())?;
    Ok(requests.lock().unwrap().clone())
}

#[tokio::test]
async fn role_comes_only_from_the_service_that_the_environment_names() {
    for (variables, first) in [
        ("WEB_IDENTITY_TOKEN_FILE=$file ROLE_ARN=arn", "POST /sts?"),
        (
            "CONTAINER_CREDENTIALS_FULL_URI=$url/pod CONTAINER_AUTHORIZATION_TOKEN_FILE=$file",
            "GET /pod ",
        ),
        ("EC2_METADATA_DISABLED=false", "PUT /latest/api/token "),
    ] {
        let requests = write_with(variables).await.unwrap();
        assert!(
            requests.starts_with(first) && requests.contains("Credential=ROLE/"),
            "{requests}"
        );
    }
    for incomplete in [
        "",
        "ROLE_ARN=arn",
        "CONTAINER_CREDENTIALS_FULL_URI=$url/pod",
        "EC2_METADATA_DISABLED=true",
    ] {
        assert!(
            write_with(incomplete)
                .await
                .unwrap_err()
                .starts_with("no credentials")
        );
    }
}

#[tokio::test]
async fn refusal_of_a_role_does_not_reveal_the_token() {
    let error = write_with("WEB_IDENTITY_TOKEN_FILE=$file ROLE_ARN=denied")
        .await
        .unwrap_err();
    assert!(
        error.contains("403") && !error.contains("secret-token"),
        "{error}"
    );
}

#[tokio::test]
async fn text_that_is_invalid_in_a_request_is_an_error() {
    let pod = "CONTAINER_CREDENTIALS_FULL_URI=$url/pod CONTAINER_AUTHORIZATION_TOKEN_FILE=$file";
    assert!(
        write_with(&format!("REGION=eu\n {pod}"))
            .await
            .unwrap()
            .contains("/eu/s3/")
    );
    for (variable, cause) in [
        ("REGION=e\nu", "AWS_REGION"),
        (
            "CONTAINER_AUTHORIZATION_TOKEN_FILE=Cargo.toml",
            "line break",
        ),
        (
            "CONTAINER_CREDENTIALS_FULL_URI=$url/broken",
            "invalid characters",
        ),
        ("CONTAINER_CREDENTIALS_FULL_URI=$url/a\nb", "valid URL"),
        ("ENDPOINT_URL_STS=$url/a\nb", "valid URL"),
        ("VIRTUAL_HOSTED_STYLE_REQUEST=1", "true or false"),
    ] {
        let error = write_with(&format!("{variable} {pod}")).await.unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn virtual_host_has_the_bucket_before_a_host_name() {
    assert_eq!(
        virtual_host("https://s3.test:9000/", "b").unwrap(),
        "https://b.s3.test:9000"
    );
    assert_eq!(
        ["http://127.0.0.1:1", "http://[::1]"].map(|it| virtual_host(it, "b")),
        [None, None]
    );
}

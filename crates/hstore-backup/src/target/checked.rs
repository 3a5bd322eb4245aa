//! Checks the text that becomes a header, because `object_store` panics on an invalid one.

use std::sync::Arc;

use futures::future::BoxFuture;
use object_store::CredentialProvider;
use object_store::aws::{AwsCredential, AwsCredentialProvider};

pub(super) const INVALID_KEYS: &str = "the key ID or the session token contains invalid characters";

pub(super) fn has_valid_keys(credential: &AwsCredential) -> bool {
    let mut texts = credential.token.iter().chain([&credential.key_id]);
    texts.all(|text| text.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The provider of a role. Its token file and its credentials change while the node runs.
#[derive(Debug)]
pub(super) struct CheckedRole {
    pub(super) provider: AwsCredentialProvider,
    pub(super) token_file: Option<String>,
}

impl CheckedRole {
    async fn get(&self) -> Result<Arc<AwsCredential>, String> {
        if let Some(path) = &self.token_file
            && std::fs::read(path).is_ok_and(|token| token.iter().any(u8::is_ascii_control))
        {
            return Err(format!("remove the line break from {path}"));
        }
        let credential = self
            .provider
            .get_credential()
            .await
            .map_err(|it| it.to_string())?;
        Some(credential)
            .filter(|it| has_valid_keys(it))
            .ok_or_else(|| INVALID_KEYS.to_owned())
    }
}

impl CredentialProvider for CheckedRole {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(
        &'a self,
    ) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>> {
        Box::pin(async {
            self.get()
                .await
                .map_err(|reason| object_store::Error::Generic {
                    store: "S3",
                    source: format!("cannot get the role's credentials: {reason}").into(),
                })
        })
    }
}

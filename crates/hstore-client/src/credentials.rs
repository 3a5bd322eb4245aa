//! User credentials and the cached auth token.
//!
//! Invariants:
//! - `Debug` output contains neither the password nor the token.
//! - A token is requested when a call first needs one, and again when a node rejects it. Concurrent
//!   calls share one request.

use std::fmt;
use std::sync::Arc;

use hstore_core::error::ErrorCode;
use hstore_proto::etcdserverpb::AuthenticateRequest;
use hstore_proto::etcdserverpb::auth_client::AuthClient;
use hstore_proto::status;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::Channel;
use tonic::{Request, Status};

/// A user name and password.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    name: Arc<str>,
    password: Arc<str>,
}

impl Credentials {
    /// Creates credentials for the user `name`.
    pub fn new(name: &str, password: &str) -> Credentials {
        Credentials {
            name: name.into(),
            password: password.into(),
        }
    }

    /// Returns the user name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Logs in, with the metadata of `envelope`. Returns `None` if authentication is disabled.
    pub(crate) async fn log_in(
        &self,
        channel: &Channel,
        envelope: Request<()>,
    ) -> Result<Option<MetadataValue<Ascii>>, Status> {
        let request = envelope.map(|()| AuthenticateRequest {
            name: self.name.to_string(),
            password: self.password.to_string(),
        });
        let token = match AuthClient::new(channel.clone()).authenticate(request).await {
            Ok(response) => response.into_inner().token,
            Err(error) if status::read(&error).code == ErrorCode::AuthNotEnabled => {
                return Ok(None);
            }
            Err(error) => return Err(error),
        };
        let mut token: MetadataValue<Ascii> = token.parse().map_err(|_not_ascii| {
            status::failure(
                ErrorCode::Internal,
                "the server returned a malformed auth token",
            )
        })?;
        token.set_sensitive(true);
        Ok(Some(token))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

#[derive(Clone, Default)]
pub(crate) enum TokenState {
    /// No token has been requested yet, or a node rejected the last one.
    #[default]
    Missing,
    /// Authentication is disabled.
    Unneeded,
    Cached(MetadataValue<Ascii>),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debug_output_omits_password() {
        let output = format!("{:?}", Credentials::new("alice", "hunter2"));
        assert!(
            output.contains("alice") && !output.contains("hunter2"),
            "{output}"
        );
    }
}

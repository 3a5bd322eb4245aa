//! Reads the sources of a node's load.

use hstore_proto::hstore::v1::load_client::LoadClient;
use hstore_proto::hstore::v1::{GetLoadRequest, LoadReport};

use crate::client::{Client, rpc};
use crate::error::Error;
use crate::retry::Kind;

impl Client {
    /// Returns the responding node's heaviest users, clients and key prefixes. This needs the root
    /// role. Use [`Client::only`] to select the node.
    pub async fn load(&self) -> Result<LoadReport, Error> {
        rpc!(self, Kind::Read, LoadClient::get_load(GetLoadRequest {}))
    }
}

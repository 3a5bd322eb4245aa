//! Turns the SRV records of `--discovery-srv` into `--initial-cluster`. The server queries them.

use crate::input::{Options, Value};
use crate::{Error, cluster};

impl Options {
    /// Returns the names of the SRV records to query, each with whether its targets use TLS.
    pub fn srv_names(&self) -> Option<[(String, bool); 2]> {
        let domain = self
            .text("discovery-srv")
            .filter(|_| self.get("initial-cluster").is_none())?;
        let suffix = self
            .text("discovery-srv-name")
            .map(|name| format!("-{name}"));
        let suffix = suffix.unwrap_or_default();
        Some(
            [("-ssl", true), ("", false)]
                .map(|(ssl, is_tls)| (format!("_etcd-server{ssl}{suffix}._tcp.{domain}"), is_tls)),
        )
    }

    /// Returns the peer URL by which this member finds itself in the records.
    pub fn advertised_peer_url(&self) -> Result<String, Error> {
        match self.get("initial-advertise-peer-urls") {
            Some(value) => Ok(cluster::urls(value)?[0].to_string()),
            None => Ok("http://localhost:2380".to_owned()),
        }
    }

    /// Lists the members with these peer URLs. DNS has no member names, so each of the `others` is
    /// named by its URL.
    pub fn set_discovered(&mut self, own: &str, others: &[String]) {
        let mut members = vec![format!("{}={own}", self.name())];
        members.extend(others.iter().map(|url| format!("{url}={url}")));
        if let Some(flag) = self.values.remove("discovery-srv") {
            let text = members.join(",");
            self.values
                .insert("initial-cluster", Value { text, ..flag });
        }
    }

    /// Keeps a member whose list has not been discovered from founding a cluster alone.
    pub(crate) fn check_discovery(&self) -> Result<(), Error> {
        match (self.get("discovery-srv"), self.get("initial-cluster")) {
            (None, _) => Ok(()),
            (Some(srv), None) => Err(srv.invalid("its records have not been resolved")),
            (Some(srv), Some(list)) => Err(srv.invalid(format!(
                "{} also lists the members; remove one of them",
                list.origin
            ))),
        }
    }
}

//! Finds the members of etcd's `--discovery-srv` in DNS.
//!
//! Invariant: a target that does not resolve is still a member. Otherwise the first member to get
//! its address record would found a cluster alone.

use std::time::Duration;

use crate::discovery::{resolve, service_hosts};
use futures::future::join_all;
use hstore_core::peer_url::{host_port, uses_tls, with_scheme};
use hstore_etcd_flags::Options;
use hstore_term::{CommandError, command_error};
use tokio::time::timeout;

/// The time by which DNS may delay a member with data, which needs the list only after a restore.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(2);

/// Adds the members to `options`. If the member has data, a failure is returned as a warning.
pub(crate) fn discover(
    options: &mut Options,
    is_member: bool,
) -> Result<Option<String>, CommandError> {
    // The translation reports an invalid URL.
    let (Some(names), Ok(own)) = (options.srv_names(), options.advertised_peer_url()) else {
        return Ok(None);
    };
    let time_limit = if is_member {
        MEMBER_TIMEOUT
    } else {
        Duration::MAX
    };
    let found = crate::execute(async {
        let found = timeout(time_limit, members(names, &own)).await;
        found.map_err(|_| command_error!(Timeout, "DNS does not respond"))?
    });
    match found {
        Ok((own, others)) => options.set_discovered(&own, &others),
        Err(error) if is_member => return Ok(Some(format!("--discovery-srv is ignored: {error}"))),
        Err(error) => return Err(error),
    }
    Ok(None)
}

/// Returns the listed URL of the member that advertises `own`, and those of the others.
async fn members(
    mut names: [(String, bool); 2],
    own: &str,
) -> Result<(String, Vec<String>), CommandError> {
    // A target that is in both records gets this member's scheme.
    names.sort_by_key(|(_, is_tls)| uses_tls(own) != Some(*is_tls));
    let results = join_all(names.iter().map(|(name, _)| service_hosts(name))).await;
    let mut urls: Vec<String> = Vec::new();
    for ((_, is_tls), result) in names.iter().zip(results) {
        if let Err(error) = &result
            && urls.is_empty()
        {
            return Err(
                command_error!(InvalidConfig, "cannot discover the members: {error}")
                    .hint("create an SRV record for each member, or use --initial-cluster"),
            );
        }
        for host in result.unwrap_or_default() {
            if urls.iter().all(|url| host_port(url) != host) {
                urls.push(with_scheme(&host, *is_tls));
            }
        }
    }
    urls.sort();
    let Some(position) = position_of(own, &urls).await else {
        return Err(command_error!(
            InvalidConfig,
            "the SRV records list {}, but not this member's {own}",
            urls.join(", ")
        )
        .hint("add its record, or correct --initial-advertise-peer-urls"));
    };
    Ok((urls.remove(position), urls))
}

/// Finds the URL that equals `own`, or else has the same socket address.
async fn position_of(own: &str, urls: &[String]) -> Option<usize> {
    if let Some(position) = urls.iter().position(|url| url == own) {
        return Some(position);
    }
    let own = resolve(host_port(own), 0).await.ok()?;
    let listed = join_all(urls.iter().map(|url| resolve(host_port(url), 0))).await;
    listed.iter().position(|candidates| {
        let mut candidates = candidates.iter().flatten();
        candidates.any(|it| own.iter().any(|own| own.address == it.address))
    })
}

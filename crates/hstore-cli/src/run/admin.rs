//! The administrative commands `member`, `leader`, `alarm`, `hash` and `compact`.

use futures::future::join_all;
use hstore_client::MemberRef;
use hstore_client::dns::await_lookup;
use hstore_client::v1::{MemberStatus, Role, SettingChange};
use hstore_client::{Client, Error, ErrorCode, KeyRange, Read, Revision};
use hstore_term::output::eprint_line;
use hstore_term::prompt::Scope;
use tokio::time::{Duration, Instant, sleep};

use crate::args::{self, Alarm, Leader};
use crate::failure::Failure;
use crate::render;
use crate::report::{Data, Hash, HashRow};
use crate::run::Context;

/// Delay between hash requests to a lagging member.
const CATCH_UP_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum wait for a member to apply the revision being hashed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn member(context: &Context, command: &args::Member) -> Result<Data, Failure> {
    let client = &context.client;
    let members = match command {
        args::Member::List => client.members().await?,
        args::Member::Add { address, learner } => {
            let (id, _) = context.cluster().await?;
            let added = client.add_member(address, *learner).await?;
            eprint_line(format_args!(
                "start the member with: hstore-server join --peer-listen {} --cluster {id}",
                address.split(',').next().unwrap_or_default()
            ));
            vec![added]
        }
        args::Member::Promote { node } => {
            let id = resolve(client, node).await?;
            client.promote_member(id).await?
        }
        args::Member::Demote { node } => {
            let change = SettingChange {
                key: "type".to_owned(),
                node_id: resolve(client, node).await?,
                value: Some("learner".to_owned()),
            };
            client.change_settings(None, vec![change]).await?;
            client.members().await?
        }
        args::Member::Update { node, peer } => {
            let id = resolve(client, node).await?;
            client.update_member(id, peer).await?
        }
        args::Member::Remove { node, yes } => {
            let (_, cluster) = context.cluster().await?;
            let id = resolve(client, node).await?;
            let question = async { Ok(Some(format!("Permanently remove {node} from {cluster}?"))) };
            context
                .require_consent(Scope::Named, *yes, question)
                .await?;
            client.remove_member(id).await?
        }
    };
    Ok(Data::Members(members))
}

pub(super) async fn leader(context: &Context, command: Option<&Leader>) -> Result<Data, Failure> {
    let client = &context.client;
    let Some(Leader::Transfer { node }) = command else {
        let cluster = client.describe().await?;
        let is_leader = |member: &&MemberStatus| member.reachable && member.role() == Role::Leader;
        let Some(leader) = cluster.members.iter().find(is_leader) else {
            let message = "the cluster has no leader";
            return Err(Failure::with_code(ErrorCode::NoQuorum, message));
        };
        let member = leader.member.clone().unwrap_or_default();
        return Ok(Data::ClusterLeader {
            node: member.node_id,
            name: member.name,
        });
    };
    let target = match node {
        Some(node) => Some(resolve(client, node).await?),
        None => None,
    };
    let leader = client.transfer_leader(target).await?;
    let members = client.members().await?;
    let name = members.into_iter().find(|member| member.id == leader);
    Ok(Data::ClusterLeader {
        node: leader,
        name: name.map(|member| member.name).unwrap_or_default(),
    })
}

pub(super) async fn alarm(context: &Context, command: &Alarm) -> Result<Data, Failure> {
    let active = context.client.alarms().await?;
    if matches!(command, Alarm::List) {
        return Ok(Data::Alarms(active));
    }
    let mut cleared = Vec::new();
    for alarm in active {
        cleared.extend(context.client.disarm(alarm).await?);
    }
    Ok(Data::Alarms(cleared))
}

pub(super) async fn compact(context: &Context, args: &args::Compact) -> Result<Data, Failure> {
    let target = match args.revision {
        Some(revision) => super::past::to_compact(context, revision).await?,
        None => current_revision(&context.client).await?,
    };
    let question = async {
        Ok(Some(format!(
            "Discard the history of all keys before rev {target} in {}? Earlier changes can then \
             no longer be read or undone.",
            context.cluster().await?.1
        )))
    };
    let scope = match args.revision {
        None if !args.erase => Scope::Unnamed,
        _ => Scope::Named,
    };
    context.require_consent(scope, args.yes, question).await?;
    let compacted = if args.wait {
        context.client.compact_and_wait(target).await
    } else {
        context.client.compact(target).await
    };
    match compacted {
        // The store is already compacted up to the current revision.
        Err(error) if args.revision.is_none() && error.code() == ErrorCode::Compacted => {}
        // An erasure is repeated until it has covered every member.
        Err(error) if args.erase && error.code() == ErrorCode::Compacted => {}
        result => result.map(drop)?,
    }
    if args.erase {
        if args.revision.is_some() && target < current_revision(&context.client).await? {
            let note = format!("the values that were current at rev {target} or later are kept");
            crate::render::note(context.view.format, &note);
        }
        return super::erase::run(context, target).await;
    }
    Ok(Data::Compacted { revision: target.0 })
}

/// Fetches every member's hash at one revision, and fails if any differ or are missing.
pub(super) async fn hash(context: &Context, args: &args::Hash) -> Result<Data, Failure> {
    let target = match args.rev {
        Some(revision) => super::past::revision(context, revision).await?,
        None => current_revision(&context.client).await?,
    };
    let members = context.client.started_members().await?;
    let rows = join_all(
        members
            .iter()
            .map(|member| hash_row(&context.client, member, target)),
    )
    .await;
    // Hashes are comparable only if they cover the same history.
    let hashes = || rows.iter().filter_map(|row| row.hash);
    let differ = hashes().any(|a| hashes().any(|b| a.compacted == b.compacted && a != b));
    let failure = if differ {
        Failure::with_code(ErrorCode::DataCorrupt, "the members' hashes differ")
    } else if rows.iter().any(|row| row.hash.is_none()) {
        Failure::with_code(ErrorCode::Partial, "some members did not return a hash")
    } else {
        return Ok(Data::Hashes(rows));
    };
    render::print(context.view, &Data::Hashes(rows))?;
    Err(failure)
}

async fn hash_row(client: &Client, member: &MemberRef, revision: Revision) -> HashRow {
    let result = fetch_hash(client, member, revision).await;
    let problem = result.as_ref().err().map(ToString::to_string);
    HashRow {
        node: member.node.unwrap_or_default().0,
        name: member.name.clone(),
        revision: revision.0,
        hash: result.ok(),
        problem: problem.unwrap_or_default(),
    }
}

async fn fetch_hash(
    client: &Client,
    member: &MemberRef,
    revision: Revision,
) -> Result<Hash, Error> {
    await_lookup(&member.addresses).await;
    let client = client.only_member(member)?;
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    loop {
        match client.hash(revision).await {
            Err(error)
                if error.code() == ErrorCode::FutureRevision && Instant::now() < deadline =>
            {
                sleep(CATCH_UP_INTERVAL).await;
            }
            response => {
                let response = response?;
                return Ok(Hash {
                    hash: response.hash,
                    compacted: response.compact_revision.max(0),
                });
            }
        }
    }
}

async fn current_revision(client: &Client) -> Result<Revision, Failure> {
    let any_key = KeyRange::One(vec![0].into());
    Ok(client.count(any_key, Read::default()).await?.revision)
}

/// Resolves a member name or decimal ID to a node ID.
pub(super) async fn resolve(client: &Client, node: &str) -> Result<u64, Failure> {
    let members = client.members().await?;
    let mut named = members.iter().filter(|member| member.name == node);
    let by_name = named.next();
    if let Some((one, other)) = by_name.zip(named.next()) {
        let message = format!(
            "members {} and {} are both named {node}; use the ID",
            one.id, other.id
        );
        return Err(Failure::Usage(message));
    }
    let by_id = members.iter().find(|member| node.parse() == Ok(member.id));
    let missing = Failure::with_code(ErrorCode::NodeNotFound, format!("member {node} not found"));
    Ok(by_name.or(by_id).ok_or(missing)?.id)
}

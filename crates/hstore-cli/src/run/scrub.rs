//! `scrub`: makes every member verify and repair its data, and waits for the results.

use futures::future::join_all;
use hstore_client::MemberRef;
use hstore_client::dns::await_lookup;
use hstore_client::v1::ScrubStatus;
use hstore_client::{Client, Error, ErrorCode};
use hstore_term::Exit;
use tokio::time::{Duration, Instant, sleep};

use super::progress::Progress;
use crate::failure::Failure;
use crate::render;
use crate::report::{Data, ScrubRow};
use crate::run::Context;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How long a member may be unavailable during its scrub. It restarts to rebuild its store.
const SILENCE_MAX: Duration = Duration::from_mins(5);

/// The scrub of one member.
struct Scrub {
    name: String,
    client: Option<Client>,
    status: Result<ScrubStatus, Error>,
    responded_at: Instant,
}

pub(super) async fn run(context: &Context, only_status: bool) -> Result<Data, Failure> {
    let cluster = context.client.describe().await?;
    let members = context.client.members_of(&cluster).await;
    let begin = |member| Scrub::begin(&context.client, member, only_status);
    let mut scrubs = join_all(members.iter().map(begin)).await;
    let mut errors = scrubs.iter().filter_map(|it| it.status.as_ref().err());
    if let Some(denied) = errors.find(|it| Exit::from_code(it.code()) == Exit::Permission) {
        return Err(denied.clone().into());
    }
    if !only_status {
        wait(&mut scrubs, context.progress).await;
    }
    for status in scrubs.iter_mut().filter_map(|it| it.status.as_mut().ok()) {
        // An earlier self-replacement is not a result of this scrub. `doctor` reports it.
        status.damage.retain(|it| it.component != "member");
    }
    let row = |Scrub { name, status, .. }| ScrubRow {
        name,
        status: status.map_err(|error| error.to_string()),
    };
    let rows: Vec<ScrubRow> = scrubs.into_iter().map(row).collect();
    let statuses = || rows.iter().filter_map(|row| row.status.as_ref().ok());
    let failure = if statuses().flat_map(|it| &it.damage).any(|it| !it.repaired) {
        Failure::with_code(ErrorCode::DataCorrupt, "some damage is not repaired")
    } else if statuses().filter(|it| it.skipped.is_empty()).count() < rows.len() {
        Failure::with_code(ErrorCode::Partial, "some data could not be verified")
    } else {
        return Ok(Data::Scrubs(rows));
    };
    render::print(context.view, &Data::Scrubs(rows))?;
    Err(failure)
}

async fn wait(scrubs: &mut [Scrub], shows_progress: bool) {
    let progress = Progress::bytes(shows_progress, None);
    while scrubs.iter().any(Scrub::is_running) {
        let statuses = || scrubs.iter().filter_map(|it| it.status.as_ref().ok());
        let verified: u64 = statuses().map(|it| it.verified_bytes).sum();
        let total: u64 = statuses().map(|it| it.total_bytes).sum();
        let running = scrubs.iter().filter(|it| it.is_running());
        let names: Vec<&str> = running.map(|it| it.name.as_str()).collect();
        let percent = 100 * verified / total.max(1);
        progress.set_position(verified);
        progress.set_message(format!(
            "{percent}% verified, waiting for {}",
            names.join(", ")
        ));
        sleep(POLL_INTERVAL).await;
        join_all(scrubs.iter_mut().map(Scrub::poll)).await;
    }
}

impl Scrub {
    async fn begin(client: &Client, member: &MemberRef, only_status: bool) -> Scrub {
        await_lookup(&member.addresses).await;
        // The scrub may make the member replace itself.
        let client = client.only_member(&member.or_successor());
        let status = match &client {
            Ok(client) if only_status => client.scrub_status().await,
            Ok(client) => client.start_scrub().await,
            Err(error) => Err(error.clone()),
        };
        Scrub {
            name: member.name.clone(),
            client: client.ok(),
            status,
            responded_at: Instant::now(),
        }
    }

    fn is_running(&self) -> bool {
        self.status.as_ref().is_ok_and(|status| status.running)
    }

    async fn poll(&mut self) {
        let Some(client) = self.client.as_ref().filter(|_| self.is_running()) else {
            return;
        };
        let status = client.scrub_status().await;
        if status.is_ok() || self.responded_at.elapsed() >= SILENCE_MAX {
            self.status = status;
            self.responded_at = Instant::now();
        }
    }
}

//! `top`: a live terminal view of the cluster.

mod keys;
mod load;

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use futures::StreamExt as _;
use hstore_client::Client;
use hstore_client::health::ClusterHealth;
use hstore_client::v1::ClusterDescription;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use self::keys::{Key, Keyboard};
use self::load::LoadPoller;
use crate::args::{Format, Top};
use crate::failure::Failure;
use crate::render::top::Renderer;
use crate::report::Data;
use crate::report::load::Load;
use crate::report::top::TopState;
use crate::run::Context;
use crate::run::nodes::prefer_quorum;

/// Nodes send an update every second. After this long without one, `top` switches nodes.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(3);

const RECONNECT_DELAY: Duration = Duration::from_millis(300);

/// Redraw interval, which keeps the displayed ages current.
const TICK: Duration = Duration::from_millis(500);

/// Kept short so that the display does not freeze.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

enum Update {
    Cluster(Box<ClusterDescription>),
    Disconnected(String),
    Load(Load),
}

/// Capacity of the update channel. The sender waits when it is full.
const UPDATES_MAX: usize = 4;

pub(super) async fn run(context: &Context, args: Top) -> Result<Data, Failure> {
    let is_json = context.view.format == Format::Json;
    let once = args.once || is_json;
    let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if !once && !is_terminal {
        return Err(Failure::usage(
            "top requires a terminal; use --once or --json to print the current state",
        ));
    }
    // Fetch once before entering the alternate screen, so that errors stay visible.
    let first = context.client.describe_with_stats().await?;
    let first = prefer_quorum(&context.client, first).await;
    let mut state = TopState::default();
    state.update(Duration::ZERO, first.clone());
    if once {
        state.load = LoadPoller::new(context.client.clone()).fetch(&first).await;
        return Ok(Data::Top(Box::new(state)));
    }
    event_loop(context, state).await?;
    Ok(Data::Nothing)
}

/// Restores the terminal on drop.
struct Screen(ratatui::DefaultTerminal);

impl Drop for Screen {
    fn drop(&mut self) {
        ratatui::restore();
    }
}

async fn event_loop(context: &Context, mut state: TopState) -> Result<(), Failure> {
    let started_at = Instant::now();
    let mut sigterm = signal(SignalKind::terminate())?;
    let (update, mut receiver) = mpsc::channel(UPDATES_MAX);
    let client = context
        .client
        .clone()
        .with_timeout(context.timeout.unwrap_or(REQUEST_TIMEOUT));
    // Dropping the set stops the task.
    let mut tasks = tokio::task::JoinSet::new();
    let latest = watch::Sender::new(state.cluster.clone().unwrap_or_default());
    tasks.spawn(LoadPoller::new(client.clone()).run(latest.subscribe(), update.clone()));
    tasks.spawn(listen(client, update));
    let mut screen = Screen(ratatui::try_init()?);
    let mut keys = Keyboard::listen()?;
    let mut tick = interval(TICK);
    tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        let renderer = Renderer {
            state: &state,
            now: started_at.elapsed(),
            color: context.view.color,
            interactive: true,
        };
        screen
            .0
            .draw(|frame| renderer.draw(frame.area(), frame.buffer_mut()))?;
        tokio::select! {
            // Handle keys first, so that quitting is never delayed.
            biased;
            key = keys.next() => match key {
                Some(Key::Quit) | None => break,
                Some(Key::Action(action)) => state.apply(action),
                Some(Key::Redraw) => {}
            },
            _ = sigterm.recv() => break,
            Some(update) = receiver.recv() => match update {
                Update::Cluster(cluster) => {
                    latest.send_replace((*cluster).clone());
                    state.update(started_at.elapsed(), *cluster);
                }
                Update::Load(load) => state.load = load,
                Update::Disconnected(reason) => state.record_error(started_at.elapsed(), reason),
            },
            _ = tick.tick() => {}
        }
    }
    Ok(())
}

/// Streams views of the cluster from one node, and switches nodes when it fails or loses quorum.
async fn listen(client: Client, updates: mpsc::Sender<Update>) {
    let mut index = 0;
    'connect: loop {
        let reason = match client.stats_changes().await {
            Ok(mut changes) => loop {
                match timeout(UPDATE_TIMEOUT, changes.next()).await {
                    Ok(Some(Ok(cluster))) => {
                        let has_quorum = ClusterHealth::of(&cluster).has_quorum;
                        let cluster = Box::new(prefer_quorum(&client, cluster).await);
                        if updates.send(Update::Cluster(cluster)).await.is_err() {
                            return;
                        }
                        if !has_quorum {
                            // Also drops the views that queued up while other nodes were queried.
                            sleep(RECONNECT_DELAY).await;
                            continue 'connect;
                        }
                    }
                    Ok(Some(Err(error))) => break error.to_string(),
                    Ok(None) => break "the node closed the stream".to_owned(),
                    Err(_) => break format!("no update for {} s", UPDATE_TIMEOUT.as_secs()),
                }
            },
            Err(error) => error.to_string(),
        };
        if updates.send(Update::Disconnected(reason)).await.is_err() {
            return;
        }
        index += 1;
        client.start_at(index);
        sleep(RECONNECT_DELAY).await;
    }
}

//! Runs the steps of a story and verifies its guarantees.

use std::time::Duration;

use futures::future::join_all;
use hstore_client::Client;
use hstore_term::{CommandError, output};
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::groups::{self, format_nodes};
use super::pace::Pace;
use super::script::{Group, Guarantee, Step, StepAction, Story, Until};
use crate::cluster::{DemoCluster, timeout_scale};
use crate::ledger;
use crate::slow_disk::DiskMode;
use crate::view::ClusterView;
use crate::workload::{self, Recorder};

// `RECOVERY_TIMEOUT` and `AUDIT_TIMEOUT` are scaled by the cluster size.

/// How long to wait for a leader before a story, and for a healthy cluster after a failed one.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(90);
const AUDIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout of a request sent directly to one node.
const PROBE_TIMEOUT: Duration = Duration::from_millis(1_500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The prefix of keys written directly to one node. The ledger does not track them.
const PROBE_PREFIX: &str = "demo-probe/";

/// The progress and result of a story.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct StoryReport {
    /// The name of the story.
    pub(crate) story: &'static str,
    pub(crate) title: &'static str,
    /// The steps started so far.
    #[serde(rename = "lines")]
    pub(crate) steps: Vec<StepReport>,
    /// Set when the story has finished.
    pub(crate) verdict: Option<Verdict>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct StepReport {
    /// The description of the step.
    #[serde(rename = "says")]
    pub(crate) description: String,
    pub(crate) state: StepState,
    /// The observed result or the error.
    pub(crate) note: String,
    pub(crate) took_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum StepState {
    /// The step failed or timed out.
    Broken,
    /// The step succeeded.
    Held,
    /// The step is in progress.
    Waiting,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    /// Whether all steps succeeded and all guarantees held.
    pub(crate) held: bool,
    #[serde(rename = "promises")]
    pub(crate) guarantees: Vec<GuaranteeResult>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct GuaranteeResult {
    /// A description of the guarantee and the measurement.
    #[serde(rename = "says")]
    pub(crate) description: String,
    pub(crate) held: bool,
}

/// Runs a story and calls `on_progress` whenever its report changes.
pub(crate) async fn run(
    story: &Story,
    pace: Pace,
    cluster: &DemoCluster,
    recorder: &Recorder,
    client: &Client,
    on_progress: impl Fn(&StoryReport),
) -> StoryReport {
    let mut report = StoryReport {
        story: story.name,
        title: story.title,
        steps: Vec::new(),
        verdict: None,
    };
    on_progress(&report);
    recorder.reset_longest_gap();
    let mut runner = StoryRunner {
        cluster,
        recorder,
        leader: 0,
        violations: recorder.ledger().violations().len(),
        minority_rejected: false,
    };
    let mut passed = true;
    for step in story.steps {
        let description = runner.describe(step).await;
        report.steps.push(StepReport {
            description: description.clone().unwrap_or_else(|reason| reason),
            state: StepState::Waiting,
            note: String::new(),
            took_ms: 0,
        });
        on_progress(&report);
        sleep(pace.before_step(description.as_deref().unwrap_or_default())).await;
        let started_at = Instant::now();
        let time_limit = Duration::from_secs(step.timeout_s) * runner.scale();
        let result = match description {
            Err(reason) => Err(reason),
            Ok(_) => match timeout(time_limit, runner.run_step(step)).await {
                Ok(result) => result,
                Err(_elapsed) => Err(format!("timed out after {time_limit:?}")),
            },
        };
        passed = result.is_ok();
        if let Some(entry) = report.steps.last_mut() {
            entry.state = if passed {
                StepState::Held
            } else {
                StepState::Broken
            };
            entry.note = result.unwrap_or_else(|reason| reason);
            entry.took_ms = started_at.elapsed().as_millis() as u64;
        }
        on_progress(&report);
        if !passed {
            break;
        }
        sleep(pace.after_step()).await;
    }
    if !passed {
        runner.recover().await;
    }
    report.verdict = Some(runner.verdict(story, passed, client).await);
    on_progress(&report);
    report
}

struct StoryRunner<'a> {
    cluster: &'a DemoCluster,
    recorder: &'a Recorder,
    /// The number of violations recorded before the story started.
    violations: usize,
    /// The leader at the start of the story, or 0 until it is known.
    leader: u8,
    /// Whether writes were sent to nodes without a quorum and none was acknowledged.
    minority_rejected: bool,
}

impl StoryRunner<'_> {
    /// Returns the description of a step. The first call waits for a leader.
    async fn describe(&mut self, step: &Step) -> Result<String, String> {
        if self.leader == 0 {
            let mut view = self.cluster.view();
            let elected = view.wait_for(|view| view.leader().is_some());
            let elected = timeout(RECOVERY_TIMEOUT * self.scale(), elected).await;
            self.leader = match elected {
                Ok(Ok(view)) => view.leader().unwrap_or(0),
                _ => 0,
            };
        }
        if self.leader == 0 {
            return Err("Cannot start the story: no leader has a majority.".to_owned());
        }
        let nodes = self.cluster.size();
        Ok(groups::expand(step.text, self.leader, nodes))
    }

    /// Performs the step's action, waits for its condition and returns the observed result.
    async fn run_step(&mut self, step: &Step) -> Result<String, String> {
        self.perform(step.action)
            .await
            .map_err(|error| format!("the action failed: {error}"))?;
        self.wait(step.until).await
    }

    fn scale(&self) -> u32 {
        timeout_scale(self.cluster.size())
    }

    fn group(&self, group: Group) -> Vec<u8> {
        groups::resolve(group, self.leader, self.cluster.size())
    }

    async fn perform(&self, action: StepAction) -> Result<(), CommandError> {
        match action {
            StepAction::Nothing => {}
            StepAction::Kill(group) => {
                for number in self.group(group) {
                    self.cluster.kill(number).await?;
                }
            }
            StepAction::Start(group) => {
                for number in self.group(group) {
                    self.cluster.start(number).await?;
                }
            }
            StepAction::Partition(group) => self.cluster.partition(&self.group(group)),
            StepAction::HealNetwork => self.cluster.network().heal(),
            StepAction::SlowDisk(group) => self.set_disks(group, DiskMode::Slow).await?,
            StepAction::StallDisk(group) => self.set_disks(group, DiskMode::Stuck).await?,
            StepAction::HealDisk(group) => self.set_disks(group, DiskMode::Free).await?,
        }
        Ok(())
    }

    async fn set_disks(&self, group: Group, mode: DiskMode) -> Result<(), CommandError> {
        for number in self.group(group) {
            self.cluster.set_disk(number, mode).await?;
        }
        Ok(())
    }

    async fn wait(&mut self, until: Until) -> Result<String, String> {
        let on_close = |_| "the demo is shutting down".to_owned();
        match until {
            Until::Writes(count) => {
                let mut progress = self.recorder.progress();
                let goal = progress.borrow_and_update().acknowledged + count;
                let progress = progress
                    .wait_for(|progress| progress.acknowledged >= goal)
                    .await;
                progress.map_err(on_close)?;
                Ok(format!("{count} more writes were acknowledged"))
            }
            Until::NoWritesMs(required) => {
                let started_at = Instant::now();
                let required = Duration::from_millis(required);
                let progress = self.recorder.progress();
                loop {
                    let idle = progress.borrow().last_ack.max(started_at).elapsed();
                    if idle >= required {
                        let idle = output::duration(idle);
                        return Ok(format!("no write was acknowledged for {idle}"));
                    }
                    sleep(POLL_INTERVAL).await;
                }
            }
            Until::AnotherLeader(group) => {
                let excluded = self.group(group);
                let mut view = self.cluster.view();
                let is_other = |leader: Option<u8>| leader.is_some_and(|n| !excluded.contains(&n));
                let view = view.wait_for(|view| is_other(view.leader())).await;
                let view = view.map_err(on_close)?;
                let leader = view.leader().unwrap_or(0);
                let term = view.status(leader).map_or(0, |status| status.term);
                Ok(format!(
                    "{} is the leader in term {term}",
                    format_nodes(&[leader])
                ))
            }
            Until::Healthy => {
                let mut view = self.cluster.view();
                let min_round = self.cluster.next_round();
                let view = view.wait_for(|view| view.round >= min_round && view.is_healthy());
                let view = view.await;
                let leader = view.map_err(on_close)?.leader().unwrap_or(0);
                Ok(format!("all nodes follow {}", format_nodes(&[leader])))
            }
            Until::WritesFail(group) => self.probe_writes(group).await,
            Until::StaleReads(group) => self.probe_reads(group).await,
        }
    }

    /// Sends a write directly to each node in `group`. Fails if any is acknowledged.
    async fn probe_writes(&mut self, group: Group) -> Result<String, String> {
        let cluster = self.cluster;
        let writes = self.group(group).into_iter().map(|number| async move {
            let client = cluster.client(number)?;
            let key = format!("{PROBE_PREFIX}{number}");
            let result = client.probe_write(&key, "?", PROBE_TIMEOUT).await;
            Some((number, result))
        });
        let mut codes: Vec<&'static str> = Vec::new();
        for (number, result) in join_all(writes).await.into_iter().flatten() {
            match result {
                Ok(revision) => {
                    let name = format_nodes(&[number]);
                    return Err(format!(
                        "{name} acknowledged the write at revision {revision}"
                    ));
                }
                Err(code) => codes.push(code.as_str()),
            }
        }
        codes.sort_unstable();
        codes.dedup();
        self.minority_rejected = true;
        Ok(format!("not acknowledged: {}", codes.join(", ")))
    }

    /// Retries a serializable read on each node in `group` until it succeeds.
    async fn probe_reads(&self, group: Group) -> Result<String, String> {
        for number in self.group(group) {
            let Some(client) = self.cluster.client(number) else {
                continue;
            };
            let key = ledger::key(0);
            while client.probe_read(&key, PROBE_TIMEOUT).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok("the read succeeded".to_owned())
    }

    /// Removes all faults after a failed story and waits for the cluster to recover.
    async fn recover(&self) {
        if let Err(error) = self.cluster.heal().await {
            tracing::debug!(fault = %error, "cannot remove all faults");
        }
        let mut view = self.cluster.view();
        let _timed_out = timeout(
            RECOVERY_TIMEOUT * self.scale(),
            view.wait_for(ClusterView::is_healthy),
        )
        .await
        .is_err();
    }

    async fn verdict(&self, story: &Story, passed: bool, client: &Client) -> Verdict {
        let mut results = Vec::new();
        for guarantee in story.guarantees {
            results.push(match guarantee {
                Guarantee::WritesResume => {
                    let longest = output::duration(self.recorder.progress().borrow().longest_gap);
                    GuaranteeResult {
                        description: format!("writes continue: the longest pause was {longest}"),
                        held: passed,
                    }
                }
                Guarantee::MinorityRejects => GuaranteeResult {
                    description: "nodes without a quorum acknowledge no writes".to_owned(),
                    held: self.minority_rejected,
                },
                Guarantee::NothingLost => self.nothing_lost(client).await,
            });
        }
        Verdict {
            held: passed && results.iter().all(|result| result.held),
            guarantees: results,
        }
    }

    async fn nothing_lost(&self, client: &Client) -> GuaranteeResult {
        let recorder = self.recorder;
        let deadline = Instant::now() + AUDIT_TIMEOUT * self.scale();
        let before = recorder.ledger().counts();
        let audited = workload::audit(client, recorder, deadline).await;
        let ledger = recorder.ledger();
        let counts = ledger.counts();
        let new = ledger.violations().get(self.violations..);
        let new = new.unwrap_or_default().join("; ");
        match audited {
            Ok(()) => GuaranteeResult {
                description: format!(
                    "{} lost: checked all {} writes acknowledged so far{}{}{new}",
                    counts.lost,
                    before.acknowledged,
                    if counts.compacted > 0 {
                        ", except those that were compacted"
                    } else {
                        ""
                    },
                    if new.is_empty() { "" } else { "; " },
                ),
                held: counts.lost == 0 && new.is_empty(),
            },
            Err(error) => GuaranteeResult {
                description: format!("cannot verify the acknowledged writes: {error}"),
                held: false,
            },
        }
    }
}

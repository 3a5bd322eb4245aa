//! `demo --check`: runs the stories without the control panel and prints the result of each step.
//!
//! Invariant: the exit code is 0 only if every guarantee of every story held and the final audit
//! found every acknowledged write.

use std::time::Duration;

use hstore_term::{CommandError, Exit, command_error, output};
use serde_json::json;

use super::session::DemoSession;
use super::story::{self, Pace, StepState, Story, StoryReport};

/// Looks up stories by name. Returns all stories if `names` is empty.
pub(super) fn choose(names: &[String]) -> Result<Vec<&'static Story>, CommandError> {
    if names.is_empty() {
        return Ok(story::ALL.to_vec());
    }
    let stories = names.iter().map(|name| {
        story::find(name).ok_or_else(|| {
            let known: Vec<_> = story::ALL.iter().map(|story| story.name).collect();
            command_error!(InvalidArgument, "unknown story `{name}`")
                .hint(format!("available stories: {}", known.join(", ")))
        })
    });
    stories.collect()
}

pub(super) async fn run(
    session: &mut DemoSession,
    stories: &[&'static Story],
    ready_in: Duration,
    json: bool,
) -> Result<Exit, CommandError> {
    let nodes = session.cluster.size();
    let print = |text: &str| {
        if !json {
            output::print_line(text);
        }
    };
    let ready = output::duration(ready_in);
    print(&format!(
        "{nodes} nodes follow one leader (ready in {ready})"
    ));
    let mut reports = Vec::new();
    for story in stories {
        print(&format!("\n{}", story.title));
        let on_progress = |report: &StoryReport| show(report, print);
        let cluster = &session.cluster;
        let recorder = &session.recorder;
        let client = &session.client;
        reports.push(story::run(story, Pace::Fast, cluster, recorder, client, on_progress).await);
    }
    let audit = session.final_audit().await;
    let writes = session.recorder.report();
    let stories_held = reports.iter().all(held);
    let nothing_lost = audit.is_ok() && writes.is_clean();
    if json {
        let object = json!({
            "nodes": nodes,
            "ready_in_ms": u64::try_from(ready_in.as_millis()).unwrap_or(u64::MAX),
            "stories": reports,
            "writes": writes,
            "held": stories_held && nothing_lost,
        });
        output::print_line(object);
    }
    print(&format!("\n{}", writes.summary()));
    audit?;
    if stories_held && nothing_lost {
        print("all guarantees held");
        Ok(Exit::Ok)
    } else {
        print("a guarantee was violated");
        Ok(Exit::Failure)
    }
}

fn held(report: &StoryReport) -> bool {
    report.verdict.as_ref().is_some_and(|verdict| verdict.held)
}

/// Prints the latest change of a report: a step started, a step ended, or the verdict.
fn show(report: &StoryReport, print: impl Fn(&str)) {
    if let Some(verdict) = &report.verdict {
        for guarantee in &verdict.guarantees {
            let mark = if guarantee.held { "held" } else { "VIOLATED" };
            print(&format!("  {mark}: {}", guarantee.description));
        }
    } else if let Some(step) = report.steps.last() {
        let elapsed = output::duration(Duration::from_millis(step.took_ms));
        print(&match step.state {
            StepState::Waiting => format!("  {}", step.description),
            StepState::Held => format!("    ok after {elapsed}: {}", step.note),
            StepState::Broken => format!("    FAILED after {elapsed}: {}", step.note),
        });
    }
}

#[cfg(test)]
mod tests {
    use hstore_core::error::ErrorCode;

    use super::*;

    #[test]
    fn selects_stories_by_name_and_lists_them_on_error() {
        assert_eq!(choose(&[]).unwrap().len(), story::ALL.len());
        let one = choose(&["slow-disk".to_owned()]).unwrap();
        assert_eq!(one[0].title, "A slow disk");
        let error = choose(&["slow".to_owned()]).unwrap_err();
        assert_eq!(error.code, ErrorCode::InvalidArgument);
        assert!(error.hint_text().unwrap().contains("lose-the-leader"));
    }
}

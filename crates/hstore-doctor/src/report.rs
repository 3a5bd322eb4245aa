//! Formats a diagnosis as text and as JSON.

use hstore_client::v1::DiskExamination;
use serde_json::{Value, json};

use crate::{Diagnosis, Examination, NodeFacts, Probe, Severity, Takeover, median, nodes, text};

impl Diagnosis {
    /// The headings of [`Diagnosis::rows`].
    pub const COLUMNS: [&str; 9] = [
        "NODE",
        "ADDRESS",
        "STATE",
        "VERSION",
        "ROUND TRIP",
        "CLOCK",
        "SYNC",
        "FREE",
        "FILES",
    ];

    /// Returns a line each for the cluster's health and its backup, if they are known.
    pub fn summary(&self) -> impl Iterator<Item = String> {
        let cluster = self
            .facts
            .cluster
            .iter()
            .map(|it| format!("cluster {}: {}", it.cluster_name, nodes::headline(it)));
        cluster.chain(self.facts.backup().map(|backup| {
            let target = &backup.target;
            let age = text::duration(backup.age_ms);
            if backup.restorable {
                format!("backup {target}: {age} old")
            } else {
                format!("backup {target}: incomplete for {age}")
            }
        }))
    }

    /// Returns each node's measurements, and whether it failed to report its status.
    pub fn rows(&self) -> impl Iterator<Item = (Vec<String>, bool)> {
        self.facts.nodes.iter().map(|node| {
            let is_expected = matches!(node.probe, Probe::Etcd | Probe::TakingOver(_));
            (
                row(node, self.facts.lag(node.id)),
                node.status.is_none() && !is_expected,
            )
        })
    }

    /// Describes the local directory, if one was measured.
    pub fn local_disk(&self) -> Option<String> {
        let dir = self.facts.local_disk.as_ref()?;
        let sync = sync_latency(&dir.disk);
        let free = free_space(&dir.disk);
        Some(format!(
            "{}   fsync {sync}, {free} free",
            dir.path.display()
        ))
    }

    /// Returns the report of `doctor --json`.
    pub fn to_json(&self) -> Value {
        let facts = &self.facts;
        let findings = self.findings.iter().map(|finding| {
            json!({
                "severity": finding.severity.as_str(),
                "code": finding.code.as_str(),
                "nodes": finding.nodes,
                "message": finding.message,
                "help": finding.help,
            })
        });
        let cluster = facts.cluster.as_ref();
        json!({
            "cluster_id": cluster.map(|it| format!("{:016x}", it.cluster_id)),
            "cluster_name": cluster.map(|it| it.cluster_name.clone()),
            "health": cluster.map(nodes::summary),
            "backup": facts.backup().map(|backup| json!({
                "target": backup.target,
                "restorable": backup.restorable,
                "age_ms": backup.age_ms,
                "error": backup.error,
            })),
            "worst": self.worst().map(Severity::as_str),
            "findings": findings.collect::<Vec<_>>(),
            "nodes": facts.nodes.iter().map(|it| node(it, facts.lag(it.id))).collect::<Vec<_>>(),
            "folder": facts.local_disk.as_ref().map(|dir| {
                json!({"path": dir.path.display().to_string(), "disk": disk(&dir.disk)})
            }),
        })
    }
}

fn row(node: &NodeFacts, lag: Option<u64>) -> Vec<String> {
    let unknown = || "-".to_owned();
    let disk = node.host_report().and_then(|report| report.disk.as_ref());
    let files = node.stats().map(|stats| match stats.open_files_max {
        0 => stats.open_files.to_string(),
        max => format!("{} of {max}", stats.open_files),
    });
    vec![
        node.name.clone(),
        node.address.clone(),
        match lag {
            Some(lag) if node.is_learner => format!("{}, lag {lag}", node.state()),
            _ => node.state().to_owned(),
        },
        node.version().map_or_else(unknown, str::to_owned),
        node.rtt_us().map_or_else(unknown, text::latency),
        node.clock.map_or_else(unknown, |clock| {
            let sign = if clock.ahead_us < 0 { '-' } else { '+' };
            format!("{sign}{}", text::latency(clock.ahead_us.unsigned_abs()))
        }),
        disk.map_or_else(unknown, sync_latency),
        disk.map_or_else(unknown, free_space),
        files.unwrap_or_else(unknown),
    ]
}

fn sync_latency(disk: &DiskExamination) -> String {
    median(disk.sync_us.iter().copied()).map_or_else(|| "failed".to_owned(), text::latency)
}

fn free_space(disk: &DiskExamination) -> String {
    match disk.total_bytes {
        0 if disk.free_bytes == 0 => "-".to_owned(),
        0 => text::size(disk.free_bytes),
        total => format!("{} of {}", text::size(disk.free_bytes), text::size(total)),
    }
}

fn node(node: &NodeFacts, lag: Option<u64>) -> Value {
    let report = node.host_report();
    json!({
        "name": node.name,
        "id": node.id,
        "address": node.address,
        "state": node.state(),
        "lag": lag,
        "version": node.version(),
        "takeover": node.takeover.as_ref().map(Takeover::to_json),
        "round_trip_us": node.rtt_us(),
        "clock_ahead_us": node.clock.map(|clock| clock.ahead_us),
        "clock_error_us": node.clock.map(|clock| clock.error_us),
        "examined": matches!(node.examination, Examination::Completed(_)),
        "open_files": node.stats().map(|stats| stats.open_files),
        "open_files_max": node.stats().map(|stats| stats.open_files_max),
        "connections_max": report.map(|report| report.connections_max),
        "disk": report.and_then(|report| report.disk.as_ref()).map(disk),
    })
}

fn disk(disk: &DiskExamination) -> Value {
    json!({
        "sync_us": disk.sync_us,
        "free_bytes": disk.free_bytes,
        "total_bytes": disk.total_bytes,
        "problem": disk.problem,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmeasured_free_space_differs_from_a_full_disk() {
        let mut disk = DiskExamination::default();
        assert_eq!(free_space(&disk), "-");
        disk.total_bytes = 100;
        assert_eq!(free_space(&disk), "0 B of 100 B");
    }
}

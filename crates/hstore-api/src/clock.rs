//! Reports a wall clock that disagrees with the other members or with the node's certificates.
//!
//! Each member publishes when it started by its current clock. With the uptime in its status
//! report, that gives its clock at the time of the report, however old the published value is.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use hstore_core::id::NodeId;
use hstore_node::{Node, WallClock as _};
use hstore_runtime::SystemClock;
use hstore_tls::Security;
use prost::Message;
use tokio::time::{Instant, sleep};

const INTERVAL: Duration = Duration::from_secs(5);

const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Larger offsets are logged.
const OFFSET_MAX_S: f64 = 1.0;

/// A lasting problem is logged again after this time.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Follows `Vitals` in a member's status note, as a field that its readers skip.
#[derive(Message)]
struct Stamp {
    #[prost(double, optional, tag = "2047")]
    started_s: Option<f64>,
}

pub(crate) fn now_s() -> f64 {
    SystemClock.since_epoch().as_secs_f64()
}

/// Adds this node's clock to its status note.
pub(crate) fn stamp(mut note: Vec<u8>, uptime: Duration) -> Bytes {
    let started_s = Some(now_s() - uptime.as_secs_f64());
    note.extend(Stamp { started_s }.encode_to_vec());
    note.into()
}

/// Returns by how many seconds, at least, the clock of each reachable member is ahead.
pub(crate) fn offsets() -> MutexGuard<'static, Vec<(NodeId, f64)>> {
    static OFFSETS: Mutex<Vec<(NodeId, f64)>> = Mutex::new(Vec::new());
    OFFSETS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Measures the clock offsets for the metrics, and logs what suggests a wrong clock. Never returns.
pub async fn monitor_clock(node: Node, security: Security) {
    let mut warned: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        warned.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
        let mut is_new = |key: String| {
            !warned.contains_key(&key) && warned.insert(key, Instant::now()).is_none()
        };
        for certificate in security.certificates() {
            let problem = match now_s() as i64 {
                now_s if now_s < certificate.valid_from_s => "is not valid yet",
                now_s if now_s > certificate.expires_s => "has expired",
                _ => continue,
            };
            if is_new(certificate.fingerprint) {
                let (role, file) = (certificate.role, certificate.file);
                tracing::warn!(
                    role,
                    file,
                    "a certificate {problem}; check this host's clock"
                );
            }
        }
        for &(member, ahead_s) in &*offsets() {
            if ahead_s.abs() > OFFSET_MAX_S && is_new(member.to_string()) {
                let ahead_s = ahead_s.round();
                tracing::warn!(%member, ahead_s, "a member's clock differs from this node's; enable NTP on both hosts");
            }
        }
        sleep(INTERVAL).await;
        let measured = measure(&node).await;
        *offsets() = measured;
    }
}

async fn measure(node: &Node) -> Vec<(NodeId, f64)> {
    let (me, sent_s) = (node.status().node, now_s());
    let members = node.cluster(Instant::now() + REPORT_TIMEOUT).await;
    let received_s = now_s();
    let offsets = members.into_iter().filter_map(|member| {
        let report = member.answer.filter(|_| member.node != me)?;
        let clock_s = Stamp::decode(report.note).ok()?.started_s? + report.uptime.as_secs_f64();
        // The report was made during the call, so a delay never counts as an offset.
        Some((member.node, clock_s - clock_s.max(sent_s).min(received_s)))
    });
    offsets.collect()
}

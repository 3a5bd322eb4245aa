//! The progress of a takeover from etcd, as one member reports it (docs/adr/0027).

/// One member's view of a takeover from etcd.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// The current phase.
    pub phase: TakeoverPhase,
    /// The number of voters of the etcd cluster.
    pub voters: usize,
    /// The names of the members that do not run hstore yet.
    pub on_etcd: Vec<String>,
    /// How many more members can fail before writes stop.
    pub tolerated_failures: usize,
    /// The operator's next action, in lower case and without a final period.
    pub next_step: String,
    /// A fault that needs the operator's attention, in the same form.
    pub problem: Option<String>,
}

/// A phase of a [`Takeover`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TakeoverPhase {
    /// The data is being checked. etcd's files are unchanged.
    Verifying,
    /// etcd still has a quorum, and this member forwards its clients to it.
    Forwarding,
    /// Neither system has a quorum, or the members disagree.
    Paused,
    /// The directory is fenced against etcd, and its data is being converted.
    Converting,
    /// hstore serves clients, but some members are still on etcd.
    Joining,
    /// All members run hstore.
    Complete,
}

impl TakeoverPhase {
    /// Returns the name used in logs, metrics and JSON.
    pub fn as_str(self) -> &'static str {
        match self {
            TakeoverPhase::Verifying => "verifying",
            TakeoverPhase::Forwarding => "forwarding",
            TakeoverPhase::Paused => "paused",
            TakeoverPhase::Converting => "converting",
            TakeoverPhase::Joining => "joining",
            TakeoverPhase::Complete => "complete",
        }
    }
}

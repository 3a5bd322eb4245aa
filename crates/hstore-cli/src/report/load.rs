//! The sources of the cluster's load: the sum of its members' reports.

use hstore_client::v1::{LoadReport, LoadSource};

#[derive(Clone, Debug, Default)]
pub(crate) struct Load {
    pub(crate) sum: LoadReport,
    /// The names of the members that did not report.
    pub(crate) missing: Vec<String>,
    /// Whether the user lacks the root role.
    pub(crate) is_denied: bool,
}

impl Load {
    pub(crate) fn add(&mut self, report: LoadReport) {
        self.sum.cost += report.cost;
        merge(&mut self.sum.users, report.users);
        merge(&mut self.sum.clients, report.clients);
        merge(&mut self.sum.prefixes, report.prefixes);
    }
}

fn merge(sums: &mut Vec<LoadSource>, sources: Vec<LoadSource>) {
    for source in sources {
        let Some(sum) = sums.iter_mut().find(|sum| sum.name == source.name) else {
            sums.push(source);
            continue;
        };
        sum.cost += source.cost;
        sum.requests += source.requests;
        sum.bytes += source.bytes;
        sum.keys += source.keys;
        sum.refused += source.refused;
    }
    sums.sort_by(|a, b| b.cost.total_cmp(&a.cost));
}

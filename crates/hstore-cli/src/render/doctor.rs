//! Renders the `doctor` report.

use std::io::{self, Write};

use hstore_doctor::{Diagnosis, Severity};
use hstore_term::escape::line;

use super::View;
use crate::text;

pub(super) fn table(out: &mut dyn Write, view: View, diagnosis: &Diagnosis) -> io::Result<()> {
    for summary in diagnosis.summary() {
        writeln!(out, "{}", line(&summary))?;
    }
    let (rows, is_down): (Vec<_>, Vec<_>) = diagnosis.rows().unzip();
    view.write_table(
        out,
        &Diagnosis::COLUMNS,
        rows,
        &[4, 5, 6, 7],
        |row: usize| is_down[row],
    )?;
    if let Some(disk) = diagnosis.local_disk() {
        writeln!(out, "{disk}")?;
    }
    writeln!(out)?;
    for finding in &diagnosis.findings {
        let label = format!("{}[{}]", finding.severity.as_str(), finding.code.as_str());
        let is_red = view.color && finding.severity > Severity::Note;
        let label = text::paint(is_red, text::BOLD_RED, label);
        writeln!(out, "{label}: {}", line(&finding.message))?;
        writeln!(out, "  help: {}", line(&finding.help))?;
    }
    if diagnosis.worst() <= Some(Severity::Note) {
        writeln!(out, "{}  no problems found", view.ok())?;
    }
    Ok(())
}

/// Writes one finding per line: severity, code, message and help, separated by tabs.
pub(super) fn raw(out: &mut dyn Write, diagnosis: &Diagnosis) -> io::Result<()> {
    diagnosis.findings.iter().try_for_each(|finding| {
        let severity = finding.severity.as_str();
        let code = finding.code.as_str();
        let message = &finding.message;
        let help = &finding.help;
        writeln!(out, "{severity}\t{code}\t{message}\t{help}")
    })
}

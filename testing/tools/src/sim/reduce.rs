//! Minimizes a failing fault schedule with delta debugging (Zeller and Hildebrandt).
//!
//! Invariant: the resulting schedule has been observed to fail.

use std::fs;
use std::path::Path;

use anyhow::{Result, bail};

use super::runner::{RunSpec, Simulator};

/// Reduces the schedule of a failing seed and saves the result in `dir`.
pub(super) fn run(simulator: &Simulator, spec: &RunSpec, dir: &Path) -> Result<()> {
    let name = format!("{}-{}", spec.scenario, spec.seed);
    let trial = dir.join(format!("{name}.trial"));
    let text = simulator.schedule(spec)?;
    let schedule: Vec<&str> = text.lines().collect();
    let reproduces = |faults: &[&str]| -> Result<bool> {
        fs::write(&trial, faults.join("\n"))?;
        let verdict = simulator.run(spec, Some(&trial), None).verdict;
        Ok(verdict != "ok" && verdict != "invalid")
    };
    if !reproduces(&schedule)? {
        bail!("seed {} of {} does not fail", spec.seed, spec.scenario);
    }
    let reduced = minimize(schedule, &reproduces)?;
    let path = dir.join(format!("{name}.reduced"));
    fs::write(&path, reduced.join("\n"))?;
    fs::remove_file(&trial)?;
    for fault in &reduced {
        println!("{fault}");
    }
    println!("reduced to {} faults: {}", reduced.len(), path.display());
    Ok(())
}

/// Removes progressively smaller chunks as long as the failure reproduces.
fn minimize<'s>(
    mut faults: Vec<&'s str>,
    reproduces: &dyn Fn(&[&str]) -> Result<bool>,
) -> Result<Vec<&'s str>> {
    let mut chunks = 2;
    while !faults.is_empty() {
        let size = faults.len().div_ceil(chunks);
        let mut shorter = None;
        for start in (0..faults.len()).step_by(size) {
            let end = (start + size).min(faults.len());
            let rest = [&faults[..start], &faults[end..]].concat();
            if reproduces(&rest)? {
                shorter = Some(rest);
                break;
            }
        }
        match shorter {
            Some(rest) => {
                println!("sim: still fails with {} faults", rest.len());
                faults = rest;
                chunks = chunks.saturating_sub(1).max(2);
            }
            None if size == 1 => return Ok(faults),
            None => chunks = (2 * chunks).min(faults.len()),
        }
    }
    Ok(faults)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_only_faults_needed_to_fail() {
        let text: Vec<String> = (0..50).map(|n| n.to_string()).collect();
        let schedule: Vec<&str> = text.iter().map(String::as_str).collect();
        let reproduces = |part: &[&str]| Ok(part.contains(&"7") && part.contains(&"41"));
        assert_eq!(minimize(schedule, &reproduces).unwrap(), ["7", "41"]);
    }

    #[test]
    fn unconditional_failure_reduces_to_empty_schedule() {
        assert!(
            minimize(vec!["a", "b", "c"], &|_| Ok(true))
                .unwrap()
                .is_empty()
        );
    }
}

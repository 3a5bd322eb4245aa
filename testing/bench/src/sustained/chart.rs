//! Draws the windows of `bench sustained` over time.
//!
//! Invariant: axes start at zero, and the stores share them.

use std::fmt::Write as _;

use anyhow::Result;

use super::report::{DISK, LATENCY, Outcome, RATE, RESIDENT, RETAINED, Series, TIME};
use crate::chart::{PANEL_WIDTH, image};
use crate::system::System;

pub(super) const DESCRIPTION: &str =
    "Line charts of throughput, p99.9 latency, disk use and resident memory over time.";

const PANEL_HEIGHT: usize = 220;
const PLOT_WIDTH: f64 = 320.0;
const PLOT_HEIGHT: f64 = 140.0;

/// A panel's second series is dashed.
const PANELS: [(&str, &[Series]); 4] = [
    ("Puts per second", &[RATE]),
    ("Put p99.9, ms", &[LATENCY]),
    (
        "Disk use and retained data (dashed), MiB",
        &[DISK, RETAINED],
    ),
    ("Resident memory, MiB", &[RESIDENT]),
];

const STYLE: &str = "<style>
polyline.etcd { fill: none; stroke: #818b98 }
polyline.hstore { fill: none; stroke: #0969da }
@media (prefers-color-scheme: dark) { polyline.hstore { stroke: #4493f8 } }
</style>
";

pub(super) fn draw(outcomes: &[(System, Outcome)]) -> Result<String> {
    let mut svg = STYLE.to_owned();
    for ((system, _), x) in outcomes.iter().zip([20, 100]) {
        let name = system.name();
        let label = x + 26;
        writeln!(
            svg,
            r#"<rect class="{name}" x="{x}" y="22" width="20" height="3"/><text x="{label}" y="28">{name}</text>"#
        )?;
    }
    svg += r#"<text class="note" x="420" y="28">Bars below the time axis mark the snapshot, then the join</text>"#;
    for (index, (title, series)) in PANELS.into_iter().enumerate() {
        let left = 58 + index % 2 * PANEL_WIDTH;
        let top = 80 + index / 2 * PANEL_HEIGHT;
        writeln!(svg, r#"<g transform="translate({left} {top})">"#)?;
        writeln!(svg, r#"<text class="title" x="-38" y="-18">{title}</text>"#)?;
        draw_plot(&mut svg, outcomes, series)?;
        svg += "</g>\n";
    }
    Ok(image(
        "Sustained updates",
        DESCRIPTION,
        2 * PANEL_HEIGHT + 46,
        &svg,
    ))
}

fn draw_plot(svg: &mut String, outcomes: &[(System, Outcome)], series: &[Series]) -> Result<()> {
    let peak = |series| {
        outcomes
            .iter()
            .filter_map(|it| it.1.peak(series))
            .fold(1.0, f64::max)
    };
    let end = peak(TIME);
    let largest = series.iter().copied().map(peak).fold(1.0, f64::max);
    let step = tick_step(largest);
    let top = (largest.ceil() as usize).next_multiple_of(step);
    let x = |seconds: f64| seconds.min(end) / end * PLOT_WIDTH;
    let y = |value: f64| (1.0 - value / top as f64) * PLOT_HEIGHT;
    for tick in (0..=top).step_by(step) {
        let y = y(tick as f64);
        writeln!(
            svg,
            r#"<path class="axis" opacity="0.3" d="M0 {y:.1}h{PLOT_WIDTH}"/><text class="note" x="-6" y="{y:.1}" dy="4" text-anchor="end">{tick}</text>"#
        )?;
    }
    for tick in (0..=end as usize).step_by(tick_step(end)) {
        let x = x(tick as f64);
        writeln!(
            svg,
            r#"<text class="note" x="{x:.1}" y="{PLOT_HEIGHT}" dy="26" text-anchor="middle">{tick} s</text>"#
        )?;
    }
    for ((system, outcome), offset) in outcomes.iter().zip([3.0, 8.0]) {
        let name = system.name();
        for (series, style) in series.iter().zip([r#"width="2""#, r#"dasharray="4 3""#]) {
            let mut points = Vec::new();
            let mut left = 0.0;
            for window in &outcome.windows {
                let right = x(window.end_seconds);
                let y = series(window).map(y);
                points.extend(y.map(|y| format!("{left:.1},{y:.1} {right:.1},{y:.1}")));
                left = right;
            }
            let points = points.join(" ");
            writeln!(
                svg,
                r#"<polyline class="{name}" stroke-{style} points="{points}"/>"#
            )?;
        }
        for (_, activity) in outcome.activities() {
            let left = x(activity.start_seconds);
            let top = PLOT_HEIGHT + offset;
            let width = (x(activity.start_seconds + activity.seconds) - left).max(2.0);
            writeln!(
                svg,
                r#"<rect class="{name}" x="{left:.1}" y="{top}" width="{width:.1}" height="3"/>"#
            )?;
        }
    }
    Ok(())
}

/// Returns the smallest round step that reaches `largest` within five steps.
fn tick_step(largest: f64) -> usize {
    let mut steps = (0..9).flat_map(|power| [1, 2, 5].map(|digit| digit * 10_usize.pow(power)));
    steps
        .find(|step| *step as f64 * 5.0 >= largest)
        .unwrap_or(largest as usize)
}

//! Draws the README's chart from the tables of docs/benchmarks.md.
//!
//! Invariants:
//! - Every figure is copied from a table cell. A row without a result has no panel.
//! - Bars start at zero, and the two bars of a panel share one scale.

use std::fmt::Write as _;
use std::fs;

use anyhow::Result;
use hstore_harness::shell;

use crate::document;

/// The labels of the rows that the chart reads.
pub(crate) const CPU_ROW: &str = "CPU of the three store nodes, cores";
pub(crate) const MEMORY_ROW: &str = "resident memory of the largest store node, MiB";
pub(crate) const LATENCY_ROW: &str = "Kubernetes write p99, ms";
pub(crate) const NODES_ROW: &str = "largest node count with p99 under 100 ms";

/// Precedes a table cell's number if that is only a lower bound.
pub(crate) const LOWER_BOUND: &str = "≥ ";

const IMAGE_PATH: &str = "docs/images/benchmarks.svg";
const README_PATH: &str = "README.md";

pub(crate) const PANEL_WIDTH: usize = 400;
const PANEL_HEIGHT: usize = 128;
const MARGIN: usize = 20;
const BAR_LEFT: usize = 56;
const BAR_WIDTH_MAX: f64 = 200.0;

/// The image has its own background, so it is readable on any page. It follows the color scheme
/// where the viewer supports that.
const STYLE: &str = "\
svg { font: 14px system-ui, sans-serif; fill: #1f2328 }
.background { fill: #ffffff; stroke: #d1d9e0 }
.title { font-weight: 600 }
.note { font-size: 12px; fill: #59636e }
.etcd { fill: #818b98 }
.hstore { fill: #0969da }
.axis { stroke: #818b98 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc }
  .background { fill: #0d1117; stroke: #3d444d }
  .note { fill: #9198a1 }
  .hstore { fill: #4493f8 }
}
";

struct Panel {
    /// The first cell of a row of the form `| label | etcd | hstore | ratio |`.
    row: &'static str,
    title: &'static str,
    note: &'static str,
    unit: &'static str,
}

const PANELS: [Panel; 4] = [
    Panel {
        row: CPU_ROW,
        title: "Store CPU under kube-apiserver",
        note: "Sum of three nodes; lower is better",
        unit: "cores",
    },
    Panel {
        row: MEMORY_ROW,
        title: "Store memory under kube-apiserver",
        note: "Peak RSS; counts etcd's mmap, not hstore's page cache",
        unit: "MiB",
    },
    Panel {
        row: LATENCY_ROW,
        title: "Write p99 through kube-apiserver",
        note: "Creates and updates; lower is better",
        unit: "ms",
    },
    Panel {
        row: NODES_ROW,
        title: "Simulated Kubernetes nodes",
        note: "Largest count with p99 under 100 ms; higher is better",
        unit: "nodes",
    },
];

/// The text and the value of the cells for etcd and hstore.
type Figures<'a> = [(&'a str, f64); 2];

pub(crate) struct Chart {
    svg: String,
    /// The Markdown that shows the image, with all figures in its alternative text.
    pub(crate) link: String,
}

/// Redraws the chart, and updates its alternative text in the README.
pub(crate) fn update() -> Result<()> {
    let root = shell::root();
    let Some(chart) = draw(&fs::read_to_string(root.join(document::PATH))?)? else {
        return Ok(());
    };
    let readme = fs::read_to_string(root.join(README_PATH))?;
    let readme = document::replace_section(&readme, "chart", &chart.link)?;
    fs::write(root.join(IMAGE_PATH), chart.svg)?;
    fs::write(root.join(README_PATH), readme)?;
    println!("updated {IMAGE_PATH} and {README_PATH}");
    Ok(())
}

/// Returns `None` if the document has none of the rows.
pub(crate) fn draw(document: &str) -> Result<Option<Chart>> {
    let mut body = String::new();
    let mut sentences = Vec::new();
    for panel in &PANELS {
        let Some(figures @ [(etcd, _), (hstore, _)]) = find_row(document, panel.row) else {
            continue;
        };
        draw_panel(&mut body, sentences.len(), panel, figures)?;
        let Panel { title, unit, .. } = panel;
        sentences.push(format!(
            "{title}: etcd {etcd} {unit}, hstore {hstore} {unit}."
        ));
    }
    let description = format!("Bar charts. {}", sentences.join(" "));
    let height = sentences.len().div_ceil(2) * PANEL_HEIGHT + 8;
    let title = "hstore and etcd under Kubernetes load";
    let svg = image(title, &description, height, &body);
    let link = format!("![{description}]({IMAGE_PATH})");
    Ok((!sentences.is_empty()).then_some(Chart { svg, link }))
}

/// Returns an SVG document that is two panels wide.
pub(crate) fn image(title: &str, description: &str, height: usize, body: &str) -> String {
    let width = 2 * PANEL_WIDTH;
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" viewBox="0 0 {width} {height}" role="img">
<title>{title}</title>
<desc>{description}</desc>
<style>
{STYLE}</style>
<rect class="background" x="0.5" y="0.5" width="{}" height="{}" rx="6"/>
{body}</svg>
"#,
        width - 1,
        height - 1,
    )
}

fn draw_panel(svg: &mut String, index: usize, panel: &Panel, figures: Figures) -> Result<()> {
    let Panel {
        title, note, unit, ..
    } = panel;
    let left = MARGIN + index % 2 * PANEL_WIDTH;
    let top = index / 2 * PANEL_HEIGHT;
    writeln!(svg, r#"<g transform="translate({left} {top})">"#)?;
    writeln!(svg, r#"<text class="title" y="30">{title}</text>"#)?;
    writeln!(svg, r#"<text class="note" y="48">{note}</text>"#)?;
    let largest = figures[0].1.max(figures[1].1).max(f64::MIN_POSITIVE);
    for ((name, y), (text, value)) in [("etcd", 62), ("hstore", 90)].into_iter().zip(figures) {
        let width = value / largest * BAR_WIDTH_MAX;
        let baseline = y + 16;
        let right = BAR_LEFT as f64 + width + 8.0;
        writeln!(
            svg,
            r#"<text y="{baseline}">{name}</text>
<rect class="{name}" x="{BAR_LEFT}" y="{y}" width="{width:.1}" height="22"/>
<text x="{right:.1}" y="{baseline}">{text} {unit}</text>"#
        )?;
    }
    Ok(writeln!(
        svg,
        "<path class=\"axis\" d=\"M{BAR_LEFT} 58v58\"/>\n</g>"
    )?)
}

fn find_row<'a>(document: &'a str, label: &str) -> Option<Figures<'a>> {
    let start = format!("| {label} |");
    let row = document
        .lines()
        .find_map(|line| line.strip_prefix(&start))?;
    let mut cells = row.split('|').map(str::trim);
    let mut next = || {
        let text = cells.next()?;
        Some((text, text.trim_start_matches(LOWER_BOUND).parse().ok()?))
    };
    Some([next()?, next()?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_to_the_table_cells() {
        let table = format!("| {CPU_ROW} | 0.80 | 0.20 | 0.25 |\n| {MEMORY_ROW} | - | 9 | - |\n");
        let Chart { svg, link } = draw(&table).unwrap().unwrap();
        assert!(svg.contains(r#"class="etcd" x="56" y="62" width="200.0""#));
        assert!(svg.contains(r#"class="hstore" x="56" y="90" width="50.0""#));
        assert!(link.contains("etcd 0.80 cores, hstore 0.20 cores."));
        assert!(!svg.contains("MiB"), "an incomplete row has no panel");
    }

    #[test]
    fn committed_chart_matches_the_tables() {
        let read = |path| fs::read_to_string(shell::root().join(path));
        let chart = draw(&read(document::PATH).unwrap()).unwrap();
        let (svg, link) = chart.map(|chart| (chart.svg, chart.link)).unzip();
        let readme = read(README_PATH).unwrap();
        let shown = readme.lines().find(|line| line.contains(IMAGE_PATH));
        assert_eq!(read(IMAGE_PATH).ok(), svg, "rerun the benchmark");
        assert_eq!(shown, link.as_deref(), "rerun the benchmark");
    }
}

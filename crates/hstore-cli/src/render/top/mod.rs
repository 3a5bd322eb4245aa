//! Renders `top` into a cell buffer, which is shown on the terminal or converted to text.
//!
//! Invariants:
//! - The layout fits any area. Numbers are omitted rather than truncated.
//! - Color only repeats information given in text, and is never used when disabled.

mod columns;
mod json;
mod load;

use std::io::{self, Write};
use std::time::Duration;

use hstore_client::v1::{ClusterDescription, MemberStatus, Timing};
use ratatui::buffer::Buffer;
use ratatui::layout::{Alignment, Constraint, Layout, Rect};
use ratatui::style::{Color, Modifier, Style};
use ratatui::text::Line;
use ratatui::widgets::{
    Block, Borders, Cell, Clear, Paragraph, Row, Sparkline, Table, Widget, Wrap,
};

use self::columns::Column;
pub(super) use self::json::json;
use crate::nodes::{self, Health, name_of};
use crate::report::top::TopState;
use crate::text;

/// Data older than this is marked as stale.
const STALE_AFTER: Duration = Duration::from_secs(3);

/// Height of a chart, including its title.
const CHART_LINES: u16 = 5;

/// Minimum height at which the event and node detail panes are shown.
const DETAILS_LINES_MIN: u16 = 4;

const HELP: &str = "q, Esc, Ctrl-C  quit\n\
     up, down        select a node\n\
     left, right     change the sort column\n\
     r               reverse the sort order\n\
     ?               toggle this help\n\
     \nLAG    committed entries not yet applied\n\
     SYNC   WAL fsync latency\n\
     REQ    KV request rate and latency\n\
     P50    median; P99: 99th percentile\n\
     STORE  size of the store on disk\n\
     Rates and latencies cover the last 10 s. Elections count\n\
     from the start of top. Narrow terminals omit columns.";

/// Width of the help popup, including its border.
const HELP_WIDTH: u16 = 62;

/// Draws one frame.
pub(crate) struct Renderer<'a> {
    pub(crate) state: &'a TopState,
    /// Time since `top` started.
    pub(crate) now: Duration,
    pub(crate) color: bool,
    pub(crate) interactive: bool,
}

impl Renderer<'_> {
    pub(crate) fn draw(&self, area: Rect, buffer: &mut Buffer) {
        let Some(cluster) = &self.state.cluster else {
            Paragraph::new("no data yet").render(area, buffer);
            return;
        };
        let keys = u16::from(self.interactive);
        let available = area.height.saturating_sub(2 + keys);
        let needed = cluster.members.len() as u16 + 1;
        // If the node table is too long, leave half of the height to the other panes.
        let table = if available >= needed + CHART_LINES + DETAILS_LINES_MIN {
            needed
        } else {
            needed.min(available).min((available / 2).max(8))
        };
        let available = available - table.min(available);
        let charts = if available >= CHART_LINES {
            CHART_LINES
        } else {
            0
        };
        let [header, table, charts, details, footer] = Layout::vertical([
            Constraint::Length(2),
            Constraint::Length(table),
            Constraint::Length(charts),
            Constraint::Min(0),
            Constraint::Length(keys),
        ])
        .areas(area);
        self.header(cluster, header, buffer);
        self.table(table, buffer);
        if charts.height > 0 {
            self.charts(charts, buffer);
        }
        let details = self.load(details, buffer);
        if details.height >= DETAILS_LINES_MIN {
            self.details(cluster, details, buffer);
        }
        if self.interactive {
            let sort = self.state.sort.as_str();
            let suffix = if self.state.reversed {
                ", reversed"
            } else {
                ""
            };
            let keys = [
                "q quit".to_owned(),
                "? help".to_owned(),
                "up/down node".to_owned(),
                format!("left/right sort: {sort}{suffix}"),
                "r reverse".to_owned(),
            ];
            Paragraph::new(join_within(&keys, footer.width))
                .style(self.dim())
                .render(footer, buffer);
            if self.state.show_help {
                help(area, buffer);
            }
        }
    }

    fn header(&self, cluster: &ClusterDescription, area: Rect, buffer: &mut Buffer) {
        let health = nodes::summary(cluster);
        let mut style = match nodes::health(cluster) {
            Health::Healthy { .. } if cluster.alarms.is_empty() => self.colored(Color::Green),
            Health::Healthy { .. } | Health::Degraded { .. } => self.colored(Color::Yellow),
            Health::NoQuorum { .. } => self.colored(Color::Red),
        };
        let mut first = format!("cluster {}: {health}", cluster.cluster_name);
        let age = self.now.saturating_sub(self.state.updated_at);
        if age > STALE_AFTER {
            style = self.colored(Color::Red);
            let reason = match &self.state.error[..] {
                "" => "no response",
                error => error,
            };
            let age = text::duration(age.as_millis() as u64);
            first = format!("STALE, {age} ago: {first}   ({reason})");
        }
        let [top, bottom] = Layout::vertical([Constraint::Length(1); 2]).areas(area);
        Paragraph::new(first)
            .style(style.add_modifier(Modifier::BOLD))
            .render(top, buffer);
        let leader = match cluster.leader {
            0 => "no leader".to_owned(),
            leader => format!("leader {}", name_of(cluster, leader)),
        };
        let alarms = match &nodes::alarms(cluster).collect::<Vec<_>>()[..] {
            [] => "no alarms".to_owned(),
            alarms => format!("ALARM {}", alarms.join(", ")),
        };
        let mut second = vec![
            leader,
            alarms,
            format!("term {}", cluster.term),
            format!("rev {}", cluster.revision),
        ];
        if self.interactive {
            second.push(format!("elections {}", self.state.elections));
        }
        let source = name_of(cluster, cluster.node_id);
        second.push(format!("via {source}"));
        let second = join_within(&second, bottom.width);
        Paragraph::new(second).render(bottom, buffer);
    }

    fn table(&self, area: Rect, buffer: &mut Buffer) {
        let rows = self.state.rows();
        let columns = columns::fit(&rows, area.width);
        let visible = usize::from(area.height.saturating_sub(1)).max(1);
        let first = (self.state.selected + 1).saturating_sub(visible);
        let lines = rows.iter().enumerate().skip(first).take(visible);
        let lines = lines.map(|(index, row)| self.row(index, row, &columns));
        let widths = columns.iter().map(|(_, width)| Constraint::Length(*width));
        let header = columns
            .iter()
            .map(|(column, _)| aligned(column, column.title.to_owned()));
        Table::new(lines, widths)
            .header(Row::new(header).style(self.dim()))
            .column_spacing(1)
            .render(area, buffer);
    }

    fn row(&self, index: usize, row: &MemberStatus, columns: &[(&Column, u16)]) -> Row<'static> {
        let selected = self.interactive && index == self.state.selected;
        let cells = columns.iter().enumerate().map(|(index, (column, _))| {
            let mut cell = column.cell(row);
            if selected && index == 0 {
                cell.replace_range(..1, ">");
            }
            aligned(column, cell)
        });
        let mut style = Style::new();
        if !row.reachable {
            style = self.colored(Color::Red);
        }
        if selected {
            style = style.add_modifier(Modifier::BOLD);
        }
        Row::new(cells).style(style)
    }

    fn charts(&self, area: Rect, buffer: &mut Buffer) {
        let samples = &self.state.samples;
        let [left, right] = halves(area);
        let rates: Vec<u64> = samples
            .iter()
            .map(|it| it.requests_per_second.round() as u64)
            .collect();
        self.chart("requests/s", &rates, |rate| rate.to_string(), left, buffer);
        let display = |micros| match micros {
            0 => "-".to_owned(),
            micros => text::latency(micros),
        };
        let times: Vec<u64> = samples.iter().map(|it| it.request_p99_us).collect();
        self.chart("request p99", &times, display, right, buffer);
    }

    fn chart(
        &self,
        label: &str,
        values: &[u64],
        display: fn(u64) -> String,
        area: Rect,
        buffer: &mut Buffer,
    ) {
        let peak = values.iter().copied().max().unwrap_or(0);
        let now = values.last().copied().unwrap_or(0);
        let mut title = format!("{label}: {} (peak {})", display(now), display(peak));
        if title.len() + 2 > usize::from(area.width) {
            title = format!("{label}: {}", display(now));
        }
        let block = self.block(&title);
        let inner = block.inner(area);
        let newest = values.len().saturating_sub(usize::from(inner.width));
        Sparkline::default()
            .block(block)
            .data(&values[newest..])
            .max(peak.max(1))
            .style(self.colored(Color::Cyan))
            .render(area, buffer);
    }

    /// Draws the sources of load, if there is anything to say, and returns the rest of `area`.
    fn load(&self, area: Rect, buffer: &mut Buffer) -> Rect {
        let load = &self.state.load;
        let height = area.height.saturating_sub(1 + DETAILS_LINES_MIN);
        let lines = load::lines(load, area.width, height);
        if height == 0 || (lines.is_empty() && load.missing.is_empty() && !load.is_denied) {
            return area;
        }
        let heights = [
            Constraint::Length(lines.len() as u16 + 1),
            Constraint::Min(0),
        ];
        let [pane, rest] = Layout::vertical(heights).areas(area);
        Paragraph::new(lines.join("\n"))
            .block(self.block(&load::title(load)))
            .render(pane, buffer);
        rest
    }

    fn details(&self, cluster: &ClusterDescription, area: Rect, buffer: &mut Buffer) {
        let [left, right] = halves(area);
        let mut pane = |title: &str, lines: Vec<String>, area| {
            let text = Paragraph::new(lines.join("\n")).wrap(Wrap { trim: false });
            text.block(self.block(title)).render(area, buffer);
        };
        let events = self.state.events.iter();
        let events = events.map(|event| format!("{:>6} ago  {}", event.age(self.now), event.text));
        let mut events: Vec<String> = events.collect();
        if events.is_empty() {
            events.push("no events".to_owned());
        }
        pane("events", events, left);
        if let Some(row) = self.state.rows().get(self.state.selected) {
            pane(&nodes::name(row), node_details(cluster, row), right);
        }
    }

    fn block(&self, title: &str) -> Block<'static> {
        Block::new()
            .borders(Borders::TOP)
            .border_style(self.dim())
            .title(Line::from(format!(" {title} ")))
    }

    fn colored(&self, color: Color) -> Style {
        if self.color {
            Style::new().fg(color)
        } else {
            Style::new()
        }
    }

    fn dim(&self) -> Style {
        if self.color {
            Style::new().add_modifier(Modifier::DIM)
        } else {
            Style::new()
        }
    }
}

fn halves(area: Rect) -> [Rect; 2] {
    area.layout(&Layout::horizontal([Constraint::Fill(1); 2]).spacing(1))
}

/// Draws the help popup centered in `area`.
fn help(area: Rect, buffer: &mut Buffer) {
    let height = HELP.lines().count() as u16 + 2;
    let popup = area.centered(Constraint::Length(HELP_WIDTH), Constraint::Length(height));
    Clear.render(popup, buffer);
    Paragraph::new(HELP)
        .block(Block::bordered().title(" keys "))
        .render(popup, buffer);
}

/// Joins as many leading items as fit in `width`. The first is always included.
fn join_within(items: &[String], width: u16) -> String {
    let mut line = String::new();
    for item in items {
        let gap = if line.is_empty() { "" } else { "   " };
        let used = line.chars().count() + gap.len() + item.chars().count();
        if used > usize::from(width) && !line.is_empty() {
            break;
        }
        line.push_str(gap);
        line.push_str(item);
    }
    line
}

fn node_details(cluster: &ClusterDescription, row: &MemberStatus) -> Vec<String> {
    let member = row.member.clone().unwrap_or_default();
    let kind = if row.voter { "voter" } else { "learner" };
    let address = member.client_address;
    let id = member.node_id;
    let mut lines = vec![format!("{address} {kind}, id {id}")];
    if !row.problem.is_empty() {
        lines.push(format!("problem: {}", row.problem));
    }
    let Some(stats) = &row.stats else {
        return lines;
    };
    lines.extend(stats.problems.iter().map(|it| format!("problem: {it}")));
    lines.push(format!(
        "pid {}, {} in {}",
        stats.pid, row.version, stats.data_dir
    ));
    lines.push(format!(
        "{}, {}, {} ({} queued)",
        text::count(stats.keys, "key"),
        text::count(stats.leases, "lease"),
        match stats.watches {
            1 => "1 watch".to_owned(),
            watches => format!("{watches} watches"),
        },
        text::size(stats.watch_waiting_bytes)
    ));
    let peers = stats.peers.iter().map(|peer| {
        let name = name_of(cluster, peer.node_id);
        format!("{name} {}", text::latency(peer.mean_us))
    });
    let peers: Vec<String> = peers.collect();
    if !peers.is_empty() {
        lines.push(format!("round trips: {}", peers.join(", ")));
    }
    lines.extend(stats.calls.iter().take(6).map(|it| {
        let [_, p99] = percentiles(it.timing);
        let failed = match it.failed_per_second {
            0.0 => String::new(),
            failed => format!(", {}/s failed", rate(failed)),
        };
        let total = rate(it.per_second);
        let method = &it.call;
        format!("{total:>6}/s  p99 {p99:>7}  {method}{failed}")
    }));
    lines
}

fn aligned(column: &Column, item: String) -> Cell<'static> {
    let line = Line::from(item);
    Cell::from(if column.is_number {
        line.alignment(Alignment::Right)
    } else {
        line
    })
}

/// Formats the p50 and p99 latencies.
fn percentiles(timing: Option<Timing>) -> [String; 2] {
    match timing {
        Some(timing) if timing.count > 0 => [timing.p50_us, timing.p99_us].map(text::latency),
        _ => ["-", "-"].map(str::to_owned),
    }
}

fn rate(per_second: f64) -> String {
    if per_second < 10.0 {
        format!("{per_second:.1}")
    } else {
        format!("{per_second:.0}")
    }
}

/// Writes a single frame as plain text.
pub(super) fn table(out: &mut dyn Write, state: &TopState) -> io::Result<()> {
    let nodes = state.cluster.as_ref().map_or(0, |it| it.members.len());
    let area = Rect::new(0, 0, 122, nodes as u16 + 3);
    let mut buffer = Buffer::empty(area);
    let renderer = Renderer {
        state,
        now: state.updated_at,
        color: false,
        interactive: false,
    };
    renderer.draw(area, &mut buffer);
    write!(out, "{}", buffer_text(&buffer))?;
    let lines = load::lines(&state.load, area.width, u16::MAX);
    if !lines.is_empty() {
        writeln!(out, "\n{}\n{}", load::title(&state.load), lines.join("\n"))?;
    }
    Ok(())
}

/// Converts a buffer to text without trailing spaces.
fn buffer_text(buffer: &Buffer) -> String {
    let width = usize::from(buffer.area.width).max(1);
    let mut text = String::new();
    for cells in buffer.content.chunks(width) {
        let line: String = cells.iter().map(ratatui::buffer::Cell::symbol).collect();
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests;

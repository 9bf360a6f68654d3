//! Draws a view: a headline, charts, and tables.

use aft_ops::admin::SECONDS;
use aft_ops::admin::overview::{GroupRow, NodeRow, QueueCounts, Sample};
use ratatui::buffer::Buffer;
use ratatui::layout::Constraint::{Fill, Length};
use ratatui::layout::{Layout, Rect};
use ratatui::style::Stylize;
use ratatui::text::Line;
use ratatui::widgets::{Block, BorderType, Paragraph, Sparkline, Widget};

use super::feed::View;
use crate::cli::text::{self, number};
use crate::cli::txns;

/// Number of the newest samples from which rates and quantiles are computed.
const RECENT: usize = 5;
/// The cells of the heat map, from few requests to many.
const SHADES: [&str; 4] = ["░", "▒", "▓", "█"];
/// Each row of the heat map joins the buckets up to this duration, in seconds.
const HEAT_ROWS: [f64; 6] = [f64::INFINITY, 1.0, 0.1, 0.01, 0.001, 0.000_1];

impl Widget for &View {
    fn render(self, area: Rect, screen: &mut Buffer) {
        let [head, body] = Layout::vertical([Length(2), Fill(1)]).areas(area);
        self.headline().render(head, screen);
        match self.overview.role.as_str() {
            "sidecar" => self.render_sidecar(body, screen),
            _ => self.render_cluster(body, screen),
        }
    }
}

impl View {
    fn headline(&self) -> Paragraph<'_> {
        let overview = &self.overview;
        let failures: Vec<_> = overview.failures.values().map(String::as_str).collect();
        let state = match (&self.notice, &failures[..]) {
            (Some(notice), _) => safe(notice).yellow(),
            (None, []) => "ready".green(),
            (None, _) => safe(&format!("not ready: {}", failures.join("; "))).red(),
        };
        let title = safe(&format!("aft {} {}", overview.role, overview.address));
        let about = format!("  {}  {}  q ends, p pauses", overview.storage, overview.version);
        Paragraph::new(vec![Line::from(vec![title.bold(), safe(&about).dim()]), state.into()])
    }

    fn render_sidecar(&self, area: Rect, screen: &mut Buffer) {
        let recent = self.recent(RECENT);
        // A small terminal leaves out the charts.
        let chart_rows = if area.height >= 30 { 8 } else { 0 };
        let queue = self.overview.queue.as_ref().filter(|queue| !queue.rows.is_empty());
        // The frame and the names of the columns take three rows.
        let queue_rows =
            queue.map_or(0, |queue| (queue.rows.len() as u16 + 3).min(area.height / 4));
        let rows = [Length(chart_rows), Length(9), Length(queue_rows), Fill(2), Fill(2), Fill(2)];
        let [charts, facts, groups, running, keys, errors] = Layout::vertical(rows).areas(area);
        if let Some(queue) = queue {
            queue_table(queue, groups, screen);
        }
        let [left, right] = halves(charts);
        self.chart("Transactions per second", ended, left, screen);
        self.heat_map(right, screen);
        let [left, right] = Layout::horizontal([Fill(2), Fill(1)]).areas(facts);
        table("Now", summary(&recent), left, screen);
        let aborts =
            self.recent(60).aborts.into_iter().map(|(why, count)| [why, count.to_string()]);
        table("Aborts in the last minute", aborts, right, screen);
        let transactions = self.overview.transactions.iter().map(txns::row);
        let title = format!("Running transactions: {}", self.overview.sample.running);
        table(&title, headed(txns::COLUMNS, transactions), running, screen);
        let [left, right] = halves(keys);
        let hot = self.overview.hot_keys.iter();
        let hot = hot.map(|hot| {
            [number(hot.reads), number(hot.writes), number(hot.conflicts), hot.key.clone()]
        });
        table(
            "Hot keys, per second",
            headed(["reads", "writes", "conflicts", "key"], hot),
            left,
            screen,
        );
        let shown = |ms: Option<u64>| ms.map(text::millis).unwrap_or_default();
        let row = |row: &NodeRow| {
            [row.node.clone(), row.state.clone(), shown(row.lag_ms), shown(row.silent_ms)]
        };
        let nodes = headed(
            ["node", "state", "gossip lag", "last message"],
            self.overview.nodes.iter().map(row),
        );
        table("Other nodes", nodes, right, screen);
        self.errors(errors, screen);
    }

    fn render_cluster(&self, area: Rect, screen: &mut Buffer) {
        let [charts, nodes, errors] = Layout::vertical([Length(8), Fill(2), Fill(1)]).areas(area);
        match self.overview.role.as_str() {
            "manager" => self.chart("Commits per second", ended, charts, screen),
            _ => self.chart("Running transactions", |sample| sample.running as f64, charts, screen),
        }
        let row = |row: &NodeRow| {
            [
                row.node.clone(),
                row.state.clone(),
                row.commits
                    .map(|count| number(rate(count, &self.overview.sample)))
                    .unwrap_or_default(),
                row.running.map(|count| count.to_string()).unwrap_or_default(),
                row.silent_ms.map(text::millis).unwrap_or_default(),
            ]
        };
        let head = ["node", "state", "commits/s", "running", "last message"];
        table("Nodes", headed(head, self.overview.nodes.iter().map(row)), nodes, screen);
        self.errors(errors, screen);
    }

    fn errors(&self, area: Rect, screen: &mut Buffer) {
        let rows = self.overview.errors.iter().map(|error| {
            let age = text::millis(self.overview.sample.at_ms.saturating_sub(error.at_ms));
            [age, error.count.to_string(), error.code.clone(), error.detail.clone()]
        });
        table("Recent errors", headed(["ago", "count", "code", "what"], rows), area, screen);
    }

    /// The newest samples, joined.
    fn recent(&self, count: usize) -> Sample {
        let mut sum = Sample::default();
        self.newest(count).for_each(|sample| sum.extend(sample));
        sum
    }

    fn newest(&self, count: usize) -> impl Iterator<Item = &Sample> + Clone {
        self.samples.iter().skip(self.samples.len().saturating_sub(count))
    }

    fn chart(&self, title: &str, of: impl Fn(&Sample) -> f64, area: Rect, screen: &mut Buffer) {
        let columns = usize::from(area.width.saturating_sub(2));
        let values: Vec<_> = self.newest(columns).map(|sample| of(sample).ceil() as u64).collect();
        let title = format!("{title}, up to {}", values.iter().max().unwrap_or(&0));
        let padding = std::iter::repeat_n(0, columns - values.len());
        let chart = Sparkline::default().data(padding.chain(values)).cyan();
        let block = frame(&title);
        chart.render(block.inner(area), screen);
        block.render(area, screen);
    }

    fn heat_map(&self, area: Rect, screen: &mut Buffer) {
        let columns = usize::from(area.width.saturating_sub(11));
        let row = |(number, end): (usize, &f64)| {
            let start = HEAT_ROWS.get(number + 1).copied().unwrap_or(0.0);
            let cells = self.newest(columns).map(|sample| shade(sample, start, *end));
            let label = match end.is_finite() {
                true => format!("≤ {}", text::duration(*end)),
                false => format!("> {}", text::duration(start)),
            };
            Line::from(vec![
                format!("{label:9}").into(),
                format!("{:>columns$}", cells.collect::<String>()).cyan(),
            ])
        };
        let rows: Vec<_> = HEAT_ROWS.iter().enumerate().map(row).collect();
        Paragraph::new(rows).block(frame("Requests by duration")).render(area, screen);
    }
}

fn queue_table(queue: &QueueCounts, area: Rect, screen: &mut Buffer) {
    let row = |row: &GroupRow| {
        let count = |count| text::at_least(count, row.is_partial);
        [
            count(row.backlog),
            text::millis(row.oldest_age_ms),
            count(row.held),
            count(row.delayed),
            count(row.dead_letters),
            row.topic.clone(),
            row.group.clone(),
        ]
    };
    // The names come last, so that a long one hides no number.
    let head = ["backlog", "oldest", "held", "delayed", "dead letters", "topic", "group"];
    let title =
        format!("Groups of the queue: {}", text::at_least(queue.groups as u64, queue.is_partial));
    table(&title, headed(head, queue.rows.iter().map(row)), area, screen);
}

/// The cell for the requests of a sample whose duration is above `start` and up to `end`.
fn shade(sample: &Sample, start: f64, end: f64) -> &'static str {
    let ends = SECONDS.into_iter().chain([f64::INFINITY]);
    let inside = ends.zip(&sample.requests).filter(|(at, _)| start < *at && *at <= end);
    let (count, all) =
        (inside.map(|(_, count)| count).sum::<u64>(), sample.requests.iter().sum::<u64>());
    let limits = [0.01, 0.1, 0.5];
    match count {
        0 => " ",
        _ => SHADES[limits.partition_point(|limit| *limit < count as f64 / all as f64)],
    }
}

fn summary(recent: &Sample) -> [[String; 2]; 7] {
    let per_s = |count: u64| number(rate(count, recent));
    let conflicts = recent.aborts.get("conflict").copied().unwrap_or(0);
    let (commits, read_only, aborts) =
        (per_s(recent.commits), per_s(recent.read_only), per_s(recent.aborts.values().sum()));
    let (cache, store) = (recent.reads.cache, recent.reads.store);
    let hits = (100 * cache)
        .checked_div(cache + store)
        .map_or("no reads".into(), |hits| format!("{hits} % hits"));
    let call = text::duration(recent.store_us as f64 / recent.store_calls.max(1) as f64 / 1e6);
    [
        (
            "transactions",
            format!(
                "{commits} commits/s, {read_only} read-only/s, {} replays/s",
                per_s(recent.replays)
            ),
        ),
        ("aborts", format!("{aborts}/s, {} conflicts/s", per_s(conflicts))),
        (
            "requests",
            format!(
                "{}/s, median {}, 99 % {}",
                per_s(recent.requests.iter().sum()),
                quantile(recent, 0.5),
                quantile(recent, 0.99)
            ),
        ),
        ("cache", format!("{hits}, {} of values", text::bytes(recent.cached_bytes))),
        ("memory", text::bytes(recent.memory_bytes)),
        (
            "store",
            format!(
                "{} calls/s, {call} each, {} errors/s",
                per_s(recent.store_calls),
                per_s(recent.store_errors)
            ),
        ),
        (
            "garbage",
            format!(
                "{} superseded versions, {} deletions/s",
                recent.superseded,
                per_s(recent.garbage_deleted)
            ),
        ),
    ]
    .map(|(name, text)| [name.into(), text])
}

/// The upper end of the bucket in which this share of the requests is reached.
fn quantile(sample: &Sample, share: f64) -> String {
    let (all, mut below) = (sample.requests.iter().sum::<u64>(), 0);
    let bucket = sample.requests.iter().position(|count| {
        below += count;
        below as f64 >= share * all as f64
    });
    match bucket.map(|bucket| SECONDS.get(bucket)) {
        Some(Some(end)) => format!("≤ {}", text::duration(*end)),
        Some(None) => "too slow".into(),
        None => "–".into(),
    }
}

fn rate(count: u64, sample: &Sample) -> f64 {
    count as f64 * 1_000.0 / sample.ms.max(1) as f64
}

fn ended(sample: &Sample) -> f64 {
    rate(sample.commits + sample.read_only + sample.aborts.values().sum::<u64>(), sample)
}

fn halves(area: Rect) -> [Rect; 2] {
    Layout::horizontal([Fill(1), Fill(1)]).areas(area)
}

fn frame(title: &str) -> Block<'static> {
    Block::bordered().border_type(BorderType::Rounded).title(format!(" {title} ").bold())
}

/// Puts the names of the columns before the rows, if there are rows.
fn headed<const N: usize>(
    head: [&str; N],
    rows: impl ExactSizeIterator<Item = [String; N]>,
) -> impl Iterator<Item = [String; N]> {
    (rows.len() > 0).then(|| head.map(str::to_uppercase)).into_iter().chain(rows)
}

fn table<const N: usize>(
    title: &str,
    rows: impl IntoIterator<Item = [String; N]>,
    area: Rect,
    screen: &mut Buffer,
) {
    let text = text::table(rows);
    let text = if text.is_empty() { Paragraph::new("none".dim()) } else { Paragraph::new(text) };
    text.block(frame(title)).render(area, screen);
}

fn safe(text: &str) -> String {
    text::escaped(text.as_bytes())
}

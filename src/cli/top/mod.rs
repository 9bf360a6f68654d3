//! `aft top`: the admin page in a terminal.

mod feed;
mod screen;

use std::io::{self, IsTerminal};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use aft_config::Parsed;
use aft_ops::admin::overview::Overview;
use clap::Args;
use ratatui::buffer::Buffer;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyModifiers};
use ratatui::layout::Rect;
use ratatui::widgets::Widget;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use super::admin::{self, AdminArgs, Endpoint};
use super::output;
use feed::{Feed, View};

/// How long the screen waits for a key before it looks for new data.
const LOOK_EACH: Duration = Duration::from_millis(250);
/// The size of the screen if the output is no terminal.
const PRINTED: Rect = Rect::new(0, 0, 120, 44);

/// Watch a sidecar, a manager or a load balancer in the terminal.
///
/// The screen shows what the page at --admin shows: transactions per second, latencies, aborts, cache hits, the store, garbage,
/// other nodes, running transactions, hot keys, the queue and recent errors. Keys: q ends, p pauses.
///
/// If the output is no terminal, the command prints one screen and ends.
#[derive(Args)]
#[command(mut_args(admin::adapt_arg))]
pub struct TopArgs {
    /// Print one screen and end
    #[arg(long)]
    once: bool,
    /// Print the state and the last second as JSON, and end
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    daemon: AdminArgs,
}

pub fn run(args: &TopArgs, parsed: &Parsed) -> ExitCode {
    let endpoint = match args.daemon.endpoint(parsed) {
        Ok(endpoint) => endpoint,
        Err(why) => return admin::finish(Err(why)),
    };
    // This request has a time limit, and its error is printed on the normal screen.
    let first = endpoint.get::<Overview>("/overview", &[]);
    admin::finish(first.and_then(|first| match () {
        () if args.json => {
            output::print_json(&first);
            Ok(())
        }
        () if args.once || !io::stdout().is_terminal() => print(&endpoint),
        () => watch(endpoint, first).map_err(|why| format!("cannot use the terminal: {why}")),
    }))
}

fn print(endpoint: &Endpoint) -> Result<(), String> {
    let mut screen = Buffer::empty(PRINTED);
    feed::first(endpoint)?.render(PRINTED, &mut screen);
    for row in screen.content.chunks(PRINTED.width.into()) {
        output::print_line(row.iter().map(|cell| cell.symbol()).collect::<String>().trim_end());
    }
    Ok(())
}

fn watch(endpoint: Endpoint, first: Overview) -> io::Result<()> {
    let feed = Feed::start(endpoint, first)?;
    // Without these handlers, a signal would leave the terminal without echo.
    let is_ended = Arc::new(AtomicBool::new(false));
    for signal in [SIGHUP, SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, is_ended.clone())?;
    }
    let mut terminal = ratatui::try_init()?;
    let mut paused: Option<View> = None;
    let mut show = || loop {
        if is_ended.load(Ordering::Relaxed) {
            return Ok(());
        }
        let view = paused.clone().unwrap_or_else(|| feed.view());
        terminal.draw(|frame| frame.render_widget(&view, frame.area()))?;
        let Some(Event::Key(key)) = event::poll(LOOK_EACH)?.then(event::read).transpose()? else {
            continue;
        };
        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(()),
            KeyCode::Char('p' | ' ') if paused.is_some() => paused = None,
            KeyCode::Char('p' | ' ') => {
                paused = Some(View { notice: Some("paused".into()), ..view })
            }
            _ => {}
        }
    };
    let shown: io::Result<()> = show();
    ratatui::try_restore().and(shown)
}

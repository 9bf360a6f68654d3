//! `aft page`: serves the admin endpoint for a store that has no daemon.

use std::net::SocketAddr;
use std::process::ExitCode;
use std::time::Duration;

use aft_config::{AdminOptions, Config, Parsed};
use aft_daemon::child::control::Control;
use aft_ops::io_runtime::io_runtime;
use aft_ops::signals::Signals;
use clap::{Arg, Args};
use tokio::task::spawn_blocking;

use super::started::Started;
use super::store::StoreArgs;
use super::{EXIT_USAGE, finding, output};

/// Pause between two looks for the next sidecar.
const REOPEN_PAUSE: Duration = Duration::from_millis(200);

/// Serve the page and the metrics of a store that has no daemon.
///
/// The page is at the address of --admin, and the metrics are at /metrics. Both have the backlog and the dead letters of
/// each group. On an embedded store, they also count the transactions of the application. On a shared store, each process of the
/// application has a sidecar of its own, whose transactions they do not count.
///
/// A click on a group shows its messages and the causes of its dead letters. You and root can see their payloads and
/// error texts. Other users and other machines need a token.
///
/// The command prints one line that begins with "ready", and runs until SIGTERM or SIGINT ends it.
#[derive(Args)]
#[command(after_long_help = EXAMPLES, mut_args(adapt_arg))]
pub struct PageArgs {
    #[command(flatten)]
    store: StoreArgs,
}

const EXAMPLES: &str = "Examples:
  aft page --store shop                        # open http://127.0.0.1:9464
  AFT_STORE=postgres://10.0.0.5/shop aft page --admin 0.0.0.0:9464";

fn adapt_arg(arg: Arg) -> Arg {
    match arg.get_long() {
        Some("admin") => arg.help("Address of the page and the metrics").long_help(None::<&str>),
        Some("tokens") => arg.help(super::ADMIN_TOKENS_HELP).long_help(None::<&str>),
        Some("insecure-listen") => arg.help(super::ADMIN_INSECURE_HELP).long_help(None::<&str>),
        Some("store" | "redis-prefix" | "postgres-schema") => arg,
        _ if matches!(arg.get_help_heading(), None | Some("Configuration")) => arg,
        _ => arg.hide(true),
    }
}

pub fn run(args: &PageArgs, parsed: &Parsed) -> ExitCode {
    let config = &args.store.config;
    let Some(address) = &config.store.address else {
        output::print_error("aft page needs the address of a store in --store or AFT_STORE");
        return ExitCode::from(EXIT_USAGE);
    };
    let started = match Started::with_options(&address.0, parsed) {
        Ok(started) => started,
        Err(error) => return super::fail(&error, if error.is_usage { EXIT_USAGE } else { 1 }),
    };
    super::admin::finish(serve(config, &started))
}

fn serve(config: &Config, started: &Started) -> Result<(), String> {
    if started.is_daemon() {
        let admin = finding::of_directory(started.directory())?;
        return Err(format!("a daemon has this store open, and serves its page at http://{admin}"));
    }
    let runtime = io_runtime().map_err(|why| why.to_string())?;
    let served = runtime.block_on(async {
        let mut signals = Signals::listen().map_err(|why| why.to_string())?;
        let (control, address) = open(started, &config.admin_options())?;
        output::print_line(format_args!("ready admin={address} page=http://{address}/"));
        let options = AdminOptions { address, ..config.admin_options() };
        tokio::select! {
            () = keep_open(started, control, &options) => {}
            _ = signals.termination() => {}
        }
        Ok(())
    });
    // A thread still waits for the end of the sidecar.
    runtime.shutdown_background();
    served
}

fn open(started: &Started, options: &AdminOptions) -> Result<(Control, SocketAddr), String> {
    let mut control = Control::open(started.directory())?;
    let address = control.open_page(options)?;
    Ok((control, address))
}

/// The endpoint ends with its sidecar, so each new sidecar is asked again.
async fn keep_open(started: &Started, mut control: Control, options: &AdminOptions) {
    loop {
        let _ = spawn_blocking(move || control.wait_for_end()).await;
        let mut reported = None;
        control = loop {
            tokio::time::sleep(REOPEN_PAUSE).await;
            match open(started, options) {
                Ok((control, _)) => break control,
                Err(why) if reported.as_ref() == Some(&why) => {}
                Err(why) => output::print_error(reported.insert(why)),
            }
        };
    }
}

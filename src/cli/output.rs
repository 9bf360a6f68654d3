//! Prints the output and the errors of commands.
//!
//! `println!` would panic if the reader has closed the pipe, as in `aft inspect | head -1`.

use std::fmt::Display;
use std::io::{self, ErrorKind, IsTerminal, Write};
use std::process::ExitCode;
use std::sync::mpsc;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};

/// Nothing can be written to standard output (EX_IOERR of sysexits.h).
const EXIT_OUTPUT: i32 = 74;
/// How long an error message may wait for a reader of standard error. A supervisor that does not read it still sees the
/// process end.
const UNREAD_MAX: Duration = Duration::from_secs(5);

/// Writes to standard output, and ends the process if that is not possible: a report that is cut off must not look
/// whole.
pub(super) fn print(text: impl Display) {
    let mut out = io::stdout().lock();
    if let Err(error) = write!(out, "{text}").and_then(|()| out.flush()) {
        fail_to_print(&error);
    }
}

/// Writes bytes to standard output, as [`print()`] writes text.
pub(super) fn print_bytes(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
        fail_to_print(&error);
    }
}

/// Writes a line to standard output.
pub(super) fn print_line(text: impl Display) {
    print(format_args!("{text}\n"));
}

/// Prints a report for programs.
pub(super) fn print_json(report: &impl serde::Serialize) {
    match serde_json::to_string_pretty(report) {
        Ok(json) => print_line(json),
        Err(error) => fail_to_print(&error.into()),
    }
}

/// Ends the process because its report could not be written.
fn fail_to_print(error: &io::Error) -> ! {
    // A reader that has closed the pipe has what it wanted.
    if error.kind() != ErrorKind::BrokenPipe {
        print_error(format_args!("cannot write to standard output: {error}"));
    }
    std::process::exit(EXIT_OUTPUT);
}

/// Prints the manual or the version if the user has asked for one of them, else what is wrong with the command line.
pub(super) fn print_usage(answer: &clap::Error) -> ExitCode {
    let printed = answer.print().and_then(|()| io::stdout().flush());
    match printed {
        Err(error) if !answer.use_stderr() => fail_to_print(&error),
        _ => ExitCode::from(u8::try_from(answer.exit_code()).unwrap_or(1)),
    }
}

/// Writes an error to standard error.
pub(super) fn print_error(text: impl Display) {
    print_beside(format_args!("aft: {text}"));
}

/// Writes a line to standard error. Gives up after [`UNREAD_MAX`] if the line cannot be written.
pub(super) fn print_beside(text: impl Display) {
    let line = format!("{text}\n");
    let in_thread = line.clone();
    let (end, is_written) = mpsc::channel::<()>();
    let thread = std::thread::Builder::new().spawn(move || {
        let _ = io::stderr().write_all(in_thread.as_bytes());
        drop(end);
    });
    if thread.is_ok() {
        let _ = is_written.recv_timeout(UNREAD_MAX);
    } else {
        let _ = io::stderr().write_all(line.as_bytes());
    }
}

/// A progress line on standard error. The line is hidden if standard error is not a terminal.
pub(super) fn progress_line() -> ProgressBar {
    if !std::io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style = ProgressStyle::with_template("{spinner} {wide_msg}");
    let line = ProgressBar::new_spinner();
    match style {
        Ok(style) => line.with_style(style),
        Err(_) => line,
    }
}

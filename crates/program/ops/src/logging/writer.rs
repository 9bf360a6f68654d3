//! Writes the log in a thread of its own.
//!
//! The reader of standard error may stop reading, as a stopped terminal does. Then only the log waits, and the sidecar
//! goes on serving. Lines are dropped while the queue is full.

use std::io::{self, Write};
use std::time::Duration;

use crossbeam::channel::{self, Receiver, Sender};

/// The most lines that may wait in the queue.
const LINES_MAX: usize = 4096;
/// How long the end of a process waits until its last lines are written.
const LAST_LINES: Duration = Duration::from_secs(1);

enum LogCommand {
    Line(Vec<u8>),
    /// The thread drops the sender when all earlier lines are written.
    Flush(Sender<()>),
}

/// Sends lines to the thread.
#[derive(Clone)]
pub(super) struct LogWriter {
    lines: Sender<LogCommand>,
    has_colours: bool,
}

/// The log of this process. Dropping it waits until the last lines are written, for 2 seconds at most.
#[must_use]
pub struct Log(LogWriter);

impl LogWriter {
    /// Starts the thread that writes to `out`.
    pub fn start(out: impl Write + Send + 'static, has_colours: bool) -> io::Result<(Self, Log)> {
        let (lines, told) = channel::bounded(LINES_MAX);
        std::thread::Builder::new().name("aft-log".into()).spawn(|| write_all(told, out))?;
        let writer = Self { lines, has_colours };
        Ok((writer.clone(), Log(writer)))
    }
}

fn write_all(told: Receiver<LogCommand>, mut out: impl Write) {
    for told in told {
        match told {
            // A failed write cannot be reported, because the log itself has failed.
            LogCommand::Line(line) => {
                let _ = out.write_all(&line);
            }
            LogCommand::Flush(done) => drop(done),
        }
    }
}

/// Escapes what would begin a new line or steer a terminal, so that no key and no id can forge a line. JSON has the same
/// escapes.
fn one_line(line: &[u8], has_colours: bool) -> Vec<u8> {
    let text = String::from_utf8_lossy(line);
    let (text, end) = text.strip_suffix('\n').map_or((&*text, ""), |text| (text, "\n"));
    let mut safe = String::with_capacity(line.len());
    for character in text.chars() {
        match character {
            '\n' => safe.push_str("\\n"),
            '\u{1b}' if has_colours => safe.push(character),
            _ if character.is_control() || matches!(character, '\u{2028}' | '\u{2029}') => {
                safe.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => safe.push(character),
        }
    }
    (safe + end).into_bytes()
}

/// Each call of `write` passes one whole line.
impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let _ = self.lines.try_send(LogCommand::Line(one_line(line, self.has_colours)));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        let (done, is_done) = channel::bounded::<()>(0);
        if self.0.lines.send_timeout(LogCommand::Flush(done), LAST_LINES).is_ok() {
            let _ = is_done.recv_timeout(LAST_LINES);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer that takes a line only when the test allows it.
    struct Slow(Receiver<()>, Sender<Vec<u8>>);

    impl Write for Slow {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.0.recv();
            let _ = self.1.send(line.to_vec());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn no_text_begins_a_line() {
        let line = one_line("key a\nb\r\u{85}\u{2028}\u{1b}[2Ké\n".as_bytes(), false);
        assert_eq!(line, "key a\\nb\\u000d\\u0085\\u2028\\u001b[2Ké\n".as_bytes());
    }

    #[test]
    fn who_logs_does_not_wait_for_who_reads() {
        let (go_on, may_go_on) = channel::unbounded();
        let (written, read) = channel::unbounded();
        let (mut writer, log) = LogWriter::start(Slow(may_go_on, written), false).unwrap();
        for number in 0..2 * LINES_MAX {
            writer.write_all(number.to_string().as_bytes()).unwrap();
        }
        drop(go_on);
        drop(log);
        let lines: Vec<_> = read.try_iter().collect();
        assert!((LINES_MAX..2 * LINES_MAX).contains(&lines.len()), "{}", lines.len());
        assert_eq!(lines.first().unwrap(), b"0", "the first lines stay");
    }
}

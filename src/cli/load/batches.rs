//! Writes rows in batches, each batch once.
//!
//! The transaction of a batch also writes a bookmark: the position of its last row. So a load can go on at any later time,
//! also when the sidecar has forgotten the ids. The id of a batch follows from the bookmark before it. So two commands that
//! load one source at the same time write each batch once, on every store.

use std::iter::Peekable;

use aft_api::reserved::RESULTS;
use aft_client::{Change, Client, Error, ErrorCode, Options, Transaction};
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::xxh3_128;

use super::{Checker, Row, Source};
use crate::cli::output;

/// The most bytes of keys and values in a batch of several rows.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// What a key adds to a request beside its text and its value, in bytes.
const ROW_HEAD_BYTES: u64 = 32;

/// How far a source is loaded.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Bookmark {
    /// How often `--again` has begun anew.
    round: u64,
    /// The position of the last row that is written.
    after: String,
    rows: u64,
    /// Whether no row follows. A source that has grown since is not loaded in part.
    is_last: bool,
}

pub(super) struct Loader<'a> {
    client: &'a Client,
    checker: &'a Checker,
    bookmark_key: String,
    keys_max: u64,
    bytes_max: u64,
}

impl<'a> Loader<'a> {
    pub(super) fn new(
        client: &'a Client,
        source: &str,
        checker: &'a Checker,
        keys_max: u64,
    ) -> Self {
        let name = xxh3_128(json!([source, checker.prefix]).to_string().as_bytes());
        Self {
            client,
            checker,
            // Each token may write its own results. No id has a dot in its name.
            bookmark_key: format!("{RESULTS}load.{name:032x}"),
            keys_max: keys_max.min(checker.limits.keys),
            bytes_max: BATCH_BYTES_MAX.min(checker.limits.message_bytes / 2),
        }
    }

    /// Returns the number of rows that this call has written, and the number that other runs have written.
    pub(super) async fn load(
        &self,
        source: &mut dyn Source,
        again: bool,
    ) -> Result<(u64, u64), Error> {
        let mut bookmark = self.bookmark().await?;
        if again {
            bookmark = Bookmark { round: bookmark.round + 1, ..Bookmark::default() };
        }
        if bookmark.is_last {
            return Ok((0, bookmark.rows));
        }
        let (bar, mut written) = (progress_bar(self.checker.valid), 0);
        let mut rows =
            source.rows(&bookmark.after)?.filter_map(|row| self.stored(row).transpose()).peekable();
        loop {
            bar.set_position(bookmark.rows);
            let batch = self.batch(&mut rows)?;
            if batch.is_empty() {
                bar.finish_and_clear();
                return Ok((written, bookmark.rows - written));
            }
            let count = batch.len() as u64;
            bookmark = match self.write(&bookmark, batch, rows.peek().is_none()).await {
                Ok(next) => next,
                Err(error) => {
                    bar.finish_and_clear();
                    return Err(interrupted(error, &bookmark));
                }
            };
            written += count;
        }
    }

    async fn bookmark(&self) -> Result<Bookmark, Error> {
        let read = async |transaction: Transaction| transaction.get(&self.bookmark_key).await;
        let Some(json) = self.client.run(&Options::default(), read).await? else {
            return Ok(Bookmark::default());
        };
        serde_json::from_slice(&json).map_err(|why| {
            Error::new(
                ErrorCode::Internal,
                format!("the bookmark of this source is damaged: {why}"),
            )
        })
    }

    /// The row with its key in the sidecar. `None` if the row is invalid.
    fn stored(&self, row: Result<Row, Error>) -> Result<Option<Row>, Error> {
        let row = row?;
        let key = self.checker.stored_key(&row.key, value_bytes(&row.change));
        Ok(key.ok().map(|key| Row { key, ..row }))
    }

    fn batch(
        &self,
        rows: &mut Peekable<impl Iterator<Item = Result<Row, Error>>>,
    ) -> Result<Vec<Row>, Error> {
        let size = |row: &Row| ROW_HEAD_BYTES + row.key.len() as u64 + value_bytes(&row.change);
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while (batch.len() as u64) < self.keys_max {
            let fits = |row: &Result<Row, Error>| {
                bytes == 0 || row.as_ref().map_or(true, |row| bytes + size(row) <= self.bytes_max)
            };
            let Some(row) = rows.next_if(fits).transpose()? else { break };
            bytes += size(&row);
            batch.push(row);
        }
        Ok(batch)
    }

    /// Writes the batch that follows a bookmark. Returns the next bookmark.
    async fn write(
        &self,
        bookmark: &Bookmark,
        batch: Vec<Row>,
        is_last: bool,
    ) -> Result<Bookmark, Error> {
        let after = batch.last().map(|row| row.position.clone()).unwrap_or_default();
        let next =
            Bookmark { after, rows: bookmark.rows + batch.len() as u64, is_last, ..*bookmark };
        let changes: Vec<_> = batch.into_iter().map(|row| (row.key, row.change)).collect();
        let name = xxh3_128(json!([self.bookmark_key, bookmark]).to_string().as_bytes());
        let options = Options { id: Some(format!("load-{name:032x}")), ..Options::default() };
        let work = async |transaction: Transaction| {
            transaction.change(changes.clone()).await?;
            transaction.put(self.bookmark_key.clone(), json!(next).to_string()).await
        };
        match self.client.run(&options, work).await {
            // The reply to this command's own commit was lost, or another command has written the same batch.
            Err(error) if error.code == ErrorCode::AlreadyCommitted => {
                let why = "another command loads this source at the same time";
                let is_same = self.bookmark().await? == next;
                is_same.then_some(next.clone()).ok_or_else(|| Error::new(ErrorCode::Conflict, why))
            }
            done => done.map(|()| next.clone()),
        }
    }
}

fn value_bytes(change: &Change) -> u64 {
    match change {
        Change::Value(value) | Change::ValueFor(value, _) | Change::ValueUntil(value, _) => {
            value.len() as u64
        }
        Change::Delete => 0,
    }
}

fn interrupted(error: Error, bookmark: &Bookmark) -> Error {
    let how = if error.code == ErrorCode::TooLarge { "with a smaller --batch" } else { "again" };
    output::print_error(format_args!(
        "{} rows are written; to go on, run the command {how}, and without --again",
        bookmark.rows
    ));
    error
}

fn progress_bar(rows: u64) -> ProgressBar {
    let bar = output::progress_line();
    bar.set_length(rows);
    match ProgressStyle::with_template("{wide_bar} {human_pos} of {human_len} rows, {eta} left") {
        Ok(style) => bar.with_style(style),
        Err(_) => bar,
    }
}

//! Writes rows in batches, each batch once.
//!
//! The transaction of a batch also writes a bookmark: the number of rows so far, and their digest. So an interrupted load can go
//! on at any later time, also when the sidecar has forgotten the ids. It goes on only if the source still begins with the same
//! rows, and if no other load has written since. Every other load begins with the first row.
//!
//! The id of a batch follows from the bookmark before it. So two commands that load one source at the same time write each
//! batch once, on every store.

use std::iter::Peekable;

use aft_api::reserved::RESULTS;
use aft_client::{Change, Client, Error, ErrorCode, Options, Transaction};
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use serde_json::json;
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use super::{Checker, Row, Source, check_lifetime};
use crate::cli::connect::invalid;
use crate::cli::output;

/// The most bytes of keys and values in a batch of several rows.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// What a key adds to a request beside its text and its value, in bytes.
const ROW_HEAD_BYTES: u64 = 32;
/// A value up to this size fits into a transaction of any useful sidecar.
const SMALL_BYTES: u64 = 16 << 10;

/// How far a source is loaded.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct Bookmark {
    /// How often the load has begun anew.
    round: u64,
    rows: u64,
    /// Stands for all rows that are written.
    digest: u64,
    /// Whether no row follows.
    is_last: bool,
}

impl Bookmark {
    fn advance(&mut self, row: &Row) {
        let key = xxh3_64_with_seed(row.key.as_bytes(), self.digest ^ row.expiry);
        self.digest = xxh3_64_with_seed(value_of(&row.change), key);
        self.rows += 1;
    }

    fn anew(&self) -> Self {
        Self { round: self.round + 1, ..Self::default() }
    }
}

type Rows<'a> = Peekable<Box<dyn Iterator<Item = Result<Row, Error>> + 'a>>;

pub(super) struct Loader<'a> {
    client: &'a Client,
    checker: &'a Checker,
    bookmark_key: String,
    /// The key whose value is the `bookmark_key` of the load that wrote last.
    latest_key: String,
    /// The same for the load that began or ended last. It shows a load that ran between two batches of this one.
    edge_key: String,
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
            latest_key: format!("{RESULTS}load.latest"),
            edge_key: format!("{RESULTS}load.edge"),
            keys_max: keys_max.min(checker.limits.keys),
            bytes_max: BATCH_BYTES_MAX.min(checker.limits.message_bytes / 2),
        }
    }

    /// Offers all keys to the sidecar, and commits nothing. Only the sidecar knows which keys a token may write.
    pub(super) async fn rehearse(&self, source: &mut dyn Source) -> Result<(), Error> {
        let mut rows = self.rows(source)?;
        while rows.peek().is_some() {
            let keys = self.batch(&mut rows)?.into_iter().map(|row| (row.key, Change::Delete));
            self.offer(keys.collect()).await?;
        }
        Ok(())
    }

    /// Offers a value of the largest size, because `--txn-bytes-max` may be below the limit of a value.
    pub(super) async fn rehearse_largest(&self) -> Result<(), Error> {
        let (bytes, key) = &self.checker.largest;
        if *bytes <= SMALL_BYTES {
            return Ok(());
        }
        let value = Change::Value(vec![0_u8; *bytes as usize].into());
        self.offer(vec![(key.clone(), value)]).await.inspect_err(|_| {
            output::print_error(format_args!(
                "the sidecar does not take the key {key:?}, so nothing was written"
            ));
        })
    }

    /// Lets the sidecar judge changes, and commits nothing.
    async fn offer(&self, changes: Vec<(String, Change)>) -> Result<(), Error> {
        // An error of the work aborts its transaction. `None` is the error of a rehearsal that has succeeded.
        let work = async |transaction: Transaction| {
            transaction.change(changes.clone()).await?;
            Err::<(), Option<Error>>(None)
        };
        match self.client.run(&Options::default(), work).await {
            Err(Some(error)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the number of rows that this call has written, and the number that an interrupted run has written.
    pub(super) async fn load(
        &self,
        source: &mut dyn Source,
        again: bool,
    ) -> Result<(u64, u64), Error> {
        let (bookmark, is_latest) = self.bookmark().await?;
        if is_latest && !bookmark.is_last && !again {
            let mut rows = self.rows(source)?;
            if skip_written(&mut rows, &bookmark)? {
                return self.write_all(rows, bookmark).await;
            }
            output::print_error(
                "the source has changed since the interruption, so the load begins anew",
            );
        }
        self.write_all(self.rows(source)?, bookmark.anew()).await
    }

    async fn write_all(
        &self,
        mut rows: Rows<'_>,
        mut bookmark: Bookmark,
    ) -> Result<(u64, u64), Error> {
        let (bar, earlier) = (progress_bar(self.checker.valid), bookmark.rows);
        while rows.peek().is_some() {
            bar.set_position(bookmark.rows);
            let written = match self.batch(&mut rows) {
                Ok(batch) => {
                    let is_last = rows.peek().is_none();
                    if is_last && bookmark.rows > 0 {
                        bar.finish_and_clear();
                        self.warn_of_other_loads().await;
                    }
                    self.write(&bookmark, batch, is_last).await
                }
                Err(error) => Err(error),
            };
            bookmark = written.map_err(|error| {
                bar.finish_and_clear();
                interrupted(error, &bookmark)
            })?;
        }
        bar.finish_and_clear();
        Ok((bookmark.rows - earlier, earlier))
    }

    /// Loads of different keys may well run at the same time, so another load is no error.
    async fn warn_of_other_loads(&self) {
        if matches!(self.bookmark().await, Ok((_, false))) {
            output::print_error(
                "another load has written meanwhile; a key that both sources have may hold either value",
            );
        }
    }

    /// The bookmark of this source, and whether no other load has written since this one began.
    async fn bookmark(&self) -> Result<(Bookmark, bool), Error> {
        let read = async |transaction: Transaction| {
            let latest = transaction.get(&self.latest_key).await?;
            let edge = transaction.get(&self.edge_key).await?;
            let latest = latest.filter(|latest| Some(latest) == edge.as_ref());
            Ok::<_, Error>((transaction.get(&self.bookmark_key).await?, latest))
        };
        // The last load may have used another node. With an old bookmark, its batches would pass for those of this load.
        let found = match self.client.fresh().run(&Options::default(), read).await {
            Err(error) if error.code == ErrorCode::Unsupported => {
                self.client.run(&Options::default(), read).await
            }
            found => found,
        };
        let (Some(json), latest) = found? else {
            return Ok((Bookmark::default(), false));
        };
        let bookmark = serde_json::from_slice(&json).map_err(|why| {
            Error::new(
                ErrorCode::Internal,
                format!("the bookmark of this source is damaged: {why}"),
            )
        })?;
        Ok((bookmark, latest.is_some_and(|latest| latest == self.bookmark_key)))
    }

    /// The valid rows of a source, with their keys in the sidecar.
    fn rows<'s>(&'s self, source: &'s mut dyn Source) -> Result<Rows<'s>, Error> {
        let stored = source.rows()?.filter_map(|row| self.stored(row).transpose());
        Ok((Box::new(stored) as Box<dyn Iterator<Item = _>>).peekable())
    }

    /// The row with its key in the sidecar. `None` if the row is invalid, and the user does without such rows.
    fn stored(&self, row: Result<Row, Error>) -> Result<Option<Row>, Error> {
        let row = row?;
        let checked = match row.change {
            Change::ValueFor(_, lifetime) => check_lifetime(lifetime),
            _ => Ok(()),
        };
        match checked.and_then(|()| self.checker.stored_key(&row.key, value_bytes(&row.change))) {
            Ok(key) => Ok(Some(Row { key, ..row })),
            Err(_) if self.checker.invalid > 0 => Ok(None),
            Err(why) => {
                Err(invalid(format!("the key {:?} has changed since the check: {why}", row.key)))
            }
        }
    }

    fn batch(&self, rows: &mut Rows<'_>) -> Result<Vec<Row>, Error> {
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
        let mut next = Bookmark { is_last, ..*bookmark };
        batch.iter().for_each(|row| next.advance(row));
        let changes: Vec<_> = batch.into_iter().map(|row| (row.key, row.change)).collect();
        let name = xxh3_128(json!([self.bookmark_key, bookmark]).to_string().as_bytes());
        let options = Options { id: Some(format!("load-{name:032x}")), ..Options::default() };
        let is_edge = is_last || bookmark.rows == 0;
        let work = async |transaction: Transaction| {
            transaction.change(changes.clone()).await?;
            if is_edge {
                let name = Change::Value(self.bookmark_key.clone().into());
                transaction.change(vec![(self.edge_key.clone(), name)]).await?;
            }
            let notes = [
                (&self.bookmark_key, json!(next).to_string()),
                (&self.latest_key, self.bookmark_key.clone()),
            ];
            transaction
                .change(notes.map(|(key, text)| (key.clone(), Change::Value(text.into()))).into())
                .await
        };
        match self.client.run(&options, work).await {
            // The reply to this command's own commit was lost, or another command has written the same batch.
            Err(error) if error.code == ErrorCode::AlreadyCommitted => {
                let why = "another command loads this source at the same time";
                let is_same = self.bookmark().await?.0 == next;
                is_same.then_some(next.clone()).ok_or_else(|| Error::new(ErrorCode::Conflict, why))
            }
            done => done.map(|()| next.clone()),
        }
    }
}

/// Takes as many rows as are written. Returns whether they are the rows that were written.
fn skip_written(rows: &mut Rows<'_>, bookmark: &Bookmark) -> Result<bool, Error> {
    let mut found = Bookmark { round: bookmark.round, ..Bookmark::default() };
    while found.rows < bookmark.rows {
        let Some(row) = rows.next().transpose()? else { break };
        found.advance(&row);
    }
    // Without a further row, no batch would mark the load as finished.
    Ok(found == *bookmark && rows.peek().is_some())
}

fn value_of(change: &Change) -> &[u8] {
    match change {
        Change::Value(value) | Change::ValueFor(value, _) | Change::ValueUntil(value, _) => value,
        Change::Delete => &[],
    }
}

fn value_bytes(change: &Change) -> u64 {
    value_of(change).len() as u64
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

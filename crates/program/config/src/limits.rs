//! Limits of requests, transactions and memory.

use aft_storage::VALUE_BYTES_MAX;
use clap::Args;

use super::units::{bytes, bytes_or_none, count};
use super::{ConfigError, refused};

/// The largest number of reply sockets that libzmq allows, with some left for other sockets.
const REPLY_SOCKETS_MAX: usize = 900;

/// Limits of requests, transactions and memory.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Limits")]
pub struct Limits {
    /// Largest value
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = bytes)]
    pub value_bytes_max: usize,
    /// Largest request
    ///
    /// The sidecar answers requests of up to four times this size with an error, and cuts off larger ones.
    #[arg(long, value_name = "SIZE", default_value = "128MiB", value_parser = bytes)]
    pub message_bytes_max: usize,
    /// Largest number of keys in one request
    #[arg(long, value_name = "N", default_value = "65536", value_parser = count)]
    pub keys_max: usize,
    /// Most bytes that one transaction may write
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = bytes)]
    pub txn_bytes_max: usize,
    /// Most bytes that all running transactions together may have written
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = bytes)]
    pub buffer_bytes_max: usize,
    /// Largest number of running transactions
    ///
    /// One client may have a tenth of them, and at least 1,000.
    #[arg(long, value_name = "N", default_value = "250000", value_parser = count)]
    pub txn_max: usize,
    /// Largest number of watches
    ///
    /// A watch whose client has gone without a word counts for up to 90 s.
    #[arg(long, value_name = "N", default_value = "50000", value_parser = count)]
    pub watches_max: usize,
    /// Size of the value cache; 0 turns the cache off
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = bytes_or_none)]
    pub cache_bytes_max: usize,
    /// Approximate number of keys in the version index
    ///
    /// The node looks other keys up in the store when a transaction reads them.
    #[arg(long, value_name = "N", default_value = "4000000")]
    pub index_keys_max: usize,
    /// Approximate size of the version index
    ///
    /// Only on the embedded store, PostgreSQL and one Redis, where the index is a cache.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = bytes)]
    pub index_bytes_max: usize,
    /// Largest number of open sockets for replies over ZeroMQ, at most 900
    ///
    /// The sidecar closes the socket that has been idle longest to make room.
    #[arg(long, value_name = "N", default_value = "700", value_parser = count)]
    pub reply_sockets_max: usize,
}

impl Limits {
    pub(super) fn check(&self) -> Result<(), ConfigError> {
        if self.reply_sockets_max > REPLY_SOCKETS_MAX {
            let why = format!(
                "{} is more than {REPLY_SOCKETS_MAX}, which libzmq allows",
                self.reply_sockets_max
            );
            return Err(refused("reply-sockets-max", why));
        }
        if self.value_bytes_max > VALUE_BYTES_MAX {
            let why = format!(
                "{} bytes are more than any store takes ({VALUE_BYTES_MAX} bytes)",
                self.value_bytes_max
            );
            return Err(refused("value-bytes-max", why));
        }
        if self.message_bytes_max < self.value_bytes_max {
            let why = format!(
                "{} bytes are less than --value-bytes-max ({} bytes), so clients could not send the largest values",
                self.message_bytes_max, self.value_bytes_max
            );
            return Err(refused("message-bytes-max", why));
        }
        Ok(())
    }
}

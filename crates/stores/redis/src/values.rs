//! Reads the values of versions.

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::server::LARGE_BYTES;
use super::{Command, NAMES_MAX, RedisStore, Result, Script, Topology};
use aft_core::{Key, Version};
use aft_storage::{codec, sizes};

/// Most versions whose sizes one step asks for. Lua limits how many values it can pass to one call.
const MEASURED_AT_ONCE: usize = 1_000;
/// Up to this many bytes of values pass through the script that measures them. That saves a round trip.
const SCRIPTED_BYTES_MAX: u64 = 64 << 10;

impl RedisStore {
    /// The values of the first wanted versions, as many as fit into `bytes_max`.
    pub(super) async fn values_within(
        &self,
        wanted: &[(Key, Version)],
        bytes_max: usize,
    ) -> Result<Vec<Option<Bytes>>> {
        let (mut found, mut room) = (Vec::new(), bytes_max);
        for some in wanted.chunks(MEASURED_AT_ONCE) {
            let names = self.names_of(some);
            let (count, mut stored) = self.measure(&names, room).await?;
            if stored.len() < count {
                let names = names.get(..count).unwrap_or(&names);
                stored = self.stored_values(names, room > LARGE_BYTES).await?;
            }
            room = room.saturating_sub(sizes::total(&stored));
            found.extend(decode(some, stored)?);
            if count < some.len() {
                break;
            }
        }
        Ok(found)
    }

    /// The values of all wanted versions.
    pub(super) async fn values(&self, wanted: &[(Key, Version)]) -> Result<Vec<Option<Bytes>>> {
        decode(wanted, self.stored_values(&self.names_of(wanted), false).await?)
    }

    pub(super) fn names_of(&self, wanted: &[(Key, Version)]) -> Vec<String> {
        wanted.iter().map(|(key, version)| self.names.version(key, version)).collect()
    }

    /// How many of the first versions fit into `bytes_max`. Also returns what is stored for them, if that came with the answer.
    async fn measure(
        &self,
        names: &[String],
        bytes_max: usize,
    ) -> Result<(usize, Vec<Option<Bytes>>)> {
        match (self.server.topology, names) {
            (Topology::One, _) => {
                let names: Vec<_> = names.iter().map(String::as_str).collect();
                let call = self.server.call(Script::Values, &names).number(bytes_max as u64);
                let call = call.number(SCRIPTED_BYTES_MAX);
                let (count, stored): (u64, _) = self.server.ask(call).await?;
                Ok((count as usize, stored))
            }
            // In a cluster, the size would cost a round trip of its own.
            (Topology::Cluster, [_]) => Ok((1, Vec::new())),
            (Topology::Cluster, _) => {
                let asked = names.iter().map(|name| Command::new("STRLEN").arg(name));
                let lengths = self.server.ask_each::<u64>(asked).await?;
                let lengths = lengths.into_iter().map(|length| length as usize);
                Ok((sizes::fitting(lengths, bytes_max), Vec::new()))
            }
        }
    }

    async fn stored_values(
        &self,
        names: &[String],
        may_be_large: bool,
    ) -> Result<Vec<Option<Bytes>>> {
        let slices = names.chunks(NAMES_MAX).map(|names| async move {
            match may_be_large {
                true => self.server.large_strings(names).await,
                false => self.server.strings(names).await,
            }
        });
        Ok(try_join_all(slices).await?.concat())
    }
}

fn decode(wanted: &[(Key, Version)], stored: Vec<Option<Bytes>>) -> Result<Vec<Option<Bytes>>> {
    let values = wanted.iter().zip(stored).map(|((key, version), stored)| {
        Ok(stored.map(|stored| codec::decode_version(key, version, stored)).transpose()?)
    });
    values.collect()
}

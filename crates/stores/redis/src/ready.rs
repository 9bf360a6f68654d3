//! The [ready lists](aft_storage::ready) of a single server.
//!
//! The script of a commit notes each key of the queue once, for its topic or its group. A pick takes in only the changes of its own
//! list, so its work depends neither on other groups nor on other commits. Older versions of aft note nothing: a pick finds their
//! commits as a gap, and notes them from the log.

use super::listing::INDEXED_AT_ONCE;
use super::{Fault, FaultKind, FromReply, RedisStore, Reply, Result, Script};
use aft_core::Key;
use aft_storage::ready::{Pick, Picked};

/// The numbers, the picked messages, the handled ones, the candidates for the oldest one, and the look-up.
type Answer = [Reply; 5];

impl RedisStore {
    pub(super) async fn pick_from_list(&self, pick: &Pick) -> Result<Picked> {
        let Some(of) = self.only_partition() else {
            return Err(Fault::new(FaultKind::Refused, "a Redis cluster keeps no ready lists"));
        };
        let versions = self.names.versions();
        let names = [
            &of.outcomes,
            &of.log,
            &of.latest_versions,
            &of.keys,
            &of.indexed,
            &versions,
            &of.sequence,
            &of.ready,
            &of.summaries,
            &of.older_ready,
        ];
        let call =
            self.server.call(Script::Pick, &names.map(String::as_str)).number(INDEXED_AT_ONCE);
        let call = call.args([&pick.list.digest, &pick.list.topic, &pick.list.group]);
        let call = call.arg(pick.purpose.name()).number(pick.is_shared.into()).number(pick.now_ms);
        let call = call.number(pick.limit.into()).number(pick.reserved_until_ms);
        let reads = &pick.reads;
        let call = call.number(pick.lanes.len() as u64).number(reads.keys.len() as u64);
        let call = call.number(reads.messages_max.into()).number(reads.bytes_max.into());
        let call = call.args(&pick.lanes).args(reads.keys.iter().map(Key::as_str));
        let call = pick.verdicts.iter().fold(call, |call, verdict| {
            let (finding, until_ms) = verdict.finding.parts();
            call.arg(&verdict.id).number(verdict.ticket).arg(finding).number(until_ms)
        });
        decode(self, pick, self.server.ask(call).await?)
    }
}

fn decode(
    store: &RedisStore,
    pick: &Pick,
    [numbers, ids, handled, oldest, stored]: Answer,
) -> Result<Picked> {
    let [is_behind, has_more, has_paused, has_reserved, has_successor, next_ms] =
        <[u64; 6]>::of(numbers)?;
    let ids = Vec::of(ids)?;
    let keys = pick.keys_to_read(&ids).unwrap_or_default();
    // A look-up of its own names what is damaged.
    let latest = store.decode_look_up(&keys, Vec::of(stored)?).unwrap_or_default();
    Ok(Picked {
        latest: keys.into_iter().zip(latest).collect(),
        is_behind: is_behind > 0,
        ids,
        has_more: has_more > 0,
        has_paused: has_paused > 0,
        has_reserved: has_reserved > 0,
        has_successor: has_successor > 0,
        next_ms: Some(next_ms).filter(|at_ms| *at_ms > 0),
        handled: Vec::of(handled)?,
        oldest: Vec::<String>::of(oldest)?.into_iter().min(),
    })
}

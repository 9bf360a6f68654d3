//! Frees the code and the workers that no scheduler of an executor needs any more.

use std::collections::BTreeSet;
use std::time::Duration;

use aft_calls::Digests;
use aft_calls::executor_reply::Reply;
use bytes::Bytes;

use crate::agent::Agent;
use crate::executor::Executor;
use crate::schedulers::Schedulers;

/// A worker stays for this time after its last task, because a deployment loads its functions before a scheduler needs them.
const WORKER_KEPT_FOR: Duration = Duration::from_secs(2);

/// All that the schedulers of one executor need.
pub(crate) struct NeededCode {
    /// The schedulers and the editions from which `ids` was made.
    editions: Vec<(u32, u64)>,
    ids: BTreeSet<Bytes>,
    /// `false` while no scheduler is heard, or while one that is heard has not sent its code. Nothing is freed then.
    is_complete: bool,
}

impl<R> Executor<R> {
    fn follow_needs(&mut self, schedulers: &Schedulers, now: Duration) {
        let heard = schedulers.heard(&self.schedulers, now);
        let editions =
            heard.clone().map(|(number, known)| Some((number, known.code.as_ref()?.edition)));
        let editions: Option<Vec<_>> = editions.collect();
        let editions = editions.filter(|editions| !editions.is_empty());
        if let Some(needed) = &mut self.needed {
            needed.is_complete = editions.is_some();
        }
        let old = self.needed.as_ref();
        let is_news = |editions: &Vec<_>| old.is_none_or(|old| old.editions != *editions);
        let Some(editions) = editions.filter(is_news) else { return };
        let codes = heard.filter_map(|(_, known)| known.code.as_ref());
        let ids: BTreeSet<_> = codes.flat_map(|code| code.ids.iter().cloned()).collect();
        if old.is_some_and(|old| !old.ids.is_subset(&ids)) {
            self.processes.values_mut().for_each(|process| process.has_stale_code = true);
        }
        self.needed = Some(NeededCode { editions, ids, is_complete: true });
    }

    fn unneeded_workers(&self, now: Duration) -> Vec<u64> {
        let Some(needed) = self.needed.as_ref().filter(|needed| needed.is_complete) else {
            return Vec::new();
        };
        let unneeded = self.processes.iter().filter(|(_, process)| {
            let is_needed = !process.is_worker() || needed.ids.contains(&process.source_id);
            let is_in_use =
                now < process.used_at + WORKER_KEPT_FOR || self.has_task_of(&process.source_id);
            !is_needed && !is_in_use
        });
        unneeded.map(|(sender, _)| *sender).collect()
    }

    /// The reply `keep` and its route, if this process waits and has code to forget.
    pub(crate) fn keep_for(&mut self, sender: u64) -> Option<(R, Reply)> {
        let process = self.processes.get_mut(&sender).filter(|process| process.has_stale_code)?;
        let needed = self.needed.as_ref().filter(|needed| needed.is_complete)?;
        let route = process.waiting.take()?;
        process.has_stale_code = false;
        Some((route, Reply::Keep(Digests { ids: needed.ids.iter().cloned().collect() })))
    }
}

impl<R> Agent<R> {
    pub(crate) fn check_needs(&mut self) {
        for id in self.executors.keys().copied().collect::<Vec<_>>() {
            let Some(executor) = self.executors.get_mut(&id) else { continue };
            executor.follow_needs(&self.schedulers, self.now);
            for worker in executor.unneeded_workers(self.now) {
                self.dismiss_worker(id, worker);
            }
            self.send_keeps(id);
        }
    }

    fn send_keeps(&mut self, id: u64) {
        let Some(executor) = self.executors.get_mut(&id) else { return };
        let senders: Vec<_> = executor.processes.keys().copied().collect();
        let keeps = senders.into_iter().filter_map(|sender| executor.keep_for(sender));
        for (route, keep) in keeps.collect::<Vec<_>>() {
            self.reply(route, keep);
        }
    }
}

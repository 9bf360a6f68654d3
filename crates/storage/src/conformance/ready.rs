//! Checks that the [ready lists](crate::ready) of a store answer as their definition does.

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::StoreUnderTest;
use crate::ready::{Finding, HISTORY, ListName, Lists, Pick, Picked, Purpose, ReadsAlong, Verdict};
use crate::{CommitBatch, clock};
use aft_core::{Commit, Key, Timestamp};

const STEPS: u64 = 600;
const MESSAGES: u64 = 24;
const LANES: [&str; 2] = ["YQ", "Yg"];
const NS_PER_MS: u64 = 1_000_000;

/// One group in the store and in the definition.
struct Trial<'a> {
    on: &'a StoreUnderTest,
    request: Pick,
    lists: Lists,
    /// The keys that have a value, in the order of their commits.
    living: Vec<String>,
    /// The picked messages with their tickets.
    picked: Vec<(String, u64)>,
    began_ms: u64,
    draws: u64,
}

pub(super) async fn run(on: &StoreUnderTest) {
    for is_shared in [true, false] {
        let topic = format!("topic-{}-{is_shared}", on.run);
        let digest = format!("{:016x}", xxh3_64_with_seed(topic.as_bytes(), 0));
        let list = ListName { topic, group: "g".into(), digest };
        let now_ms = clock::wall_ns() / NS_PER_MS;
        let request = Pick { list, is_shared, now_ms, ..Pick::default() };
        let (lists, living, picked) = Default::default();
        let mut trial = Trial { on, request, lists, living, picked, began_ms: now_ms, draws: 0 };
        let mut delivered = 0;
        for step in 0..STEPS {
            // The first messages are there before the list is.
            match if step < MESSAGES { 0 } else { trial.draw(5) } {
                0..3 => trial.write().await,
                _ => delivered += trial.pick().await.ids.len(),
            }
        }
        assert!(delivered > 20, "the trial has picked only {delivered} messages");
    }
}

impl Trial<'_> {
    fn draw(&mut self, bound: u64) -> u64 {
        self.draws += 1;
        xxh3_64_with_seed(&self.draws.to_le_bytes(), self.on.run) % bound
    }

    /// The id of any message: plain, in a lane, delayed, or for another group.
    fn id(&mut self) -> String {
        let number = self.draw(MESSAGES);
        let lane = LANES.get((number % 3) as usize).map(|lane| format!("~k{lane}"));
        let (delay_ms, tag) = match number % 8 {
            0 => (number * 2_000, "~d"),
            1 => (0, "~o0000000000000000"),
            _ => (0, ""),
        };
        let due_ns = (self.began_ms + delay_ms) * NS_PER_MS + number;
        format!("{due_ns:020}-000000{tag}{}~{number:08x}", lane.unwrap_or_default())
    }

    async fn write(&mut self) {
        let (id, name) = (self.id(), self.request.list.clone());
        let (key, is_deleted) = match self.draw(10) {
            0..4 => (name.message_key(&id), self.draw(6) == 0),
            4..7 => (name.acknowledgement_key(&id), self.draw(2) == 0),
            7 => (name.acknowledgement_key(&id) + HISTORY, false),
            8 => (name.hold_key(&format!("m/{id}")), false),
            _ => (name.hold_key(&format!("k/{}", LANES[self.draw(2) as usize])), self.draw(2) == 0),
        };
        self.commit(key, is_deleted).await;
    }

    /// The definition leaves open which place a new list gives to a message that has a history.
    async fn delete_histories(&mut self) {
        for key in self.living.clone().into_iter().filter(|key| key.ends_with(HISTORY)) {
            self.draws += 1;
            self.commit(key, true).await;
        }
    }

    async fn commit(&mut self, key: String, is_deleted: bool) {
        let writer = format!("{} {}", self.request.list.topic, self.draws);
        let mut batch = self.on.batch(&writer, self.began_ms * NS_PER_MS + self.draws, &["k"]);
        batch.fast_ballot = false;
        let mut written = batch.commit.keys[0].clone();
        written.key = Key::parse(&key).expect("a key");
        written.expires = if is_deleted { Timestamp(0) } else { Timestamp::NEVER };
        if is_deleted || self.draw(2) == 0 {
            batch.values[0].clear();
        }
        let commit = Commit::new(batch.commit.version.clone(), vec![written], "node".into());
        let batch = CommitBatch { commit: commit.into(), ..batch };
        self.on.store.commit(batch).await.expect("committing");
        self.lists.note(&key);
        self.living.retain(|other| *other != key);
        self.living.extend((!is_deleted).then_some(key));
    }

    fn verdicts(&mut self) -> Vec<Verdict> {
        let mut verdicts = Vec::new();
        for (id, ticket) in std::mem::take(&mut self.picked) {
            let until_ms = self.request.now_ms + self.draw(3_000);
            let finding = match self.draw(6) {
                0 => Finding::Gone,
                1 => Finding::Free,
                2 => Finding::Held(until_ms),
                3 => Finding::Paused(until_ms),
                _ => continue,
            };
            verdicts.push(Verdict { id, ticket, finding });
        }
        let examined = (self.draw(4) == 0).then(|| self.id());
        verdicts.extend(examined.map(|id| Verdict { id, ticket: 0, finding: Finding::Gone }));
        verdicts
    }

    fn reads(&mut self) -> ReadsAlong {
        let ids: Vec<_> = (0..self.draw(3)).map(|_| self.id()).collect();
        let keys = ids.iter().map(|id| Key::parse(&self.request.list.message_key(id)));
        ReadsAlong {
            keys: keys.collect::<Result<_, _>>().expect("keys"),
            messages_max: self.draw(3) as u16,
            bytes_max: 1 + self.draw(200) as u32,
        }
    }

    /// Takes the look-up out of an answer, and compares it with a look-up of its own.
    async fn check_reads(&self, pick: &Pick, found: &mut Picked) {
        let (keys, latest): (Vec<_>, Vec<_>) = found.latest.drain(..).unzip();
        if keys.is_empty() {
            return;
        }
        assert_eq!(Some(&keys), pick.keys_to_read(&found.ids).as_ref());
        let expected = self.on.store.read_latest(&keys, pick.reads.bytes_max as usize).await;
        assert_eq!(latest, expected.expect("reading"), "for {keys:?}");
    }

    async fn pick(&mut self) -> Picked {
        self.request.now_ms += self.draw(700);
        let pick = Pick {
            purpose: match self.draw(40) {
                0 => Purpose::Drop,
                1..6 => Purpose::Inspect,
                _ => Purpose::Take,
            },
            limit: self.draw(4) as u32,
            reserved_until_ms: self.request.now_ms + 1_000,
            verdicts: self.verdicts(),
            lanes: vec![LANES[self.draw(2) as usize].to_owned()],
            reads: self.reads(),
            ..self.request.clone()
        };
        if self.lists.lacks(&pick) {
            self.delete_histories().await;
        }
        let mut found = self.on.store.pick(&pick).await.expect("picking");
        if self.lists.lacks(&pick) {
            self.lists.build(&pick, self.living.iter().map(String::as_str));
            // A store may take one call to make the list, and another one to fill it.
            if found.is_behind {
                found = self.on.store.pick(&pick).await.expect("picking");
            }
        }
        self.check_reads(&pick, &mut found).await;
        let expected = self.lists.pick(&pick, &|key| self.living.iter().any(|one| one == key));
        // A store may take changes that concern no entry for news, or leave them out.
        if pick.purpose == Purpose::Inspect {
            found.next_ms = expected.next_ms;
        }
        assert_eq!(found, expected, "after {} draws, for {pick:?}", self.draws);
        self.picked = found.ids.iter().map(|id| (id.clone(), pick.reserved_until_ms)).collect();
        found
    }
}

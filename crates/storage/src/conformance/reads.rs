//! Checks for reads that have a limit.

use std::sync::Arc;

use bytes::Bytes;

use super::{StoreUnderTest, versions_of};
use crate::excerpts::{Question, SurveyRequest};
use crate::{CommitBatch, Garbage, OlderVersion, Superseded};
use aft_core::{Commit, KeyRange, Timestamp};

pub(super) async fn a_read_of_values_ends_at_its_limit(on: &StoreUnderTest) {
    const VALUE_BYTES: usize = 70_000;
    let names: Vec<_> = (0..12).map(|number| format!("limit/{number:02}")).collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut batch = on.batch("limit", 1_790_000_000_000_000_700, &names);
    batch.values = (0..12).map(|number| Bytes::from(vec![number; VALUE_BYTES])).collect();
    on.commit(&batch).await;
    let mut wanted = versions_of(&batch);
    wanted.insert(1, (on.key("limit/missing"), batch.commit.version.clone()));
    let mut all: Vec<_> = batch.values.iter().cloned().map(Some).collect();
    all.insert(1, None);

    let within = async |bytes| on.store.versions_within(&wanted, bytes).await.expect("versions");
    assert!(within(13 * VALUE_BYTES).await == all, "all values that fit are returned");
    let first = within(VALUE_BYTES * 5 / 2).await;
    assert!(all.starts_with(&first), "the values are the first ones");
    assert!((3..all.len()).contains(&first.len()), "{} values were read", first.len());
}

/// A store may answer with the whole record at any time.
pub(super) async fn excerpts_and_surveys_agree_with_the_record(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_750;
    on.commit(&on.batch("before-large", at - 1, &["large/old"])).await;
    let names: Vec<_> = (0..500).map(|number| format!("large/{number:03}")).collect();
    let mut batch = on.batch("large", at, &names.iter().map(String::as_str).collect::<Vec<_>>());
    let mut written = batch.commit.keys.clone();
    written[1].expires = Timestamp::LAST;
    let version = batch.commit.version.clone();
    batch.commit = Arc::new(Commit::new(version.clone(), written, batch.commit.replica.clone()));
    on.commit(&batch).await;

    let keys = ["large/000", "large/001", "large/old", "large/missing"].map(|name| on.key(name));
    // The first look-up may teach the store the commit.
    for _ in 0..2 {
        let found = on.store.read_latest(&keys, 1_000).await.expect("read_latest");
        for (key, found) in keys.iter().zip(&found).take(2) {
            let commit = &found.as_ref().expect("the key has a version").commit;
            let expires = |commit: &Commit| commit.written(key).map(|written| written.expires);
            assert_eq!((&commit.version, expires(commit)), (&version, expires(&batch.commit)));
            assert!(!commit.is_whole() || *commit == batch.commit, "an excerpt is marked as one");
        }
    }

    let range = KeyRange { prefix: on.key("large/49").to_string(), ..KeyRange::default() };
    let (commits, ranges) = (vec![version.clone()], vec![range.clone()]);
    let survey = SurveyRequest { commits, keys: keys.to_vec(), ranges, listed_max: 10 };
    let too_narrow = SurveyRequest { listed_max: 9, ..survey.clone() };
    let ask = async |survey| Question { survey, whole: Vec::new() }.ask(&*on.store).await;
    let whole = [(version.clone(), Some(batch.commit.clone()))];
    assert_eq!(ask(too_narrow).await.expect("survey").records, whole);
    let answer = ask(survey).await.expect("survey");
    if answer.records != whole {
        let may_have = keys.each_ref().map(|key| answer.survey.may_have_written(&version, key));
        assert_eq!(may_have, [true, true, false, false].map(Some));
        assert_eq!(answer.survey.candidates_in(&version, &range).map(Iterator::count), Some(10));
    }
}

/// A store may answer `Collected` at any time. Any other answer must be right.
pub(super) async fn an_older_version_is_the_newest_before_its_bound(on: &StoreUnderTest) {
    let at = 1_790_000_000_000_000_800;
    let [first, second, third] =
        [0, 10, 20].map(|after| on.batch(&format!("older-{after}"), at + after, &["older/k"]));
    for batch in [&first, &third, &second] {
        on.commit(batch).await;
    }
    let key = on.key("older/k");
    let older = async |after: u64| {
        let found = on.store.older_versions(&[(key.clone(), Timestamp(at + after))]).await;
        found.expect("older_versions").pop().expect("one answer for each key")
    };
    let of = |batch: &CommitBatch| OlderVersion::Committed(batch.commit.clone());
    for (after, right) in [(0, OlderVersion::Never), (10, of(&first)), (11, of(&second))] {
        let found = older(after).await;
        assert!(found == right || found == OlderVersion::Collected, "{found:?} before {after}");
    }
    let gone =
        Superseded { commit: second.commit.clone(), keys: vec![key.clone()], deletes_record: true };
    let garbage = Garbage { superseded: vec![gone], newest: vec![(key.clone(), third.commit)] };
    on.store.collect(&garbage).await.expect("collect");
    assert_eq!(older(20).await, OlderVersion::Collected, "no still older version takes its place");
}

//! Damaged and foreign items in the table. A sidecar starts, sweeps, and serves all other data.

use super::*;

/// Names the items to damage: their partition and sort keys begin with `pk` and `sk`. Without an attribute, the items are
/// deleted.
#[derive(Debug, Clone, Copy)]
struct Harm {
    pk: &'static str,
    sk: &'static str,
    attribute: Option<&'static str>,
}

impl Harm {
    const fn new(pk: &'static str, sk: &'static str, attribute: Option<&'static str>) -> Self {
        Self { pk, sk, attribute }
    }

    /// Damages the items, and returns their number. `%` stands for the partition of the commit `wide`.
    fn strike(&self, items: &mut Items) -> usize {
        let wide = |start: &str| {
            let mut pks = items.keys().map(|(pk, _)| pk);
            pks.find(|pk| pk.starts_with(start) && pk.contains("/wide")).cloned()
        };
        let pk = match self.pk.strip_suffix('%') {
            Some(start) => wide(start).map(|pk| pk[..start.len() + 3].to_owned() + "wide"),
            None => Some(self.pk.to_owned()),
        };
        let Some(pk) = pk else { return 0 };
        let is_hit = |(of, sk): &&(String, String)| of.starts_with(&pk) && sk.starts_with(self.sk);
        let hit: Vec<_> = items.keys().filter(is_hit).cloned().collect();
        for name in &hit {
            match (self.attribute, items.get_mut(name)) {
                (Some(attribute), Some(item)) => {
                    item.insert(attribute.to_owned(), json!({ "B": "////" }));
                }
                _ => {
                    items.remove(name);
                }
            }
        }
        hit.len()
    }
}

/// The second segment of the log holds the commit `wide`.
const SEGMENT: &str = "0000000000000001";
const HARMS: [Harm; 17] = [
    Harm::new("l/", SEGMENT, Some("b")),
    Harm::new("l/", SEGMENT, Some("t")),
    Harm::new("l/", SEGMENT, Some("w")),
    Harm::new("o/%", "", Some("b")),
    Harm::new("o/%", "", Some("t")),
    Harm::new("o/%", "", Some("w")),
    Harm::new("v/%", "", Some("b")),
    Harm::new("v/%", "", Some("t")),
    Harm::new("v/%", "", Some("w")),
    Harm::new("v/%", "", None),
    Harm::new("n", "", Some("b")),
    Harm::new("n", "", Some("t")),
    Harm::new("n", "", Some("w")),
    Harm::new("h/", "", Some("b")),
    Harm::new("h/", "", Some("t")),
    Harm::new("h/", "", Some("w")),
    Harm::new("h/", "", None),
];

/// How large the damaged commit is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Size {
    /// The outcome has the value.
    Small,
    /// The value and the commit record have several items each.
    Parts,
}

/// Reads of the damaged commit return the right data or an error. They never say "missing", and never return an older
/// version.
async fn one_harm(harm: Harm, size: Size) {
    let what = &format!("{harm:?}, {size:?}");
    let fake = Fake::default();
    let door = fake.door().await;
    let (writer, ended) = (open(&door).await, open(&door).await);
    let earlier = writes("earlier", 1, &["e"]);
    assert_eq!(ended.commit(earlier.clone()).await, Ok(committed(&earlier)));
    ended.close().await;
    let (first, last) = (writes("first", 1, &["k", "w"]), writes("last", 3, &["k"]));
    let value = large(if size == Size::Parts { 800_000 } else { 10 });
    let keys = (0..if size == Size::Parts { 14 } else { 0 })
        .map(|n| (format!("{n:02}{}", "k".repeat(32_000)), Bytes::from_static(b"wide")));
    let wide = batch("wide", 2, keys.chain([("w".to_owned(), value)]));
    for batch in [&first, &wide, &last] {
        assert_eq!(writer.commit(batch.clone()).await, Ok(committed(batch)));
    }
    writer.set_latest_versions(&[(key("e"), earlier.commit.clone())]).await.unwrap();
    let hits = harm.strike(&mut fake.items.lock());
    assert!(hits > 0 || harm.pk == "v/%" && size == Size::Small, "{what}");

    let store = open(&door).await;
    for when in ["before", "after"] {
        let what = &format!("{what}, {when} a sweep");
        let (found, damaged) = log(&store).await;
        assert!(found.is_superset(&names(&["earlier", "last"])), "{what}: {found:?}");
        let is_known = found.contains("wide");
        assert!(is_known || damaged > 0, "{what}: the log hides a commit and reports no damage");
        for batch in [&earlier, &last] {
            assert_eq!(store.outcome(&id_of(batch)).await, Ok(Some(committed(batch))), "{what}");
            let all: Vec<_> = batch.values.iter().cloned().map(Some).collect();
            assert_eq!(store.versions(&versions_of(batch)).await, Ok(all), "{what}");
        }
        let latest = store.latest_versions(&[key("k")]).await;
        assert_eq!(latest, Ok(vec![Some(last.commit.clone())]), "{what}");
        let is_true = match store.outcome(&id_of(&wide)).await {
            Ok(Some(Outcome::Committed(of))) => of.version == wide.commit.version,
            Err(error) => matches!(error, StorageError::Damaged(_)),
            Ok(_) => false,
        };
        assert!(is_true, "{what}");
        let latest = store.latest_versions(&[key("w")]).await;
        let is_right = latest == Ok(vec![Some(wide.commit.clone())]);
        // If the only copy of a large record is lost, nothing says which keys the commit wrote.
        assert!(is_right || latest.is_err() || damaged > 0, "{what}: {latest:?}");
        let found = store.versions(&versions_of(&wide)).await;
        let all: Vec<_> = wide.values.iter().cloned().map(Some).collect();
        let is_lost = harm.pk == "v/%" && harm.attribute.is_none();
        assert!(found == Ok(all) || found.is_err() || is_lost, "{what}");
        sweep(&store, 10).await;
        store.usage().await.unwrap();
    }
    store.maintain().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_stops_nothing_and_hides_nothing() {
    // One trial at a time, because large items beside each other miss the store's deadlines on a busy machine.
    for size in [Size::Small, Size::Parts] {
        for harm in HARMS {
            one_harm(harm, size).await;
        }
    }
}

/// Other programs have put items into the table.
#[tokio::test(flavor = "multi_thread")]
async fn foreign_items_stop_nothing() {
    let fake = Fake::default();
    let door = fake.door().await;
    let store = open(&door).await;
    let first = writes("first", 1, &["k"]);
    assert_eq!(store.commit(first.clone()).await, Ok(committed(&first)));
    let log_name = fake.names("l/").remove(0).0;
    let outcome = fake.names("o/").remove(0).0;
    let partitions =
        ["o/", "o/00/x", &outcome, &log_name, "l/", "l/x", "n", "h/00", "v/", "v/00/x/1.0", "x"];
    for pk in partitions {
        let names = ["0", "zz", "outcome", "00000000000000ff.00000000000000ff"];
        for sk in names.into_iter().chain((*pk != *outcome).then_some("-")) {
            let item = json!({ "pk": { "S": pk }, "sk": { "S": sk }, "b": { "B": "////" } });
            let name = (pk.to_owned(), sk.to_owned());
            fake.items.lock().insert(name, item.as_object().unwrap().clone());
        }
    }
    let store = open(&door).await;
    assert_eq!(log(&store).await.0, names(&["first"]));
    assert_eq!(store.latest_versions(&[key("k")]).await, Ok(vec![Some(first.commit.clone())]));
    sweep(&store, 10).await;
    store.usage().await.unwrap();
    store.maintain().await.unwrap();
    assert!(metric(&store, "dynamodb_damaged") > 0, "{:?}", store.metrics());
    reads_are_true(&store, &[&first], "after a sweep").await;
}

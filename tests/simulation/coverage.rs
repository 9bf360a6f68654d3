//! Each kind of fault, event, effect and answer happens often enough.

use aft_sim::{Options, StoreKind};

use super::{assert_floors_are_reached, on, on_anna};

/// What never happens in the simulator is not tested. Each floor is about a third of the measured count.
#[test]
fn every_kind_of_fault_event_effect_and_answer_happens() {
    assert_happen(&Options::default(), &[LONE_NODE, REREADS]);
    let cluster = Options { nodes: 4, dag: true, ..Options::default() };
    assert_happen(&cluster, &[LONE_NODE_AND_CLUSTER, CLUSTER, REREADS, BRANCHES]);
    assert_happen(&on(StoreKind::Embedded), &[EMBEDDED]);
}

#[test]
fn every_fault_of_anna_happens() {
    assert_happen(&Options { nodes: 3, dag: true, ..on_anna() }, &[ANNA]);
}

#[test]
fn logs_on_anna_are_retired_while_their_owners_run() {
    let floors = [
        ("anna: a log is retired", 10),
        ("anna: a retired log is emptied", 5),
        ("anna: the owner of a retired log was only slow", 5),
    ];
    assert_happen(&Options { nodes: 3, dag: true, ..on_anna() }, &[&floors]);
}

#[test]
fn every_fault_of_the_object_stores_happens() {
    for (store, name, claims) in
        [(StoreKind::S3, "s3", &[][..]), (StoreKind::DynamoDb, "dynamodb", CLAIMS)]
    {
        let of_calls = FAULTS_OF_CALLS.iter().map(|fault| format!("{name}: {fault}"));
        let kinds: Vec<_> =
            of_calls.chain(FAULTS_OF_LOGS_AND_STARTS.iter().map(ToString::to_string)).collect();
        let floors = [&once_each(&kinds)[..], &[("answer: listed", 350)], claims];
        assert_happen(&Options { nodes: 3, dag: true, ..on(store) }, &floors);
    }
}

#[test]
fn every_fault_of_redis_and_postgres_happens() {
    for (store, name, restrictions) in
        [(StoreKind::Redis, "redis", RESTRICTIONS_OF_REDIS), (StoreKind::Postgres, "postgres", &[])]
    {
        let kinds = ["fails before", "fails after", "lands later", "refuses", "never answers"]
            .map(|fault| format!("{name}: {fault}"));
        let options = Options { nodes: 3, dag: true, ..on(store) };
        assert_happen(&options, &[&once_each(&kinds), restrictions]);
    }
}

#[test]
fn reads_of_excerpts_need_surveys_and_whole_records() {
    let floors = [("result: survey", 1), ("result: whole records", 1)];
    for store in [StoreKind::Redis, StoreKind::Postgres] {
        assert_happen(&Options { nodes: 2, ephemeral: true, ..on(store) }, &[&floors]);
    }
    assert_happen(&on(StoreKind::Embedded), &[&floors[..1]]);
}

const FAULTS_OF_CALLS: &[&str] = &[
    "fails before",
    "fails after",
    "lands later",
    "refuses",
    "throttles",
    "never answers",
    "executes twice",
];

const FAULTS_OF_LOGS_AND_STARTS: &[&str] = &[
    "log: an entry is damaged",
    "store: a latest version is damaged",
    "event: log is damaged",
    "log: is damaged at the start",
    "node: crashes during its start",
];

fn once_each(kinds: &[String]) -> Vec<(&str, u64)> {
    kinds.iter().map(|kind| (kind.as_str(), 1)).collect()
}

fn assert_happen(options: &Options, floors: &[&[(&str, u64)]]) {
    assert_floors_are_reached(0, floors, |seed| aft_sim::run_without_doors(seed, options).counts);
}

const LONE_NODE: &[(&str, u64)] = &[
    ("store: fails after", 300),
    ("store: fails before", 300),
    ("store: lands later", 300),
    ("store: refuses", 40),
    ("store: fails over", 20),
    ("store: loses a commit", 40),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 40),
    ("client: answer lost", 150),
    ("client: commits serializable", 400),
    ("client: commits update-atomic", 400),
    ("client: deletes a key", 1_300),
    ("client: lists keys", 750),
    ("client: writes a value that expires", 500),
    ("event: lone scan", 60),
    ("result: conflict", 14),
    ("result: stale timestamp", 25),
    ("clock: steps ahead", 45),
    ("clock: steps back", 40),
    ("clock: wrong", 150),
    ("clock: wrong by years", 35),
    ("node: crashes", 130),
    ("answer: aborted", 500),
    ("answer: committed", 1_800),
    ("answer: undecided", 30),
    ("ask: collect records", 250),
    ("ask: collect versions", 100),
    ("ask: heads", 300),
    ("ask: set heads", 600),
    ("ask: settle", 200),
    ("ask: sweep", 200),
    ("event: abort", 300),
    ("event: log was read", 800),
    ("event: lone get", 300),
    ("event: lone put", 200),
    ("event: start with an id", 1_000),
    ("effect: ended, without writes", 500),
    // Most of these occur in few seeds.
    ("ahead_of_time", 4),
    ("clock_off", 17),
    ("ask: merge", 35),
    ("client: many requests at once", 15),
    ("client: question in the end", 12),
    ("client: retry in the end", 12),
    ("client: sleeps for long", 50),
    ("draining", 30),
    ("event: drain", 10),
    ("log: an entry is damaged", 20),
    ("log: is damaged at the start", 10),
    ("too_many_transactions", 50),
    ("node: ends after it was drained", 6),
    ("too_old", 5),
    ("fenced", 30),
    ("idle", 100),
    ("no_fit", 2),
    ("not_stored", 5),
    ("unknown", 100),
];

/// What transactions do that ask for `update-atomic` or `serializable`.
const REREADS: &[(&str, u64)] = &[
    ("client: lists a few keys behind deleted ones", 30),
    ("reread: a missing key has appeared", 18),
    ("reread: get, then get", 280),
    ("reread: get, then scan", 100),
    ("reread: scan, then get", 120),
    ("reread: scan, then scan", 70),
];

const BRANCHES: &[(&str, u64)] = &[
    ("branches: update one key on one node", 3),
    ("branches: update one key on two nodes", 11),
    ("reread: after a migration", 170),
    ("reread: in another branch", 50),
];

const LONE_NODE_AND_CLUSTER: &[(&str, u64)] = &[
    ("store: fails after", 500),
    ("store: fails before", 500),
    ("store: lands later", 500),
    ("store: refuses", 30),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 30),
    ("result: heads not told", 50),
    ("result: not done", 200),
    ("result: not swept", 100),
    ("result: outcome not told", 250),
    ("result: versions not told", 250),
    ("node: crashes", 250),
];

const CLUSTER: &[(&str, u64)] = &[
    ("answer: continued", 900),
    ("client: hears of another's commit", 100),
    ("client: shows several tokens", 300),
    ("clock: right", 300),
    ("clock: steps ahead", 55),
    ("clock: steps back", 50),
    ("clock: wrong", 40),
    ("clock: wrong by years", 4),
    ("event: the store's clock", 3_700),
    ("effect: ended elsewhere", 500),
    ("event: commit that names nodes", 150),
    ("event: start with tokens", 1_300),
    ("log: cannot be read", 900),
    ("network: cut off", 9_000),
    ("network: message late", 5_000),
    ("network: message lost", 10_000),
    ("network: message repeated", 4_000),
    ("node: dies for ever", 2),
    ("node: freezes", 25),
    ("peer: collected", 350),
    ("peer: commits", 30_000),
    ("peer: forwarded", 10),
    ("peer: graced", 7_000),
    ("peer: handed over", 1_400),
    ("peer: over", 900),
    ("peer: queried", 650),
    ("peer: resend", 150),
    ("event: listeners", 150),
    ("event: members", 600),
    ("log: an entry is damaged", 15),
    ("event: log is damaged", 4),
    ("peer: found", 400),
    ("peer: tells of what does not exist", 30),
    ("elsewhere", 180),
    ("ended_elsewhere", 40),
    ("ahead_of_time", 4),
    ("clock_off", 12),
    ("lost_write", 25),
    ("restarted", 30),
    ("silent", 100),
];

/// What happens only in tables with isolation levels. Every second run has such a table.
const CLAIMS: &[(&str, u64)] = &[
    ("client: commits serializable", 200),
    ("result: conflict", 14),
    ("result: stale timestamp", 2),
];

const ANNA: &[(&str, u64)] = &[
    // Anna cannot list keys, so the nodes do it.
    ("answer: listed", 400),
    ("anna: fails after", 5_000),
    ("anna: fails before", 5_000),
    ("anna: lands later", 5_000),
    ("anna: refuses", 3_000),
    ("anna: a process publishes bytes", 50),
    ("anna: a process publishes pairs", 50),
    ("anna: a server dies", 70),
    ("anna: a server hangs", 80),
    ("anna: a server restarts empty", 25),
    ("anna: a server restarts with its values", 40),
    ("anna: keys move to other threads", 80),
    ("anna: others take over from a server", 30),
    ("anna: routing knows no servers", 120),
    ("result: decision not confirmed", 200),
    ("result: decision refused", 3),
    ("ask: collect records", 180),
    ("ask: sweep", 1_400),
    ("node: crashes", 250),
    ("network: cut off", 8_000),
];

const RESTRICTIONS_OF_REDIS: &[(&str, u64)] = &[
    ("redis: answers with an error", 600),
    ("redis: denies a command", 900),
    ("redis: evicts data", 300),
    ("redis: has forgotten its scripts", 400),
    ("redis: is a replica", 500),
    ("redis: loads its data", 300),
    ("redis: memory is full", 600),
];

const EMBEDDED: &[(&str, u64)] = &[
    ("disk: a process ends during a change", 20),
    ("disk: fails to sync", 95),
    ("disk: is full", 33),
    ("disk: is slow", 350),
    ("disk: loses power", 105),
    ("node: ends after it was drained", 6),
    ("result: decision not confirmed", 140),
    ("result: decision refused", 60),
];

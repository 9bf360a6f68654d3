//! The SQL of each call, for the schema `aft`.

use super::horizon::id_is_above_horizon;
use super::plans::{Body, Planned};

/// An expression for the [`Primary`](crate::call::Primary).
macro_rules! primary {
    () => {
        "(extract(epoch FROM pg_postmaster_start_time()) * 1000000)::bigint"
    };
}
/// The same if the server has synchronous standbys, or else NULL.
macro_rules! primary_with_standbys {
    () => {
        concat!(
            "CASE WHEN current_setting('synchronous_standby_names') <> '' THEN ",
            primary!(),
            " END"
        )
    };
}
/// A condition that is always true. It makes the transaction wait for the disks of the server and of its synchronous standbys.
/// It also lets the warning about a canceled wait through, which is the only sign of one. Both settings override those of the
/// database, the role and the session, and end with the transaction.
macro_rules! waits_for_standbys {
    () => {
        "set_config('client_min_messages', 'warning', true) <> ''
        AND set_config(
            'synchronous_commit',
            CASE current_setting('synchronous_commit') WHEN 'remote_apply' THEN 'remote_apply' ELSE 'on' END,
            true
        ) <> ''"
    };
}

/// The record in a look-up. Of the keys of one commit, only the first has it. A write set with more bytes than `$whole_max` is omitted.
/// Each key then has a mark in front: the byte 0, the size of the write set in 4 bytes, and the end of its value or -1 in 8 bytes.
macro_rules! sent_record {
    ($whole_max:literal) => {
        concat!(
            "CASE WHEN length(write_set) > ",
            $whole_max,
            " THEN '\\x00'::bytea || int4send(length(write_set)) || int8send(coalesce(expires, -1))
            || CASE WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record ELSE '' END
        WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record || write_set END"
        )
    };
}

/// The steps that delete what the commits in `part` have written and what has ended before `$2`, unless a key has an older version.
macro_rules! delete_ended {
    () => {
        "locked AS MATERIALIZED (
        SELECT attempt FROM part JOIN aft.outcomes ON id = split_part(attempt, '.', 1) COLLATE \"C\"
        WHERE first_end < $2 FOR NO KEY UPDATE OF outcomes SKIP LOCKED
    ), deleted AS (
        DELETE FROM aft.versions AS one
        WHERE one.attempt = ANY (ARRAY(SELECT attempt FROM locked)) AND one.expires < $2 AND one.timestamp < $2
            AND NOT EXISTS (
                SELECT FROM aft.versions AS older
                WHERE older.key = one.key AND (older.timestamp, older.attempt) < (one.timestamp, one.attempt)
            )
        RETURNING one.attempt
    ), changed AS (
        UPDATE aft.outcomes SET
            versions = versions - less.count,
            entry = CASE WHEN versions > less.count THEN entry END,
            write_set = CASE WHEN versions > less.count THEN write_set END
        FROM (SELECT split_part(attempt, '.', 1) COLLATE \"C\" AS id, count(*)::integer FROM deleted GROUP BY 1) AS less
        WHERE outcomes.id = less.id
        RETURNING outcomes.versions
    )"
    };
}
pub(super) use delete_ended;

/// The first statement of each session.
pub(super) const ABOUT_SERVER: &str = concat!(
    "SELECT ",
    primary!(),
    ", pg_is_in_recovery(), current_setting('transaction_read_only')::boolean,
        current_setting('transaction_isolation') = 'read committed', pg_backend_pid()"
);
/// The statements that decide hold locks until the server has sent their answers. So they cut an answer to this number of bytes.
pub(super) const DECIDED_BYTES_MAX: usize = 4096;
pub(super) const DECIDE: &str = "SELECT substr(aft.decide_single($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, true, $17), 1, 4096)";
/// The same for a store of version 0.5.0 or 0.6.0, without the check of the latest versions.
pub(super) const DECIDE_OUTCOME: &str = "SELECT substr(aft.decide_outcome($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, true), 1, 4096)";
/// The same for a store without the amendment. The server must have the versions on which the commit relies, and the function
/// `decide` looks only for newer ones. A version with a value stays until a newer one has arrived.
pub(super) const DECIDE_UNAMENDED: &str = concat!(
    "SELECT CASE WHEN EXISTS (SELECT FROM aft.outcomes WHERE id = $1) OR NOT EXISTS (
        SELECT FROM unnest($12, $13, $14) AS read (key, timestamp, attempt)
        WHERE read.attempt <> '' AND (
            SELECT true FROM aft.versions AS found
            WHERE found.key = read.key AND (found.timestamp, found.attempt) >= (read.timestamp, read.attempt COLLATE \"C\")
            LIMIT 1
        ) IS NULL
    ) THEN substr(aft.decide($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16), 1, 4096) ELSE '\\x02' END WHERE ",
    waits_for_standbys!()
);
/// That check, for a sidecar under which an older dump was restored. It gives the refusal, or NULL.
pub(super) const LATER_VERSION: &str = "SELECT '\\x01'::bytea || int8send(max(timestamp)) FROM aft.versions
    WHERE key = ANY ($8) AND timestamp >= $4 AND NOT EXISTS (SELECT FROM aft.outcomes WHERE id = $1)";
/// For ABORTED. The function `decide` refuses only late commits, but an id that is as old may have had a commit as its outcome.
pub(super) const DECIDE_ABORTED: &str = concat!(
    "SELECT CASE WHEN NOT EXISTS (SELECT FROM aft.outcomes WHERE id = $1) AND EXISTS (
        SELECT FROM aft.store WHERE $2 < late_before AND late_before <= extract(epoch FROM clock_timestamp()) * 1000000000
            AND NOT ",
    id_is_above_horizon!(),
    ") THEN '\\x04' ELSE substr(aft.decide($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16), 1, 4096) END WHERE ",
    waits_for_standbys!()
);
/// If the refusals are too long, their commits ask alone.
macro_rules! group_answers {
    ($call:literal) => {
        concat!(
            "SELECT CASE WHEN pg_column_size(answers) > 4096
        THEN ARRAY(SELECT CASE WHEN answer IS NOT NULL THEN '\\x03'::bytea END FROM unnest(answers) AS answer) ELSE answers END FROM ",
            $call,
            " AS answers WHERE ",
            waits_for_standbys!()
        )
    };
}
pub(super) const DECIDE_TOGETHER: &str = group_answers!(
    "aft.decide_together($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20)"
);
/// The same for a store before version 0.7.0, without the check of the latest versions.
pub(super) const DECIDE_GROUP: &str = group_answers!(
    "aft.decide_group($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)"
);
/// The server waits for its standbys only if a transaction has written to the write-ahead log. The lock does that, and
/// blocks no update of the row. It changes no data, so it is also taken on a server that is set to take no writes.
/// A backend waits for absent standbys even after its client has ended. The advisory locks let at most three of them do so.
pub(super) const CONFIRM: &str = concat!(
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SET LOCAL lock_timeout = '500ms';
    SELECT FROM pg_advisory_xact_lock(hashtextextended('confirming/' || pg_backend_pid() % 3, 'aft.store'::regclass::oid::bigint)); SELECT ",
    primary!(),
    " FROM aft.store WHERE ",
    waits_for_standbys!(),
    " FOR KEY SHARE"
);
pub(super) const ENABLE_GUARDS: &str = "SELECT aft.enable_guards()";
/// Returns only the outcomes that exist.
const OUTCOMES: &str = concat!(
    "SELECT record || coalesce(write_set, ''), entry, ",
    primary_with_standbys!(),
    ", id FROM aft.outcomes WHERE id = ANY ($1)"
);
const VERSIONS: &str = "
    SELECT value
    FROM (
        SELECT found.value, place, sum(coalesce(octet_length(found.value), 0)) OVER (ORDER BY place) AS bytes
        FROM unnest($1, $2, $3) WITH ORDINALITY AS wanted (key, timestamp, attempt, place)
        LEFT JOIN LATERAL (
            SELECT value FROM aft.versions
            WHERE key = wanted.key AND timestamp = wanted.timestamp AND attempt = wanted.attempt COLLATE \"C\" LIMIT 1
        ) AS found ON true
    ) AS measured
    WHERE bytes <= $4
    ORDER BY place";
/// Of the keys of one commit, only the first has the record.
const LATEST_VERSIONS: &str = concat!(
    "SELECT CASE WHEN row_number() OVER (PARTITION BY entry ORDER BY place) = 1 THEN record || write_set END, entry, ",
    primary_with_standbys!(),
    "
    FROM unnest($1) WITH ORDINALITY AS wanted (key, place)
    LEFT JOIN LATERAL (
        SELECT attempt FROM aft.versions WHERE key = wanted.key ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN LATERAL (
        SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(latest.attempt, '.', 1) COLLATE \"C\" LIMIT 1
    ) AS outcome ON true
    ORDER BY place"
);
const READ_LATEST: &str = concat!(
    "SELECT ",
    sent_record!("$3"),
    ", entry, ",
    primary_with_standbys!(),
    ", CASE WHEN sum(octet_length(value)) OVER (ORDER BY place) <= $2 THEN value END
    FROM unnest($1) WITH ORDINALITY AS wanted (key, place)
    LEFT JOIN LATERAL (
        SELECT attempt, value, expires FROM aft.versions WHERE key = wanted.key ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN LATERAL (
        SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(latest.attempt, '.', 1) COLLATE \"C\" LIMIT 1
    ) AS outcome ON true
    ORDER BY place"
);
/// The last column is the time of [`COLLECT`]. A sweep before 0.6.0 deletes that time when it is before `late_before`, together
/// with its [witness](super::horizon).
pub(super) const OLDER_VERSIONS: &str = concat!(
    "SELECT ",
    sent_record!("$3"),
    ", entry, ",
    primary_with_standbys!(),
    ", greatest(
        (SELECT floor FROM aft.floors WHERE key = '' ORDER BY floor DESC LIMIT 1), 0,
        (SELECT late_before FROM aft.store WHERE NOT EXISTS (SELECT FROM aft.floors WHERE key = '' AND floor = 1))
    )
    FROM unnest($1, $2) WITH ORDINALITY AS wanted (key, bound, place)
    LEFT JOIN LATERAL (
        SELECT attempt, expires FROM aft.versions WHERE key = wanted.key AND timestamp < wanted.bound
        ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS older ON true
    LEFT JOIN aft.outcomes ON id = split_part(older.attempt, '.', 1) COLLATE \"C\"
    ORDER BY place"
);
/// The first column tells the three lists of [`Surveyed`](crate::call::Surveyed) apart.
const SURVEY: &str = "
    SELECT 0, record, NULL::bigint FROM aft.outcomes WHERE id = ANY ($1)
    UNION ALL
    SELECT list, whole_key, latest.timestamp FROM (
        SELECT 1 AS list, name, name AS whole_key FROM unnest($2) AS named (name)
        UNION ALL
        SELECT 2, name, whole_key FROM unnest($3, $4) AS ranges (range_start, range_end), aft.list_keys(range_start, range_end, $5)
    ) AS wanted, LATERAL (SELECT timestamp FROM aft.versions WHERE key = wanted.name ORDER BY timestamp DESC LIMIT 1) AS latest";
const KEYS: &str = "SELECT whole_key FROM aft.list_keys($1, $2, $3)";
/// Like the function `list_keys`, in descending order. It is no function, so that it needs no upgrade of the schema.
macro_rules! last_keys {
    () => {
        "
    WITH RECURSIVE short (key, place) AS (
        (SELECT key, 1 FROM aft.versions WHERE key >= $1 AND key < $2 ORDER BY key DESC LIMIT 1)
        UNION ALL
        SELECT previous.key, short.place + 1 FROM short, LATERAL (
            SELECT one.key FROM aft.versions AS one WHERE one.key >= $1 AND one.key < short.key ORDER BY one.key DESC LIMIT 1
        ) AS previous
        WHERE short.place < $3
    ), long AS (
        SELECT DISTINCT ON (substring(long_key FOR 1000), long_key) long_key, key FROM aft.versions
        WHERE long_key IS NOT NULL AND long_key >= $1 AND long_key < $2
            AND substring(long_key FOR 1000) >= substring($1 FOR 1000)
            AND substring(long_key FOR 1000) <= substring($2 FOR 1000)
        ORDER BY substring(long_key FOR 1000) DESC, long_key DESC LIMIT $3
    )
    SELECT key AS whole_key, key AS name FROM short UNION ALL SELECT long_key, key FROM long ORDER BY 1 DESC LIMIT $3"
    };
}
pub(super) const LAST_KEYS: &str = last_keys!();
/// The columns of [`READ_LATEST`] for the first `$4` keys of a listing, and then each whole key.
macro_rules! page {
    ($listing:expr) => {
        concat!(
            "SELECT ",
            sent_record!("$6"),
            ", entry, (SELECT ",
            primary_with_standbys!(),
            "), CASE WHEN sum(octet_length(value)) OVER (ORDER BY place) <= $5 THEN value END, whole_key FROM ",
            $listing,
            " AS wanted (name, whole_key, place)
    LEFT JOIN LATERAL (
        SELECT attempt, value, expires FROM aft.versions WHERE key = wanted.name AND wanted.place <= $4
        ORDER BY timestamp DESC, attempt DESC LIMIT 1
    ) AS latest ON true
    LEFT JOIN LATERAL (
        SELECT entry, record, write_set FROM aft.outcomes WHERE id = split_part(latest.attempt, '.', 1) COLLATE \"C\" LIMIT 1
    ) AS outcome ON true
    ORDER BY place"
        )
    };
}
const PAGE: &str = page!("aft.list_keys($1, $2, $3) WITH ORDINALITY");
const LAST_PAGE: &str = page!(concat!(
    "(SELECT name, whole_key, row_number() OVER (ORDER BY whole_key DESC) FROM (",
    last_keys!(),
    ") AS listed)"
));
/// The first six columns say what this statement sees. They are on each row, and on a row of their own if there are no
/// commits. A page ends after 1 MiB of write sets. The last column says whether commits follow that are not on the page.
const LOG: &str = concat!(
    "WITH now AS MATERIALIZED (SELECT ",
    primary!(),
    " + log_base AS history,
            log_base + pg_snapshot_xmax(snapshot)::text::bigint AS log_end,
            ARRAY(SELECT log_base + xip::text::bigint FROM pg_snapshot_xip(snapshot) AS xip) AS open,
            pg_is_in_recovery() AS is_standby,
            (SELECT max(entry) FROM aft.outcomes) AS last_entry, ",
    primary_with_standbys!(),
    " AS primary_with_standbys
        FROM (SELECT (SELECT log_base FROM aft.store), pg_current_snapshot() AS snapshot) AS store
    )
    SELECT now.*, page.*
    FROM now LEFT JOIN (
        SELECT entry, record || write_set AS record, false AS is_cut
        FROM aft.outcomes WHERE entry = ANY ($2) AND writer IS DISTINCT FROM $3
        UNION ALL
        SELECT entry, record || write_set, place < count OR count = $4
        FROM (
            SELECT *, count(*) OVER (), row_number() OVER part AS place, sum(length(write_set)) OVER part AS bytes
            FROM (
                SELECT entry, record, write_set FROM aft.outcomes
                WHERE entry >= $1 AND writer IS DISTINCT FROM $3 ORDER BY entry LIMIT $4
            ) AS next
            WINDOW part AS (ORDER BY entry)
        ) AS next
        WHERE bytes - length(write_set) < 1048576
    ) AS page ON true
    ORDER BY page.entry"
);
/// The last examined version is always in the answer. The next part begins with this version, because only then its
/// successor is known.
pub(super) const SUPERSEDED: &str = "
    SELECT key, timestamp, attempt, coalesce(is_superseded, false), place
    FROM (
        SELECT
            key, timestamp, attempt, row_number() OVER part AS place, count(*) OVER () AS count,
            lead(key) OVER part = key AND lead(timestamp) OVER part < $4 AS is_superseded
        FROM (
            SELECT key, timestamp, attempt FROM aft.versions WHERE (key, timestamp, attempt) >= ($1, $2, $3)
            ORDER BY key, timestamp, attempt LIMIT $5
        ) AS versions
        WINDOW part AS (ORDER BY key, timestamp, attempt)
    ) AS examined
    WHERE is_superseded OR place = count
    ORDER BY place";
/// Also stores the greatest timestamp of a version that has superseded a deleted one. That is the floor of the empty key, which no
/// commit can write. So the tables stay as older versions of aft know them.
pub(super) const COLLECT: &str = "
    WITH raised AS (
        INSERT INTO aft.floors (key, floor) SELECT ''::bytea, $4
        WHERE NOT EXISTS (SELECT FROM aft.floors WHERE key = '' AND floor >= $4) ON CONFLICT DO NOTHING
    ), replaced AS (
        DELETE FROM aft.floors
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM aft.floors WHERE key = '' AND floor > 1 AND floor < $4 FOR UPDATE SKIP LOCKED))
    )
    SELECT * FROM aft.collect($1, $2, $3)";
/// The part also ends with the commit of its 2,000th version, and then counts as full. Commits that another process has locked are
/// left to the next sweep. A lost deletion is repeated by a sweep, so the reply need not wait for the disk.
pub(super) const FORGET_KEYS: &str = concat!(
    "WITH cut AS MATERIALIZED (
        SELECT attempt FROM aft.versions WHERE expires IS NOT NULL AND attempt > $1 ORDER BY attempt OFFSET 2000 LIMIT 1
    ), part AS MATERIALIZED (
        SELECT attempt, min(expires) AS first_end FROM aft.versions
        WHERE expires IS NOT NULL AND attempt > $1 AND attempt <= coalesce((SELECT attempt FROM cut), '~')
        GROUP BY attempt ORDER BY attempt LIMIT $3
    ), ",
    delete_ended!(),
    "
    SELECT (SELECT count(*) FROM deleted), (SELECT count(*) FROM changed WHERE versions = 0),
        CASE WHEN EXISTS (SELECT FROM cut) THEN $3::bigint ELSE (SELECT count(*) FROM part) END,
        (SELECT max(attempt) FROM part)
    WHERE set_config('synchronous_commit', 'off', true) <> ''"
);
pub(super) const FORGET: &str = "SELECT aft.forget($1, $2, $3)";
/// Also empties the inboxes of topics without a ready list, which the same routines for jobs fill.
pub(super) const FORGET_MARKS: &str = "SELECT aft.forget_marks(), aft.ready_sweep()";
/// Returns where the next part begins, or no row. A `late_before` in the future is from a wrong clock.
pub(super) const FORGET_FLOORS: &str = "
    WITH late AS (
        SELECT late_before FROM aft.store
        WHERE late_before <= extract(epoch FROM clock_timestamp()) * 1000000000
            AND set_config('synchronous_commit', 'off', true) <> ''
    ), part AS (
        SELECT ctid, key, floor FROM aft.floors WHERE (key, floor) > ($1, $2) ORDER BY key, floor LIMIT $3
    ), of_keys AS (
        DELETE FROM aft.floors WHERE ctid = ANY (ARRAY(SELECT ctid FROM part WHERE key <> '' AND floor < (SELECT * FROM late)))
    ), of_ranges AS (
        DELETE FROM aft.range_floors
        WHERE ctid = ANY (ARRAY(SELECT ctid FROM aft.range_floors WHERE floor < (SELECT * FROM late) LIMIT $3))
        RETURNING floor
    )
    SELECT * FROM (SELECT key, floor FROM part UNION ALL SELECT $1, $2) AS examined
    WHERE $3 IN ((SELECT count(*) FROM part), (SELECT count(*) FROM of_ranges))
    ORDER BY key DESC, floor DESC LIMIT 1";
pub(super) const USAGE: &str = "
    SELECT keys, versions, outcomes, log_entries, remains, bytes
    FROM (
        SELECT count(*) AS versions, count(*) FILTER (WHERE is_last) AS keys
        FROM (SELECT lead(key) OVER (ORDER BY key) IS DISTINCT FROM key AS is_last FROM aft.versions) AS versions
    ) AS of_versions, (
        SELECT count(*) AS outcomes, count(entry) AS log_entries, count(*) - count(write_set) AS remains FROM aft.outcomes
    ) AS of_outcomes, (
        SELECT (pg_total_relation_size('aft.versions') + pg_total_relation_size('aft.outcomes'))::bigint AS bytes
    ) AS of_files";
const STATUS: &str = concat!(
    "SELECT (extract(epoch FROM clock_timestamp()) * 1000000000)::bigint, pg_is_in_recovery(),
        current_setting('transaction_read_only')::boolean, NOT current_setting('fsync')::boolean,
        coalesce((SELECT format FROM aft.store), 0)::bigint, coalesce((SELECT log_base FROM aft.store), 0) + ",
    primary!(),
    ", coalesce((
            SELECT (SELECT max(entry) FROM aft.outcomes) >= log_base + pg_snapshot_xmax(pg_current_snapshot())::text::bigint
            FROM aft.store
        ), false), NOT pg_try_advisory_xact_lock('aft.store'::regclass::oid::integer, -1)"
);

const RECORD: &[&str] = &["bytea", "bigint", "bigint"];
const LATEST_COLUMNS: &[&str] = &["bytea", "bigint", "bigint", "bytea"];
const PAGE_PARAMETERS: &[&str] = &["bytea", "bytea", "integer", "integer", "bigint", "integer"];
const PAGE_COLUMNS: &[&str] = &["bytea", "bigint", "bigint", "bytea", "bytea"];

pub(super) const PLANNED_OUTCOMES: Planned =
    reading("read_outcomes", OUTCOMES, &["text[]"], &["bytea", "bigint", "bigint", "text"]);
pub(super) const PLANNED_VERSIONS: Planned =
    reading("read_versions", VERSIONS, &["bytea[]", "bigint[]", "text[]", "bigint"], &["bytea"]);
pub(super) const PLANNED_LATEST_VERSIONS: Planned =
    reading("read_latest_records", LATEST_VERSIONS, &["bytea[]"], RECORD);
pub(super) const PLANNED_READ_LATEST: Planned = Planned {
    body: Body::Block(include_str!("look_up.sql")),
    ..reading("look_up", READ_LATEST, &["bytea[]", "bigint", "integer"], LATEST_COLUMNS)
};
pub(super) const PLANNED_SURVEY: Planned = reading(
    "read_survey",
    SURVEY,
    &["text[]", "bytea[]", "bytea[]", "bytea[]", "integer"],
    &["integer", "bytea", "bigint"],
);
pub(super) const PLANNED_KEYS: Planned =
    reading("read_keys", KEYS, &["bytea", "bytea", "integer"], &["bytea"]);
pub(super) const PLANNED_LOG: Planned = reading(
    "read_log",
    LOG,
    &["bigint", "bigint[]", "bigint", "bigint"],
    &["bigint", "bigint", "bigint[]", "boolean", "bigint", "bigint", "bigint", "bytea", "boolean"],
);
pub(super) const PLANNED_PAGE: Planned = Planned {
    body: Body::BlockAndStatement(include_str!("page_start.sql")),
    ..reading("look_up_page", PAGE, PAGE_PARAMETERS, PAGE_COLUMNS)
};
pub(super) const PLANNED_LAST_PAGE: Planned =
    reading("look_up_last_page", LAST_PAGE, PAGE_PARAMETERS, PAGE_COLUMNS);
pub(super) const PLANNED_STATUS: Planned = reading(
    "read_status",
    STATUS,
    &[],
    &["bigint", "boolean", "boolean", "boolean", "bigint", "bigint", "boolean", "boolean"],
);
/// The statements that have had a function since version 0.5.0. Only that version calls the three look-ups, which omit nothing.
pub(super) const PLANNED: [Planned; 9] = [
    PLANNED_OUTCOMES,
    PLANNED_VERSIONS,
    PLANNED_LATEST_VERSIONS,
    reading(
        "read_latest",
        "SELECT * FROM aft.look_up($1, $2, 2147483647)",
        &["bytea[]", "bigint"],
        LATEST_COLUMNS,
    ),
    PLANNED_KEYS,
    PLANNED_LOG,
    whole_page("read_page", "SELECT * FROM aft.look_up_page($1, $2, $3, $4, $5, 2147483647)"),
    whole_page(
        "read_last_page",
        "SELECT * FROM aft.look_up_last_page($1, $2, $3, $4, $5, 2147483647)",
    ),
    PLANNED_STATUS,
];
/// The statements whose functions the [second amendment](super::schema::Amendment::Excerpts) adds.
pub(super) const PLANNED_FOR_EXCERPTS: [Planned; 4] =
    [PLANNED_READ_LATEST, PLANNED_PAGE, PLANNED_LAST_PAGE, PLANNED_SURVEY];

const fn whole_page(name: &'static str, text: &'static str) -> Planned {
    reading(name, text, &["bytea", "bytea", "integer", "integer", "bigint"], PAGE_COLUMNS)
}

const fn reading(
    name: &'static str,
    text: &'static str,
    parameters: &'static [&'static str],
    columns: &'static [&'static str],
) -> Planned {
    Planned { name, text, body: Body::Statement, parameters, columns }
}

//! All parsers of bytes that other programs wrote, by name. The fuzzers in `fuzz/` use them, and so does the test that
//! replays the fuzzers' corpora. A parser may refuse the bytes. It must not panic, and must not use much more memory
//! than the bytes themselves.

use std::net::IpAddr;
use std::path::Path;

use aft_cluster::peer;
use aft_core::{AttemptId, Key, TransactionId};

mod door;

/// Parses some bytes and drops the result.
pub type Parser = fn(&[u8]);

/// All parsers, with their names.
pub const ALL: &[(&str, Parser)] = &[
    ("requests", aft_unix_zeromq::parse_request),
    ("calls", aft_transport::parse_unix_requests),
    ("transact", door::transact),
    ("peers", peer::parse),
    ("link", aft_link::parse_frames),
    ("anna", aft_anna::client::parse_answer),
    ("records", aft_storage::codec::parse),
    ("embedded", aft_store_embedded::parse),
    ("redis", aft_store_redis::parse),
    ("objects", aft_store_objects::parse),
    ("s3", aft_store_dynamodb_s3::s3::parse),
    ("ids", ids),
    ("addresses", addresses),
    ("config", config),
    ("exports", aft_tools::transfer::parse),
];

/// Hands bytes to the parser with this name.
///
/// # Panics
/// If no parser has this name.
#[allow(dead_code)]
pub fn parse(name: &str, bytes: &[u8]) {
    let found = ALL.iter().find(|(known, _)| *known == name);
    assert!(found.is_some(), "no parser is called {name}");
    found.iter().for_each(|(_, parser)| parser(bytes));
}

fn ids(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let names = [AttemptId::parse(&text), AttemptId::named(&text)];
    for name in names.into_iter().flatten() {
        name.transaction_id().created_ns();
    }
    if let Ok(id) = TransactionId::requested(&text) {
        // An accepted id can be parsed again.
        assert_eq!(TransactionId::parse(id.as_str()).as_ref(), Ok(&id));
    }
    drop(Key::parse(&text));
    drop(aft_unix_zeromq::parse_token(&text));
}

fn addresses(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    if let Ok(name) = peer::normalize(&text) {
        assert_eq!(peer::normalize(&name).as_ref(), Ok(&name));
    }
    drop(peer::endpoint(&text, 7777));
    drop(aft_anna::client::parse_routing(&text));
    drop(text.parse::<IpAddr>());
    drop(aft_store_redis::Address::parse(&text, ""));
    drop(aft_store_postgres::client::Address::parse(&text));
}

fn config(bytes: &[u8]) {
    drop(aft_config::parse_file(
        &String::from_utf8_lossy(bytes),
        Path::new("config"),
        &["peer", "txn-max"],
    ));
}

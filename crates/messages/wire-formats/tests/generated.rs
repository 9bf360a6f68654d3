//! The committed code is what `proto/` says.

use std::fs;
use std::path::Path;

/// The files in `proto/aft` that have the messages of the package `aft`.
const PARTS: [&str; 3] = ["aft/client.proto", "aft/stored.proto", "aft/peer.proto"];
const HEAD_OF_WHOLE: &str = r#"// Generated from aft/client.proto, aft/stored.proto and aft/peer.proto: all their messages, for programs that compile
// one file.
//
// Names, and numbers below 16, are those of the original AFT. Numbers from 16 on are additions of this project: a
// program that does not know them ignores them.
syntax = "proto3";

package aft;

import "anna.proto";
"#;

fn assert_current(committed: &Path, text: &str) {
    if std::env::var_os("AFT_WRITE_GENERATED").is_some() {
        fs::write(committed, text).expect("writable");
    }
    assert!(
        fs::read_to_string(committed).expect("readable") == text,
        "{} is old; write it with: AFT_WRITE_GENERATED=1 cargo test -p aft-wire",
        committed.display()
    );
}

#[test]
fn one_file_has_the_messages_of_all_parts() {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../proto");
    let mut whole = HEAD_OF_WHOLE.to_owned();
    for name in PARTS {
        let part = fs::read_to_string(proto.join(name)).expect("readable");
        whole += part.rsplit_once(".proto\";\n").expect("an import before the messages").1;
    }
    assert_current(&proto.join("aft.proto"), &whole);
}

#[test]
fn the_generated_code_is_current() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let proto = root.join("../../../proto");
    let files = PARTS.map(|name| proto.join(name));
    let descriptors = protox::compile(files, [&proto]).expect("the messages are valid");
    let made = tempfile::tempdir().expect("a directory");
    prost_build::Config::new()
        .out_dir(made.path())
        // Payloads are sliced out of the received message instead of being copied.
        .bytes(["."])
        // The same message always has the same bytes.
        .btree_map(["."])
        .compile_fds(descriptors)
        .expect("code for the messages");
    for name in ["aft.rs", "aft.anna.rs"] {
        let text = fs::read_to_string(made.path().join(name)).expect("generated");
        assert_current(&root.join("src/generated").join(name), &text);
    }
}

//! Writes the Rust code of the gRPC services, the door's records and the scheduler's messages from `proto/`. With `--check`, it only says whether the code is current.

use std::error::Error;
use std::fs;
use std::path::Path;

use prost::Message;

/// The files that are made, and their places in `crates`.
const FILES: [(&str, &str); 5] = [
    ("_.rs", "ways-in/grpc-http/src/generated/original.rs"),
    ("aft.v1.rs", "messages/client-api/src/generated/aft.v1.rs"),
    ("aft.records.rs", "protocol/door/src/generated/records.rs"),
    ("aft.calls.rs", "messages/calls/src/generated/aft.calls.rs"),
    ("descriptors.bin", "ways-in/grpc-http/src/generated/descriptors.bin"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let is_check = std::env::args().any(|argument| argument == "--check");
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let made = tempfile::tempdir()?;
    generate_records(&proto, made.path())?;
    generate(&proto, made.path())?;
    for (name, committed) in FILES {
        let text = fs::read(made.path().join(name))?;
        let path = proto.join("../crates").join(committed);
        // A file that is written again makes cargo build all crates above it.
        if fs::read(&path).is_ok_and(|committed| committed == text) {
            continue;
        }
        if is_check {
            return Err(format!(
                "{committed} is old; write it with: scripts/generators/generate-grpc"
            )
            .into());
        }
        fs::write(&path, &text)?;
    }
    Ok(())
}

/// The records and the scheduler's messages are no part of a service, so reflection does not show them.
fn generate_records(proto: &Path, out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let names = [
        "aft/records.proto",
        "aft/token.proto",
        "aft/calls.proto",
        "aft/commands.proto",
        "aft/journal.proto",
    ];
    let files = names.map(|name| proto.join(name));
    let descriptors = protox::compile(files, [proto])?;
    tonic_prost_build::configure()
        .out_dir(out_dir)
        .extern_path(".aft.v1", "::aft_api::v1")
        // A run of the simulator must repeat exactly.
        .btree_map(".aft.calls")
        .bytes(".")
        .compile_fds(descriptors)?;
    Ok(())
}

fn generate(proto: &Path, out_dir: &Path) -> Result<(), Box<dyn Error>> {
    let files = ["original.proto", "aft/v1/aft.proto"].map(|name| proto.join(name));
    let mut descriptors = protox::compile(files, [proto])?;
    tonic_prost_build::configure()
        .out_dir(out_dir)
        .build_transport(false)
        // Values are sliced out of the received message instead of being copied.
        .bytes(".")
        .compile_fds(descriptors.clone())?;
    // Only the generator of code needs the comments.
    descriptors.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(out_dir.join("descriptors.bin"), descriptors.encode_to_vec())?;
    Ok(())
}

//! The messages on the wire and in stores, as Rust types, and the encoding of [lattices](lattice).
//!
//! The types are generated from `proto/`, and the generated code is committed, so that a build needs no protobuf
//! compiler. After a change in `proto/`, `AFT_WRITE_GENERATED=1 cargo test -p aft-wire` writes the code anew.

pub mod lattice;
pub mod scan;

#[allow(missing_docs, clippy::all)]
mod generated {
    include!("generated/aft.rs");

    pub mod anna {
        //! Messages of the Anna key-value store's protocol.
        include!("generated/aft.anna.rs");
    }
}

pub use generated::*;

//! Compiles the two functions of the C library that libzmq gets in another form.

const SOURCES: [&str; 2] = ["src/accept.c", "src/frames.c"];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    for file in SOURCES.iter().chain(&["src/frames.h"]) {
        println!("cargo:rerun-if-changed={file}");
    }
    // As a whole: some linkers would look for the functions before they know that libzmq wants them.
    cc::Build::new().files(SOURCES).cargo_metadata(false).try_compile("aft_accept")?;
    println!("cargo:rustc-link-search=native={}", std::env::var("OUT_DIR")?);
    println!("cargo:rustc-link-lib=static:+whole-archive=aft_accept");
    Ok(())
}

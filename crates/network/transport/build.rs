//! Gives libzmq its own `accept` and `recv`, from `src/accept.c` and `src/frames.c`.
//!
//! libzmq has no hook for these calls. So this script copies the objects of libzmq that make them, and renames the calls in
//! the copies. The linker sees the copies first, and then has no use for the originals. All other code in the process
//! keeps the functions of the C library.

use std::env;
use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const SOURCES: [&str; 2] = ["src/accept.c", "src/frames.c"];
/// Each object of libzmq that accepts or reads a connection, with the function that it calls for that.
const CALLERS: [(&str, &str); 3] =
    [("ipc_listener.o", "accept"), ("tcp_listener.o", "accept"), ("tcp.o", "recv")];

fn main() -> Result<()> {
    if env::var("CARGO_CFG_TARGET_OS")? != "linux" {
        return Err("aft needs Linux: run it in a container, as docs/install.md says".into());
    }
    let out = PathBuf::from(env::var("OUT_DIR")?);
    let libzmq = Path::new(&env::var("DEP_ZMQ_LIB")?).join("libzmq.a");
    for file in SOURCES.iter().chain(&["src/frames.h"]) {
        println!("cargo:rerun-if-changed={file}");
    }
    println!("cargo:rerun-if-env-changed=OBJCOPY");

    let mut build = cc::Build::new();
    let members = output(build.try_get_archiver()?.arg("t").arg(&libzmq))?;
    for (object, function) in CALLERS {
        // The name of a member may begin with a hash and a hyphen.
        let member = members.lines().find(|member| member.rsplit('-').next() == Some(object));
        let member = member.ok_or_else(|| format!("{} has no {object}", libzmq.display()))?;
        output(build.try_get_archiver()?.arg("x").arg(&libzmq).arg(member).current_dir(&out))?;
        let copy = out.join(member);
        redirect(&copy, function)?;
        build.object(copy);
    }
    build.files(SOURCES).cargo_metadata(false).try_compile("aft_zmq")?;
    println!("cargo:rustc-link-search=native={}", out.display());
    // As a whole: nothing has asked for these objects yet when the linker reaches them.
    println!("cargo:rustc-link-lib=static:+whole-archive=aft_zmq");
    Ok(())
}

/// Lets an object call `aft_zmq_FUNCTION` in place of `FUNCTION`.
fn redirect(object: &Path, function: &str) -> Result<()> {
    let renamed = format!("aft_zmq_{function}");
    let objcopy = env::var_os("OBJCOPY").unwrap_or_else(|| "objcopy".into());
    output(Command::new(objcopy).arg(format!("--redefine-sym={function}={renamed}")).arg(object))?;
    // objcopy accepts a name that the object lacks. The bounds of `frames.c` would then be gone in silence.
    let bytes = std::fs::read(object)?;
    if !bytes.windows(renamed.len()).any(|window| window == renamed.as_bytes()) {
        return Err(format!("{} of libzmq does not call {function}()", object.display()).into());
    }
    Ok(())
}

/// Runs a command, and returns what it has printed.
fn output(command: &mut Command) -> Result<String> {
    let ended = command.output().map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if !ended.status.success() {
        let why = String::from_utf8_lossy(&ended.stderr);
        return Err(format!("{command:?} has failed: {why}").into());
    }
    Ok(String::from_utf8(ended.stdout)?)
}

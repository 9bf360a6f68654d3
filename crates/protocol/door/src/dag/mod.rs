//! One transaction over several functions. Between two functions, the transaction is a value: the *token*.
//!
//! A function's attempt begins with what its tokens say, and with nothing else. So any sidecar of the store can run it, and
//! can run it again. ALGORITHM.md has the argument in "Transactions in tokens".
//!
//! - `envelope` is the text of a token, and `secrets` encrypts its contents.
//! - `contents` turns the reads into messages and back. `read_commits` finds the commits that they name. `writes` joins the writes of branches.
//! - `opening` reads the tokens of a request, and `sealing` makes the next one. `staging` keeps in the store what does not fit.
//! - `function` is what the door remembers of an attempt that has begun with tokens.

mod contents;
mod envelope;
mod function;
mod opening;
mod read_commits;
mod sealing;
mod secrets;
mod staging;
mod writes;

pub(crate) use function::Function;
pub(crate) use opening::{Opened, Tokens};
pub(crate) use sealing::{Seal, seal};
pub use secrets::system_entropy;
pub(crate) use secrets::{Secrets, has_sealed};

use crate::failure::invalid;
use aft_api::v1::Failure;

/// The failure for a token that no sidecar of this store has made.
fn foreign() -> Failure {
    let why = "the token was changed, or comes from another store; hand on the token of the function before, unchanged";
    invalid("foreign_token", why)
}

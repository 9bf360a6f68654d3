//! A continuation: a further DAG that gets the result of a call, in a transaction of its own, and answers in its place.

use aft_calls::{Continuation, DagCall, StoredCall, Value};
use bytes::Bytes;
use prost::Message;

use crate::call::Call;
use crate::config::Config;
use crate::directory::Directory;
use crate::errands::milliseconds;
use crate::names::{stem_of, transaction_id};

/// The most DAGs that may follow one call.
const CONTINUATIONS_MAX: usize = 1_000;

/// The call in the field `continuation`. `None` if that names no DAG.
fn decode(encoded: Option<&Bytes>) -> Result<Option<DagCall>, String> {
    let invalid = |why| format!("its continuation is invalid: {why}");
    let Continuation { name, call } =
        Continuation::decode(encoded.cloned().unwrap_or_default()).map_err(invalid)?;
    let call = DagCall::decode(call).map_err(invalid)?;
    Ok((!name.is_empty()).then_some(DagCall { name, ..call }))
}

/// Checks the continuations of a call. They all have one result, so the call gets the last output key that any of them names.
pub(crate) fn prepare(call: &mut DagCall) -> Result<(), String> {
    let mut next = decode(call.continuation.as_ref())?;
    call.continuation.take_if(|_| next.is_none());
    for _ in 0..=CONTINUATIONS_MAX {
        let Some(later) = next else { return Ok(()) };
        next = decode(later.continuation.as_ref())?;
        if !later.output_key.is_empty() {
            call.output_key = later.output_key;
        }
    }
    Err(format!("it has more than {CONTINUATIONS_MAX} continuations"))
}

/// What follows the DAG of a call that has this result. It gets the version that is current now.
pub(crate) fn next_stage(
    call: &Call,
    result: &Value,
    directory: &Directory,
    config: &Config,
) -> Option<Box<StoredCall>> {
    let mut next = decode(Some(call.continuation.as_ref()?)).ok().flatten()?;
    next.continuation.take_if(|later| !matches!(decode(Some(later)), Ok(Some(_))));
    // A replay begins the continuation again, and that must take effect once, too.
    let derived = call.once.as_ref().map(|once| stem_of(&once.id).to_owned());
    let named = Some(std::mem::take(&mut next.client_id)).filter(|named| !named.is_empty());
    let client_id = named.filter(|_| config.deduplicates).or(derived);
    let entry = directory.catalog.entry_of(&next.name);
    Some(Box::new(StoredCall {
        stage: call.stage + 1,
        release: directory.release_of(&next.name).to_owned(),
        version: entry.filter(|entry| !entry.is_registered).map_or(0, |entry| entry.version),
        carried: Some(result.clone()),
        transaction_id: client_id.map(|id| transaction_id(&next.name, &id)).unwrap_or_default(),
        call: Some(DagCall {
            output_key: call.output_key().to_owned(),
            client_id: call.client_id.clone(),
            submission: call.submission.clone(),
            is_repeated: call.is_repeated,
            ..next
        }),
        id: call.id.clone(),
        is_function: false,
        lifetime_ms: call.lifetime().map_or(0, milliseconds),
    }))
}

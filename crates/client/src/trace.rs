//! Names the caller's trace in requests, so that the sidecar's spans become a part of that trace.

tokio::task_local! {
    static TRACEPARENT: String;
}

/// Runs `work`. Its requests carry `traceparent`, which has the form of the W3C header of this name.
/// An empty text names no trace.
pub fn in_trace<F: Future>(traceparent: String, work: F) -> impl Future<Output = F::Output> {
    TRACEPARENT.scope(traceparent, work)
}

/// The `traceparent` of the running work; empty if the work has none.
pub(crate) fn traceparent() -> String {
    TRACEPARENT.try_with(String::clone).unwrap_or_default()
}

//! Keeps a restarted client from getting the responses for which its predecessor has waited.
//!
//! Both have the same endpoint, and Anna's client numbers its requests from 0 at each start. So the new process would take
//! such a response for that of its own request.

use std::collections::BTreeSet;

use foldhash::HashMap;

/// The numbers begin again after 9,999, so a number that falls by this much has only wrapped around.
const WRAPPED: u16 = 5_000;

/// The process at one endpoint, for as long as it has open requests.
#[derive(Default)]
struct Process {
    last_number: Option<u16>,
    gatherings: BTreeSet<u64>,
}

#[derive(Default)]
pub(crate) struct Restarts {
    processes: HashMap<String, Process>,
}

impl Restarts {
    /// Notes a request with an id of the form `IP:NUMBER`. [`Self::end`] must follow.
    pub(crate) fn begin(&mut self, endpoint: &str, request_id: &str, gathering: u64) {
        let process = self.processes.entry(endpoint.to_owned()).or_default();
        let number = request_id.rsplit_once(':').and_then(|(_, number)| number.parse().ok());
        let fall = process.last_number.zip(number).and_then(|(last, new)| last.checked_sub(new));
        if fall.is_some_and(|fall| fall < WRAPPED) {
            process.gatherings.clear();
        }
        process.last_number = number;
        process.gatherings.insert(gathering);
    }

    /// Returns whether the process that has sent the request still waits for the response.
    pub(crate) fn end(&mut self, endpoint: &str, gathering: u64) -> bool {
        let Some(process) = self.processes.get_mut(endpoint) else { return false };
        let is_awaited = process.gatherings.remove(&gathering);
        if process.gatherings.is_empty() {
            self.processes.remove(endpoint);
        }
        is_awaited
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_that_starts_again_drops_the_earlier_responses() {
        for (first, second, is_awaited) in
            [(7, 8, true), (9_999, 0, true), (7, 7, false), (7, 1, false)]
        {
            let mut restarts = Restarts::default();
            restarts.begin("client", &format!("127.0.0.1:{first}"), 1);
            restarts.begin("other", "127.0.0.1:0", 2);
            restarts.begin("client", &format!("127.0.0.1:{second}"), 3);
            assert_eq!(restarts.end("client", 1), is_awaited, "{first} {second}");
            assert!(restarts.end("other", 2) && restarts.end("client", 3));
            assert!(restarts.processes.is_empty());
        }
    }
}

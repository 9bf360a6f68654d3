//! Canaries for the rule of chains and for additions: flaws in what reaches a door, and in its replies.

use aft_api::v1::step::Step;
use aft_api::v1::transact_request::End;
use aft_api::v1::{Entry, TransactRequest, TransactResponse};

use super::record::{JOB_STATES, REVENUE};
use crate::Flaw;

pub(crate) fn spoil_call(flaw: Flaw, request: &mut TransactRequest) {
    match flaw {
        Flaw::IgnoresStepSessions => {
            request.resume.iter_mut().for_each(|resume| resume.session.clear());
        }
        Flaw::IgnoresStepAborts if matches!(request.end, Some(End::Abort(_))) => {
            request.keep_open = true
        }
        Flaw::IgnoresStepNames => {
            request.function.iter_mut().for_each(|function| function.name.clear());
        }
        Flaw::IgnoresMoments => request.resume.iter_mut().for_each(|resume| resume.is_alone = true),
        _ => {}
    }
    for step in &mut request.steps {
        let Some(Step::Accumulate(addition)) = &mut step.step else { continue };
        match flaw {
            Flaw::AddsTwice if addition.key == REVENUE => addition.amount.replace_range(..1, "2"),
            Flaw::IgnoresBounds => {
                addition.at_least.clear();
                addition.at_most.clear();
            }
            _ => {}
        }
    }
}

/// Lets a page with the old key of a job show its new key, too.
pub(crate) fn mix_moments(response: &mut TransactResponse) {
    let [old, _, new] = JOB_STATES;
    for result in &mut response.results {
        if let [entry] = &result.entries[..]
            && let Some(prefix) = entry.key.strip_suffix(old)
        {
            let moved = Entry { key: [prefix, new].concat(), ..entry.clone() };
            result.entries.push(moved);
        }
    }
}

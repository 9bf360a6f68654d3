//! Judges checks of versions. Each write of the register names the version that it replaces, so the writes form one chain.

use std::collections::BTreeMap;

use aft_api::ErrorCode;

use super::{Effect, Judge};
use crate::door::record::{Change, REGISTER, number_in};

const HOLDS: &str = "a check holds at the commit";
const FAILS: &str = "a failed check is true";

impl Judge<'_> {
    pub(super) fn checks(&mut self) {
        // The tries that expect each version.
        let mut rivals: BTreeMap<Option<u64>, Vec<usize>> = BTreeMap::new();
        for (number, one) in self.tries() {
            if let Change::Swap { expected } = one.change {
                rivals.entry(expected).or_default().push(number);
            }
        }
        for (expected, numbers) in &rivals {
            let is_taken = |number: &&usize| self.effects[**number] == Effect::Taken;
            let winners: Vec<_> = numbers.iter().filter(is_taken).collect();
            if winners.len() > 1 {
                self.broken(HOLDS, format!("the tries {winners:?} replaced version {expected:?}"));
            }
            if !self.may_lack_version(*expected) {
                numbers.iter().for_each(|number| self.failed_check(*number, numbers));
            }
        }
        let Some(last) = self.last_read(REGISTER) else { return };
        let version = last.value.is_some().then_some(last.timestamp_ns);
        let mut later = rivals.get(&version).into_iter().flatten();
        if let Some(number) = later.find(|number| self.effects[**number] == Effect::Taken) {
            self.broken(HOLDS, format!("the register lacks the write of try {number}"));
        }
        let writer = last.value.as_deref().and_then(number_in);
        if let Some(number) =
            writer.filter(|number| self.effects.get(*number) == Some(&Effect::None))
        {
            self.broken("all or nothing", format!("try {number} wrote only the register"));
        }
    }

    /// Whether a failover may have lost this version of the register. A check of it then fails without a rival.
    fn may_lack_version(&self, version: Option<u64>) -> bool {
        let is_kept = |(number, _)| {
            self.effects[number] == Effect::Taken && self.version_of(number) == version
        };
        version.is_some() && !self.circumstances.failovers.is_empty() && !self.tries().any(is_kept)
    }

    /// Checks that a try whose check has failed has no effect, and that a rival has replaced the version.
    fn failed_check(&mut self, number: usize, rivals: &[usize]) {
        let mut exchanges = self.record.tries[number].exchanges.iter();
        if !exchanges.any(|exchange| exchange.code() == Some(ErrorCode::PreconditionFailed)) {
            return;
        }
        if self.effects[number] == Effect::Taken {
            self.broken(FAILS, format!("try {number} failed its check, and took effect"));
        } else if rivals.iter().all(|rival| self.effects[*rival] == Effect::None) {
            self.broken(FAILS, format!("try {number} expected the latest version"));
        }
    }
}

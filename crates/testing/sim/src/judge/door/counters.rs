//! Judges the counter. Each try adds 1 to a decimal place of its own, so a number shows which tries it holds, and how often.

use std::collections::{BTreeMap, BTreeSet};

use aft_api::v1::State;

use super::once::is_first_commit;
use super::{Effect, Judge, shown};
use crate::door::record::{COUNTER, Change, CurrentRead, Exchange, Try};

const SUM: &str = "the sum is right";

/// The decimal places of a number that are not 0.
type Places = BTreeSet<usize>;

fn places(number: &[u8]) -> Places {
    let digits = number.iter().rev().enumerate();
    digits.filter(|(_, digit)| **digit != b'0').map(|(place, _)| place).collect()
}

/// The totals in the replies to a try that has taken effect.
fn totals(one: &Try) -> impl Iterator<Item = &[u8]> {
    let counts = |exchange: &&Exchange| !one.is_whole || exchange.state() == State::Committed;
    let responses = one.exchanges.iter().filter(counts).filter_map(Exchange::success);
    let results = responses.flat_map(|response| &response.results);
    results.map(|result| result.total.as_bytes()).filter(|total| !total.is_empty())
}

impl<'a> Judge<'a> {
    fn numbers_read(&self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let entries = shown(self.record).filter(|entry| entry.key == COUNTER);
        entries.filter_map(|entry| entry.value.as_deref())
    }

    pub(super) fn shows_place(&self, place: usize) -> bool {
        self.numbers_read().any(|number| places(number).contains(&place))
    }

    fn may_lose_try(&self, number: usize) -> bool {
        self.is_excused(self.record.tries[number].work)
    }

    pub(super) fn counter(&mut self) {
        let place_of = |(number, one): (usize, &Try)| match one.change {
            Change::Add { place, .. } => Some((place, number)),
            _ => None,
        };
        let adds: BTreeMap<usize, usize> = self.tries().filter_map(place_of).collect();
        let mut numbers: BTreeSet<&[u8]> = self.numbers_read().collect();
        let last = self.last_read(COUNTER).map(|entry| entry.value.clone().unwrap_or_default());
        for (place, number) in &adds {
            if self.effects[*number] != Effect::Taken {
                continue;
            }
            let told: BTreeSet<_> = totals(&self.record.tries[*number]).collect();
            if told.len() > 1 || told.iter().any(|total| !places(total).contains(place)) {
                self.broken("an add has one total", format!("try {number} has other totals"));
            }
            if last.as_ref().is_some_and(|last| !places(last).contains(place)) {
                self.broken(SUM, format!("the counter lacks the add of try {number}"));
            }
            numbers.extend(told);
        }
        numbers.iter().for_each(|number| self.number(number, &adds));
        self.record.current_reads.iter().for_each(|read| self.current_read(read, &adds));
        // An add that a failover has lost leaves the counter again.
        let lost = adds.iter().filter(|(_, number)| self.may_lose_try(**number));
        let lost: Places = lost.map(|(place, _)| *place).collect();
        let mut history: Vec<Places> =
            numbers.into_iter().map(|number| &places(number) - &lost).collect();
        history.sort_by_key(Places::len);
        if let Some([one, other]) = history.windows(2).find(|pair| !pair[0].is_subset(&pair[1])) {
            self.broken(SUM, format!("the counter had the places {one:?}, and also {other:?}"));
        }
    }

    /// Checks that a read holds each add that a client had seen commit before.
    fn current_read(&mut self, read: &CurrentRead, adds: &BTreeMap<usize, usize>) {
        let shown = places(read.entry.value.as_deref().unwrap_or_default());
        let is_earlier_commit = |exchange: &Exchange| {
            is_first_commit(exchange)
                && exchange.commits()
                && exchange.reply.as_ref().is_some_and(|reply| reply.at < read.since)
        };
        let is_missed = |(place, number): &(&usize, &usize)| {
            !shown.contains(place)
                && !self.may_lose_try(**number)
                && self.record.tries[**number].exchanges.iter().any(is_earlier_commit)
        };
        if let Some((_, number)) = adds.iter().find(is_missed) {
            let what = format!("{} at {:?}, and lacks try {number}", read.kind, read.since);
            self.broken("the store has the last word", what);
        }
    }

    /// Checks that a number holds only adds that have taken effect, and each of them once.
    fn number(&mut self, number: &[u8], adds: &BTreeMap<usize, usize>) {
        let text = String::from_utf8_lossy(number);
        // If a failover loses the abort of an id whose successor commits, a retry can commit under that id again.
        let is_once = |place: &usize| adds.get(place).is_none_or(|one| !self.may_lose_try(*one));
        let mut digits = number.iter().rev().enumerate().filter(|(place, _)| is_once(place));
        if digits.any(|(_, digit)| !matches!(digit, b'0' | b'1')) {
            self.broken("each id adds once", format!("the counter was {text}"));
        }
        let has_no_effect = |place: &usize| {
            adds.get(place).is_none_or(|number| self.effects[*number] == Effect::None)
        };
        if let Some(place) = places(number).into_iter().find(has_no_effect) {
            self.broken(
                SUM,
                format!("{text} holds try {:?}, which has no effect", adds.get(&place)),
            );
        }
    }
}

//! Judges the additions of sales, in chains and in plain transactions.

use aft_api::v1::State;

use super::Judge;
use crate::door::chains::record::{Chain, REVENUE, SOLD, STOCK, SUPPLY};
use crate::door::record::{Exchange, number_in};

const ONCE: &str = "an addition counts once";
const BOUNDS: &str = "additions keep their bounds";
const FREE: &str = "an addition makes no function run again";

impl Judge<'_> {
    /// The last read of the counters, unless a fault may have destroyed them.
    fn totals(&self) -> Option<&Exchange> {
        let totals = self.record.chains.totals.as_ref();
        totals.filter(|read| read.success().is_some() && !self.circumstances.is_damaged)
    }

    pub(super) fn additions(&mut self) {
        let Some(totals) = self.totals() else { return };
        let sold = totals.value_of(SOLD).and_then(number_in).unwrap_or_default();
        let taken = totals.value_of(STOCK).and_then(|stock| number_in(stock.strip_prefix(b"-")?));
        let paid: usize = payments(totals).sum();
        if paid != sold || taken.unwrap_or_default() != sold {
            self.broken(ONCE, format!("{sold} items are sold, {taken:?} taken and {paid} paid"));
        }
        if sold > SUPPLY {
            self.broken(BOUNDS, format!("{sold} of {SUPPLY} items are sold"));
        }
        for (number, run) in self.record.chains.runs.iter().enumerate() {
            run.exchanges.iter().for_each(|exchange| self.refused_sale(number, exchange, sold));
        }
    }

    fn refused_sale(&mut self, number: usize, exchange: &Exchange, sold: usize) {
        let Some(failure) = exchange.response().and_then(|reply| reply.error.as_ref()) else {
            return;
        };
        let is_of_counter = [REVENUE, SOLD, STOCK].contains(&failure.key.as_str());
        // At its deadline, a sidecar may give up. The tokens then stay good.
        if failure.reason == "conflict" && is_of_counter && failure.culprit.is_some() {
            self.broken(FREE, format!("run {number}: {failure:?}"));
        }
        let all = &self.record.chains;
        let chain = all.runs[number].chain;
        if failure.reason != "out_of_range"
            || self.may_lack_outcome(&all.chains[chain], exchange.ended())
        {
            return;
        }
        // No item comes back. So "sold out" stays true, and is wrong for the duplicate of a sale.
        let mut exchanges = all.runs_of(chain).flat_map(|run| &all.runs[run].exchanges);
        let has_sold = exchanges.any(|other| other.state() == State::Committed);
        if sold < SUPPLY || has_sold || !is_of_counter {
            self.broken(BOUNDS, format!("run {number}, with {sold} items sold: {failure:?}"));
        }
    }

    /// A sale has paid if and only if it has taken effect.
    pub(super) fn payment(&mut self, number: usize, chain: &Chain, has_committed: bool) {
        let Some(totals) = self.totals() else { return };
        let paid = payments(totals).nth(number).unwrap_or_default();
        if paid != usize::from(chain.sells && has_committed) {
            let what = format!("chain {number} has paid {paid} times; committed: {has_committed}");
            self.broken(ONCE, what);
        }
    }
}

/// How often each chain has paid: the decimal places of the revenue.
fn payments(totals: &Exchange) -> impl Iterator<Item = usize> {
    let digits = totals.value_of(REVENUE).unwrap_or_default().iter().rev();
    digits.map(|digit| usize::from(digit.wrapping_sub(b'0')))
}

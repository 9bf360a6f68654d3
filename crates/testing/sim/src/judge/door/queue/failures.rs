//! Messages that always fail: they hold up no good message, and keep their ids as dead letters.

use crate::door::queue::record::{POISONED_KEYS, POISONS};
use crate::judge::door::Judge;

impl Judge<'_> {
    pub(super) fn good_messages_go_on(&mut self) {
        let poisoned = &self.record.queue.poisoned;
        let deliveries = &poisoned.deliveries;
        if poisoned.has_ended && !poisoned.has_all_good() {
            self.broken("failing messages starve no other", format!("{poisoned:?}"));
        }
        let comes_again = |place: &usize| deliveries[..*place].contains(&deliveries[*place]);
        let Some(again) = (0..deliveries.len()).find(comes_again) else { return };
        // A message with a key may wait for its lane.
        let mut waiting =
            (POISONS..POISONED_KEYS.len()).filter(|one| POISONED_KEYS[*one].is_empty());
        if waiting.any(|number| !deliveries[..again].contains(&number)) {
            self.broken("a message that comes again goes behind", format!("{poisoned:?}"));
        }
    }

    pub(super) fn dead_letter_keeps_its_id(&mut self) {
        let letter = &self.record.queue.letter;
        let has_other_id = letter.delivered.iter().chain(&letter.peeked).any(|id| *id != letter.id);
        if has_other_id || letter.redriven.iter().any(|count| *count != 1) {
            self.broken(super::delivery::ONE_ID, format!("{letter:?}"));
        }
    }
}

//! Decides which node may [take a hinted message without a pick](super::round::take_offer).
//!
//! All nodes get the same hint, and their commits would abort each other. So a message is on *offer* only to the node that has
//! delivered the message of the hint before. The others pick as usual.

use super::request::Call;
use aft_api::v1::QueuedMessage;

impl Call {
    /// Whether the consumer holds nothing, and would get a record of its own.
    pub(super) fn can_take_offer(&self) -> bool {
        !self.is_receive && self.reports.holding.is_empty()
    }
}

/// The last message that a hint has named to a shared group.
#[derive(Default)]
pub(super) struct Offers {
    id: String,
    is_on_offer: bool,
    is_delivered: bool,
    /// Only the advance notice has come, so the message is not stored yet.
    pub(super) is_pending: bool,
}

impl Offers {
    /// Returns whether the message is a new offer.
    pub(super) fn note_hinted(&mut self, id: &str, is_pending: bool) -> bool {
        if self.id == id {
            return false;
        }
        *self = Self {
            id: id.to_owned(),
            is_on_offer: self.is_delivered,
            is_delivered: false,
            is_pending,
        };
        self.is_on_offer
    }

    pub(super) fn note_delivered(&mut self, messages: &[QueuedMessage]) {
        self.is_delivered |= messages.iter().any(|message| message.id == self.id);
    }

    /// An offer holds only for the next batch.
    pub(super) fn take(&mut self) -> Option<String> {
        (std::mem::take(&mut self.is_on_offer) && !self.is_delivered).then(|| self.id.clone())
    }
}

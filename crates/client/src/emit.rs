//! What a transaction does with messages: emit them with options, cancel them, and acknowledge them.

use std::time::Duration;

use aft_api::v1::{self, step::Step};
use bytes::Bytes;

use crate::{Error, ErrorCode, Message, Transaction};

/// How [`Transaction::emit_with`] sends a message. The default is a message without a key that is due at once.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct EmitOptions(v1::Emit);

impl EmitOptions {
    /// In a shared group, messages with the same key come in order, one at a time.
    pub fn key(self, key: impl Into<String>) -> Self {
        Self(v1::Emit { key: key.into(), ..self.0 })
    }

    /// The message is due after this time, at most 366 days. Until then, it blocks no other message.
    pub fn delay(self, delay: Duration) -> Self {
        let delay_ms = u64::try_from(delay.as_millis()).unwrap_or(u64::MAX).max(1);
        Self(v1::Emit { delay_ms, ..self.0 })
    }

    /// The message is due at this time, in milliseconds since the Unix epoch.
    pub fn at(self, unix_ms: u64) -> Self {
        Self(v1::Emit { at_ms: unix_ms.max(1), ..self.0 })
    }
}

impl Transaction {
    /// Like [`emit`](Self::emit), and returns the id of the message. The call is a request.
    pub async fn emit_with(
        &self,
        topic: &str,
        payload: impl Into<Bytes>,
        options: &EmitOptions,
    ) -> Result<String, Error> {
        let emit =
            v1::Emit { topic: topic.to_owned(), payload: payload.into(), ..options.0.clone() };
        let _call = self.call();
        Ok(self.step(Step::Emit(emit)).await?.message_id)
    }

    /// Deletes a message that was emitted with a delay or a time. It is no error if the message is gone.
    pub async fn cancel(&self, topic: &str, message_id: &str) -> Result<(), Error> {
        let (topic, message_id) = (topic.to_owned(), message_id.to_owned());
        self.write(Step::Cancel(v1::Cancel { topic, message_id })).await
    }

    /// Acknowledges a message of [`Messages`](crate::Messages) with the commit, so the transaction takes effect once for it.
    ///
    /// If another consumer has taken the message over, the transaction fails with [`ErrorCode::PreconditionFailed`].
    pub async fn ack(&self, message: &Message) -> Result<(), Error> {
        let why = "only a message from Consumer::consume can be acknowledged in a transaction";
        let ack = message.ack().ok_or_else(|| Error::new(ErrorCode::Invalid, why))?;
        self.write(Step::Ack(ack)).await
    }
}

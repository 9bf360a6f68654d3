//! Stores the settings of a group.

use bytes::Bytes;

use super::access::{Context, Result, put, read, record_in, value_of};
use crate::records::Declaration;

pub(super) async fn declare(cx: Context<'_>, mut declaration: Declaration) -> Result<()> {
    let Context { task, group } = cx;
    let stored = read(task, vec![group.declaration_key()]).await?.pop().flatten();
    let former_topic = record_in::<Declaration>(stored.as_ref()).dead_letter_topic;
    if declaration.dead_letter_topic.is_empty() {
        // The group makes no further letters, but only this name leads to those that it has made.
        declaration.dead_letter_topic = former_topic;
    } else if !former_topic.is_empty() && former_topic != declaration.dead_letter_topic {
        tracing::warn!(
            event = "outbox.letters_left",
            topic = group.topic,
            group = group.name(),
            "the group has a new dead-letter topic; its earlier letters stay in {former_topic}"
        );
    }
    let declared = (group.declaration_key(), value_of(&declaration).into());
    put(task, None, vec![(group.key(), Bytes::new().into()), declared]).await?;
    task.state().queues.untidy.walk(&group.topic);
    Ok(())
}

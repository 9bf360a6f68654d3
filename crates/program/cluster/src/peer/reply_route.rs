//! Sends the reply to a request on the link back on the request's connection, and not to the address in the request.
//!
//! The node treats the field `reply_to` as a name that it hands back. So the field can name a connection.

use aft_link::ConnectionId;
use aft_node::PeerMessage;

use super::BadMessage;

/// No address and no endpoint begins like this, so no client and no message can name a connection.
const PREFIX: &str = "link#";

/// Lets the reply to a decoded message take this connection.
pub(super) fn redirect(
    decoded: Result<PeerMessage, BadMessage>,
    connection: ConnectionId,
) -> Result<PeerMessage, BadMessage> {
    let mut message = decoded.map_err(|why| match why {
        // Its answer would go to a plain port.
        BadMessage::PersistPart { .. } => BadMessage::PersistPart { reply_to: String::new() },
        why => why,
    })?;
    let reply_to = match &mut message {
        PeerMessage::MigrationRequest(asked) => &mut asked.reply_to,
        PeerMessage::BufferedReadRequest(asked) => &mut asked.reply_to,
        PeerMessage::GatherRequest(asked) => &mut asked.reply_to,
        PeerMessage::ForwardRequest(asked) => &mut asked.reply_to,
        PeerMessage::ProbeRequest(asked) => &mut asked.reply_to,
        PeerMessage::LoadRequest(asked) => &mut asked.reply_to,
        _ => return Ok(message),
    };
    *reply_to = format!("{PREFIX}{}", connection.0).into();
    Ok(message)
}

/// The connection that [`redirect`] has named. `None` for an address or an endpoint.
pub(super) fn connection(to: &str) -> Option<ConnectionId> {
    to.strip_prefix(PREFIX)?.parse().ok().map(ConnectionId)
}

//! The stamp at the end of each message between sidecars, which says who sends it and from which store.
//!
//! Older releases, managers and load balancers ignore the stamp, and send none.

use std::fmt::Write;

use prost::Message;

use super::parts::{MARK, OFFER_IN_TEXT};
use super::{BadMessage, Socket, codec};

/// Begins the stamp in a migration request, which is text. The bytes of the stamp follow as hexadecimal digits.
const FIELD_IN_TEXT: &str = "~s";

/// See the [module's page](self).
#[derive(Clone, PartialEq, Eq, Message)]
pub(super) struct Stamp {
    /// The sender's address.
    #[prost(string, tag = "1")]
    pub node: String,
    /// A random number that the sender keeps until it exits.
    #[prost(fixed64, tag = "2")]
    pub process: u64,
    /// The identity of the sender's store, as the sender has last read or written it.
    #[prost(fixed64, tag = "3")]
    pub identity: u64,
    /// Only in a *report*, which is a message with nothing but a stamp: the identity in the receiver's stamp that the sender has
    /// compared with its own store.
    #[prost(fixed64, optional, tag = "4")]
    pub compared: Option<u64>,
}

/// Any protobuf message between sidecars. The number of the field is free in all of them.
#[derive(Message)]
struct Stamped {
    #[prost(message, optional, tag = "1001")]
    stamp: Option<Stamp>,
}

impl Stamp {
    /// Adds the stamp to an encoded message for this socket.
    pub fn add_to(self, socket: Socket, body: &mut Vec<u8>) {
        if !is_text(socket, body) {
            return body.extend(Stamped { stamp: Some(self) }.encode_to_vec());
        }
        let mut field = FIELD_IN_TEXT.to_owned();
        for byte in self.encode_to_vec() {
            // Writing to a string does not fail.
            let _ = write!(field, "{byte:02x}");
        }
        // Older releases look for the offer of parts at the very end.
        let place = body.strip_suffix(OFFER_IN_TEXT).unwrap_or(body).len();
        body.splice(place..place, field.into_bytes());
    }

    /// The stamp of a message that has arrived on this socket. A message that cannot be decoded has none, so that its own
    /// decoder reports the error.
    pub fn of(socket: Socket, body: &[u8]) -> Result<Option<Self>, BadMessage> {
        let stamp = if is_text(socket, body) {
            Self::of_text(body)
        } else {
            let message = body.strip_prefix(&[MARK]).unwrap_or(body);
            Stamped::decode(message).ok().and_then(|stamped| stamped.stamp)
        };
        let Some(stamp) = stamp else { return Ok(None) };
        Ok(Some(Self { node: codec::node(&stamp.node)?.to_string(), ..stamp }))
    }

    fn of_text(body: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(body.strip_suffix(OFFER_IN_TEXT).unwrap_or(body)).ok()?;
        let (_, digits) = text.rsplit_once(FIELD_IN_TEXT)?;
        let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Vec<u8> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
        Self::decode(&bytes[..]).ok()
    }
}

/// The acknowledgements of parts arrive on the socket of migration requests, too.
fn is_text(socket: Socket, body: &[u8]) -> bool {
    socket == Socket::MigrationRequests && body.first() != Some(&MARK)
}

#[cfg(test)]
mod tests {
    use super::super::parts;
    use super::*;

    fn stamp() -> Stamp {
        Stamp { node: "10.0.0.7:10".into(), process: 5, identity: u64::MAX, compared: None }
    }

    #[test]
    fn a_stamp_comes_back_on_each_socket() {
        for socket in Socket::ALL {
            for message in [Vec::new(), vec![MARK, 8, 1], parts::offer(socket, Vec::new())] {
                let mut body = message.clone();
                stamp().add_to(socket, &mut body);
                assert_eq!(Stamp::of(socket, &message), Ok(None));
                assert_eq!(Stamp::of(socket, &body), Ok(Some(stamp())));
                assert_eq!(parts::is_offered(socket, &body), parts::is_offered(socket, &message));
            }
        }
    }

    #[test]
    fn a_stamp_does_not_change_a_migration_request() {
        let socket = Socket::MigrationRequests;
        for end in ["", "~s1~10.0.0.7~3", "~s1~10.0.0.7~3~a"] {
            let request = parts::offer(socket, format!("t.1~tcp://10.0.0.7:9000{end}").into());
            let mut stamped = request.clone();
            stamp().add_to(socket, &mut stamped);
            assert_eq!(Stamp::of(socket, &request), Ok(None));
            assert_eq!(Stamp::of(socket, &stamped), Ok(Some(stamp())));
            let decoded = socket.decode(stamped.into()).unwrap();
            assert_eq!(decoded, socket.decode(request.into()).unwrap());
        }
    }
}

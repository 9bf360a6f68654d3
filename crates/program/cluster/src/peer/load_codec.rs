//! Encodes and decodes the messages between load balancers and nodes.

use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use prost::Message;

use super::codec::{BadMessage, decode_as, node};
use aft_node::{LoadReply, LoadRequest};
use aft_wire::TransactionList;

/// Where a node serves clients over the network, and whether it can.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClientPorts {
    /// The address for gRPC.
    pub grpc: Option<SocketAddr>,
    /// The address for HTTP.
    pub http: Option<SocketAddr>,
    /// Whether the node cannot take new work.
    pub is_unready: bool,
}

impl ClientPorts {
    /// The ports of a node as clients reach them. `own` is the node's address.
    pub(super) fn seen_from_outside(self, own: IpAddr) -> Self {
        let seen = |listener: SocketAddr| match listener.ip() {
            ip if ip.is_unspecified() => Some(SocketAddr::new(own, listener.port())),
            ip if ip.is_loopback() && !own.is_loopback() => None,
            _ => Some(listener),
        };
        Self { grpc: self.grpc.and_then(seen), http: self.http.and_then(seen), ..self }
    }
}

/// The bytes of a request for a node's load.
pub fn encode_load_request(asked: &LoadRequest) -> Vec<u8> {
    let load = aft_wire::LoadRequest {
        response_address: asked.reply_to.to_string(),
        number: asked.number,
        drain: asked.drain,
    };
    TransactionList { load: Some(load), ..TransactionList::default() }.encode_to_vec()
}

pub(super) fn encode_load_reply(answer: &LoadReply, ports: ClientPorts) -> Vec<u8> {
    let text = |address: Option<SocketAddr>| address.map(|a| a.to_string()).unwrap_or_default();
    aft_wire::LoadReply {
        node: answer.node.to_string(),
        number: answer.number,
        transactions: answer.transactions,
        drained: answer.is_drained,
        ending: answer.is_ending,
        grpc: text(ports.grpc),
        http: text(ports.http),
        unready: ports.is_unready,
    }
    .encode_to_vec()
}

/// Decodes a node's reply.
pub fn decode_load_reply(message: Bytes) -> Result<(LoadReply, ClientPorts), BadMessage> {
    let answer: aft_wire::LoadReply = decode_as("LoadReply", message, Vec::new())?;
    // An address that cannot be read counts as missing, so that the node stays in use for other clients.
    let ports = ClientPorts {
        grpc: answer.grpc.parse().ok(),
        http: answer.http.parse().ok(),
        is_unready: answer.unready,
    };
    let reply = LoadReply {
        node: node(&answer.node)?,
        number: answer.number,
        transactions: answer.transactions,
        is_drained: answer.drained,
        is_ending: answer.ending,
    };
    Ok((reply, ports))
}

#[cfg(test)]
mod tests {
    use super::super::decode_list;
    use super::*;
    use aft_node::PeerMessage;

    #[test]
    fn messages_come_back() {
        for drain in [None, Some(false), Some(true)] {
            let asked = LoadRequest { reply_to: "tcp://10.0.0.9:8001".into(), number: 7, drain };
            let decoded = decode_list(encode_load_request(&asked).into());
            assert_eq!(decoded, Ok(PeerMessage::LoadRequest(asked)));
        }
        let answer = LoadReply {
            node: "10.0.0.7:10".into(),
            number: 7,
            transactions: 3,
            is_drained: true,
            is_ending: false,
        };
        let ports = ClientPorts { grpc: "[::1]:7654".parse().ok(), http: None, is_unready: true };
        let bytes = encode_load_reply(&answer, ports);
        assert_eq!(decode_load_reply(bytes.into()), Ok((answer, ports)));
    }

    #[test]
    fn clients_get_addresses_that_they_can_reach() {
        let seen = |listener: &str, own: &str| {
            let ports = ClientPorts { grpc: listener.parse().ok(), ..ClientPorts::default() };
            ports.seen_from_outside(own.parse().unwrap()).grpc.map(|grpc| grpc.to_string())
        };
        assert_eq!(seen("0.0.0.0:7654", "10.0.0.7").as_deref(), Some("10.0.0.7:7654"));
        assert_eq!(seen("10.1.0.7:7654", "10.0.0.7").as_deref(), Some("10.1.0.7:7654"));
        assert_eq!(seen("127.0.0.1:7654", "10.0.0.7"), None);
        assert_eq!(seen("127.0.0.1:7654", "127.0.0.2").as_deref(), Some("127.0.0.1:7654"));
    }

    #[test]
    fn a_reply_goes_to_an_address_only() {
        let asked =
            LoadRequest { reply_to: "ipc:///run/other".into(), number: 7, drain: Some(true) };
        assert!(decode_list(encode_load_request(&asked).into()).is_err());
    }
}

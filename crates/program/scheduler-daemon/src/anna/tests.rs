//! Requests of Anna's client, from their bytes to those of the response.

use aft_api::v1::Entry;
use aft_scheduler::{Reply, Request};
use aft_wire::anna::{
    AnnaError, KeyAddressRequest, KeyAddressResponse, KeyRequest, KeyResponse, KeyTuple,
    LatticeType, RequestType,
};
use aft_wire::lattice::Lattice;
use bytes::Bytes;
use fastrand::Rng;
use prost::Message;

use super::gathering::TUPLES_MAX;
use super::{Gathering, route};
use crate::damage::damaged;
use crate::decoding::response_endpoint;

const CLIENT: &str = "tcp://127.0.0.1:6810";
const STORAGE: &str = "tcp://127.0.0.1:6200";
const ID: &str = "127.100.100.100:7";

fn tuple(key: &str, lattice: LatticeType, payload: Bytes) -> KeyTuple {
    KeyTuple { key: key.to_owned(), lattice_type: lattice.into(), payload, ..KeyTuple::default() }
}

fn key(name: &str) -> KeyTuple {
    tuple(name, LatticeType::None, Bytes::new())
}

fn value(timestamp: u64) -> Bytes {
    Lattice::Lww { timestamp, value: "value".into() }.to_payload()
}

fn members() -> Bytes {
    Lattice::Set(vec!["a".into(), "b".into()]).to_payload()
}

fn message(request_type: RequestType, tuples: Vec<KeyTuple>) -> Bytes {
    let request = KeyRequest {
        r#type: request_type.into(),
        tuples,
        response_address: CLIENT.to_owned(),
        request_id: ID.to_owned(),
        ..KeyRequest::default()
    };
    request.encode_to_vec().into()
}

fn routing_message() -> Bytes {
    let request = KeyAddressRequest {
        response_address: CLIENT.to_owned(),
        keys: vec!["key".to_owned()],
        request_id: ID.to_owned(),
    };
    request.encode_to_vec().into()
}

fn response_of(gathering: Gathering) -> KeyResponse {
    assert!(gathering.is_complete());
    KeyResponse::decode(gathering.into_response().body.as_slice()).unwrap()
}

fn errors_of(response: &KeyResponse) -> Vec<AnnaError> {
    response.tuples.iter().map(KeyTuple::error).collect()
}

#[test]
fn each_key_is_at_the_scheduler() {
    let routed = route(routing_message(), STORAGE).unwrap();
    let response = KeyAddressResponse::decode(routed.body.as_slice()).unwrap();
    assert_eq!(routed.endpoint, CLIENT);
    assert_eq!(response.response_id, ID);
    assert_eq!(response.addresses[0].key, "key");
    assert_eq!(response.addresses[0].ips, [STORAGE]);
}

#[test]
fn the_replies_to_a_get_may_come_in_any_order() {
    let get = message(RequestType::Get, vec![key("value"), key("set"), key("missing")]);
    let (mut gathering, requests) = Gathering::begin(get).unwrap();
    assert!(matches!(&requests[1], (1, Request::Get(key)) if key == "set"));
    let set = Entry { value: Some(members()), lattice: 2, ..Entry::default() };
    let plain = Entry { value: Some("value".into()), timestamp_ns: 5, ..Entry::default() };
    for (index, entry) in [(2, None), (0, Some(plain)), (1, Some(set))] {
        assert!(!gathering.is_complete());
        gathering.add(index, Reply::Entry(entry));
    }
    let expected = [
        tuple("value", LatticeType::Lww, value(5)),
        tuple("set", LatticeType::Set, members()),
        KeyTuple { error: AnnaError::KeyDne.into(), ..key("missing") },
    ];
    assert_eq!(response_of(gathering).tuples, expected);
}

#[test]
fn a_write_that_fails_leaves_the_other_tuples_alone() {
    let tuples = vec![
        tuple("value", LatticeType::Lww, value(5)),
        tuple("priority", LatticeType::Priority, Bytes::new()),
        tuple("set", LatticeType::OrderedSet, members()),
    ];
    let (mut gathering, requests) = Gathering::begin(message(RequestType::Put, tuples)).unwrap();
    let [(0, Request::Put { value, .. }), (2, Request::Merge(merge))] = requests.as_slice() else {
        panic!("{requests:?}");
    };
    assert_eq!(*value, "value");
    assert_eq!(merge.members, ["a", "b"]);
    assert!(merge.is_ordered);
    gathering.add(0, Reply::Written(Ok(())));
    gathering.add(2, Reply::Written(Err("refused".to_owned())));
    let expected = [AnnaError::NoError, AnnaError::Lattice, AnnaError::Invalid];
    assert_eq!(errors_of(&response_of(gathering)), expected);
}

#[test]
fn an_empty_key_is_refused_and_not_missing() {
    let (gathering, _) = Gathering::begin(message(RequestType::Get, vec![key("")])).unwrap();
    assert_eq!(errors_of(&response_of(gathering)), [AnnaError::Invalid]);
}

#[test]
fn a_request_with_too_many_tuples_is_refused_as_a_whole() {
    let get = message(RequestType::Get, vec![key("key"); TUPLES_MAX + 1]);
    let (gathering, requests) = Gathering::begin(get).unwrap();
    assert!(requests.is_empty());
    assert_eq!(errors_of(&response_of(gathering)), [AnnaError::Invalid; TUPLES_MAX + 1]);
}

#[test]
fn a_request_with_a_damaged_tuple_is_refused_under_its_id() {
    // A tuple whose key is not UTF-8.
    let damaged_tuple: &[u8] = &[0x12, 3, 0x0A, 1, 0xFF];
    let put = [damaged_tuple, &message(RequestType::Put, Vec::new())[..]].concat();
    let (gathering, _) = Gathering::begin(put.into()).unwrap();
    let response = response_of(gathering);
    assert_eq!(response.response_id, ID);
    assert_eq!(errors_of(&response), [AnnaError::Invalid]);
}

#[test]
fn any_bytes_with_a_usable_address_get_a_response() {
    let writes =
        vec![tuple("value", LatticeType::Lww, value(5)), tuple("set", LatticeType::Set, members())];
    let samples = [message(RequestType::Get, vec![key("key")]), message(RequestType::Put, writes)];
    let mut random = Rng::with_seed(1);
    for sample in samples.iter().cycle().take(20_000) {
        let bytes = damaged(&mut random, sample);
        let decoded = KeyRequest::decode(bytes.clone());
        let Ok((mut gathering, requests)) = Gathering::begin(bytes) else {
            let address = decoded.unwrap_or_default().response_address;
            assert!(response_endpoint(&address).is_err(), "{address}");
            continue;
        };
        for (index, _) in requests {
            gathering.add(index, Reply::Written(Ok(())));
        }
        let response = response_of(gathering);
        match decoded {
            Ok(request) => assert_eq!(response.tuples.len(), request.tuples.len()),
            Err(_) => assert_eq!(errors_of(&response), [AnnaError::Invalid]),
        }
    }
}

#[test]
fn a_routing_request_gets_a_response_whatever_follows_its_address() {
    let sample = routing_message();
    let (address, rest) = sample.split_at(2 + CLIENT.len());
    let mut random = Rng::with_seed(1);
    for _ in 0..10_000 {
        let rest = damaged(&mut random, rest);
        // A further field with the number 1, of any wire type, would replace the address.
        let may_replace_address = rest.iter().any(|byte| byte & 0x78 == 0x08);
        let routed = route([address, &rest[..]].concat().into(), STORAGE);
        assert!(routed.is_ok() || may_replace_address, "{rest:?}");
    }
}

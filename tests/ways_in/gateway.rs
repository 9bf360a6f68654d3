//! The ports for clients over the network.

use std::io::{Read, Write};
use std::net::TcpStream;

use crate::common::sidecar::Sidecar;

/// Sends a request without a body, and returns the response.
fn ask(address: &str, path: &str, headers: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nHost: aft\r\nConnection: close\r\n{headers}\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[test]
fn an_unknown_path_is_a_problem() {
    let sidecar = Sidecar::start(&["--http", "127.0.0.1:0"]);
    let response = ask(&sidecar.address("http"), "/nothing", "");
    assert!(response.starts_with("HTTP/1.1 404 "), "{response}");
    assert!(response.contains("content-type: application/problem+json"), "{response}");
}

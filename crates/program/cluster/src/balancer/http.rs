//! The balancer's HTTP interface. `docs/cluster.md` describes it.

use std::net::SocketAddr;
use std::sync::Arc;

use aft_transport::{Ends, LocalUsers};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use axum::{Extension, Json, Router};
use serde_json::json;

use super::nodes::{NodeState, NodeStatus};
use super::server::{Balancer, DrainError};
use crate::peer;

/// Seconds after which a client should ask again if no node is live.
const RETRY_AFTER_S: &str = "1";

#[derive(Clone)]
struct Http {
    balancer: Arc<Balancer>,
    /// Whether operators may drain nodes here.
    may_drain: bool,
}

/// The router for a server on `address`. Only a server on a loopback address drains nodes, because clients have no
/// passwords. Such a server refuses web pages, as that of a sidecar does.
pub(super) fn router(balancer: Arc<Balancer>, address: SocketAddr) -> Router {
    let may_drain = address.ip().to_canonical().is_loopback();
    let router = Router::new()
        .route("/v1/node", get(choose))
        .route("/v1/nodes", get(list))
        .route("/v1/nodes/{node}/drain", put(drain).delete(take_back))
        .fallback(async || {
            problem(StatusCode::NOT_FOUND, "no such path; GET /v1/node names a node")
        })
        .method_not_allowed_fallback(async || {
            problem(StatusCode::METHOD_NOT_ALLOWED, "the path does not have this method")
        })
        .with_state(Http { balancer, may_drain });
    if may_drain { router.layer(from_fn(aft_grpc_http::refuse_web_pages)) } else { router }
}

#[derive(serde::Deserialize)]
struct Choice {
    key: Option<String>,
}

async fn choose(State(http): State<Http>, Query(choice): Query<Choice>) -> Response {
    match http.balancer.choose(choice.key.as_deref().map(str::as_bytes)) {
        Some(node) => Json(node).into_response(),
        None => no_node(),
    }
}

#[derive(serde::Deserialize)]
#[serde(rename_all = "lowercase")]
enum ListFormat {
    Json,
    Target,
}

#[derive(serde::Deserialize)]
struct Listing {
    format: Option<ListFormat>,
}

async fn list(State(http): State<Http>, Query(listing): Query<Listing>) -> Response {
    let nodes = http.balancer.status();
    match listing.format {
        None | Some(ListFormat::Json) => Json(json!({ "nodes": nodes })).into_response(),
        Some(ListFormat::Target) => match grpc_target(&nodes) {
            Some(target) => target.into_response(),
            None => no_node(),
        },
    }
}

async fn drain(http: State<Http>, ends: Extension<Ends>, node: Path<String>) -> Response {
    order_drain(http, ends, node, true).await
}

async fn take_back(http: State<Http>, ends: Extension<Ends>, node: Path<String>) -> Response {
    order_drain(http, ends, node, false).await
}

async fn order_drain(
    State(http): State<Http>,
    Extension(ends): Extension<Ends>,
    Path(node): Path<String>,
    drain: bool,
) -> Response {
    if !http.may_drain {
        let why = "nodes can be drained only at a load balancer whose --http is a loopback address, such as 127.0.0.1; \
                   start one with the same --peer, --manager or --dns";
        return problem(StatusCode::FORBIDDEN, why);
    }
    if !LocalUsers::default().have_opened(ends) {
        let why = "only root and the load balancer's own user can drain a node or put it back; ask as one of them";
        return problem(StatusCode::FORBIDDEN, why);
    }
    let name = match peer::normalize(&node) {
        Ok(name) => name,
        Err(why) => return problem(StatusCode::BAD_REQUEST, &why.to_string()),
    };
    match http.balancer.drain(&name, drain).await {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(DrainError::Unknown) => {
            let why = format!("{name} is not a member; GET /v1/nodes lists the members");
            problem(StatusCode::NOT_FOUND, &why)
        }
        Err(DrainError::Silent) => {
            let why =
                format!("{name} did not confirm in time, and is perhaps not drained; try again");
            problem(StatusCode::GATEWAY_TIMEOUT, &why)
        }
    }
}

fn no_node() -> Response {
    let why = "no node is live, or none serves what the request asks for; GET /v1/nodes shows all members";
    let response = problem(StatusCode::SERVICE_UNAVAILABLE, why);
    ([(RETRY_AFTER, RETRY_AFTER_S)], response).into_response()
}

/// An error as problem details (RFC 9457).
fn problem(status: StatusCode, why: &str) -> Response {
    let title = status.canonical_reason().unwrap_or_default();
    let body = json!({ "title": title, "status": status.as_u16(), "detail": why });
    (status, [(CONTENT_TYPE, "application/problem+json")], body.to_string()).into_response()
}

/// The live nodes as the target of a gRPC channel: `ipv4:ADDR:PORT,ADDR:PORT`. A target has one family of addresses, so
/// IPv6 nodes are left out if there are IPv4 nodes. `None` if no live node serves gRPC.
fn grpc_target(nodes: &[NodeStatus]) -> Option<String> {
    let live = nodes.iter().filter(|node| node.state == NodeState::Live);
    let (v4, v6): (Vec<_>, Vec<_>) =
        live.filter_map(|node| node.grpc).partition(SocketAddr::is_ipv4);
    let (scheme, addresses) = if v4.is_empty() { ("ipv6", v6) } else { ("ipv4", v4) };
    let addresses: Vec<String> = addresses.iter().map(SocketAddr::to_string).collect();
    (!addresses.is_empty()).then(|| format!("{scheme}:{}", addresses.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(nodes: &[(&str, NodeState)]) -> Option<String> {
        let status = |(grpc, state): &(&str, NodeState)| NodeStatus {
            node: "10.0.0.1".into(),
            state: *state,
            transactions: 0,
            grpc: grpc.parse().ok(),
            http: None,
        };
        grpc_target(&nodes.iter().map(status).collect::<Vec<_>>())
    }

    #[test]
    fn a_target_has_live_nodes_of_one_family() {
        use NodeState::{Drained, Live, Silent};
        let nodes = [
            ("10.0.0.1:7654", Live),
            ("10.0.0.2:80", Live),
            ("10.0.0.3:7654", Silent),
            ("[::1]:7654", Live),
        ];
        assert_eq!(target(&nodes).as_deref(), Some("ipv4:10.0.0.1:7654,10.0.0.2:80"));
        assert_eq!(target(&nodes[2..]).as_deref(), Some("ipv6:[::1]:7654"));
        assert_eq!(target(&[("10.0.0.1:7654", Drained), ("does not serve gRPC", Live)]), None);
    }
}

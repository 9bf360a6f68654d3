//! The sidecar over gRPC: the service `aft.v1.Aft`, and the service of the original AFT.
//!
//! `proto/aft/v1/aft.proto` and `proto/original.proto` describe the services. The code and the descriptors in
//! `src/generated`, here and in `aft_client`, are made from these files by `scripts/generate-grpc`.

mod call;
mod original;
mod scan;
mod service;
mod status;

use std::sync::Arc;

use aft_client::{SessionToken, Started};
use axum::Router;
use tonic::Request;
use tonic::Status;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::server::{HealthReporter, HealthService};
use tonic_reflection::server::Builder;

pub(crate) use call::{deadline, finish, refusal};

use crate::{Caller, Shared};

#[allow(missing_docs, clippy::all)]
pub mod proto {
    //! Messages, clients and servers of the gRPC services.

    pub use aft_client::grpc::v1;

    pub mod original {
        //! The service of the original AFT.
        include!("../generated/original.rs");
    }
}

/// The descriptors of both services, for reflection.
const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
/// The names for which clients can ask the health service. The empty one stands for the whole sidecar.
const SERVICES: [&str; 3] = ["", "Aft", "aft.v1.Aft"];

/// All services.
pub(crate) fn router(shared: &Arc<Shared>, health: HealthReporter) -> Router {
    let limit = shared.message_bytes_max;
    let current = proto::v1::aft_server::AftServer::new(service::Service(shared.clone()));
    let original = proto::original::aft_server::AftServer::new(original::Service(shared.clone()));
    let health = HealthService::from_health_reporter(health);
    let mut routes = Routes::builder();
    routes
        .add_service(current.max_decoding_message_size(limit))
        .add_service(original.max_decoding_message_size(limit))
        .add_service(tonic_health::pb::health_server::HealthServer::new(health));
    let reflected = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Many tools only know the older version of reflection.
    match (reflected().build_v1(), reflected().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => {
            routes.add_service(v1).add_service(v1alpha);
        }
        (Err(error), _) | (_, Err(error)) => tracing::error!(
            event = "grpc.no_reflection",
            code = "INTERNAL",
            "there is no reflection: {error}"
        ),
    }
    routes.routes().into_axum_router()
}

/// Reports the sidecar as serving, until it begins to end. Open streams of health checks end with this task.
pub(crate) async fn report_health(shared: Arc<Shared>, mut health: HealthReporter) {
    let mut draining = shared.draining.subscribe();
    for service in SERVICES {
        health.set_service_status(service, ServingStatus::Serving).await;
    }
    let _ = draining.wait_for(|draining| *draining).await;
    for service in SERVICES {
        health.set_service_status(service, ServingStatus::NotServing).await;
    }
    let _ = shared.ending.subscribe().wait_for(|ending| *ending).await;
    for service in SERVICES {
        health.clear_service_status(service).await;
    }
}

/// Begins a transaction. The reply has the name of its attempt.
async fn start(
    shared: &Shared,
    caller: &Caller,
    id: Option<&str>,
    after: &[SessionToken],
) -> Result<proto::v1::StartResponse, Status> {
    let started = caller.client.start_next(id, after).await.map_err(status::failed)?;
    match started {
        Started::Running { id, attempt, node } => {
            Ok(proto::v1::StartResponse { attempt: shared.attempt_name(&attempt), node, id })
        }
        Started::Committed { id, token } => Err(status::already_committed(id, token)),
        Started::Aborted(why) => Err(status::failed(why)),
    }
}

/// The sender of a request, and its message.
fn opened<M>(request: Request<M>) -> Result<(Caller, M), Status> {
    let caller = Caller::of(request.extensions()).map_err(status::failed)?;
    Ok((caller, request.into_inner()))
}

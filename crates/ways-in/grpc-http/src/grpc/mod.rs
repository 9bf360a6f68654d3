//! The sidecar over gRPC: the service `aft.v1.Aft`, and the service of the original AFT.
//!
//! `proto/aft/v1/aft.proto` and `proto/original.proto` describe the services. The code and the descriptors in
//! `src/generated`, here and in `aft_api`, are made from these files by `scripts/generators/generate-grpc`.

mod call;
mod original;
mod scan;
mod service;
mod status;
mod watch;

use std::sync::Arc;

use axum::Router;
use axum::middleware::from_fn_with_state;
use tonic::Request;
use tonic::service::Routes;
use tonic_health::ServingStatus;
use tonic_health::pb::health_server::HealthServer;
use tonic_health::server::{HealthReporter, HealthService};
use tonic_reflection::server::Builder;

pub(crate) use call::{is_call, needs_caller, refusal};

use crate::caller::Caller;
use crate::error::Error;
use crate::shared::Shared;
use crate::single_steps::Place;

#[allow(missing_docs, clippy::all)]
pub mod proto {
    //! Messages, clients and servers of the gRPC services.

    pub use aft_api::v1;

    pub mod original {
        //! The service of the original AFT.
        include!("../generated/original.rs");
    }
}

/// The descriptors of both services, for reflection.
const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
/// The names for which clients can ask the health service. The empty one stands for the whole sidecar.
const SERVICES: [&str; 3] = ["", "Aft", "aft.v1.Aft"];
/// The largest message to the services that anybody may call, in bytes.
const PUBLIC_BYTES_MAX: usize = 4 << 10;

/// All services.
pub(crate) fn router(shared: &Arc<Shared>, health: HealthReporter) -> Router {
    let limit = shared.options.message_bytes_max;
    let current = proto::v1::aft_server::AftServer::new(service::Service(shared.options.keys_max));
    let original =
        proto::original::aft_server::AftServer::new(original::Service(shared.options.node.clone()));
    let health = HealthServer::new(HealthService::from_health_reporter(health));
    let mut routes = Routes::builder();
    routes
        .add_service(current.max_decoding_message_size(limit))
        .add_service(original.max_decoding_message_size(limit))
        .add_service(health.max_decoding_message_size(PUBLIC_BYTES_MAX));
    let reflected = || {
        Builder::configure()
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    // Many tools only know the older version of reflection.
    match (reflected().build_v1(), reflected().build_v1alpha()) {
        (Ok(v1), Ok(v1alpha)) => {
            routes.add_service(v1.max_decoding_message_size(PUBLIC_BYTES_MAX));
            routes.add_service(v1alpha.max_decoding_message_size(PUBLIC_BYTES_MAX));
        }
        (Err(error), _) | (_, Err(error)) => tracing::error!(
            event = "grpc.no_reflection",
            code = "INTERNAL",
            "there is no reflection: {error}"
        ),
    }
    routes.routes().into_axum_router().layer(from_fn_with_state(shared.clone(), call::serve))
}

/// Reports the sidecar as serving while it is ready, until it begins to end. Open streams of health checks end with this task.
pub(crate) async fn report_health(shared: Arc<Shared>, mut health: HealthReporter) {
    let mut draining = shared.draining.subscribe();
    let mut ready = shared.ready.subscribe();
    while !*draining.borrow_and_update() {
        let is_ready = *ready.borrow_and_update();
        let status = if is_ready { ServingStatus::Serving } else { ServingStatus::NotServing };
        for service in SERVICES {
            health.set_service_status(service, status).await;
        }
        tokio::select! {
            _ = ready.changed() => {}
            _ = draining.changed() => {}
        }
    }
    for service in SERVICES {
        health.set_service_status(service, ServingStatus::NotServing).await;
    }
    let _ = shared.ending.subscribe().wait_for(|ending| *ending).await;
    for service in SERVICES {
        health.clear_service_status(service).await;
    }
}

/// The sender of a request, and its message.
fn opened<M>(request: Request<M>) -> Result<(Caller, M), Error> {
    Ok((Caller::of(request.extensions())?, request.into_inner()))
}

/// Where the methods other than `Transact` take their steps. Client libraries keep their own keys by these methods.
fn place(attempt: String) -> Place {
    Place { attempt, reserved: true }
}

//! Joins each route with its description, so that `/openapi.json` names exactly the routes that exist.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodFilter, get, on};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use utoipa::__dev::SchemaReferences;
use utoipa::openapi::path::{HttpMethod, Operation, ParameterBuilder, ParameterIn, Paths};
use utoipa::openapi::schema::Schema;
use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    ComponentsBuilder, ContentBuilder, InfoBuilder, OpenApi, OpenApiBuilder, Ref, RefOr, Required,
    ResponseBuilder,
};
use utoipa::{PartialSchema, Path, ToSchema};

use super::Site;
use super::options::{self, Obeyed};
use super::problem::{Details, PROBLEM_TYPE};

/// The name of the security scheme.
const TOKEN: &str = "token";

/// Routes with their descriptions.
pub(super) struct Api {
    site: Arc<Site>,
    router: Router<Arc<Site>>,
    paths: Paths,
    schemas: BTreeMap<String, RefOr<Schema>>,
}

impl Api {
    pub(super) fn new(site: Arc<Site>) -> Self {
        Self { site, router: Router::new(), paths: Paths::new(), schemas: BTreeMap::new() }
    }

    /// Adds a route. `utoipa::path` makes its description from the handler.
    pub(super) fn route<P, H, T>(mut self, _description: P, handler: H) -> Self
    where
        P: Path + SchemaReferences,
        H: Handler<T, Arc<Site>>,
        T: 'static,
    {
        let path = P::path();
        let mut schemas = Vec::new();
        P::schemas(&mut schemas);
        self.schemas.extend(schemas);
        for method in P::methods() {
            // A key may contain slashes.
            let route = path.replace("{key}", "{*key}");
            let operation = with_problems(with_common_parameters(&path, P::operation()));
            let check =
                from_fn_with_state((Obeyed::by(&operation), self.site.clone()), options::check);
            self.router =
                self.router.route(&route, on(filter(&method), handler.clone()).route_layer(check));
            self.paths.add_path_operation(&path, vec![method], operation);
        }
        self
    }

    /// All routes, and `/openapi.json`.
    pub(super) fn into_router(self) -> Router<Arc<Site>> {
        let description =
            Bytes::from(describe(self.paths, self.schemas).to_json().unwrap_or_default());
        let json = [(CONTENT_TYPE, "application/json")];
        self.router.route("/openapi.json", get(async move || (json, description)))
    }
}

fn filter(method: &HttpMethod) -> MethodFilter {
    match method {
        HttpMethod::Get => MethodFilter::GET,
        HttpMethod::Put => MethodFilter::PUT,
        HttpMethod::Post => MethodFilter::POST,
        HttpMethod::Delete => MethodFilter::DELETE,
        HttpMethod::Options => MethodFilter::OPTIONS,
        HttpMethod::Head => MethodFilter::HEAD,
        HttpMethod::Patch => MethodFilter::PATCH,
        HttpMethod::Trace => MethodFilter::TRACE,
    }
}

/// Adds the headers that every request may have, and the transaction in its path.
fn with_common_parameters(path: &str, mut operation: Operation) -> Operation {
    let mut common = vec![
        (
            "Aft-Session-Token",
            ParameterIn::Header,
            "The request sees the commits of these tokens, on any node",
        ),
        (
            "Aft-Fresh",
            ParameterIn::Header,
            "With true, the request sees each commit that was acknowledged before it, on any node",
        ),
    ];
    if path.contains("{transaction}") {
        common.push((
            "transaction",
            ParameterIn::Path,
            "The transaction, from the response to its start",
        ));
        common.push((
            "Aft-Scope",
            ParameterIn::Header,
            "If present, that of the transaction's start",
        ));
    }
    let parameters = operation.parameters.get_or_insert_default();
    for (name, place, description) in common {
        let required = if place == ParameterIn::Path { Required::True } else { Required::False };
        let parameter = ParameterBuilder::new().name(name).parameter_in(place).required(required);
        let parameter = parameter.description(Some(description)).schema(Some(String::schema()));
        parameters.push(parameter.build().into());
    }
    operation
}

/// Every request can fail in the same ways: each error is a problem.
fn with_problems(mut operation: Operation) -> Operation {
    let problem =
        ContentBuilder::new().schema(Some(Ref::from_schema_name(Details::name()))).build();
    let response = ResponseBuilder::new()
        .description("An error. docs/errors.md lists the codes.")
        .content(PROBLEM_TYPE, problem);
    operation.responses.responses.insert("default".to_owned(), response.build().into());
    operation
}

fn describe(paths: Paths, schemas: BTreeMap<String, RefOr<Schema>>) -> OpenApi {
    let token = HttpBuilder::new().scheme(HttpAuthScheme::Bearer);
    let token = token.description(Some("Only if the sidecar has the option --tokens")).build();
    let components = ComponentsBuilder::new()
        .schemas_from_iter(schemas)
        .schema(Details::name(), Details::schema())
        .security_scheme(TOKEN, SecurityScheme::Http(token));
    let info = InfoBuilder::new()
        .title("aft")
        .version(env!("CARGO_PKG_VERSION"))
        .description(Some("Read-atomic transactions over a key-value store"));
    OpenApiBuilder::new()
        .info(info)
        .paths(paths)
        .components(Some(components.build()))
        .security(Some([SecurityRequirement::default(), SecurityRequirement::new(TOKEN, [""; 0])]))
        .build()
}

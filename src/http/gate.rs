//! The middleware that every route passes: `access`, then `admission`.
//!
//! Handlers need the [`App`] as their state, and a router that lacks its state cannot be served. Only [`Gate::finish`] supplies the state
//! (`tests/tidy` checks that), and only to routes that were added with a [`Policy`]. So no route can bypass the checks.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

use super::admin::health;
use crate::http::App;
use crate::http::access::{self, Need};
use crate::http::admission::{Lane, admit};
use crate::http::cors::{self, allow_origins};
use crate::http::enforced_matchers::refuse_enforced;
use crate::http::failure::{Failure, Kind};
use crate::http::observe::observe;
use crate::http::other_systems;

/// Routes that are not served yet.
pub type Routes = Router<Arc<App>>;

/// Collects all routes of a node.
pub struct Gate {
    app: Arc<App>,
    routes: Routes,
}

/// Who may use a group of routes, and in which queue.
#[derive(Clone, Copy)]
pub struct Policy {
    need: Need,
    lane: Lane,
    allows_cors: bool,
    allows_tenants: bool,
}

impl Policy {
    pub fn new(need: Need, lane: Lane) -> Policy {
        Policy { need, lane, allows_cors: false, allows_tenants: false }
    }

    /// Also allows cross-origin requests (`web.cors_origin`).
    pub fn with_cors(self) -> Policy {
        Policy { allows_cors: true, ..self }
    }

    /// Also allows requests with enforced matchers. Every handler must apply them, or neither reveal nor change anything of a tenant.
    pub fn with_tenants(self) -> Policy {
        Policy { allows_tenants: true, ..self }
    }
}

impl Gate {
    /// Starts with `/-/healthy` and `/-/ready`, which return constants and are never queued.
    pub fn new(app: Arc<App>) -> Gate {
        let mut routes = Router::new().route("/-/healthy", get(health::healthy)).route("/-/ready", get(health::ready));
        if !app.settings.auth.open_health {
            routes = routes.layer(from_fn_with_state(Arc::clone(&app), only_with_account));
        }
        Gate { app, routes }
    }

    pub fn add(mut self, policy: Policy, routes: Routes) -> Gate {
        let mut routes = routes.layer(from_fn_with_state((Arc::clone(&self.app), policy), pass));
        if policy.allows_cors {
            routes = routes.layer(from_fn_with_state(Arc::clone(&self.app), allow_origins));
        }
        self.routes = self.routes.merge(routes);
        self
    }

    pub fn finish(self) -> Router {
        let routes = self
            .routes
            .fallback(not_found)
            .method_not_allowed_fallback(method_not_allowed)
            .layer(from_fn_with_state(Arc::clone(&self.app), answer_options))
            .layer(from_fn_with_state(Arc::clone(&self.app), observe))
            .with_state(Arc::clone(&self.app));
        // A layer runs after its own router has chosen a route, so this one needs a router in front.
        Router::new().fallback_service(routes).layer(from_fn_with_state(self.app, other_systems::rewrite))
    }
}

async fn pass(State((app, policy)): State<(Arc<App>, Policy)>, mut request: Request, next: Next) -> Response {
    let Policy { need, lane, allows_tenants, .. } = policy;
    let client = match access::check(&app, need, &mut request).await {
        Ok(client) => client,
        Err(refusal) => return *refusal,
    };
    if !allows_tenants && let Err(failure) = refuse_enforced(request.uri()) {
        return failure.into_response();
    }
    // A load balancer sees 503 and switches to another node.
    if app.is_stopping() && lane != Lane::Status {
        return health::stopping();
    }
    request.extensions_mut().insert(client.clone());
    admit(&app, lane, client, request, next).await
}

async fn only_with_account(State(app): State<Arc<App>>, mut request: Request, next: Next) -> Response {
    match access::check(&app, Need::Account, &mut request).await {
        Ok(_) => next.run(request).await,
        Err(refusal) => *refusal,
    }
}

/// Responds to CORS preflight requests, identically on every path.
async fn answer_options(State(app): State<Arc<App>>, request: Request, next: Next) -> Response {
    if request.method() == Method::OPTIONS {
        return cors::preflight(&app, request.headers());
    }
    next.run(request).await
}

async fn not_found(request: Request) -> Response {
    let path = request.uri().path();
    // From a base URL that ends with a slash. Prometheus redirects too.
    if let Some(rest) = request.uri().path_and_query().and_then(|target| target.as_str().strip_prefix("//api/")) {
        return Redirect::permanent(&format!("/api/{rest}")).into_response();
    }
    let advice = other_systems::advice(path).map_or(String::new(), |advice| format!("; {advice}"));
    Failure::new(Kind::NotFound, format!("no such path: {path:.200}{advice}")).into_response()
}

async fn method_not_allowed(request: Request) -> Response {
    let text = match request.uri().path() {
        "/" => "Method Not Allowed; send remote write to /api/v1/write, OTLP to /v1/metrics or InfluxDB lines to /write\n",
        _ => "Method Not Allowed\n",
    };
    (StatusCode::METHOD_NOT_ALLOWED, text).into_response()
}

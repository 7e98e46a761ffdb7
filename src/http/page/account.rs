//! `/api/v1/status/account`: the caller's account and permissions, so that the UI can explain why a button is disabled.

use std::sync::Arc;

use axum::extract::{Extension, State};
use axum::response::Response;
use serde_json::json;

use crate::auth::{Identity, Role};
use crate::http::App;
use crate::http::admin::cluster::allow;
use crate::http::prometheus::envelope::small;
use crate::http::transport::client::PeerAddress;

/// `GET /api/v1/status/account`. Without accounts every client has every role. `admin` is true if the caller has that role and `web.admin`
/// allows its address.
pub async fn account(
    State(app): State<Arc<App>>,
    Extension(peer): Extension<PeerAddress>,
    identity: Option<Extension<Identity>>,
) -> Response {
    let may = |role| identity.as_ref().is_none_or(|identity| identity.roles.allow(role));
    let roles: Vec<String> =
        [Role::Read, Role::Write, Role::Admin].into_iter().filter(|&role| may(role)).map(|role| role.to_string()).collect();
    small(&json!({
        "name": identity.as_ref().map(|identity| &identity.name),
        "roles": roles,
        "admin": may(Role::Admin) && allow(&app, peer).is_ok(),
    }))
}

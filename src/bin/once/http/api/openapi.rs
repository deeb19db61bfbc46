//! The OpenAPI description of `/api`, which utoipa derives from the attributes of the handlers.

use std::sync::LazyLock;

use utoipa::openapi::security::{HttpAuthScheme, HttpBuilder, SecurityScheme};
use utoipa::{Modify, OpenApi};

// The last module in each path below becomes the tag of that operation.
use super::{cells, expiring_maps, jobs, leases, overview, reservations};
use crate::http::api;

/// The HTTP API of `once serve --http ADDR`: write-once cells, leases, tasks and scheduled jobs.
#[derive(OpenApi)]
#[openapi(
    info(title = "once"),
    paths(
        api::status,
        api::tasks,
        api::leases,
        cells::read_cell,
        cells::write_cell,
        cells::read_key,
        cells::write_key,
        expiring_maps::read_entry,
        expiring_maps::write_entry,
        reservations::reserve_cell,
        reservations::reserve_key,
        reservations::reserve_entry,
        reservations::release_cell,
        reservations::release_key,
        reservations::release_entry,
        leases::show,
        leases::hold,
        leases::release,
        overview::overview,
        jobs::list,
        jobs::create,
        jobs::show,
        jobs::apply,
        jobs::delete,
        jobs::history,
        jobs::pause,
        jobs::resume,
        jobs::run_now,
        jobs::stop
    ),
    modifiers(&TokenScheme),
    security(("token" = []))
)]
struct ApiDoc;

struct TokenScheme;

impl Modify for TokenScheme {
    fn modify(&self, api: &mut utoipa::openapi::OpenApi) {
        let text = "The API token is in `http.token` in the data directory, or in the file given \
            by --http-token-file. Programs can use a ticket instead, with the permissions granted \
            by `once ticket`.";
        let scheme = HttpBuilder::new()
            .scheme(HttpAuthScheme::Bearer)
            .description(Some(text));
        let scheme = SecurityScheme::Http(scheme.build());

        let components = api.components.get_or_insert_default();
        components.add_security_scheme("token", scheme);
    }
}

pub(crate) static OPENAPI_JSON: LazyLock<String> = LazyLock::new(|| {
    ApiDoc::openapi()
        .to_json()
        .expect("the OpenAPI description serializes to JSON")
});

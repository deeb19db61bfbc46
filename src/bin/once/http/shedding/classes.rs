//! The classes of requests, and a router whose routes declare theirs.

use axum::Router;
use axum::extract::MatchedPath;
use axum::handler::Handler;
use axum::routing::{MethodFilter, on};
use hyper::Method;
use hyper::http::request::Parts;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// A read that this voter serves from its own state.
    LocalRead,
    /// A read that needs a quorum.
    Read,
    /// Keeps or ends something that the client was granted earlier.
    Renewal,
    Write,
}

/// The class of a route, which is the cheapest that its requests may have. The handler requeues a
/// request that turns out to need another class.
struct Declaration {
    method: Method,
    path: &'static str,
    class: Class,
    /// Whether a request that has the parameter `id` is a `Renewal` instead.
    is_renewal_with_id: bool,
}

/// The declarations of a router. Any other request is a `Read` or a `Write`, by its method.
#[derive(Default)]
pub(crate) struct Classes(Vec<Declaration>);

impl Classes {
    pub(super) fn of(&self, request: &Parts) -> Class {
        let path = request.extensions.get().map(MatchedPath::as_str);
        let method = match &request.method {
            &Method::HEAD => &Method::GET,
            method => method,
        };

        let mut declarations = self.0.iter();
        let Some(route) =
            declarations.find(|route| route.method == method && Some(route.path) == path)
        else {
            return if method.is_safe() {
                Class::Read
            } else {
                Class::Write
            };
        };

        let mut params = request.uri.query().unwrap_or_default().split('&');
        if route.is_renewal_with_id && params.any(|param| param.starts_with("id=")) {
            Class::Renewal
        } else {
            route.class
        }
    }
}

/// A router, and the class of each of its routes.
pub(crate) struct Routes<S> {
    pub(crate) router: Router<S>,
    pub(crate) classes: Classes,
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    pub(crate) fn new() -> Self {
        Self {
            router: Router::new(),
            classes: Classes::default(),
        }
    }

    /// Adds a route whose requests start in `class`.
    pub(crate) fn on<T: 'static>(
        mut self,
        method: Method,
        path: &'static str,
        handler: impl Handler<T, S>,
        class: Class,
    ) -> Self {
        let filter = MethodFilter::try_from(method.clone()).expect("routes have standard methods");
        self.router = self.router.route(path, on(filter, handler));

        self.classes.0.push(Declaration {
            method,
            path,
            class,
            is_renewal_with_id: false,
        });
        self
    }

    /// Makes the last route's requests start as renewals if they have the parameter `id`.
    pub(crate) fn renewal_with_id(mut self) -> Self {
        if let Some(last) = self.classes.0.last_mut() {
            last.is_renewal_with_id = true;
        }
        self
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.classes.0.extend(other.classes.0);
        self
    }
}

//! Authentication and authorization of peers: the cluster secret, tickets and their scopes.

pub(crate) mod access;
pub(crate) mod proof;
pub(crate) mod scope;
pub(crate) mod secret;
pub(crate) mod ticket;

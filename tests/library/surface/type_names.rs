//! The names of the library's serializable types, which are hashed into the identity of users' cells
//! and maps.
//!
//! Moving or renaming one of them would silently open an empty cell or map for every program that
//! uses it.

use std::any::type_name;

use raft_once::admin::{GroupId, NodeId};
use raft_once::{OnceMap, Ticket, UniqueId, Version};

use super::network;

#[test]
fn key_types_keep_their_released_names() {
    assert_eq!(type_name::<Version>(), "raft_once::id::Version");
    assert_eq!(type_name::<UniqueId>(), "raft_once::id::UniqueId");
}

/// These can be values, as in `Once<NodeId>`, and the value type's name is hashed too.
#[test]
fn ids_keep_their_released_names() {
    assert_eq!(type_name::<NodeId>(), "raft_once::id::NodeId");
    assert_eq!(type_name::<GroupId>(), "raft_once::id::GroupId");
}

/// A ticket can be a map's value, and the value type's name is hashed too.
#[test]
fn ticket_keeps_its_type_name() {
    assert_eq!(
        type_name::<Ticket>(),
        "raft_once::engine::peer::auth::ticket::Ticket"
    );
}

#[tokio::test]
async fn map_keyed_by_them_keeps_its_released_group_id() {
    let network = network().await;
    let map = OnceMap::<(Version, UniqueId), String>::reader(&network, "pinned");
    assert_eq!(
        map.group_id().to_string(),
        "be9894180351841fda7deaadd4739f367a38686d38086cfc6f6e63652d6d6170"
    );
    network.shutdown().await;
}

//! A transport keeps something of each node that it ever met. Thousands of short processes may come
//! every hour, so a voter binds its socket anew from time to time. All its links close then, and come
//! back at once.

use std::sync::Arc;

use super::code;
use super::registry::Links;
use crate::engine::transport::RebindDue;

/// How often a voter looks whether that is due, in milliseconds, and a random part of it: two voters
/// should not do it together.
const LOOK_EVERY_MS: u64 = 2_000;

/// Runs for as long as the links.
pub(crate) async fn keep(links: Arc<Links>) {
    let transport = &links.config.transport;
    loop {
        tokio::time::sleep(links.pause(LOOK_EVERY_MS)).await;
        match transport.rebind_due() {
            RebindDue::No => continue,
            RebindDue::WhenCalm if !is_calm(&links) => continue,
            _ => {}
        }
        let made_way = match links.handler() {
            Some(handler) => handler.make_way().await,
            None => true,
        };
        // The next leader may be a voter that has just done the same.
        if transport.rebind_due() == RebindDue::Now || made_way && is_calm(&links) {
            links.close_where(code::REPLACED, |_| {
                Some("this voter binds its socket anew".into())
            });
            transport.rebind().await;
        }
    }
}

/// The others can do without this voter, and nobody is just being admitted.
fn is_calm(links: &Links) -> bool {
    let me = links.identity().borrow().name.clone();
    let mut others = links.voters().into_iter().map(|voter| voter.name);
    let all_linked = others.all(|name| name == me || links.peer_named(&name).is_some());
    all_linked && links.places.iter().all(|places| places.len() == 0)
}

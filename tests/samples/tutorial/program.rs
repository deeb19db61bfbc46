use axum::extract::{Path, State};
use axum::{Router, http::StatusCode, routing::post};
use raft_once::{Claim, Network, Once};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let listener = tokio::net::TcpListener::bind(std::env::var("HTTP")?).await?;
    let network = Network::from_env().await?;

    // One replica runs the closure, and all get its value.
    let cell = Once::<u32>::writer(&network, "seed");
    let draw = async || {
        println!("drawing a seed");
        rand::random()
    };
    let seed = cell.get_or_init(draw).await?;
    println!("{}: the seed is {seed}", network.node_name());

    let routes = Router::new().route("/slots/{slot}", post(claim));
    Ok(axum::serve(listener, routes.with_state(network)).await?)
}

/// Proposes this replica as the slot's owner. The first claim wins.
async fn claim(State(network): State<Network>, Path(slot): Path<u64>) -> (StatusCode, String) {
    let me = network.node_name();
    let owner = Once::<String>::writer(&network, format!("slot/{slot}"));

    match owner.claim(me.clone()).await {
        Ok(Claim::Won(_)) => (StatusCode::OK, format!("{me} wins slot {slot}\n")),
        Ok(Claim::Lost { winner, .. }) => (StatusCode::OK, format!("{winner} owns slot {slot}\n")),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}

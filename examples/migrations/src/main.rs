//! sqlx migrations on three replicas: one applies them, and the others wait until it has.
//!
//! ```console
//! $ cargo run --manifest-path examples/migrations/Cargo.toml
//! ```
//!
//! sqlx takes no migration lock on SQLite, so replicas that start together would otherwise collide.
//! Each replica runs `serve`. `main` starts three of them on one database.

#[path = "../../replicas/mod.rs"]
mod replicas;

use std::error::Error;
use std::path::Path;

use raft_once::Network;
use raft_once::task::{EnsureError, Tasks};
use replicas::Replicas;
use sqlx::migrate::Migrator;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{ConnectOptions, Row};

type BoxError = Box<dyn Error + Send + Sync>;

async fn serve(name: String, network: Network) -> Result<(), BoxError> {
    let options = SqliteConnectOptions::new().filename("shop.db");
    let mut connection = options.create_if_missing(true).connect().await?;
    let migrator = Migrator::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("migrations")).await?;

    // A release with a new migration gets a new task. If that fails, the next deployment retries it.
    let latest = migrator.iter().map(|migration| migration.version).max();
    let task = Tasks::new(&network, "shop").task(format!("migrate to {}", latest.unwrap_or(0)));
    let task = task.at_least_once().retry_failed();
    let migrated = task.ensure_once(|_| {
        println!("{name} migrates");
        // sqlx's `run` does not compile inside `tokio::spawn` when it is given a connection.
        migrator.run_direct(&mut connection)
    });
    migrated.await.map_err(EnsureError::flatten::<BoxError>)?;

    let plans = sqlx::query("SELECT count(*) FROM plans").fetch_one(&mut connection);
    println!("{name} serves {} plans", plans.await?.get::<i64, _>(0));
    // Keep running, because the other replicas need this voter for a quorum.
    network.stopped().await;
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    if let Some((name, network)) = replicas::start().await? {
        let served = tokio::spawn(serve(name, network)).await?;
        return served.map_err(|error| error as _);
    }
    let database_dir = tempfile::tempdir()?;
    std::env::set_current_dir(&database_dir)?;
    let mut replicas = Replicas::new()?;
    for name in ["a", "b", "c"] {
        replicas.start(name)?;
    }
    let (mut migrations, mut serving) = (0, 0);
    replicas.wait_for(|line| {
        migrations += u32::from(line.ends_with(" migrates"));
        serving += u32::from(line.ends_with(" serves 2 plans"));
        (serving == 3).then_some(())
    })?;
    if migrations != 1 {
        return Err(format!("{migrations} replicas migrated").into());
    }
    Ok(())
}

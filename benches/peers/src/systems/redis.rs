//! Redis: one server without replication, which fsyncs every write.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use redis::aio::MultiplexedConnection;

use crate::child::Child;
use crate::load::{self, Load};
use crate::plan::{numbered_key, random_key, value};
use crate::ports;
use crate::proc;
use crate::samples::Samples;

pub struct Redis {
    process: Child,
    url: String,
}

impl Redis {
    pub async fn start(program: &Path, directory: PathBuf) -> Result<Self> {
        std::fs::create_dir_all(&directory)?;
        let [port] = ports::free_tcp::<1>()?;
        let options = [
            ("--port", port.to_string()),
            ("--bind", "127.0.0.1".into()),
            ("--dir", directory.display().to_string()),
            ("--appendonly", "yes".into()),
            ("--appendfsync", "always".into()),
            ("--save", String::new()),
        ];
        let args: Vec<String> = options
            .into_iter()
            .flat_map(|(k, v)| [k.into(), v])
            .collect();
        let mut redis = Self {
            process: Child::start("redis", program, &args, &directory)?,
            url: format!("redis://127.0.0.1:{port}"),
        };
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            redis.process.check()?;
            match redis.connect().await {
                Ok(_) => return Ok(redis),
                Err(error) if Instant::now() > deadline => {
                    return Err(error).context("Redis did not respond");
                }
                Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn connect(&self) -> Result<MultiplexedConnection> {
        let client = redis::Client::open(self.url.as_str())?;
        Ok(client.get_multiplexed_async_connection().await?)
    }

    pub fn ids(&self) -> Vec<u32> {
        vec![self.process.id()]
    }

    /// Claims new keys, each client over its own connection.
    pub async fn claim(&self, load: Load) -> Result<Samples> {
        self.set_all(load, numbered_key, None).await
    }

    /// Claims random keys with a TTL.
    pub async fn claim_expiring(&self, ttl: Duration, load: Load) -> Result<Samples> {
        self.set_all(load, random_key, Some(ttl)).await
    }

    /// Marks a random key as in progress, and then replaces the mark with a value. `GET` would return
    /// a stored value in the same round trip, and needs Redis 7.
    pub async fn reserve_and_set(&self, ttl: Duration, load: Load) -> Result<Samples> {
        let mut connections = Vec::new();
        for _ in 0..load.clients {
            connections.push(self.connect().await?);
        }
        let cycles = load::run(load, move |client, number| {
            let mut connection = connections[client as usize].clone();
            async move {
                let key = random_key(number);
                let mut reserve = redis::cmd("SET");
                reserve.arg(&key).arg("in progress").arg("NX").arg("GET");
                reserve.arg("EX").arg(15);
                let stored: Option<String> = reserve.query_async(&mut connection).await?;
                ensure!(stored.is_none(), "a new key of Redis has a value");
                let mut set = redis::cmd("SET");
                set.arg(&key).arg(value(load.value_bytes));
                set.arg("EX").arg(ttl.as_secs());
                let _: String = set.query_async(&mut connection).await?;
                Ok(())
            }
        });
        proc::metered(&self.ids(), cycles).await
    }

    async fn set_all(
        &self,
        load: Load,
        key: fn(u64) -> String,
        ttl: Option<Duration>,
    ) -> Result<Samples> {
        let mut connections = Vec::new();
        for _ in 0..load.clients {
            connections.push(self.connect().await?);
        }
        let claims = load::run(load, move |client, slot| {
            let value = value(load.value_bytes);
            claim(connections[client as usize].clone(), key(slot), value, ttl)
        });
        proc::metered(&self.ids(), claims).await
    }
}

async fn claim(
    mut connection: MultiplexedConnection,
    key: String,
    value: String,
    ttl: Option<Duration>,
) -> Result<()> {
    let mut set = redis::cmd("SET");
    set.arg(key).arg(value).arg("NX");
    if let Some(ttl) = ttl {
        set.arg("EX").arg(ttl.as_secs());
    }
    let response: Option<String> = set.query_async(&mut connection).await?;
    ensure!(response.is_some(), "a new key of Redis was already claimed");
    Ok(())
}

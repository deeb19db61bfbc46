//! A voter of raft-once: a process of its own, as each server of etcd is one.

use anyhow::{Context, Result, bail, ensure};
use raft_once::{EmptyDisk, Network, NetworkError, Ticket};

use crate::load::{self, Load};
use crate::ours::{self, Store, VOTERS};
use crate::plan::{VALUE_BYTES, value};
use crate::prober::Prober;
use crate::samples::Samples;
use crate::worker;

/// The hidden subcommand that makes this program a voter.
pub const SUBCOMMAND: &str = "raft-once-voter";

/// The hidden subcommand that makes this program an observer, which serves the same requests.
pub const OBSERVER_SUBCOMMAND: &str = "raft-once-observer";

/// `args`: the voter's name, its directory, and the addresses of all voters.
pub async fn run(args: &[String]) -> Result<()> {
    let [name, directory, addresses @ ..] = args else {
        bail!("a voter needs its name, its directory and the addresses");
    };
    ensure!(addresses.len() == VOTERS.len(), "an address for each voter");
    let voters = VOTERS.iter().zip(addresses);
    let network = Network::builder("peers")
        .voters(voters.map(|(name, addr)| (*name, addr.clone())))
        .name(name)
        .secret("a secret of this benchmark")
        .data_dir(directory)
        // The cluster is disposable, and in `zone` it is not on loopback.
        .empty_disk(EmptyDisk::Bootstrap)
        .start();
    serve(network).await
}

/// `args`: the ticket.
pub async fn run_observer(args: &[String]) -> Result<()> {
    let ticket: Ticket = args
        .first()
        .context("an observer needs a ticket")?
        .parse()?;
    serve(Network::join(ticket)).await
}

async fn serve(network: impl Future<Output = Result<Network, NetworkError>>) -> Result<()> {
    let mut requests = worker::requests();
    let mut voter = match network.await {
        Ok(network) => {
            worker::respond(&Ok(network.ticket().to_string()));
            Voter {
                network,
                prober: None,
            }
        }
        Err(error) => {
            worker::respond(&Err(error.into()));
            return Ok(());
        }
    };
    while let Some(request) = requests.recv().await {
        worker::respond(&voter.handle(&request).await);
    }
    Ok(())
}

struct Voter {
    network: Network,
    prober: Option<Prober>,
}

impl Voter {
    async fn handle(&mut self, request: &str) -> Result<String> {
        let words: Vec<&str> = request.split(' ').collect();
        match *words {
            ["ready"] => {
                ensure!(self.network.ready().await, "the voter has stopped");
                Ok(String::new())
            }
            ["leads"] => Ok(ours::leads_in_term(&self.network).to_string()),
            ["applied", number] => {
                ours::cell(&self.network, number.parse()?).wait().await?;
                Ok(String::new())
            }
            ["claim", store, ref load @ ..] => {
                let samples = claim(&self.network, store.parse()?, Load::from_words(load)?).await?;
                Ok(samples.to_line())
            }
            ["offer", per_second, ref load @ ..] => {
                let network = self.network.clone();
                let claim = move |cell| {
                    let network = network.clone();
                    async move { ours::claim(&network, cell, value(VALUE_BYTES)).await }
                };
                let samples = load::offer(Load::from_words(load)?, per_second.parse()?, claim);
                Ok(samples.await?.to_line())
            }
            ["probe", first] => {
                self.prober = Some(probe(&self.network, first.parse()?));
                Ok(String::new())
            }
            ["acknowledged", since] => {
                let prober = self.prober.take().context("no prober")?;
                Ok(prober.first_since(since.parse()?).await?.to_string())
            }
            _ => bail!("no such request"),
        }
    }
}

// The observer in the measuring process calls these directly.

pub async fn claim(network: &Network, store: Store, load: Load) -> Result<Samples> {
    let writer = store.open(network);
    load::run(load, move |_, number| {
        let writer = writer.clone();
        async move { writer.claim(number, value(load.value_bytes)).await }
    })
    .await
}

pub fn probe(network: &Network, first: u64) -> Prober {
    let network = network.clone();
    Prober::start(first, move |cell| {
        let network = network.clone();
        async move { ours::claim(&network, cell, value(VALUE_BYTES)).await }
    })
}

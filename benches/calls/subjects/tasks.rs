//! Tasks in a namespace that has many.

use std::convert::Infallible;
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use raft_once::Network;
use raft_once::task::{Claimed, Outcome, Ran, State, TaskChange, Tasks};
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader};

use crate::bench::Bench;
use crate::cluster::NAMESPACE;
use crate::row::Via::{self, Command, Http};

const ONCES: &str = "/apis/konductor.io/v1/namespaces/default/onces";

pub async fn run(b: &Bench) -> Result<()> {
    let filled = tasks(&b.observer);
    let (names, _) = b.fill(async |name| succeed(&filled, name).await).await?;

    for (via, node) in b.nodes() {
        reads(b, via, &tasks(node), &names).await;
        writes(b, via, &tasks(node), &names).await;
    }
    http(b, &names).await;
    commands(b, &names).await;
    Ok(())
}

fn tasks(node: &Network) -> Tasks {
    Tasks::new(node, NAMESPACE)
}

/// Runs a task that must not have run yet.
async fn succeed(tasks: &Tasks, name: &str) -> Result<()> {
    let ran = tasks
        .task(name)
        .run(async |_| Ok::<_, Infallible>(()))
        .await?;
    ensure!(matches!(ran, Ran::Here(_)));
    Ok(())
}

async fn reads(b: &Bench, via: Via, tasks: &Tasks, names: &[String]) {
    let any = || tasks.task(b.inputs.pick(names));

    let list = async || {
        ensure!(tasks.list().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "list").linear().time(list).await;

    let page = async || {
        ensure!(tasks.page("", 20).await?.0.len() == 20);
        Ok(())
    };
    b.row(via, "page of 20").time(page).await;

    let status = async || {
        ensure!(any().status().await?.context("no task")?.state == State::Succeeded);
        Ok(())
    };
    b.row(via, "status").time(status).await;

    let wait = async || {
        ensure!(any().wait().await?.state == State::Succeeded);
        Ok(())
    };
    b.row(via, "wait").time(wait).await;

    let skip = async || {
        let task = any();
        ensure!(
            task.ensure(async |_| Err::<(), _>("it ran again"))
                .await
                .is_ok()
        );
        Ok(())
    };
    b.row(via, "ensure, done").time(skip).await;
}

async fn writes(b: &Bench, via: Via, tasks: &Tasks, names: &[String]) {
    let create = async || {
        let task = tasks.task(b.inputs.name());
        ensure!(task.create().await?.state == State::Pending);
        ensure!(task.delete().await?);
        Ok(())
    };
    b.row(via, "create + delete").time(create).await;

    let run = async || {
        let name = b.inputs.name();
        succeed(tasks, &name).await?;
        ensure!(tasks.task(name).delete().await?);
        Ok(())
    };
    b.row(via, "run + delete").time(run).await;

    let by_steps = async || {
        let task = tasks.task(b.inputs.pick(names));
        task.reset().await?;
        let Claimed::Here(attempt) = task.claim().await? else {
            bail!("a task that was reset cannot be claimed");
        };
        ensure!(task.renew(attempt.claim()).await?);
        ensure!(
            task.finish(attempt.claim(), Outcome::SUCCESS)
                .await?
                .has_ended()
        );
        Ok(())
    };
    b.row(via, "reset + claim + renew + finish")
        .time(by_steps)
        .await;

    let history = async || Ok(tasks.history().await.map(drop)?);
    b.row(via, "history").time(history).await;
}

async fn http(b: &Bench, names: &[String]) {
    let page = async || {
        ensure!(b.http_json("GET /api/tasks?limit=20").await?["tasks"][19].is_object());
        Ok(())
    };
    b.row(Http, "GET a page of 20").time(page).await;

    // It counts the tasks by their states.
    let overview = async || {
        ensure!(b.http_json("GET /api/overview").await?["tasks"]["total"] == b.size);
        Ok(())
    };
    b.row(Http, "GET /api/overview")
        .linear()
        .time(overview)
        .await;

    let list = async || {
        ensure!(b.http_json(&format!("GET {ONCES}")).await?["items"][b.size - 1].is_object());
        Ok(())
    };
    b.row(Http, "Kubernetes: list").linear().time(list).await;

    let get = async || {
        let name = b.inputs.pick(names);
        ensure!(b.http_json(&format!("GET {ONCES}/{name}")).await?["metadata"]["name"] == **name);
        Ok(())
    };
    b.row(Http, "Kubernetes: get").time(get).await;

    let select = async || {
        let name = b.inputs.pick(names);
        let request = format!("GET {ONCES}?fieldSelector=metadata.name%3D{name}");
        ensure!(b.http_json(&request).await?["items"][0]["metadata"]["name"] == **name);
        Ok(())
    };
    b.row(Http, "Kubernetes: list one name").time(select).await;

    let create = async || {
        let name = b.inputs.name();
        b.http(&format!("POST {ONCES}"), &manifest(&name), 201)
            .await?;
        b.http_json(&format!("DELETE {ONCES}/{name}"))
            .await
            .map(drop)
    };
    b.row(Http, "Kubernetes: create + delete")
        .time(create)
        .await;
}

fn manifest(name: &str) -> String {
    let metadata = json!({ "name": name });
    json!({ "apiVersion": "konductor.io/v1", "kind": "Once", "metadata": metadata }).to_string()
}

async fn commands(b: &Bench, names: &[String]) {
    let list = async || {
        ensure!(b.once("list").await?.lines().count() >= b.size);
        Ok(())
    };
    b.row(Command, "list").linear().time(list).await;

    b.row(Command, "history")
        .time(async || b.once("history").await.map(drop))
        .await;

    // Each step must succeed. A new task's name replaces NEW, and that of one that has run OLD.
    for steps in [
        "get OLD",
        "check OLD",
        "wait OLD",
        "run OLD -- false",
        "reset OLD + run OLD -- true",
        "create NEW + delete NEW",
        "apply -f manifest + delete NEW",
    ] {
        let run = async || {
            let (old, new) = (b.inputs.pick(names), b.inputs.name());
            std::fs::write(b.path("manifest"), manifest(&new))?;
            for step in steps.split(" + ") {
                b.once(&step.replace("OLD", old).replace("NEW", &new))
                    .await?;
            }
            Ok(())
        };
        b.row(Command, steps).time(run).await;
    }

    let by_steps = async || {
        let name = b.inputs.name();
        let claim = b.once(&format!("claim {name}")).await?;
        b.once(&format!("finish {name} --claim {}", claim.trim()))
            .await
            .map(drop)
    };
    b.row(Command, "claim + finish").time(by_steps).await;
}

/// Times a change and a removal until a watch of the namespace has reported them.
pub async fn watch(b: &Bench) -> Result<()> {
    let writer = tasks(&b.voter);
    b.fill(async |name| Ok(writer.task(name).create().await?))
        .await?;

    for (via, node) in b.nodes() {
        let mut watch = tasks(node).watch();
        let mut next = async || anyhow::Ok(watch.next().await.context("the watch has ended")??);
        for _ in 0..b.size {
            next().await?;
        }

        let follow = async || {
            let task = writer.task(b.inputs.name());
            task.create().await?;
            ensure!(matches!(next().await?, TaskChange::Changed(new) if new.name == task.name()));
            task.delete().await?;
            ensure!(next().await? == TaskChange::Removed(task.name().into()));
            Ok(())
        };
        b.row(via, "watch + create + delete").time(follow).await;
    }

    let mut command = b.command("watch --json").stdout(Stdio::piped()).spawn()?;
    b.meter
        .include(command.id().context("the command has exited")?);
    let mut lines = BufReader::new(command.stdout.take().context("no output")?).lines();
    let mut next = async || lines.next_line().await?.context("the watch has ended");
    for _ in 0..b.size {
        next().await?;
    }

    let follow = async || {
        let task = writer.task(b.inputs.name());
        task.create().await?;
        ensure!(next().await?.contains(task.name()));
        task.delete().await?;
        ensure!(next().await?.contains("removed"));
        Ok(())
    };
    b.row(Command, "watch + create + delete").time(follow).await;
    Ok(command.kill().await?)
}

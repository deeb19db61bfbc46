//! Jobs in a namespace that has many, none of them due. Both servers are its workers.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use raft_once::job::{Applied, JobId, Jobs, State};
use serde_json::json;

use crate::bench::Bench;
use crate::cluster::NAMESPACE;
use crate::row::Via::{self, Command, Http};

/// Bounds the wait for an update that has happened just before `execute` began to listen.
const EXECUTION_POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn run(b: &Bench) -> Result<()> {
    let filled = Jobs::new(&b.observer, NAMESPACE);
    let create = async |name: &String| Ok(filled.apply(name, &document(b)).await?.0.id());
    let (names, ids) = b.fill(create).await?;

    // The workers have read all jobs once one of them has run the last.
    execute(&filled, ids[b.size - 1]).await?;

    for (via, node) in b.nodes() {
        reads(b, via, &Jobs::new(node, NAMESPACE), &names, &ids).await;
        writes(b, via, &Jobs::new(node, NAMESPACE), &names, &ids).await;
    }
    http(b, &names).await;
    commands(b, &names).await;
    Ok(())
}

/// Returns a new job, which is due only in a leap year.
fn document(b: &Bench) -> String {
    let job = json!({
        "schedule": format!("0 {} {} 29 2 *", b.inputs.below(60), b.inputs.below(24)),
        "command": ["true"],
        "type": "AT_MOST_ONCE",
        "isRecurring": true,
        "description": b.inputs.name(),
    });
    job.to_string()
}

/// Runs a job now, and waits until it has succeeded.
async fn execute(jobs: &Jobs, id: JobId) -> Result<()> {
    let requested = jobs.run_now(id).await?.version();
    loop {
        let updated = jobs.when().updated();
        let latest = jobs.executions(id, None, 1).await?.pop();
        match latest.filter(|execution| execution.version > requested) {
            Some(execution) if execution.state != State::Running => {
                ensure!(execution.state == State::Succeeded, "{:?}", execution.error);
                return Ok(());
            }
            _ => drop(tokio::time::timeout(EXECUTION_POLL_INTERVAL, updated).await),
        }
    }
}

async fn reads(b: &Bench, via: Via, jobs: &Jobs, names: &[String], ids: &[JobId]) {
    let list = async || {
        ensure!(jobs.list().await?.len() == b.size);
        Ok(())
    };
    b.row(via, "list").linear().time(list).await;

    let first = *ids.iter().min().expect("some jobs");
    let page = async || {
        ensure!(jobs.page(first, 20).await?.0.len() == 20);
        Ok(())
    };
    b.row(via, "page of 20").time(page).await;

    let get = async || {
        let id = *b.inputs.pick(ids);
        ensure!(jobs.get(id).await?.context("no job")?.id() == id);
        Ok(())
    };
    b.row(via, "get").time(get).await;

    let find = async || {
        let name = b.inputs.pick(names);
        ensure!(jobs.find(name).await?.context("no job")?.name() == Some(name.as_str()));
        Ok(())
    };
    b.row(via, "find").time(find).await;

    let executions = async || {
        ensure!(jobs.executions(ids[b.size - 1], None, 20).await?[0].state == State::Succeeded);
        Ok(())
    };
    b.row(via, "executions").time(executions).await;
}

async fn writes(b: &Bench, via: Via, jobs: &Jobs, names: &[String], ids: &[JobId]) {
    let create = async || Ok(jobs.delete(jobs.create(&document(b)).await?.id()).await?);
    b.row(via, "create + delete").paced().time(create).await;

    let apply = async || {
        let name = b.inputs.pick(names);
        ensure!(jobs.apply(name, &document(b)).await?.1 == Applied::Changed);
        Ok(())
    };
    b.row(via, "apply").paced().time(apply).await;

    let pause = async || {
        let id = *b.inputs.pick(ids);
        ensure!(jobs.pause(id).await?.is_paused());
        ensure!(!jobs.resume(id).await?.is_paused());
        Ok(())
    };
    b.row(via, "pause + resume").paced().time(pause).await;

    let run = async || execute(jobs, *b.inputs.pick(ids)).await;
    b.row(via, "run_now, until it has run").time(run).await;

    let stop = async || {
        ensure!(jobs.stop(*b.inputs.pick(ids)).await?.is_empty());
        Ok(())
    };
    b.row(via, "stop, idle").time(stop).await;

    b.row(via, "history")
        .time(async || Ok(jobs.history().await.map(drop)?))
        .await;
}

async fn http(b: &Bench, names: &[String]) {
    let page = async || {
        ensure!(b.http_json("GET /api/jobs?limit=20").await?["jobs"][19].is_object());
        Ok(())
    };
    b.row(Http, "GET a page of 20").time(page).await;

    // It counts the jobs by their states.
    let overview = async || {
        ensure!(b.http_json("GET /api/overview").await?["jobs"]["total"] == b.size);
        Ok(())
    };
    b.row(Http, "GET /api/overview")
        .linear()
        .time(overview)
        .await;

    // Each request must succeed.
    for requests in [
        "GET JOB",
        "GET JOB/history",
        "POST JOB/pause + POST JOB/resume",
    ] {
        let send = async || {
            let path = format!("/api/jobs/{}", b.inputs.pick(names));
            for request in requests.split(" + ") {
                b.http_json(&request.replace("JOB", &path)).await?;
            }
            Ok(())
        };
        b.row(Http, requests).time(send).await;
    }

    let create = async || {
        let path = format!("/api/jobs/{}", b.inputs.name());
        b.http(&format!("PUT {path}"), &document(b), 201).await?;
        b.http(&format!("DELETE {path}"), "", 204).await.map(drop)
    };
    b.row(Http, "PUT JOB + DELETE JOB")
        .paced()
        .time(create)
        .await;
}

async fn commands(b: &Bench, names: &[String]) {
    let list = async || {
        ensure!(b.once("jobs list").await?.lines().count() >= b.size);
        Ok(())
    };
    b.row(Command, "jobs list").linear().time(list).await;

    // Each step must succeed. A new job's name replaces NEW, and that of an existing one OLD.
    for steps in [
        "jobs get OLD",
        "jobs history OLD",
        "jobs pause OLD + jobs resume OLD",
        "jobs apply -f NEW.json + jobs delete NEW",
    ] {
        let run = async || {
            let (old, new) = (b.inputs.pick(names), b.inputs.name());

            // Without a name, the job would be refused if another had drawn the same schedule.
            let job = document(b).replacen('{', &format!(r#"{{"name":"{new}","#), 1);
            std::fs::write(b.path(&format!("{new}.json")), job)?;
            for step in steps.split(" + ") {
                b.once(&step.replace("OLD", old).replace("NEW", &new))
                    .await?;
            }
            Ok(())
        };
        b.row(Command, steps).time(run).await;
    }
}

//! The HTTP rows that cells, maps and expiring maps have in common.

use anyhow::ensure;

use crate::bench::Bench;
use crate::inputs::value_of;
use crate::row::Via::Http;

/// Times the slots under `path`, of which `names` are decided. A `PUT` also gets `query`.
pub async fn http(b: &Bench, path: &str, query: &str, names: &[String]) {
    let put = async |name: &str, id: &str, value: &str| {
        let request = format!("PUT {path}/{name}?id={id}{query}");
        ensure!(b.http(&request, value, 200).await? == value_of(name));
        Ok(())
    };
    let get = async |name: &str, wait: &str| {
        ensure!(b.http(&format!("GET {path}/{name}{wait}"), "", 200).await? == value_of(name));
        Ok(())
    };
    let post = async |name: &str, verb: &str, status| {
        let request = format!("POST {path}/{name}/{verb}?id={name}");
        b.http(&request, "", status).await.map(drop)
    };

    let get_decided = async || get(b.inputs.pick(names), "").await;
    b.row(Http, "GET").time(get_decided).await;

    let get_empty = async || {
        let request = format!("GET {path}/{}", b.inputs.name());
        b.http(&request, "", 404).await.map(drop)
    };
    b.row(Http, "GET, empty").time(get_empty).await;

    let win = async || {
        let name = b.inputs.name();
        put(&name, &name, &value_of(&name)).await
    };
    b.row(Http, "PUT").time(win).await;

    let lose = async || put(b.inputs.pick(names), &b.inputs.name(), "late").await;
    b.row(Http, "PUT, lost").time(lose).await;

    let wait = async || {
        let name = b.inputs.name();
        let value = value_of(&name);
        tokio::try_join!(get(&name, "?wait=30s"), put(&name, &name, &value)).map(drop)
    };
    b.row(Http, "GET with wait + PUT").time(wait).await;

    let commit = async || {
        let name = b.inputs.name();
        post(&name, "reserve", 202).await?;
        put(&name, &name, &value_of(&name)).await
    };
    b.row(Http, "reserve + PUT").time(commit).await;

    let release = async || {
        let name = b.inputs.name();
        post(&name, "reserve", 202).await?;
        post(&name, "release", 204).await
    };
    b.row(Http, "reserve + release").time(release).await;
}

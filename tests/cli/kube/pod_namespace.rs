//! The pods of `examples/deploy/kubernetes.yaml` record their tasks in their own namespace.

use serde_json::{Value, json};

const MANIFEST: &str = include_str!("../../../examples/deploy/kubernetes.yaml");

/// Finds the containers whose command is `once`.
fn clients(value: &Value) -> Vec<&Value> {
    match value {
        _ if value["command"][0] == "once" => vec![value],
        Value::Object(fields) => fields.values().flat_map(clients).collect(),
        Value::Array(items) => items.iter().flat_map(clients).collect(),
        _ => Vec::new(),
    }
}

#[apply(test_case!)]
fn every_client_container_uses_the_namespace_of_its_pod() {
    let documents = MANIFEST.split("\n---\n");
    let documents = documents.map(|text| serde_saphyr::from_str::<Value>(text).unwrap());
    let documents: Value = documents.collect();
    let expected = json!({
        "name": "ONCE_NAMESPACE",
        "valueFrom": { "fieldRef": { "fieldPath": "metadata.namespace" } },
    });
    let clients = clients(&documents);
    assert_eq!(clients.len(), 2);
    for container in clients {
        let env = container["env"].as_array().unwrap();
        assert!(env.contains(&expected), "{}", container["name"]);
    }
}

//! Submits `packaging/kubernetes.yaml` to the API server. No pod runs, because there is no kubelet.

use anyhow::{Context, Result, bail, ensure};
use hstore_harness::apiserver::Client;
use hstore_harness::http;
use hyper::Method;
use serde_json::{Value, json};
use yaml_rust2::{Yaml, YamlLoader};

const MANIFEST: &str = include_str!("../../../../packaging/kubernetes.yaml");
const NAMESPACE: &str = "manifest";

/// Fails on an unknown or invalid field, or if the pods violate the `restricted` security profile.
pub(super) async fn validate(client: &Client) -> Result<()> {
    let labels = json!({"pod-security.kubernetes.io/enforce": "restricted"});
    for (kind, metadata) in [
        ("Namespace", json!({"name": NAMESPACE, "labels": labels})),
        // Every pod needs it, and the controller that would create it does not run.
        ("ServiceAccount", json!({"name": "default"})),
    ] {
        let object = json!({"apiVersion": "v1", "kind": kind, "metadata": metadata});
        create(client, &object).await?;
    }
    for document in YamlLoader::load_from_str(MANIFEST)? {
        let mut object = to_json(&document)?;
        create(client, &object).await?;
        if object["kind"] == "StatefulSet" {
            // The validation of a StatefulSet skips parts of its pod template.
            create(client, &pod(&object)?).await?;
            object["metadata"]["name"] = json!("misspelled");
            object["spec"]["replica"] = json!(3);
            let result = create(client, &object).await;
            ensure!(
                result.is_err_and(|error| format!("{error:#}").contains("unknown field")),
                "the API server did not report an unknown field"
            );
        }
    }
    println!("kubernetes: the API server accepts packaging/kubernetes.yaml");
    Ok(())
}

async fn create(client: &Client, object: &Value) -> Result<()> {
    let field = |name| object[name].as_str().context("an object has no type");
    let version = field("apiVersion")?;
    let kind = field("kind")?;
    let root = if version == "v1" { "api" } else { "apis" };
    let collection = match kind {
        "Namespace" => String::new(),
        _ => format!("/{NAMESPACE}/{}s", kind.to_lowercase()),
    };
    let path = format!("/{root}/{version}/namespaces{collection}?fieldValidation=Strict");
    let response = client.send(Method::POST, &path, object.to_string()).await;
    http::read(response.with_context(|| format!("the API server rejected a {kind}"))?).await?;
    Ok(())
}

/// Returns a pod like those that the StatefulSet controller creates.
fn pod(set: &Value) -> Result<Value> {
    let mut spec = set["spec"]["template"]["spec"].clone();
    let claim = &set["spec"]["volumeClaimTemplates"][0]["metadata"]["name"];
    spec["volumes"]
        .as_array_mut()
        .context("the pod template has no volumes")?
        .push(json!({"name": claim, "persistentVolumeClaim": {"claimName": claim}}));
    Ok(json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hstore-0"}, "spec": spec}))
}

fn to_json(yaml: &Yaml) -> Result<Value> {
    Ok(match yaml {
        Yaml::Boolean(value) => json!(value),
        Yaml::Integer(value) => json!(value),
        Yaml::String(value) => json!(value),
        Yaml::Array(items) => items.iter().map(to_json).collect::<Result<_>>()?,
        Yaml::Hash(fields) => fields
            .iter()
            .map(|(key, value)| Ok((key.as_str().context("invalid key")?, to_json(value)?)))
            .collect::<Result<_>>()?,
        other => bail!("unsupported YAML value {other:?}"),
    })
}

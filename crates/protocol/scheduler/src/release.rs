//! A release: the DAGs of one entry of the catalog with their code, and its forms in the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use aft_calls::{Connection, DagFunction, DeployedDag};
use aft_core::abbreviated;
use bytes::Bytes;

use crate::code::{Code, Source, digest_of};
use crate::dag::Dag;

/// The length of the random id that 0.9.0 gave a version. That of a release is longer.
const MANIFEST_ID_CHARS: usize = 16;
/// Each name is part of the catalog, which each scheduler keeps reading.
const NAME_BYTES_MAX: usize = 800;

#[derive(Clone)]
pub(crate) struct Release {
    pub(crate) id: String,
    pub(crate) application: String,
    pub(crate) dags: Vec<Arc<Dag>>,
}

impl Release {
    /// Checks a release. The error is for its author. `share` may replace a source by an equal one that is in memory.
    pub(crate) fn new(
        id: String,
        message: &aft_calls::Release,
        share: impl FnOnce(Source) -> Arc<Source>,
    ) -> Result<Self, String> {
        check_names(message)?;
        let source = (!message.source.is_empty()).then(|| {
            // Copies let the message go, which has the source of many releases once more for each.
            let archive = Bytes::copy_from_slice(&message.source);
            share(Source { id: digest_of(&[&archive]), archive })
        });
        let dags = message.dags.iter().map(|dag| dag_of(&id, dag, source.as_ref()).map(Arc::new));
        let dags = dags.collect::<Result<_, _>>()?;
        Ok(Self { id, application: message.application.clone(), dags })
    }

    pub(crate) fn dag(&self, name: &str) -> Option<&Arc<Dag>> {
        self.dags.iter().find(|dag| *dag.subject.name == *name)
    }

    pub(crate) fn dag_names(&self) -> Vec<String> {
        self.dags.iter().map(|dag| dag.subject.name.to_string()).collect()
    }

    /// Whether a call or a deployment has one of the DAGs.
    pub(crate) fn is_in_use(&self) -> bool {
        self.dags.iter().any(|dag| Arc::strong_count(dag) > 1)
    }
}

fn check_names(message: &aft_calls::Release) -> Result<(), String> {
    let dags = message.dags.iter().filter_map(|deployed| deployed.dag.as_ref());
    let names: BTreeSet<_> = dags.map(|dag| &dag.name).collect();
    if names.is_empty() || names.len() < message.dags.len() {
        return Err("it needs one or more DAGs with different names".to_owned());
    }
    let is_fit = |name: &String| (1..=NAME_BYTES_MAX).contains(&name.len());
    match names.into_iter().chain([&message.application]).find(|name| !is_fit(name)) {
        Some(name) => {
            Err(format!("the name {:?} must have 1 to {NAME_BYTES_MAX} bytes", abbreviated(name)))
        }
        None => Ok(()),
    }
}

fn dag_of(
    release: &str,
    deployed: &DeployedDag,
    source: Option<&Arc<Source>>,
) -> Result<Dag, String> {
    let shape = deployed.dag.clone().unwrap_or_default();
    let faulty = |why: &str| format!("the DAG {:?} cannot run: {why}", abbreviated(&shape.name));
    let mut dag = Dag::new(&shape).map_err(|why| faulty(&why))?;
    if deployed.functions.len() != shape.functions.len() {
        return Err(faulty("a function has no code"));
    }
    dag.isolation = deployed.isolation;
    for (index, (step, body)) in dag.steps[1..].iter_mut().zip(&deployed.functions).enumerate() {
        let body = Bytes::copy_from_slice(body);
        step.code = match deployed.registrations.get(index) {
            Some(timestamp_ns) => Code::registered(&step.function, *timestamp_ns, body),
            None => {
                let names = [release, &shape.name, &step.function].map(str::as_bytes);
                Code { id: digest_of(&names), body, source: source.cloned() }
            }
        };
    }
    Ok(dag)
}

/// The id of a release. Its digest stands for all but the application.
pub(crate) fn id_of(message: &aft_calls::Release) -> String {
    hex::encode(digest_of(&[message.application.as_bytes(), &message.digest]))
}

/// The key of a release, or of the manifest of a version of 0.9.0.
pub(crate) fn key_of(id: &str) -> String {
    let folder = if has_manifest(id) { "version" } else { "release" };
    format!("aft-cloudburst/{folder}/{id}")
}

/// Whether 0.9.0 has stored a version: as a manifest, and as one registration for each function.
pub(crate) fn has_manifest(id: &str) -> bool {
    id.len() == MANIFEST_ID_CHARS
}

/// The DAG in the manifest of a version of 0.9.0.
pub(crate) fn dag_in_manifest(stored: &[u8]) -> Option<aft_calls::Dag> {
    type Manifest = (String, Vec<String>, Vec<(String, String)>, String);
    let (name, functions, connections, _digest): Manifest = serde_json::from_slice(stored).ok()?;
    let function = |name| DagFunction { name, ..DagFunction::default() };
    Some(aft_calls::Dag {
        name,
        functions: functions.into_iter().map(function).collect(),
        connections: connections
            .into_iter()
            .map(|(source, sink)| Connection { source, sink })
            .collect(),
        ..aft_calls::Dag::default()
    })
}

/// The name under which 0.9.0 has registered a function of a version.
pub(crate) fn name_in_version(function: &str, id: &str) -> String {
    format!("{function}@aft-{id}")
}

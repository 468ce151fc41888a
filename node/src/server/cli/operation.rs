//! Runs a long operation at a node, and prints its progress.

use reqwest::Method;
use rumour::snapshot::Progress;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::Failure;
use super::admin_client::AdminClient;
use super::args::QueryArgs;
use super::output::complain;

/// An event that a node sends during a long-running operation.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OperationEvent<T> {
    Progress(Option<Progress>),
    Done(T),
    Error(String),
}

pub(super) fn run_operation<T: DeserializeOwned>(
    ask: &QueryArgs,
    method: Method,
    path: &str,
) -> Result<T, Failure> {
    for data in AdminClient::new(&ask.door)?.events(method, path)? {
        match serde_json::from_str(&data).map_err(Failure::failed)? {
            OperationEvent::Progress(progress) => {
                progress.iter().for_each(|progress| complain(&progress.to_string()));
            }
            OperationEvent::Done(done) => return Ok(done),
            OperationEvent::Error(error) => return Err(Failure::Failed(error)),
        }
    }
    Err(Failure::failed("the connection was lost before the node finished: see its log"))
}

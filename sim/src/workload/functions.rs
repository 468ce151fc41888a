//! A client that loads function libraries in routed transactions, which a rollback may undo.

use crate::harness::prelude::*;

const LIBRARIES_MAX: usize = 60;
const PAUSE_MS_MAX: u64 = 1_500;

/// Starts the client, which runs until its task is aborted. Each library has a name of its own, and is never deleted.
pub(crate) fn start_function_client(cluster: &Cluster) -> JoinSet<()> {
    JoinSet::from_iter([load_libraries(cluster.clone())])
}

async fn load_libraries(cluster: Cluster) {
    let mut rng = cluster.world().rng("function client");
    let key = format!("{SEQUENTIAL_MARK}libraries");
    for number in 0..LIBRARIES_MAX {
        sleep(rng.millis(1..=PAUSE_MS_MAX)).await;
        let Some(node) = cluster.responsive().choose(&mut rng).copied() else { continue };
        if cluster.clients_rest() {
            continue;
        }
        let Ok(mut client) = Client::connect(&cluster, node, "all").await else { continue };
        let source = format!("#!lua name=l{number}\nredis.register_function('f{number}', function() end)");
        // The key makes the primary execute the transaction, which may fail during a fault.
        let commands: [&[&str]; 4] = [&["MULTI"], &["INCR", &key], &["FUNCTION", "LOAD", &source], &["EXEC"]];
        let _ = client.pipeline(&commands).await;
    }
}

/// Describes the libraries of the running nodes, if they differ.
pub(crate) fn library_disagreement(cluster: &Cluster) -> Option<String> {
    let catalogs = BTreeSet::from_iter(cluster.engines().map(|engine| engine.library_stamps()));
    (catalogs.len() > 1)
        .then(|| format!("the nodes have {:?} libraries", Vec::from_iter(catalogs.iter().map(Vec::len))))
}

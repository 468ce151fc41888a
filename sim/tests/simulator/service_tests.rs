//! Tests the entry point for the tests of a service.

use std::panic::catch_unwind;

use rumour::CacheError;
use rumour_sim::Simulation;

fn message(test: fn()) -> String {
    *catch_unwind(test).unwrap_err().downcast().unwrap()
}

#[test]
fn a_service_can_load_values_and_leave_its_tasks_running() {
    rumour_sim::test(async |cluster| -> Result<(), Box<dyn std::error::Error>> {
        tokio::spawn(std::future::pending::<()>());
        let loaded =
            cluster.cache(1).unwrap().get_with("user", async || Ok::<_, std::io::Error>("ada")).await?;
        assert_eq!(loaded, Some("ada".into()));
        Ok(())
    });
}

#[test]
fn a_failure_names_its_seed() {
    let panicked =
        message(|| Simulation::new(5).nodes(1).test(async |cluster| assert_ne!(cluster.world().seed(), 6)));
    assert!(panicked.contains("service_tests.rs") && panicked.ends_with("RUMOUR_SIM_SEED=6"), "{panicked}");
    let failed = message(|| Simulation::new(5).nodes(1).test(async |_| Err::<(), _>(CacheError::Closed)));
    assert!(failed.contains("returned an error") && failed.ends_with("RUMOUR_SIM_SEED=5"), "{failed}");
}

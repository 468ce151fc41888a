//! Runs one fixed seed of the scenario in which all nodes change large collections at `Quorum` and `All`.

use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;

use crate::determinism::WALL_BUDGET;

#[test]
fn quorum_change_of_a_large_key_moves_few_bytes_and_is_read_everywhere() {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(1) };
    let report = find("large-keys").unwrap().run(3, settings).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

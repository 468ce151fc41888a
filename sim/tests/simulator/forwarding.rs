//! Runs one fixed seed of the scenario in which owners execute the updates of another node's clients.

use rumour_sim::runner::Settings;
use rumour_sim::scenario::find;

use crate::determinism::WALL_BUDGET;

#[test]
fn forwarded_updates_are_small_ordered_and_run_at_most_once() {
    let settings = Settings { wall_budget: WALL_BUDGET, ..Settings::new(1) };
    let report = find("forwarding").unwrap().run(4, settings).unwrap();
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
}

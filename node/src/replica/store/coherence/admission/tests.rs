use std::collections::BTreeSet;
use std::fmt::Debug;

use super::*;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/internals/eviction.md");
const HEADER: &str = "| key | entry | source | evidence | verdict |";

fn all_admissions() -> Vec<Admission> {
    let mut all = Vec::new();
    for standing in
        [Standing::Intact, Standing::Lost, Standing::Recreated, Standing::Foreign, Standing::Stray]
    {
        for form in [Form::Whole, Form::Delta, Form::Patch] {
            for source in [Source::Replication, Source::Sync, Source::Answer, Source::Own] {
                let evidence = [Evidence::Later, Evidence::Covers, Evidence::None];
                all.extend(evidence.map(|evidence| Admission { standing, form, source, evidence }));
            }
        }
    }
    all
}

fn name(value: &dyn Debug) -> String {
    format!("{value:?}").to_lowercase()
}

#[test]
fn manual_shows_every_rule() {
    let page = std::fs::read_to_string(PAGE).unwrap();
    let lines =
        page.lines().skip_while(|line| *line != HEADER).skip(2).take_while(|line| line.starts_with('|'));
    let rows = Vec::from_iter(lines.map(|line| Vec::from_iter(line.split('|').skip(1).map(str::trim))));
    let mut used = BTreeSet::new();
    for admission in all_admissions() {
        let Admission { standing, form, source, evidence } = admission;
        let facts = [name(&standing), name(&form), name(&source), name(&evidence)];
        let allows =
            |(cell, fact): (&&str, &String)| *cell == "any" || cell.split(", ").any(|one| one == fact);
        let row = rows.iter().position(|row| row.iter().zip(&facts).all(allows));
        assert_eq!(row.map(|row| rows[row][4]), Some(&*name(&admission.verdict())), "{admission:?}");
        used.insert(row);
    }
    assert_eq!(used.len(), rows.len(), "every row decides some case");
}

#[test]
fn peer_entry_for_a_lost_key_is_stored_only_with_evidence() {
    for admission in all_admissions() {
        let is_stored = matches!(admission.verdict(), Verdict::Continue | Verdict::Merge | Verdict::Restore);
        let may_be_outdated = matches!(admission.standing, Standing::Lost | Standing::Recreated)
            && admission.source != Source::Own
            && admission.evidence != Evidence::Later;
        let is_proven = (admission.form, admission.evidence) == (Form::Whole, Evidence::Covers);
        assert!(!is_stored || !may_be_outdated || is_proven, "{admission:?}");
    }
}

#[test]
fn patch_is_never_stored_held_or_discarded_as_a_value() {
    for admission in all_admissions().into_iter().filter(|admission| admission.form == Form::Patch) {
        assert!(matches!(admission.verdict(), Verdict::Continue | Verdict::Ask), "{admission:?}");
    }
}

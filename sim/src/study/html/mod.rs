//! The report of a run: one HTML file without scripts or external resources.

mod axis;
mod charts;
mod lanes;
mod markup;
mod space_time;

use self::markup::Markup;
use super::answers::{Answers, Verdict, conflict_note};
use super::table::{NOT_MODELLED, Table};

const HEAD: &str = concat!(
    "<!doctype html>\n<html lang=\"en\"><meta charset=\"utf-8\">",
    "<meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">",
    "<meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; style-src 'unsafe-inline'\">",
    "<style>",
    include_str!("report.css"),
    "</style>",
);

const ABOUT_HISTORIES: &str = "Events are in order and evenly spaced, and a dashed line marks omitted ones. v1, v2 and so on \
    number the writes to a key, or to the field of a hash that is named before the colon. A counter shows its total.";

impl Answers {
    /// Returns the report of the run, as a self-contained HTML document. It has the histories that
    /// [`Study::run_recording`](super::Study::run_recording) was asked to keep.
    pub fn html(&self) -> String {
        let (mut markup, plan) = (Markup(HEAD.to_owned()), &self.plan);
        markup.leaf("title", &[], &plan.name);
        markup.element("main", &[], |markup| {
            markup.leaf("h1", &[], &plan.name);
            markup.leaf("p", &[("id", &"description")], &plan.description);
            markup.leaf("p", &[("class", &"muted")], format_args!("{}. {NOT_MODELLED}", self.headline()));
            self.verdicts_html(markup);
            let Some(timeline) = self.measured.as_ref().map(|measured| &measured.timeline) else { return };
            section(markup, "Nodes", |markup| lanes::draw(markup, plan, timeline));
            section(markup, "Over time", |markup| charts::draw(markup, plan, timeline));
            if !timeline.histories.is_empty() {
                section(markup, "Keys", |markup| {
                    markup.leaf("p", &[], ABOUT_HISTORIES);
                    timeline
                        .histories
                        .iter()
                        .for_each(|one| space_time::draw(markup, plan, one, &timeline.faults));
                });
            }
            section(markup, "Figures", |markup| {
                markup.element("div", &[("class", &"scroll")], |markup| table(markup, &self.table()));
                if let Some(note) = conflict_note([self]) {
                    markup.leaf("p", &[], note);
                }
                self.remarks().into_iter().for_each(|remark| markup.leaf("p", &[], remark));
            });
        });
        markup.0 + "</html>\n"
    }

    fn verdicts_html(&self, markup: &mut Markup) {
        markup.element("ul", &[("id", &"verdicts"), ("class", &"legend")], |markup| {
            for Verdict { expected, found, met } in self.verdicts() {
                let (class, word) = if met { ("good", "Met") } else { ("bad", "Missed") };
                markup.leaf("li", &[("class", &class)], format_args!("{word}: {expected} (found {found})"));
            }
            for problem in &self.problems {
                markup.leaf("li", &[("class", &"bad")], format_args!("Failed: {problem}"));
            }
        });
    }
}

fn section(markup: &mut Markup, title: &str, content: impl FnOnce(&mut Markup)) {
    markup.element("section", &[("aria-label", &title)], |markup| {
        markup.leaf("h2", &[], title);
        content(markup);
    });
}

fn table(markup: &mut Markup, Table(rows): &Table) {
    markup.element("table", &[], |markup| {
        for (number, row) in rows.iter().enumerate() {
            let cell = if number == 0 { "th" } else { "td" };
            markup.element("tr", &[], |markup| row.iter().for_each(|text| markup.leaf(cell, &[], text)));
        }
    });
}

//! Builds HTML and SVG. Text and attribute values are always escaped, and only literals become markup.

use std::fmt::{self, Display, Write as _};

#[derive(Default)]
pub(super) struct Markup(pub(super) String);

pub(super) type Attributes<'a> = &'a [(&'static str, &'a dyn Display)];

impl Markup {
    /// Appends an element, whose children `content` appends.
    pub(super) fn element(
        &mut self,
        name: &'static str,
        attributes: Attributes<'_>,
        content: impl FnOnce(&mut Self),
    ) {
        self.0.extend(["<", name]);
        for (name, value) in attributes {
            self.0.extend([" ", name, "=\""]);
            self.text(value);
            self.0.push('"');
        }
        self.0.push('>');
        content(self);
        self.0.extend(["</", name, ">"]);
    }

    /// Appends an element that contains only text.
    pub(super) fn leaf(&mut self, name: &'static str, attributes: Attributes<'_>, text: impl Display) {
        self.element(name, attributes, |markup| markup.text(text));
    }

    pub(super) fn text(&mut self, text: impl Display) {
        for c in text.to_string().chars() {
            match c {
                // Writing to a string cannot fail.
                '<' | '>' | '&' | '"' | '\'' => _ = write!(self.0, "&#{};", u32::from(c)),
                _ => self.0.push(c),
            }
        }
    }

    /// Appends a drawing that scales with the page. `label` describes it to those who cannot see it.
    pub(super) fn drawing(
        &mut self,
        (width, height): (f64, f64),
        label: &str,
        content: impl FnOnce(&mut Self),
    ) {
        let view = format!("0 0 {width} {height}");
        self.element("div", &[("class", &"scroll")], |markup| {
            markup.element("svg", &[("viewBox", &view), ("role", &"img"), ("aria-label", &label)], content);
        });
    }

    /// Appends a rectangle with a tooltip.
    pub(super) fn rectangle(
        &mut self,
        class: &str,
        [left, right]: [f64; 2],
        [top, height]: [f64; 2],
        tip: impl Display,
    ) {
        let [x, y, width, height] = [left, top, (right - left).max(1.0), height].map(Pixels);
        let attributes: Attributes<'_> =
            &[("class", &class), ("x", &x), ("y", &y), ("width", &width), ("height", &height)];
        self.element("rect", attributes, |markup| markup.leaf("title", &[], tip));
    }

    pub(super) fn line(&mut self, class: &str, from: (f64, f64), to: (f64, f64)) {
        let [x1, y1, x2, y2] = [from.0, from.1, to.0, to.1].map(Pixels);
        self.leaf("line", &[("class", &class), ("x1", &x1), ("y1", &y1), ("x2", &x2), ("y2", &y2)], "");
    }

    pub(super) fn label(&mut self, class: &str, (x, y): (f64, f64), text: impl Display) {
        self.leaf("text", &[("class", &class), ("x", &Pixels(x)), ("y", &Pixels(y))], text);
    }

    /// Appends a legend of colours, given as classes, and their meanings.
    pub(super) fn legend<'a>(&mut self, entries: impl IntoIterator<Item = (&'a str, &'a str)>) {
        self.element("ul", &[("class", &"legend")], |markup| {
            entries.into_iter().for_each(|(class, meaning)| markup.leaf("li", &[("class", &class)], meaning));
        });
    }
}

/// A coordinate.
pub(super) struct Pixels(pub(super) f64);

impl Display for Pixels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.1}", self.0)
    }
}

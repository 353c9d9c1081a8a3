//! The results of a case: values with their limits.

use std::fmt;

/// The limit of a value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Limit {
    /// At least the first, at most the second.
    Within(f64, f64),
    AtMost(f64),
    AtLeast(f64),
    /// No limit. The value is only printed.
    Any,
}

impl Limit {
    fn allows(self, value: f64) -> bool {
        match self {
            Self::Within(least, most) => (least..=most).contains(&value),
            Self::AtMost(most) => value <= most,
            Self::AtLeast(least) => value >= least,
            Self::Any => true,
        }
    }
}

/// A value, with the least and the greatest one of all runs.
#[derive(Clone, Debug)]
struct Figure {
    what: String,
    unit: &'static str,
    limit: Limit,
    /// Whether the limit is only an aim.
    is_aim: bool,
    least: f64,
    most: f64,
}

impl Figure {
    fn is_met(&self) -> bool {
        self.limit.allows(self.least) && self.limit.allows(self.most)
    }

    fn wanted(&self) -> Option<String> {
        let Self { what, unit, .. } = self;
        let aim = if self.is_aim { " (aim)" } else { "" };
        let limit = match self.limit {
            Limit::Within(least, most) => format!("{}–{}", number(least), number(most)),
            Limit::AtMost(0.0) => "0".to_owned(),
            Limit::AtMost(most) => format!("≤ {}", number(most)),
            Limit::AtLeast(least) => format!("≥ {}", number(least)),
            Limit::Any => return None,
        };
        Some(format!("{what} {limit}{unit}{aim}"))
    }

    fn seen(&self) -> String {
        let Self { what, unit, .. } = self;
        let (least, most) = (number(self.least), number(self.most));
        let mark = if self.is_met() { "" } else { " (!)" };
        if least == most {
            format!("{what} {most}{unit}{mark}")
        } else {
            format!("{what} {least}–{most}{unit}{mark}")
        }
    }
}

/// Formats a whole number as such, and others with two decimals.
fn number(value: f64) -> String {
    if value.fract() == 0.0 {
        format!("{value}")
    } else {
        format!("{value:.2}")
    }
}

/// The values of one or several runs.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    figures: Vec<Figure>,
    remarks: Vec<String>,
}

impl Findings {
    /// Adds a value with a limit that must hold.
    pub(crate) fn must(&mut self, what: &str, unit: &'static str, value: f64, limit: Limit) {
        self.add(what, unit, value, limit, false);
    }

    /// Adds a count that must be 0.
    pub(crate) fn never(&mut self, what: &str, count: usize) {
        self.must(what, "", count as f64, Limit::AtMost(0.0));
    }

    /// Adds a state that must hold.
    pub(crate) fn always(&mut self, what: &str, holds: bool) {
        self.must(what, "", f64::from(u8::from(holds)), Limit::AtLeast(1.0));
    }

    /// Adds a value with an aim.
    pub(crate) fn aim(&mut self, what: &str, unit: &'static str, value: f64, limit: Limit) {
        self.add(what, unit, value, limit, true);
    }

    /// Adds a value without a limit.
    pub(crate) fn say(&mut self, what: &str, unit: &'static str, value: f64) {
        self.add(what, unit, value, Limit::Any, false);
    }

    /// Adds a text.
    pub(crate) fn remark(&mut self, text: impl Into<String>) {
        let text = text.into();
        if !self.remarks.contains(&text) {
            self.remarks.push(text);
        }
    }

    fn add(&mut self, what: &str, unit: &'static str, value: f64, limit: Limit, is_aim: bool) {
        self.merge(Figure {
            what: what.to_owned(),
            unit,
            limit,
            is_aim,
            least: value,
            most: value,
        });
    }

    fn merge(&mut self, figure: Figure) {
        let mut held = self.figures.iter_mut();
        match held.find(|held| held.what == figure.what) {
            Some(held) => {
                held.least = held.least.min(figure.least);
                held.most = held.most.max(figure.most);
            }
            None => self.figures.push(figure),
        }
    }

    /// Adds the values of another run.
    pub(crate) fn take(&mut self, other: Self) {
        for figure in other.figures {
            self.merge(figure);
        }
        for remark in other.remarks {
            self.remark(remark);
        }
    }

    /// Whether all limits hold.
    pub(crate) fn is_ok(&self) -> bool {
        self.figures
            .iter()
            .all(|figure| figure.is_aim || figure.is_met())
    }

    /// Whether all limits and aims hold.
    pub(crate) fn meets_aims(&self) -> bool {
        self.figures.iter().all(Figure::is_met)
    }

    /// Formats the limits for the table.
    pub(crate) fn wanted(&self) -> String {
        let wanted: Vec<_> = self.figures.iter().filter_map(Figure::wanted).collect();
        wanted.join("; ")
    }
}

impl fmt::Display for Findings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let figures = self.figures.iter().map(Figure::seen);
        let all: Vec<_> = figures.chain(self.remarks.iter().cloned()).collect();
        f.write_str(&all.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(dead_after: f64, rss: f64) -> Findings {
        let mut found = Findings::default();
        found.must("dead after", " s", dead_after, Limit::Within(30.0, 33.0));
        found.aim("RSS", " MiB", rss, Limit::AtMost(8.0));
        found.never("false deaths", 0);
        found
    }

    #[test]
    fn one_bad_run_fails_the_case() {
        let mut all = run(30.25, 7.0);
        all.take(run(32.0, 7.5));
        assert!(all.is_ok() && all.meets_aims());
        assert_eq!(
            all.wanted(),
            "dead after 30–33 s; RSS ≤ 8 MiB (aim); false deaths 0"
        );
        assert_eq!(
            all.to_string(),
            "dead after 30.25–32 s; RSS 7–7.50 MiB; false deaths 0"
        );
        all.take(run(31.0, 9.0));
        assert!(all.is_ok() && !all.meets_aims());
        all.take(run(33.5, 7.0));
        assert!(!all.is_ok());
        assert_eq!(
            all.to_string(),
            "dead after 30.25–33.50 s (!); RSS 7–9 MiB (!); false deaths 0"
        );
    }

    #[test]
    fn nan_is_outside_every_limit() {
        let mut found = Findings::default();
        found.must("exit code", "", f64::NAN, Limit::Within(0.0, 0.0));
        assert!(!found.is_ok());
    }
}

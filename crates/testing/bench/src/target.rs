//! The bound that a figure should keep, and whether the figure keeps it.

use serde::Serialize;

use crate::report::Table;

/// A figure and its bound.
#[derive(Serialize)]
pub(crate) struct Target {
    what: String,
    figure: f64,
    bound: Bound,
    is_met: bool,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Bound {
    AtMost(f64),
    AtLeast(f64),
}

impl Target {
    pub(crate) fn at_most(what: impl Into<String>, figure: f64, max: f64) -> Self {
        Self::new(what.into(), figure, Bound::AtMost(max), figure <= max)
    }

    pub(crate) fn at_least(what: impl Into<String>, figure: f64, min: f64) -> Self {
        Self::new(what.into(), figure, Bound::AtLeast(min), figure >= min)
    }

    fn new(what: String, figure: f64, bound: Bound, is_met: bool) -> Self {
        Self { what, figure, bound, is_met }
    }
}

/// A table with a row for each target.
pub(crate) fn render(targets: &[Target]) -> String {
    let mut table = Table::new(&["target", "measured", "bound", ""]);
    for Target { what, figure, bound, is_met, .. } in targets {
        let bound = match bound {
            Bound::AtMost(max) => format!("at most {max}"),
            Bound::AtLeast(min) => format!("at least {min}"),
        };
        let verdict = if *is_met { "met" } else { "MISSED" };
        table.row(what, [format!("{figure:.2}"), bound, verdict.to_owned()]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_at_its_bound_meets_the_target() {
        assert!(Target::at_most("", 2.5, 2.5).is_met && Target::at_least("", 0.5, 0.5).is_met);
        assert!(!Target::at_most("", 2.6, 2.5).is_met && !Target::at_least("", 0.4, 0.5).is_met);
    }
}

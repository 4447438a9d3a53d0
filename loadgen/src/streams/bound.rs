//! What a figure is to keep to.

#[derive(Clone, Copy, Debug)]
pub enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

impl Bound {
    pub fn holds(self, figure: f64) -> bool {
        match self {
            Bound::AtLeast(least) => figure >= least,
            Bound::AtMost(most) => figure <= most,
        }
    }

    pub fn verdict(self, figure: f64) -> String {
        let (sign, bound) = match self {
            Bound::AtLeast(least) => ('≥', least),
            Bound::AtMost(most) => ('≤', most),
        };
        format!(
            "{figure:.2}, target {sign} {bound:.1}: {}",
            if self.holds(figure) { "met" } else { "MISSED" }
        )
    }
}

//! The relations of comparisons in transactions.

use crate::model::outcome::numbered;

numbered! {
    /// How the present number or value must compare to the given one.
    Relation {
        Equal = 1 "=",
        NotEqual = 2 "!=",
        /// Less than the given one.
        Less = 3 "<",
        /// Greater than the given one.
        Greater = 4 ">",
    }
}

impl Relation {
    /// Whether the comparison holds.
    #[must_use]
    pub fn holds<T: Ord>(self, present: T, given: T) -> bool {
        match self {
            Self::Equal => present == given,
            Self::NotEqual => present != given,
            Self::Less => present < given,
            Self::Greater => present > given,
        }
    }
}

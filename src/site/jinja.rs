//! Values, expressions and templates. The only module that uses the Jinja library.
//!
//! Each value knows where it was written and what it was made from: a secret, a private file, or the words of another
//! host. An evaluation records what it reads, so its result knows that too. Must not know what a resource is.

mod compare;
mod data;
mod environment;
mod equivalents;
mod errors;
mod expression;
mod filters;
mod rewrite;
mod scope;
mod template;
mod trace;

pub(super) use data::{DataEntry, DataType, Datum};
pub(super) use errors::{JinjaError, JinjaFailure};
pub(super) use expression::{ExpressionCache, JinjaExpression, TextPiece};
pub(super) use scope::{Binding, LazyFacts, ValueScope};
pub(super) use template::{RenderedTemplate, TemplateSet};
pub(super) use trace::{Marks, Unavailable};

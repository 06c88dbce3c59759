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
mod limits;
mod mutable;
mod operators;
mod regex;
mod rewrite;
mod scope;
mod syntax;
mod template;
mod trace;
mod words;

pub(super) use data::{DataEntry, DataType, Datum, fingerprint};
pub(super) use errors::{JinjaError, JinjaFailure};
pub(super) use expression::{ExpressionCache, JinjaExpression, TextPiece};
pub(super) use limits::{EXPANSION_TIME_MAX, is_out_of_cpu_time, run_bounded};
pub(super) use scope::{Binding, LazyFacts, ReadNames, ValueScope, is_host_name};
pub(super) use template::{RenderedTemplate, TemplateSet, TemplateVersion};
pub(super) use trace::{Marks, MissingValue, Unavailable};
pub(super) use words::text_or_word;

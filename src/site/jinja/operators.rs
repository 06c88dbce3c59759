//! The filters that rewritten sources use in place of operators. Their names begin with `__`.

use minijinja::value::{Tuple, ValueKind};
use minijinja::{Error, ErrorKind, State, Value};

use super::compare::compare_chain;
use super::data::{DataType, invalid};
use super::filters::{Filter, decimal, library, operand, spelled};
use super::mutable::{self, storable};
use super::trace::with_trace;
use super::words;

pub(super) const OPERATOR_FILTERS: &[(&str, Filter)] = &[
    ("__at", |_, value, args| {
        set_offset(args);
        Ok(value.clone())
    }),
    ("__truth", truth),
    ("__compare", compare_chain),
    ("__or_null", |_, value, _| {
        let is_null = with_trace(|trace| Some(trace.failed_lookup.as_ref()?.not_given.as_ref()?.is_null));
        Ok(if value.is_undefined() && is_null == Some(true) { ().into() } else { value.clone() })
    }),
    // The argument is `omit`, which is undefined unless the site has a value of that name.
    ("__is_omit", |_, value, args| Ok(args.first().is_some_and(|omit| omit == value).into())),
    ("__number", |_, value, _| operand(value)),
    ("__text", |state, value, _| spelled(state, value)),
    ("__add", add),
    ("__remainder", remainder),
    ("__store", |state, value, _| storable(state, value)),
    ("__map", |state, value, _| match value.kind() {
        ValueKind::Map => mutable::new_map(state, mutable::pairs(value)?),
        _ => Ok(value.clone()),
    }),
    ("__assign", |state, map, args| match args {
        [key, value] => mutable::assign(state, map, key, value).map(Value::from),
        _ => Err(ErrorKind::MissingArgument.into()),
    }),
    ("__allow_changes", |_, value, _| {
        with_trace(|trace| _ = trace.copies.get_or_insert_default());
        Ok(value.clone())
    }),
    ("__get_if_defined", |_, value, args| match args.first() {
        Some(key) if !value.is_undefined() => value.get_item(key),
        _ => Ok(Value::UNDEFINED),
    }),
    ("__apply_if_defined", |state, value, args| match args.split_first() {
        Some((name, args)) if !value.is_undefined() => {
            state.apply_filter(name.as_str().unwrap_or_default(), &[std::slice::from_ref(value), args].concat())
        }
        _ => Ok(Value::UNDEFINED),
    }),
];

fn set_offset(args: &[Value]) {
    with_trace(|trace| trace.condition_offset = args.first().and_then(Value::as_usize).unwrap_or_default());
}

/// Turns a word such as `no` into false. All other values stay, because `a or b` gives one of them.
fn truth(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    set_offset(args);
    Ok(if value.is_true() && !words::is_true(state, value) { false.into() } else { value.clone() })
}

fn unsupported(operator: &str, left: &Value, right: &Value) -> Error {
    if left.is_undefined() || right.is_undefined() {
        return ErrorKind::UndefinedError.into();
    }
    invalid(format!("cannot use {operator} on {} and {}", DataType::of(left), DataType::of(right)))
}

/// Both operands as numbers, if they are numbers or booleans.
enum Operands {
    Whole(i128, i128),
    Decimal(f64, f64),
}

impl Operands {
    fn of(left: &Value, right: &Value) -> Option<Self> {
        let number = |value: &Value| match value.kind() {
            ValueKind::Bool => Some(Value::from(u8::from(value.is_true()))),
            _ => words::number(value),
        };
        let (left, right) = (number(left)?, number(right)?);
        Some(match left.is_integer() && right.is_integer() {
            true => Self::Whole(left.try_into().ok()?, right.try_into().ok()?),
            false => Self::Decimal(decimal(&left)?, decimal(&right)?),
        })
    }
}

fn whole_result(result: Option<i128>) -> Result<Value, Error> {
    let result = result.ok_or_else(|| invalid("the result is too large, or it is a division by zero"))?;
    Ok(i64::try_from(result).map_or_else(|_| result.into(), Value::from))
}

/// Two numbers give their sum. A decimal and a text are joined.
fn add(state: &mut State<'_, '_>, left: &Value, args: &[Value]) -> Result<Value, Error> {
    let right = args.first().ok_or(ErrorKind::MissingArgument)?;
    match (Operands::of(left, right), DataType::of(left), DataType::of(right)) {
        (Some(Operands::Whole(left, right)), ..) => whole_result(left.checked_add(right)),
        (Some(Operands::Decimal(left, right)), ..) => Ok((left + right).into()),
        (_, DataType::Text, DataType::Text) => Ok(format!("{left}{right}").into()),
        _ if left.is_tuple() && right.is_tuple() => {
            Ok(Tuple::from([mutable::items(left)?, mutable::items(right)?].concat()).into())
        }
        (_, DataType::List, DataType::List) => library(state, "chain", left, args),
        _ => Err(unsupported("+", left, right)),
    }
}

/// As in Python, the remainder has the sign of the divisor, and a text is a format.
fn remainder(state: &mut State<'_, '_>, left: &Value, args: &[Value]) -> Result<Value, Error> {
    let right = args.first().ok_or(ErrorKind::MissingArgument)?;
    match Operands::of(left, right) {
        Some(Operands::Whole(left, right)) => whole_result(
            left.checked_rem(right)
                .map(|rest| if rest != 0 && (rest < 0) != (right < 0) { rest + right } else { rest }),
        ),
        Some(Operands::Decimal(_, 0.0)) => whole_result(None),
        Some(Operands::Decimal(left, right)) => {
            let rest = left % right;
            Ok(if rest != 0.0 && (rest < 0.0) != (right < 0.0) { rest + right } else { rest }.into())
        }
        None if left.kind() == ValueKind::String => {
            let args = if right.is_tuple() { mutable::items(right)? } else { vec![right.clone()] };
            state.apply_filter("format", &[std::slice::from_ref(left), &args].concat())
        }
        None => Err(unsupported("%", left, right)),
    }
}

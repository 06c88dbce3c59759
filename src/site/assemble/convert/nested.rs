//! Writes a map with nested values as JSON. Keys keep their order, and a scalar without quotes gets the type that it has
//! in a playbook of Ansible: that of YAML 1.1, except that `y` and `n` are texts.

use serde_json::{Number, Value as Json};

use crate::document::{SourceLocation, YamlNode, YamlValue};

/// The error is the place of a number that JSON cannot carry.
pub(in crate::assemble) fn as_json(node: YamlNode<'_>) -> Result<String, SourceLocation> {
    Ok(match node.value() {
        YamlValue::List(items) => format!("[{}]", items.map(as_json).collect::<Result<Vec<_>, _>>()?.join(",")),
        YamlValue::Map(pairs) => {
            let pairs = pairs.map(|pair| Ok(format!("{}:{}", Json::from(pair.key), as_json(pair.value)?)));
            format!("{{{}}}", pairs.collect::<Result<Vec<_>, SourceLocation>>()?.join(","))
        }
        YamlValue::Scalar(scalar) if !scalar.plain || node.is_literal() => Json::from(scalar.text).to_string(),
        YamlValue::Scalar(scalar) if scalar.is_null() => "null".to_owned(),
        YamlValue::Scalar(scalar) => plain_as_json(scalar.text).ok_or(node.place())?,
    })
}

/// `None` for a number that JSON cannot carry.
pub(in crate::assemble) fn plain_as_json(text: &str) -> Option<String> {
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { "-" } else { "" };
    match (text, whole_digits(unsigned)) {
        ("yes" | "Yes" | "YES" | "true" | "True" | "TRUE" | "on" | "On" | "ON", _) => Some("true".to_owned()),
        ("no" | "No" | "NO" | "false" | "False" | "FALSE" | "off" | "Off" | "OFF", _) => Some("false".to_owned()),
        _ if matches!(unsigned, ".inf" | ".Inf" | ".INF" | ".nan" | ".NaN" | ".NAN") => None,
        (_, Some((digits, radix))) => {
            let add = |sum: u128, part| sum.checked_mul(60)?.checked_add(u128::from_str_radix(part, radix).ok()?);
            let digits = digits.replace('_', "");
            Some(format!("{sign}{}", digits.split(':').try_fold(0, add)?))
        }
        _ if is_decimal(unsigned) && (unsigned == text || !unsigned.starts_with('.')) => {
            let add = |sum: f64, part: &str| Some(sum * 60.0 + part.parse::<f64>().ok()?);
            Some(format!("{sign}{}", Number::from_f64(unsigned.replace('_', "").split(':').try_fold(0.0, add)?)?))
        }
        _ => Some(Json::from(text).to_string()),
    }
}

fn has_only_digits(text: &str, radix: u32) -> bool {
    text.chars().all(|c| c.is_digit(radix) || c == '_')
}

fn starts_with_digit(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
}

/// Decimal digits, which parts of sixty may follow: `1:30` is 90.
fn is_whole(text: &str) -> bool {
    let mut parts = text.split(':');
    parts.next().is_some_and(|first| starts_with_digit(first) && has_only_digits(first, 10))
        && parts.all(|part| part.len() <= 2 && starts_with_digit(part) && part.parse::<u8>().is_ok_and(|it| it < 60))
}

/// The digits of a whole number, and their base.
fn whole_digits(text: &str) -> Option<(&str, u32)> {
    let (digits, radix) = match text.as_bytes() {
        [b'0', b'x', _, ..] => (&text[2..], 16),
        [b'0', b'b', _, ..] => (&text[2..], 2),
        [b'0', ..] => (text, 8),
        _ => return is_whole(text).then_some((text, 10)),
    };
    has_only_digits(digits, radix).then_some((digits, radix))
}

/// A decimal number needs a point, and its exponent a sign.
fn is_decimal(text: &str) -> bool {
    let Some((whole, rest)) = text.split_once('.') else { return false };
    let (fraction, exponent) = rest.split_once(['e', 'E']).filter(|_| !whole.contains(':')).unwrap_or((rest, "+0"));
    (is_whole(whole) || (whole.is_empty() && starts_with_digit(fraction)))
        && has_only_digits(fraction, 10)
        && exponent.starts_with(['-', '+'])
        && exponent.parse::<i64>().is_ok()
}

//! Filters that write and read JSON, YAML, base64 and hashes. `json` and `yaml` are ours; `to_json`, `to_yaml` and their
//! kin write the bytes that Ansible writes.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use mgmt_base::hex::hex;
use minijinja::{Error, State, Value};
use ring::digest;

use super::arguments::{Argument, Filter, bind, charge_bytes, text};
use super::yaml::{Dialect, PlainData, YamlStyle};
use crate::document::{self, YamlNode, YamlValue};
use crate::jinja::data::{DataType, Datum, invalid, whole};
use crate::jinja::mutable::{items, new_map, pairs, storable};
use crate::jinja::words::text_or_word;

pub(super) const FILTERS: &[(&str, Filter)] = &[
    ("json", |state, value, _| JsonStyle::COMPACT.text(state, &PlainData::of(&whole(value)?, Dialect::Own))),
    ("yaml", |_, value, _| PlainData::of(&whole(value)?, Dialect::Own).own_yaml().map(Value::from)),
    ("to_json", |state, value, args| to_json(state, value, args, None, false)),
    ("to_nice_json", |state, value, args| to_json(state, value, args, Some(4), true)),
    ("tojson", |state, value, args| {
        let json = to_json(state, value, args, None, true)?.to_string();
        let escape = |json: String, c: char| json.replace(c, &format!("\\u{:04x}", u32::from(c)));
        Ok("<>&'".chars().fold(json, escape).into())
    }),
    ("to_yaml", |state, value, args| to_yaml(state, value, args, 2, None)),
    ("to_nice_yaml", |state, value, args| to_yaml(state, value, args, 4, Some(false))),
    ("from_json", |state, value, _| {
        state.consume_fuel(value.len().unwrap_or_default() as u64 / 2)?;
        changeable(
            state,
            &serde_json::from_str(&text(value)?)
                .map_err(|error| invalid(format!("this is not valid JSON: {error}")))?,
        )
    }),
    ("from_yaml", from_yaml),
    ("b64encode", |_, value, _| Ok(STANDARD.encode(&*text(value)?).into())),
    ("b64decode", |_, value, _| {
        let bytes = STANDARD
            .decode(text(value)?.replace(char::is_whitespace, ""))
            .map_err(|_| invalid("this is not valid base64"))?;
        String::from_utf8(bytes).map(Value::from).map_err(|_| invalid("the decoded bytes are not UTF-8 text"))
    }),
    ("sha256", |_, value, _| hash(value, "sha256")),
    ("hash checksum sha1", |_, value, args| hash(value, &bind(args, ["hashtype"])?[0].text_or("sha1")?)),
];

fn hash(value: &Value, name: &str) -> Result<Value, Error> {
    let algorithm = match name {
        "sha1" => &digest::SHA1_FOR_LEGACY_USE_ONLY,
        "sha256" => &digest::SHA256,
        "sha384" => &digest::SHA384,
        "sha512" => &digest::SHA512,
        _ => return Err(invalid("`hash` supports sha1, sha256, sha384 and sha512")),
    };
    Ok(hex(digest::digest(algorithm, text(value)?.as_bytes()).as_ref()).into())
}

/// Parsed JSON, as a template may store it. The parser limits its depth.
fn changeable(state: &State<'_, '_>, value: &Value) -> Result<Value, Error> {
    match DataType::of(value) {
        DataType::List => {
            storable(state, &items(value)?.iter().map(|item| changeable(state, item)).collect::<Result<Value, _>>()?)
        }
        DataType::Map => {
            let pairs = pairs(value)?.into_iter().map(|(key, value)| Ok((key, changeable(state, &value)?)));
            new_map(state, pairs.collect::<Result<_, Error>>()?)
        }
        _ => Ok(value.clone()),
    }
}

fn from_yaml(state: &mut State<'_, '_>, value: &Value, _: &[Value]) -> Result<Value, Error> {
    fn convert(state: &State<'_, '_>, node: YamlNode<'_>) -> Result<Value, Error> {
        state.consume_fuel(1 + node.as_text().map_or(0, str::len) as u64 / 64)?;
        match node.value() {
            YamlValue::Scalar(scalar) if scalar.is_null() => Ok(().into()),
            YamlValue::Scalar(scalar) if scalar.plain => Ok(Datum::typed(scalar.text, node.place()).read()),
            YamlValue::Scalar(scalar) => Ok(scalar.text.into()),
            YamlValue::List(items) => {
                storable(state, &items.map(|item| convert(state, item)).collect::<Result<Value, _>>()?)
            }
            YamlValue::Map(pairs) => {
                let pairs = pairs.map(|pair| Ok((text_or_word(pair.key), convert(state, pair.value)?)));
                new_map(state, pairs.collect::<Result<_, Error>>()?)
            }
        }
    }
    match value.as_str() {
        None => whole(value).map(|_| value.clone()),
        Some(text) if document::is_blank(text) => Ok(().into()),
        Some(text) => {
            let document = document::parse(text.as_bytes());
            convert(
                state,
                document.map_err(|problem| invalid(format!("this is not valid YAML: {}", problem.message)))?.root(),
            )
        }
    }
}

fn sorted_data(value: &Value, sorts: bool, by_value: bool) -> Result<PlainData, Error> {
    let mut data = PlainData::of(&whole(value)?, Dialect::Ansible);
    if sorts {
        data.sort_keys(by_value);
    }
    Ok(data)
}

fn to_yaml(
    state: &State<'_, '_>,
    value: &Value,
    args: &[Value],
    indent: usize,
    flow: Option<bool>,
) -> Result<Value, Error> {
    let [given_indent, width, sorts, given_flow, has_start, has_end, _] = bind(
        args,
        ["indent", "width", "sort_keys", "default_flow_style", "explicit_start", "explicit_end", "allow_unicode"],
    )?;
    let style = YamlStyle {
        indent: given_indent.count_or(indent)?,
        // A negative width means that lines are never folded.
        width: width.count_or(80).unwrap_or(usize::MAX),
        flow: given_flow.0.map_or(flow, |given| (!given.is_none()).then(|| given.is_true())),
        has_start: has_start.flag_or(false),
    };
    let yaml = style.text(state, &sorted_data(value, sorts.flag_or(true), true)?)?;
    Ok((yaml + if has_end.flag_or(false) { "...\n" } else { "" }).into())
}

fn to_json(
    state: &State<'_, '_>,
    value: &Value,
    args: &[Value],
    indent: Option<usize>,
    sorts: bool,
) -> Result<Value, Error> {
    let [given_indent, given_sorts, is_ascii, separators] =
        bind(args, ["indent", "sort_keys", "ensure_ascii", "separators"])?;
    let indent = match &given_indent.0 {
        None => indent,
        Some(given) => (!given.is_none()).then(|| given_indent.count_or(0)).transpose()?,
    };
    let separator = |index| separators.0.as_ref().map(|pair| pair.get_item_by_index(index)).transpose().map(Argument);
    let (comma, colon) = (separator(0)?, separator(1)?);
    let (comma, colon) = (comma.text_or(if indent.is_some() { "," } else { ", " })?, colon.text_or(": ")?);
    let style = JsonStyle { indent, comma: &comma, colon: &colon, is_ascii: is_ascii.flag_or(true) };
    style.text(state, &sorted_data(value, given_sorts.flag_or(sorts), false)?)
}

struct JsonStyle<'a> {
    indent: Option<usize>,
    comma: &'a str,
    colon: &'a str,
    is_ascii: bool,
}

impl JsonStyle<'_> {
    const COMPACT: Self = Self { indent: None, comma: ",", colon: ":", is_ascii: false };

    fn text(&self, state: &State<'_, '_>, data: &PlainData) -> Result<Value, Error> {
        let mut json = String::new();
        self.write(state, data, 0, &mut json).map(|()| json.into())
    }

    fn write(&self, state: &State<'_, '_>, data: &PlainData, depth: usize, json: &mut String) -> Result<(), Error> {
        let (brackets, members): (_, Vec<_>) = match data {
            PlainData::Literal(literal) => {
                json.push_str(literal);
                return Ok(());
            }
            PlainData::Word(text) | PlainData::Text(text) => {
                self.write_text(text, json);
                return Ok(());
            }
            PlainData::List(items) => (['[', ']'], items.iter().map(|item| (None, item)).collect()),
            PlainData::Map(pairs) => (['{', '}'], pairs.iter().map(|(key, value)| (Some(key), value)).collect()),
        };
        let line = |depth: usize| self.indent.map(|indent| indent.saturating_mul(depth));
        let bytes = line(depth + 1).unwrap_or_default().saturating_add(16 + self.comma.len() + self.colon.len());
        charge_bytes(state, bytes.saturating_mul(members.len()))?;
        let new_line =
            |json: &mut String, depth| json.extend(line(depth).map(|blanks| format!("\n{}", " ".repeat(blanks))));
        json.push(brackets[0]);
        for (number, (key, value)) in members.iter().enumerate() {
            json.push_str(if number > 0 { self.comma } else { "" });
            new_line(json, depth + 1);
            if let Some(key) = key {
                self.write_text(key.scalar().unwrap_or_default(), json);
                json.push_str(self.colon);
            }
            self.write(state, value, depth + 1, json)?;
        }
        if !members.is_empty() {
            new_line(json, depth);
        }
        json.push(brackets[1]);
        Ok(())
    }

    fn write_text(&self, text: &str, json: &mut String) {
        for c in serde_json::Value::from(text).to_string().chars() {
            match c {
                _ if c.is_ascii() || !self.is_ascii => json.push(c),
                _ => json.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}"))),
            }
        }
    }
}

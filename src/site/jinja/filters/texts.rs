//! Filters on texts.

use minijinja::{Error, ErrorKind, State, Value};

use super::arguments::{Filter, attribute, bind, charge_bytes, library, spelled, text};
use crate::jinja::data::{DataType, invalid, whole};
use crate::jinja::mutable::items;
use crate::jinja::words;

pub(super) const FILTERS: &[(&str, Filter)] = &[
    ("join", join),
    ("string", |_, value, _| text(value).map(Value::from)),
    ("safe", |state, value, _| spelled(state, value)),
    ("quote", |_, value, _| Ok(mgmt_host::shell::quoted(&text(value)?).into())),
    ("replace", |state, value, args| on_texts(state, "replace", value, args)),
    ("lower", |state, value, args| on_texts(state, "lower", value, args)),
    ("upper", |state, value, args| on_texts(state, "upper", value, args)),
    ("title", |state, value, args| on_texts(state, "title", value, args)),
    ("capitalize", |state, value, args| on_texts(state, "capitalize", value, args)),
    ("trim", |state, value, args| on_texts(state, "trim", value, args)),
    ("lines", |state, value, args| on_texts(state, "lines", value, args)),
    ("escape e", |state, value, args| {
        let escaped = on_texts(state, "escape", value, args)?.to_string();
        Ok(respelled(escaped, &[("&#x2f;", "/"), ("&#x27;", "&#39;"), ("&quot;", "&#34;")]))
    }),
    ("split", |state, value, args| library(state, "split", &spelled(state, value)?, args)),
    ("urlencode", |state, value, args| match DataType::of(value) {
        DataType::Boolean => on_texts(state, "urlencode", value, args),
        DataType::Map => {
            Ok(respelled(library(state, "urlencode", value, args)?.to_string(), &[("%20", "+"), ("/", "%2F")]))
        }
        _ => library(state, "urlencode", value, args),
    }),
    ("format", |state, value, args| {
        let format = spelled(state, value)?;
        with_format_arguments(state, args, |state, args| library(state, "format", &format, args))
    }),
    ("indent", indent),
    ("comment", comment),
    ("center", |state, value, args| {
        let [width] = bind(args, ["width"])?;
        pad(state, "center", &text(value)?, width.count_or(80)?, " ")
    }),
    ("basename", |_, path, _| Ok(text(path)?.rsplit('/').next().unwrap_or_default().into())),
    ("dirname", |_, path, _| {
        let path = text(path)?;
        Ok(path.rfind('/').map_or("", |slash| &path[..slash.max(1)]).into())
    }),
    ("splitext", |_, path, _| {
        let path = text(path)?;
        let name = path.rsplit('/').next().unwrap_or_default().trim_start_matches('.');
        let (stem, ending) = path.split_at(path.len() - name.rfind('.').map_or(0, |dot| name.len() - dot));
        Ok(Value::from_iter([stem, ending]))
    }),
    ("path_join", |_, parts, _| {
        let mut path = std::path::PathBuf::new();
        let parts = if parts.as_str().is_some() { vec![parts.clone()] } else { items(parts)? };
        parts.iter().try_for_each(|part| text(part).map(|part| path.push(&*part)))?;
        Ok(path.to_string_lossy().into())
    }),
];

/// Puts Python's spellings in place of those of the library.
fn respelled(text: String, spellings: &[(&str, &str)]) -> Value {
    spellings.iter().fold(text, |text, (library, python)| text.replace(library, python)).into()
}

fn on_texts(state: &State<'_, '_>, name: &str, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let args = args.iter().map(|argument| spelled(state, argument)).collect::<Result<Vec<_>, _>>()?;
    library(state, name, &spelled(state, value)?, &args)
}

/// `%s` prints a word as it is written, and `%.1f` needs its number.
pub(super) fn with_format_arguments(
    state: &mut State<'_, '_>,
    args: &[Value],
    format: impl Fn(&mut State<'_, '_>, &[Value]) -> Result<Value, Error>,
) -> Result<Value, Error> {
    // A map may be read by its keys, as in `{0[name]}`.
    let as_text = |value: &Value| match DataType::of(value) {
        DataType::Map | DataType::List => Ok(value.clone()),
        _ => words::exact_number(value).map_or_else(|| spelled(state, value), Ok),
    };
    let convert = |convert: &dyn Fn(&Value) -> Result<Value, Error>| -> Result<Vec<Value>, Error> {
        let one = |argument: &Value| match argument.is_kwargs() {
            false => convert(argument),
            true => {
                let pairs = crate::jinja::mutable::pairs(argument)?.into_iter();
                let pairs = pairs.map(|(name, value)| Ok((name.to_string(), convert(&value)?)));
                pairs.collect::<Result<minijinja::value::Kwargs, Error>>().map(Value::from)
            }
        };
        args.iter().map(one).collect()
    };
    let (texts, numbers) = (convert(&as_text)?, convert(&|value| Ok(words::meaning(value)))?);
    format(state, &texts).or_else(|error| format(state, &numbers).map_err(|_| error))
}

/// The library joins undefined items as empty texts, and the letters of a text.
fn join(state: &mut State<'_, '_>, list: &Value, args: &[Value]) -> Result<Value, Error> {
    let [separator, path] = bind(args, ["d", "attribute"])?;
    if !matches!(DataType::of(list), DataType::List | DataType::Map) && list.as_str() != Some("") {
        whole(list)?;
        return Err(invalid(format!("`join` needs a list, but this is {}", DataType::of(list))));
    }
    let (separator, mut joined) = (separator.text_or("")?, String::new());
    for (number, item) in list.try_iter()?.checked().enumerate() {
        let length = joined.len();
        joined.extend([if number > 0 { &*separator } else { "" }, &text(&attribute(&item?, &path)?)?]);
        state.consume_fuel(1 + (joined.len() - length) as u64 / 16)?;
    }
    Ok(joined.into())
}

/// The library drops the last newline.
fn indent(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let ([width, first, blank], value) = (bind(args, ["width", "first", "blank"])?, spelled(state, value)?);
    let (unit, repeats) = match width.0.as_ref().and_then(Value::as_str) {
        Some(unit) => (unit, 1),
        None => (" ", width.count_or(4)?),
    };
    let text = text(&value)?;
    charge_bytes(state, (unit.len() * repeats).saturating_mul(text.split('\n').count()))?;
    let indentation = unit.repeat(repeats);
    let lines = text.split('\n').enumerate().map(|(number, line)| {
        let is_indented = if number == 0 { first.flag_or(false) } else { blank.flag_or(false) || !line.is_empty() };
        [if is_indented { &indentation } else { "" }, line].concat()
    });
    Ok(lines.collect::<Vec<_>>().join("\n").into())
}

/// Makes a text a comment, with a line of its own above and below.
fn comment(state: &mut State<'_, '_>, value: &Value, args: &[Value]) -> Result<Value, Error> {
    let [style, decoration, beginning, end, prefix, postfix, prefix_count, postfix_count] =
        bind(args, ["style", "decoration", "beginning", "end", "prefix", "postfix", "prefix_count", "postfix_count"])?;
    let (usual_beginning, usual_decoration, usual_end) = match &*style.text_or("plain")? {
        "plain" => ("", "# ", ""),
        "erlang" => ("", "% ", ""),
        "c" => ("", "// ", ""),
        "cblock" => ("/*", " * ", " */"),
        "xml" => ("<!--", " - ", "-->"),
        _ => return Err(Error::new(ErrorKind::MissingArgument, "the styles are plain, c, cblock, erlang and xml")),
    };
    let (decoration, text) = (decoration.text_or(usual_decoration)?, text(value)?);
    let bare = decoration.trim_end();
    let (prefix, postfix) = (prefix.text_or(bare)?, postfix.text_or(bare)?);
    let (above, below, last) = (prefix_count.count_or(1)?, postfix_count.count_or(1)?, text.matches('\n').count());
    let longest = decoration.len().max(prefix.len()).max(postfix.len()) + 64;
    charge_bytes(state, longest.saturating_mul(above.saturating_add(below).saturating_add(last)))?;

    let mut lines: Vec<String> = Vec::new();
    lines.extend(Some(beginning.text_or(usual_beginning)?.into_owned()).filter(|line| !line.is_empty()));
    let above = if prefix.is_empty() { 0 } else { above };
    lines.extend(std::iter::repeat_n(if prefix == "\n" { String::new() } else { prefix.into_owned() }, above));
    for (number, line) in text.split('\n').enumerate() {
        lines.push([if line.is_empty() && number < last { bare } else { &decoration }, line].concat());
    }
    lines.extend(std::iter::repeat_n(postfix.into_owned(), below));
    lines.extend(Some(end.text_or(usual_end)?.into_owned()).filter(|line| !line.is_empty()));
    Ok(lines.join("\n").into())
}

/// Python's `ljust`, `rjust`, `center` and `zfill`.
pub(super) fn pad(state: &State<'_, '_>, method: &str, text: &str, width: usize, filler: &str) -> Result<Value, Error> {
    let missing = width.saturating_sub(text.chars().count());
    charge_bytes(state, missing.saturating_mul(filler.len()))?;
    let before = match method {
        "ljust" => 0,
        "center" => missing / 2 + (missing & width & 1),
        _ => missing,
    };
    let (sign, text) = text.split_at(usize::from(method == "zfill" && text.starts_with(['-', '+'])));
    Ok([sign, &filler.repeat(before), text, &filler.repeat(missing - before)].concat().into())
}

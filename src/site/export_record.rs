//! The stored and transmitted form of an exported resource: JSON, so that different versions understand each other.
//!
//! `{"v": 1, "params": {FIELD: VALUE, …}, "sensitive": true}`. A value is a text, a boolean, a number, a list of texts
//! or a map of texts, as the table of the kind says; contents that are not text are `{"base64": …}`. An export with an
//! unknown version, field or shape is skipped as a whole. Must not know who may export or collect what.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use mgmt_base::diagnostic::Printable;
use mgmt_resources::KindInfo;
use mgmt_resources::kind::{ParamType, ParamValue, Params};
use mgmt_resources::traits::Subject;

/// The version that is written, and the only one that is accepted.
const VERSION: u32 = 1;

/// The stored record.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StoredExport {
    v: u32,
    params: BTreeMap<String, Json>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    sensitive: bool,
}

/// Only the version field, for records of any version.
#[derive(Debug, Deserialize)]
struct ExportVersion {
    v: u32,
}

/// A decoded export.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportRecord {
    /// Its parameters.
    pub params: Params,
    /// Whether its contents are hidden in all output.
    pub sensitive: bool,
}

/// Encodes an export. The same parameters give the same bytes.
#[must_use]
pub fn encode_export(params: &Params, sensitive: bool) -> Vec<u8> {
    let params = params.iter().map(|(field, value)| (field.to_owned(), value_to_json(value))).collect();
    serde_json::to_vec(&StoredExport { v: VERSION, params, sensitive })
        .expect("texts, numbers, lists and maps are JSON")
}

fn value_to_json(value: &ParamValue) -> Json {
    match value {
        ParamValue::Text(text) => text.as_str().into(),
        ParamValue::Bytes(bytes) => serde_json::json!({ "base64": STANDARD.encode(bytes) }),
        ParamValue::Bool(value) => (*value).into(),
        ParamValue::Count(count) => (*count).into(),
        ParamValue::Seconds(seconds) => (*seconds).into(),
        ParamValue::Texts(texts) => texts.as_slice().into(),
        ParamValue::Map(map) => map.iter().map(|(key, value)| (key.clone(), Json::from(value.as_str()))).collect(),
    }
}

/// Decodes an export of this kind.
///
/// # Errors
/// The reason why the export is skipped, as a clause.
pub fn decode_export(bytes: &[u8], info: &KindInfo) -> Result<ExportRecord, String> {
    let version: ExportVersion = serde_json::from_slice(bytes).map_err(|_| "it is not a valid export")?;
    if version.v != VERSION {
        return Err(format!("it has format version {}, but this mgmt supports only {VERSION}", version.v));
    }
    let stored: StoredExport = serde_json::from_slice(bytes).map_err(|error| {
        let error = error.to_string();
        format!("its format is unknown: {}", Printable(&error))
    })?;
    let mut params = Params::default();
    let is_link = info.traits.subject == Subject::File && stored.params.get("symlink") == Some(&Json::Bool(true));
    for (name, value) in &stored.params {
        let Some(field) = info.fields.iter().find(|field| field.name == name) else {
            return Err(format!("it has the unknown field '{}'", Printable(name)));
        };
        // Only file contents may be bytes. All other parameters are text.
        let is_bytes = info.traits.subject == Subject::File && field.name == "content" && value.is_object();
        // The target of a symbolic link may be relative, because it starts at the link.
        let param_type = if is_link && field.name == "source" { ParamType::Text } else { field.param_type };
        match if is_bytes { decode_contents(value) } else { value_from_json(value, param_type) } {
            Some(value) => params.set(field.name, value),
            None => return Err(format!("its field '{name}' has an invalid value")),
        }
    }
    Ok(ExportRecord { params, sensitive: stored.sensitive })
}

/// File contents that are not text.
fn decode_contents(value: &Json) -> Option<ParamValue> {
    let map = value.as_object().filter(|map| map.len() == 1)?;
    STANDARD.decode(map.get("base64")?.as_str()?).ok().map(ParamValue::Bytes)
}

/// Converts a value if it has the expected shape.
fn value_from_json(value: &Json, param_type: ParamType) -> Option<ParamValue> {
    let text = |value: &Json| value.as_str().map(str::to_owned);
    Some(match param_type {
        ParamType::Text | ParamType::Nested => ParamValue::Text(text(value)?),
        // Exporters write absolute paths, because a relative one would have no base here.
        ParamType::Path => ParamValue::Text(text(value).filter(|path| path.is_empty() || path.starts_with('/'))?),
        ParamType::Choice(words) => ParamValue::Text(text(value).filter(|word| words.contains(&word.as_str()))?),
        ParamType::Bool => ParamValue::Bool(value.as_bool()?),
        ParamType::Count | ParamType::WholeTime(_) => ParamValue::Count(value.as_u64()?),
        ParamType::Seconds => {
            ParamValue::Seconds(value.as_f64().filter(|seconds| seconds.is_finite() && *seconds >= 0.0)?)
        }
        ParamType::Texts => ParamValue::Texts(value.as_array()?.iter().map(text).collect::<Option<_>>()?),
        ParamType::Paths => {
            let paths: Vec<String> = value.as_array()?.iter().map(text).collect::<Option<_>>()?;
            ParamValue::Texts(Some(paths).filter(|paths| paths.iter().all(|path| path.starts_with('/')))?)
        }
        ParamType::TextMap => {
            let pairs = value.as_object()?.iter().map(|(key, value)| Some((key.clone(), text(value)?)));
            ParamValue::Map(pairs.collect::<Option<_>>()?)
        }
        ParamType::Ignored => return None,
    })
}

#[cfg(test)]
mod tests {
    use expect_test::expect;

    use mgmt_resources::KINDS;

    use super::*;

    fn kind(name: &str) -> &'static KindInfo {
        KINDS.iter().find(|info| info.name == name).copied().unwrap()
    }

    #[test]
    fn encoded_exports_can_be_decoded() {
        let mut params = Params::default();
        params.set("path", ParamValue::Text("/tmp/a".into()));
        params.set("content", ParamValue::Text("größe\n".into()));
        params.set("mode", ParamValue::Text("0640".into()));
        params.set("force", ParamValue::Bool(true));
        params.set("fragments", ParamValue::Texts(vec!["/a".into(), "/b".into()]));
        let bytes = encode_export(&params, true);
        expect![[r#"{"v":1,"params":{"content":"größe\n","force":true,"fragments":["/a","/b"],"mode":"0640","path":"/tmp/a"},"sensitive":true}"#]]
            .assert_eq(std::str::from_utf8(&bytes).unwrap());
        assert_eq!(decode_export(&bytes, kind("file")), Ok(ExportRecord { params, sensitive: true }));
        let mut params = Params::default();
        params.set("cmd", ParamValue::Text("true".into()));
        params.set("timeout", ParamValue::Seconds(1.5));
        params.set("env", ParamValue::Map([("A".to_owned(), "b".to_owned())].into()));
        let bytes = encode_export(&params, false);
        assert_eq!(decode_export(&bytes, kind("exec")), Ok(ExportRecord { params, sensitive: false }));
        let mut params = Params::default();
        params.set("content", ParamValue::Bytes(vec![0, 255, 7]));
        assert_eq!(decode_export(&encode_export(&params, false), kind("file")).unwrap().params, params);
    }

    #[test]
    fn invalid_records_are_rejected() {
        let why = |text: &str| decode_export(text.as_bytes(), kind("file")).unwrap_err();
        let shown: Vec<_> = [
            "",
            "[]",
            r#"{"v":2,"all":"new"}"#,
            r#"{"v":1,"params":{},"more":1}"#,
            r#"{"v":1,"params":{"immutable":true}}"#,
            r#"{"v":1,"params":{"content":7}}"#,
            r#"{"v":1,"params":{"content":{"base64":"%"}}}"#,
            r#"{"v":1,"params":{"path":"etc/passwd"}}"#,
            r#"{"v":1,"params":{"state":"gone"}}"#,
            r#"{"v":1,"params":{"owner":{"base64":""}}}"#,
        ]
        .map(why)
        .to_vec();
        expect![[r#"
            it is not a valid export
            it is not a valid export
            it has format version 2, but this mgmt supports only 1
            its format is unknown: unknown field `more`, expected one of `v`, `params`, `sensitive` at line 1 column 25
            it has the unknown field 'immutable'
            its field 'content' has an invalid value
            its field 'content' has an invalid value
            its field 'path' has an invalid value
            its field 'state' has an invalid value
            its field 'owner' has an invalid value
        "#]]
        .assert_eq(&(shown.join("\n") + "\n"));
        // Deep nesting from a hostile host: the parser has its own limit.
        let deep = format!(r#"{{"v":1,"params":{{"content":{}1{}}}}}"#, "[".repeat(100_000), "]".repeat(100_000));
        assert!(decode_export(deep.as_bytes(), kind("file")).is_err());
    }
}

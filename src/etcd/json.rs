//! The JSON form of protobuf: bytes in base 64, long numbers as strings, enumerations by name, and no default values.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use bytes::Bytes;
use serde_json::{Map, Value};

/// The names of the values of an enumeration, from 0. Empty for a field of another type.
pub type EnumNames = &'static [&'static str];

/// A message, or the type of a field.
pub trait Json: Default + PartialEq {
    /// Converts a value.
    ///
    /// # Errors
    /// The field that is wrong, and the reason.
    fn read(value: &Value, names: EnumNames) -> Result<Self, String>;

    /// Appends the text of the value.
    fn write(&self, out: &mut String, names: EnumNames);
}

/// The fields of a message that is read. Unknown ones are ignored.
pub(crate) struct JsonObject<'a>(&'a Map<String, Value>);

impl<'a> JsonObject<'a> {
    pub(crate) fn of(value: &'a Value) -> Result<Self, String> {
        Ok(Self(value.as_object().ok_or("expected an object")?))
    }

    /// Clients write `range_end` or `rangeEnd`.
    pub(crate) fn field<T: Json>(&self, name: &str, names: EnumNames) -> Result<T, String> {
        match self.0.iter().find(|(key, value)| !value.is_null() && letters(key).eq(letters(name))) {
            Some((_, value)) => T::read(value, names).map_err(|why| format!("{name}: {why}")),
            None => Ok(T::default()),
        }
    }
}

fn letters(name: &str) -> impl Iterator<Item = u8> {
    name.bytes().filter(|byte| *byte != b'_').map(|byte| byte.to_ascii_lowercase())
}

/// Writes the fields of a message.
pub(crate) struct JsonWriter<'a>(&'a mut String);

impl<'a> JsonWriter<'a> {
    pub(crate) fn open(out: &'a mut String) -> Self {
        out.push('{');
        Self(out)
    }

    pub(crate) fn field<T: Json>(self, name: &str, value: &T, names: EnumNames) -> Self {
        if *value != T::default() {
            self.0.extend([if self.0.ends_with('{') { "\"" } else { ",\"" }, name, "\":"]);
            value.write(self.0, names);
        }
        self
    }

    pub(crate) fn close(self) {
        self.0.push('}');
    }
}

macro_rules! long_numbers {
    ($($type:ty: $convert:ident),*) => {$(
        impl Json for $type {
            fn read(value: &Value, _: EnumNames) -> Result<Self, String> {
                Ok(value.$convert().or_else(|| value.as_str()?.parse().ok()).ok_or("expected a whole number")?)
            }

            fn write(&self, out: &mut String, _: EnumNames) {
                out.extend(["\"", &self.to_string(), "\""]);
            }
        }
    )*};
}

long_numbers!(i64: as_i64, u64: as_u64);

impl Json for u32 {
    fn read(value: &Value, names: EnumNames) -> Result<Self, String> {
        u64::read(value, names)?.try_into().map_err(|_| "expected a 32-bit integer".to_owned())
    }

    fn write(&self, out: &mut String, _: EnumNames) {
        out.push_str(&self.to_string());
    }
}

/// An enumeration.
impl Json for i32 {
    fn read(value: &Value, names: EnumNames) -> Result<Self, String> {
        let named = (0..).zip(names).find_map(|(number, name)| (value == name).then_some(number));
        named.or_else(|| value.as_i64()?.try_into().ok()).ok_or_else(|| format!("expected one of {}", names.join(", ")))
    }

    fn write(&self, out: &mut String, names: EnumNames) {
        match usize::try_from(*self).ok().and_then(|number| names.get(number)) {
            Some(name) => out.extend(["\"", name, "\""]),
            None => out.push_str(&self.to_string()),
        }
    }
}

impl Json for bool {
    fn read(value: &Value, _: EnumNames) -> Result<Self, String> {
        Ok(value.as_bool().ok_or("expected true or false")?)
    }

    fn write(&self, out: &mut String, _: EnumNames) {
        out.push_str(if *self { "true" } else { "false" });
    }
}

impl Json for String {
    fn read(value: &Value, _: EnumNames) -> Result<Self, String> {
        Ok(value.as_str().ok_or("expected a string")?.to_owned())
    }

    fn write(&self, out: &mut String, _: EnumNames) {
        out.push_str(&Value::from(self.as_str()).to_string());
    }
}

impl Json for Bytes {
    fn read(value: &Value, _: EnumNames) -> Result<Self, String> {
        // The command `base64` breaks its lines. Text without its padding is mostly a key that was not encoded at all.
        let text = value.as_str().map(|text| text.replace(['\r', '\n'], ""));
        let bytes = text.and_then(|text| STANDARD.decode(&text).or_else(|_| URL_SAFE.decode(&text)).ok());
        Ok(bytes.ok_or("expected a base64 string")?.into())
    }

    fn write(&self, out: &mut String, _: EnumNames) {
        out.push('"');
        STANDARD.encode_string(self, out);
        out.push('"');
    }
}

impl<T: Json> Json for Option<T> {
    fn read(value: &Value, names: EnumNames) -> Result<Self, String> {
        T::read(value, names).map(Some)
    }

    fn write(&self, out: &mut String, names: EnumNames) {
        match self {
            Some(value) => value.write(out, names),
            None => out.push_str("null"),
        }
    }
}

impl<T: Json> Json for Vec<T> {
    fn read(value: &Value, names: EnumNames) -> Result<Self, String> {
        value.as_array().ok_or("expected a list")?.iter().map(|item| T::read(item, names)).collect()
    }

    fn write(&self, out: &mut String, names: EnumNames) {
        out.push('[');
        for (at, item) in self.iter().enumerate() {
            out.push_str(if at == 0 { "" } else { "," });
            item.write(out, names);
        }
        out.push(']');
    }
}
